// SPDX-License-Identifier: MIT OR Apache-2.0

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rustix::io::Errno;

use crate::fuzzing::{ninep, talk};
use crate::place::{Place, entries, joined};
use crate::session::Peer;
use crate::wire::{Body, NONE, VERSION, reply};

const SEED: &[u8] = include_bytes!("../../../fuzz/corpus/ninep/requests");

fn attached(uid: u32) -> Vec<u8> {
    let version = Body::default()
        .number(4, 8192)
        .text(VERSION)
        .message(100, u16::MAX);
    [
        version,
        Body::default()
            .number(4, 0)
            .number(4, NONE.into())
            .text("")
            .text("/")
            .number(4, uid.into())
            .message(104, 1),
    ]
    .concat()
}

fn ends_with(peer: Peer, input: &[u8], kind: u8, tag: u16, result: Result<Body, Errno>) -> bool {
    talk(peer, input)
        .unwrap()
        .ends_with(&reply(kind, tag, result))
}

#[test]
fn only_root_may_name_another_user_and_a_stranger_needs_a_token() {
    assert!(ends_with(
        Peer::Local(1001),
        &attached(1001),
        104,
        1,
        Ok(Place::Root.qid())
    ));
    assert!(ends_with(
        Peer::Local(0),
        &attached(1001),
        104,
        1,
        Ok(Place::Root.qid())
    ));
    assert!(ends_with(
        Peer::Local(1001),
        &attached(0),
        104,
        1,
        Err(Errno::ACCESS)
    ));
    assert!(ends_with(
        Peer::Remote,
        &attached(0),
        104,
        1,
        Err(Errno::ACCESS)
    ));
}

#[test]
fn a_walk_that_ends_early_makes_no_fid() {
    let walk = [
        attached(1002),
        Body::default()
            .number(4, 0)
            .number(4, 1)
            .number(2, 2)
            .text("error")
            .text("x")
            .message(110, 1),
    ]
    .concat();
    assert!(ends_with(
        Peer::Local(1002),
        &walk,
        110,
        1,
        Ok(Body::default().number(2, 1).bytes(&Place::Error.qid().0))
    ));
    assert!(ends_with(
        Peer::Local(1002),
        &[walk, Body::default().number(4, 1).message(120, 1)].concat(),
        120,
        1,
        Err(Errno::BADF)
    ));
}

#[test]
fn garbage_gets_a_refusal() {
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0; 7], &[0xff; 99]] {
        assert!(ends_with(
            Peer::Remote,
            garbage,
            0,
            u16::MAX,
            Err(Errno::PROTO)
        ));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn damaged_requests_get_proper_answers(changes in prop::collection::vec((any::<usize>(), any::<u8>()), 0..6), is_stream: bool) {
        let mut input = if is_stream { attached(1000)[..30].to_vec() } else { SEED.to_vec() };
        for (at, byte) in changes {
            let at = at % input.len();
            input[at] = byte;
        }
        ninep(&input);
    }

    #[test]
    fn each_value_is_one_file(names in prop::collection::btree_set("[a/.%2F]{1,5}", 1..12)) {
        let (mut found, mut left) = (Vec::new(), vec![String::new()]);
        while let Some(prefix) = left.pop() {
            for (file, place) in entries(&names, &prefix, |head| !names.contains(&format!("{prefix}{head}")), [Place::Values, Place::Value]) {
                prop_assert!(!file.contains('/') && !["", ".", ".."].contains(&file.as_str()));
                let name = joined(&prefix, &file).unwrap();
                if place.is_directory() { left.push(name + "/") } else { found.push(name) }
            }
        }
        found.sort();
        prop_assert_eq!(found, Vec::from_iter(names));
    }
}
