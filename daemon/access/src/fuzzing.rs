// SPDX-License-Identifier: MIT OR Apache-2.0

//! The fuzz target `token`.

use unum_api::access::engine::{Limits, Question};

use crate::answer;

/// A token of format 1 that gives `read` and `write` for `kv:web/*`, narrowed to `read`, and its key.
pub(crate) const TOKEN: &str = include_str!("../../../fuzz/corpus/token/narrowed-1");
const KEY: &str = include_str!("recorded/key-1");

pub(crate) fn grants(token: &str, right: &str, object: &str) -> bool {
    let question = Question::Token(
        token.into(),
        vec![(7, KEY.trim().into())],
        vec![(right.into(), object.into())],
    );
    answer(question).is_ok_and(|answer| answer.verdicts == [Some(0)])
}

/// Takes the input as a token, and as a block that the holder of one adds.
///
/// # Panics
/// When either gives more than that token.
pub fn token(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    drop(answer(Question::Narrow(
        text.to_string(),
        Limits::default(),
    )));
    let add = || {
        biscuit_auth::UnverifiedBiscuit::from_base64(TOKEN.trim())?
            .append(biscuit_auth::BlockBuilder::new().code(&text)?)?
            .to_base64()
    };
    // The library's builder panics at a parameter without a value. No token passes through it.
    let added = (!text.contains('{')).then(add).and_then(Result::ok);
    for token in added.iter().map(String::as_str).chain([&*text]) {
        assert!(!grants(token, "write", "kv:web/a") && !grants(token, "read", "kv:other"));
    }
}
