// SPDX-License-Identifier: MIT OR Apache-2.0

//! Gives the parsers of images arbitrary bytes.

use super::archive::unpack;
use super::format::decode_head;
use super::frames::slots_of;
use super::reader::each_entry;
use super::records::Summary;
use super::rewrite::Changes;
use super::store::Store;
use super::vet::{Identity, Vetted};
use crate::base::config::Checkpoints;
use crate::membership::sites::question::{Question, decoded};
use crate::transport::messages::checkpoint::Head;

/// Panics if the bytes pass for the image of a machine that has not signed them, or leave files behind.
pub(crate) fn run(data: &[u8]) {
    drop(decode_head(data));
    drop(super::units::Units::parse(data));
    assert!(
        each_entry(data, &Head::default(), |_, entry| slots_of(&entry)
            .map(drop))
        .is_err()
    );
    drop(decoded::<super::edge::Step>(data));
    drop(decoded::<Question>(data));
    let user = Identity {
        uid: 1000,
        gid: 1000,
        groups: Vec::new(),
    };
    if let Ok(summary) = Vetted::of(data, &user).and_then(|vetted| Summary::of(&vetted.records)) {
        assert!(
            summary.is_plain && summary.uids == [1000].into() && summary.supplementary.is_empty()
        );
    }
    if let Ok(summary) = Summary::of(data) {
        let changes = Changes {
            output: Some((b"/out".to_vec(), ssi::image::PathState::default())),
            ..Changes::default()
        };
        drop(changes.apply(data, &summary, &|_, _| None));
    }
    let Ok(directory) = tempfile::tempdir() else {
        return;
    };
    let store = Store::open(Checkpoints {
        directory: directory.path().into(),
        ..Checkpoints::default()
    });
    assert!(
        store
            .claim("1-00000000", 0, false)
            .and_then(|claim| unpack(&claim, data, |_| false))
            .is_err()
    );
    assert!(store.names("").is_empty());
}
