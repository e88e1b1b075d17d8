// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The frames and records that the release `15ed100b` has added, as its types write them.
//!
//! This file also builds in the tree of that commit, where its ignored test has written `15ed100b.txt`.

#[macro_use]
mod recording;

use recording::{value, written, Data, Sample};
use ssi::image::{self, history, policy};
use ssi::proto::{attach, compression, process, runs, tape, wire};
use zerocopy::{FromZeros, IntoBytes};

const VERSION: u16 = 7;
const RECORDING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/15ed100b.txt");

samples! {
    process::Notice: token pid errno;
    image::OwnFile: number kind bytes;
    attach::Position: viewer shown typed;
    compression::Compressed: bytes kind;
    runs::Runs: token huge count sharers;
    runs::Run: start end kind node sharers;
    tape::Sizes: data tail;
    image::Attribute: number kind;
    image::CopyState: modified_s modified_ns mode uid gid has_name acl_bytes;
    history::Counts: children io;
    image::FileLock: start end number pid owner is_exclusive is_remote;
    history::History: cpus, counts;
    image::Namespaces: keys ids securebits pid has_program_inside capabilities limits host domain;
    policy::Policy: start end tid mode home_node nodes;
    image::QueueState: capacity message_bytes flags mode is_deleted name_bytes;
    image::RingState: flags sq_entries cq_entries cq_offset array_offset sq_head cq_tail;
    image::SandboxHead: part path_bytes numbers;
    image::SocketName: is_unconnected name_bytes name;
    image::SocketOption: level name value;
    image::TerminalLines: bytes complete column first_column is_quoting is_erasing ends;
    history::Zombie: pid comm usage uids gids, counts;
}

fn frames() -> Vec<(wire::Kind, Vec<u8>)> {
    bodies! { wire;
        Batch: [u8; 4], tape::Sizes;
        Compressed: compression::Compressed, Data;
        PageRuns: runs::Run, runs::Runs;
        FilesClosed: process::Notice;
        PagesBelow: process::Notice;
        PagesFirst: process::Notice;
        PagesPause: process::Notice;
        Working: process::Notice;
    }
}

fn records() -> Vec<(image::Kind, Vec<u8>)> {
    bodies! { image;
        Deleted: Data;
        Device: Data;
        ExeCopy: Data;
        Inode: Data;
        Landlock: Data;
        Opener: Data;
        Seccomp: Data;
        OwnFile: image::OwnFile, image::CopyState;
        OwnFile: image::OwnFile, image::QueueState;
        OwnFile: image::OwnFile, image::RingState;
        OwnFile: image::OwnFile, image::SocketName;
        Attribute: image::Attribute, image::SocketOption;
        Attribute: image::Attribute, image::TerminalLines;
        History: history::History;
        KeptTerminal: attach::Position, Data;
        Lock: image::FileLock;
        Namespaces: image::Namespaces;
        Policy: policy::Policy;
        Sandbox: image::SandboxHead, Data;
        Zombie: history::Zombie;
        End: ;
    }
}

#[test]
#[ignore = "only for the tree of the release"]
fn record() {
    assert_eq!(wire::SPOKEN.newest, VERSION);
    let earlier = include_str!("ab988b61.txt");
    let all = written() + earlier;
    for kind in (0..256).filter_map(wire::Kind::from_u16) {
        assert!(all.contains(&format!("frame {kind:?} ")), "{kind:?}");
    }
    for kind in (0..256).filter_map(image::Kind::from_u32) {
        assert!(all.contains(&format!("record {kind:?} ")), "{kind:?}");
    }
    std::fs::write(RECORDING, written()).unwrap();
}
