// SPDX-License-Identifier: MIT OR Apache-2.0

use serde_json::{Value, json};

use super::*;

const VIEW: &str = include_str!("recorded/view-1.json");
const REPORT: &str = include_str!("recorded/report-1.json");

#[test]
fn each_format_is_read_whole() {
    let second = (
        include_str!("recorded/view-2.json"),
        include_str!("recorded/report-2.json"),
    );
    for (text, report) in [(VIEW, REPORT), second] {
        let view: View = serde_json::from_str(text).unwrap();
        assert_eq!(view.record.fault(), None);
        assert_eq!(json!(view), text.parse::<Value>().unwrap());
        assert_eq!(
            json!(serde_json::from_str::<Report>(report).unwrap()),
            report.parse::<Value>().unwrap()
        );
    }
}

#[test]
fn no_agent_acts_on_a_harmful_record() {
    let is_taken = |key: &str, value: Value| {
        let mut record = VIEW.parse::<Value>().unwrap()["record"].take();
        *record.pointer_mut(key).unwrap() = value;
        Record::parse(record.to_string().as_bytes()).is_some()
    };
    for path in [
        "/",
        "home",
        "/usr",
        "/etc/x",
        "/var",
        "/srv/../etc",
        "/srv//x",
        "/a\nb",
        "/home/anna",
    ] {
        assert!(
            !is_taken("/mount", path.into()) && !is_taken("/from", path.into()),
            "{path}"
        );
    }
    for name in ["", "-x", "a/b", "a b", "A", "a%i"] {
        assert!(!is_taken("/name", name.into()), "{name}");
    }
    assert!(!is_taken("/copies/0/device", "/home/disk".into()));
    assert!(!is_taken("/copies/0/node", 2.into()));
    assert!(!is_taken("/format", 3.into()));
    assert!(is_taken("/mount", "/srv/Anna's $data".into()));
}
