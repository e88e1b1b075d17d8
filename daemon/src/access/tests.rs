// SPDX-License-Identifier: MIT OR Apache-2.0

use serde::Serialize;
use serde::de::DeserializeOwned;
use unum_api::access::Rule;

use super::{capabilities, exports, rules, stored};

fn recorded<T: Clone + DeserializeOwned + Serialize>(text: &str) -> Vec<T> {
    let list: Vec<T> = stored::decode(text.as_bytes()).unwrap();
    assert_eq!(
        stored::encode(list.clone()).unwrap(),
        text.trim().as_bytes()
    );
    assert!(stored::decode::<T>(text.replace("\"format\":1", "\"format\":2").as_bytes()).is_none());
    list
}

#[test]
fn recorded_capabilities_open_whole() {
    let all: Vec<capabilities::Issued> = recorded(include_str!("recorded/capabilities-1.json"));
    assert_eq!(all[0].capability.object, "pid:163841");
}

#[test]
fn the_most_specific_rule_comes_first() {
    let sorted: Vec<Rule> = recorded(include_str!("recorded/rules-1.json"));
    let mut all = Vec::from_iter(sorted.iter().rev().cloned());
    rules::sort(&mut all);
    assert_eq!(all, sorted);
}

#[test]
fn an_exported_path_stays_one_word() {
    let all: Vec<exports::Entry> = recorded(include_str!("recorded/exports-1.json"));
    let line = all[0].line(&["10.0.0.1".into()]);
    assert!(
        line.starts_with(r"/my\040data\040\052\050rw\051\012/ 10.0.0.1(ro,"),
        "{line}"
    );
}
