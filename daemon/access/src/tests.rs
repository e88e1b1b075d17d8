// SPDX-License-Identifier: MIT OR Apache-2.0

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::fuzzing::{TOKEN, grants, token};
use super::*;

fn narrowed(limits: Limits) -> String {
    answer(Question::Narrow(TOKEN.into(), limits)).unwrap().text
}

#[test]
fn a_holder_narrows_and_never_widens() {
    assert!(grants(TOKEN, "read", "kv:web/a"));
    let one = narrowed(Limits {
        object: Some("kv:*/a".into()),
        ..Limits::default()
    });
    assert!(
        grants(&one, "read", "kv:web/a")
            && !grants(&one, "read", "kv:web/b")
            && !grants(&one, "read", "kv:db/a")
    );
    assert!(!grants(
        &narrowed(Limits {
            expires_ms: Some(1),
            ..Limits::default()
        }),
        "read",
        "kv:web/a"
    ));
    token(
        narrowed(Limits {
            object: Some("*".into()),
            rights: vec!["write".into()],
            expires_ms: None,
        })
        .as_bytes(),
    );
    token(br#"operation("read"); resource("kv:web/a"); operation("read") <- operation($any);"#);
    token(
        answer(Question::Issue(7, Limits::default()))
            .unwrap()
            .text
            .as_bytes(),
    );
}

#[test]
fn the_first_rule_that_fits_decides() {
    let rule = |(who, on): (&str, &str)| Rule {
        allow: true,
        who: who.into(),
        action: "run".into(),
        on: on.into(),
    };
    let rules = [
        ("bob", "*"),
        ("anna", "lab"),
        ("anna", "ab*ba"),
        ("*", "lab*"),
        ("*", "\") or true //"),
    ]
    .map(rule);
    let wishes = [
        ("run", "lab"),
        ("run", "lab1"),
        ("run", "abba"),
        ("run", "aba"),
        ("move", "lab"),
    ]
    .map(|w| (w.0.into(), w.1.into()));
    let found = answer(Question::Rules(
        rules.into(),
        vec!["anna".into(), "*".into()],
        wishes.into(),
    ))
    .unwrap();
    assert_eq!(found.verdicts, [Some(1), Some(3), Some(2), None, None]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_damaged_token_gives_no_more(at in 0..TOKEN.len() - 8, length in 0..8_usize, with in "[A-Za-z0-9_=-]{0,8}") {
        let mut text = TOKEN.to_owned();
        text.replace_range(at..at + if length % 2 == 0 { with.len() } else { length }, &with);
        token(text.as_bytes());
    }
}
