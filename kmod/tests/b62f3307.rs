// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The frames and records that the release `b62f3307` has added or extended, as its types write them.
//!
//! This file also builds in the tree of that commit, where its ignored test has written `b62f3307.txt`.

#[macro_use]
mod recording;

use recording::{value, written, Data, Sample};
use ssi::image;
use ssi::proto::{file, remote, tape, uapi, wire};
use zerocopy::{FromZeros, IntoBytes};

const VERSION: u16 = 8;
const RECORDING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/b62f3307.txt");

samples! {
    file::NfsHandle: len words;
    file::Op: req file pid tid what how flags changed len offset arg;
    remote::Gone: pid is_detached;
    tape::Omitted: fork pages;
    tape::Sizes: data tail;
    uapi::ConnectionEnds: local peer local_port peer_port;
    image::AioContext: address requests slots head tail;
    image::Later: stopped no_huge_pages has_locks reaper cpu_timers login_uid login_session has_left_children
        denies_write_execute continued core_filter;
    image::NamedState: place shown peer listens;
    image::OpenedBy: number uid gid owner capabilities is_checked;
    image::OwnFile: number kind bytes;
}

fn frames() -> Vec<(wire::Kind, Vec<u8>)> {
    bodies! { wire;
        Batch: [u8; 4], tape::Sizes, tape::Omitted;
        Connections: uapi::ConnectionEnds;
        FileOp: file::Op, file::NfsHandle, Data;
        Gone: remote::Gone;
    }
}

fn records() -> Vec<(image::Kind, Vec<u8>)> {
    bodies! { image;
        Aio: image::AioContext, Data;
        Later: image::Later;
        OpenedBy: image::OpenedBy;
        OwnFile: image::OwnFile, image::NamedState;
        End: ;
    }
}

#[test]
#[ignore = "only for the tree of the release"]
fn record() {
    assert_eq!(wire::SPOKEN.newest, VERSION);
    let all = written() + include_str!("ab988b61.txt") + include_str!("15ed100b.txt");
    for kind in (0..256).filter_map(wire::Kind::from_u16) {
        assert!(all.contains(&format!("frame {kind:?} ")), "{kind:?}");
    }
    for kind in (0..256).filter_map(image::Kind::from_u32) {
        assert!(all.contains(&format!("record {kind:?} ")), "{kind:?}");
    }
    std::fs::write(RECORDING, written()).unwrap();
}
