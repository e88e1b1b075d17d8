// SPDX-License-Identifier: MIT OR Apache-2.0

//! Writes each number of `fuzz/boundaries.dict` over each field of the module's formats in the corpus.

use std::collections::BTreeSet;
use std::ops::Range;

use ssi::image::Records;

use super::{Culprit, corpus, files};
use crate::fuzzing::{image, netlink, wire};

/// How much of the start of a record is changed.
const FIELDS_BYTES: usize = 64;

fn numbers() -> Vec<Vec<u8>> {
    let lines = include_str!("../../../../fuzz/boundaries.dict").lines();
    let byte = |digits| u8::from_str_radix(digits, 16).unwrap();
    lines
        .filter_map(|line| line.split('"').nth(1))
        .map(|text| text.split("\\x").skip(1).map(byte).collect())
        .collect()
}

fn overwrite(target: &str, run: fn(&[u8]), input: &[u8], within: &Range<usize>) {
    for number in numbers() {
        for at in within.clone().step_by(number.len()) {
            let mut changed = input.to_vec();
            if let Some(field) = changed.get_mut(at..at + number.len()) {
                field.copy_from_slice(&number);
                let _culprit = Culprit(target, &changed);
                run(&changed);
            }
        }
    }
}

#[test]
fn in_frames_and_events() {
    for (target, run) in [("wire", wire::run as fn(&[u8])), ("netlink", netlink::run)] {
        for (_, input) in files(target) {
            overwrite(target, run, &input, &(0..input.len()));
        }
    }
}

#[test]
fn in_a_record_of_each_kind() {
    let input = std::fs::read(corpus("image").join("records")).unwrap();
    let (mut records, mut kinds) = (Records::new(&input), BTreeSet::new());
    while let Some((kind, body)) = records.next_record().unwrap() {
        if kinds.insert(kind as u32) {
            let start = body.as_ptr().addr() - input.as_ptr().addr();
            let fields = start..start + body.len().min(FIELDS_BYTES);
            overwrite("image", image::run, &input, &fields);
        }
    }
    assert!(kinds.len() > 10 && !numbers().is_empty());
}
