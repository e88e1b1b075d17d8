// SPDX-License-Identifier: MIT OR Apache-2.0

use super::*;
use serde_json::Value;
use std::fs;
use unum_api::audit::chain::{Hash, Wrong};
use unum_api::audit::files::files;
use unum_api::audit::verify;

fn migrate(pid: u32, outcome: &str) -> Event {
    Event::Migrate {
        pid,
        to: 2,
        uid: 0,
        outcome: outcome.to_owned(),
    }
}

fn events(dir: &Path) -> Vec<Value> {
    let all = files(dir).unwrap();
    let text: String = all.iter().map(|f| fs::read_to_string(f).unwrap()).collect();
    text.lines()
        .map(|l| serde_json::from_str(l).unwrap())
        .collect()
}

fn run(dir: &Path, records: u32) {
    let audit = Audit::open(dir, 1).unwrap();
    (0..records).for_each(|n| audit.record(migrate(n, MOVED)));
    audit.close(Event::Stopped);
    audit.record(Event::Stopped);
}

#[test]
fn one_chain_over_many_runs() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("made/for/it");
    for _ in 0..3 {
        run(&path, 5);
    }
    let found = verify(&path, None).unwrap();
    assert_eq!((found.records(), found.broken), (18, None));
    let events = events(&path);
    assert_eq!(events[5]["event"], "stopped");
    assert_eq!(events[17]["seq"], 18);
    assert_eq!(events[0]["pid"], 0);
    assert_eq!(events[0]["node"], 1);
    assert!(events[0]["time"].as_str().unwrap().ends_with('Z'));
    let head = found.head.unwrap().hash;
    assert!(verify(&path, Some(head)).unwrap().seen);
    assert!(!verify(&path, Some(Hash::of(b"other"))).unwrap().seen);
}

#[test]
fn a_log_cut_at_any_byte_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), 3);
    let file = files(dir.path()).unwrap().remove(0);
    let bytes = fs::read(&file).unwrap();
    for cut in 0..bytes.len() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(file.file_name().unwrap()), &bytes[..cut]).unwrap();
        let whole = bytes[..cut].iter().filter(|b| **b == b'\n').count() as u64;
        assert_eq!(verify(dir.path(), None).unwrap().records(), whole);
        run(dir.path(), 1);
        let found = verify(dir.path(), None).unwrap();
        assert_eq!(
            (found.records(), found.broken),
            (whole + 2, None),
            "at {cut}"
        );
        assert_eq!(found.unfinished_bytes, 0);
    }
}

#[test]
fn a_damaged_log_stays_damaged_and_the_daemon_starts() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), 3);
    let file = files(dir.path()).unwrap().remove(0);
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("\"pid\":1", "\"pid\":7")).unwrap();
    run(dir.path(), 1);
    run(dir.path(), 1);
    let broken = verify(dir.path(), None).unwrap().broken.unwrap();
    assert_eq!((broken.line, broken.why), (2, Wrong::Content));
    assert_eq!(broken.path, file);
    let events = events(dir.path());
    assert!(
        events
            .iter()
            .any(|e| e["event"] == "damaged" && e["line"] == 2)
    );
    // The records after the damage form an intact chain.
    fs::remove_file(&file).unwrap();
    let found = verify(dir.path(), None).unwrap();
    assert_eq!((found.records(), found.broken), (5, None));
}

#[test]
fn what_others_cause_does_not_fill_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let audit = Audit::open(dir.path(), 1).unwrap();
    for n in 0..5000 {
        audit.record(Event::ConnectionRefused {
            addr: "192.0.2.1:9".to_owned(),
            incoming: true,
            why: "x".repeat(100_000),
        });
        audit.record(migrate(n, "already-there"));
    }
    audit.close(Event::Stopped);
    let events = events(dir.path());
    assert!(
        events.len() < 3 * BURST as usize,
        "{} records",
        events.len()
    );
    let left_out: u64 = events.iter().filter_map(|e| e["count"].as_u64()).sum();
    assert!(events.iter().any(|e| e["event"] == "migrate"), "hidden");
    let told = events.iter().filter(|e| e["event"] != "unrecorded").count() as u64;
    assert_eq!(told + left_out, 10_001);
    assert!(fs::metadata(&files(dir.path()).unwrap()[0]).unwrap().len() < 200_000);
}

#[test]
fn released_events_remain() {
    let text = String::new;
    let events = [
        Event::Started { version: "" },
        Event::Stopped,
        Event::Reloaded { outcome: text() },
        Event::NodeAdmitted {
            peer: 1,
            addr: text(),
            purpose: "",
            incoming: true,
        },
        Event::ConnectionRefused {
            addr: text(),
            incoming: true,
            why: text(),
        },
        Event::Join {
            from: text(),
            addr: text(),
            outcome: text(),
        },
        Event::Governed {
            uid: 0,
            action: "",
            subject: text(),
            outcome: text(),
        },
        Event::Isolated { isolated: true },
        Event::Load { unusual: text() },
        Event::DeclaredDead { peer: 1, since: 1 },
        Event::Offence {
            peer: 1,
            offence: "",
        },
        Event::Accused {
            peer: 1,
            by: 2,
            offence: "",
        },
        Event::Quarantined { peer: 1 },
        Event::Pardoned { peer: 1 },
        Event::CameBack { peer: 1, since: 1 },
        Event::NodeDead { peer: 1 },
        migrate(1, MOVED),
        Event::Arrival {
            pid: 1,
            from: 1,
            outcome: text(),
        },
        Event::Detached { pid: 1, host: 1 },
        Event::Unrecorded { count: 1 },
        Event::Damaged {
            file: text(),
            line: 1,
            why: text(),
        },
    ];
    let lines = events.into_iter().flat_map(|event| {
        let record = Record::now(Stamp::default(), &AtomicU16::new(1), event);
        let record = serde_json::json!(record);
        let event = record["event"].as_str().unwrap().to_owned();
        let fields = unum_api::testing::fields(&record);
        fields
            .into_iter()
            .map(move |field| format!("{event} {field}"))
    });
    let offences = unum_state::misbehaviour::Offence::ALL.map(|o| format!("offence {}", o.code()));
    unum_api::testing::keeps_released("event", lines.chain(offences));
}
