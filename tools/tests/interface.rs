// SPDX-License-Identifier: MIT OR Apache-2.0

//! Runs `ssictl` against a daemon that answers each method with an example, and checks what programs see of it: the
//! fields of its JSON output, and its exit status.

mod daemon;

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use unum_api::audit::{chain, files};
use unum_api::testing::{fields, filled, keeps_released};
use unum_api::varlink::{Call, Reply};
use unum_api::{ErrorParameters, INTERFACE};

use self::daemon::{example, serve};

/// Commands that print JSON, and what they print it about.
const COMMANDS: [&str; 29] = [
    "migrate 1 --to n2",
    "migrate 1 --to best",
    "why 1",
    "ps",
    "node ls",
    "node show n1",
    "node join ::1 --token a.b --ca-hash c",
    "cluster init",
    "cluster status",
    "cluster token create",
    "cluster token ls",
    "events",
    "lock ls",
    "kv get a",
    "kv put a b",
    "kv cas a 1 b",
    "kv rm a",
    "kv ls",
    "audit verify log",
    "version",
    "why 1 --left",
    "drain n1",
    "drain n1 --dry-run",
    "user add a --no-password",
    "user ls",
    "group add a",
    "group ls",
    "port ls",
    "top --once",
];

/// Runs `ssictl` in `dir` against a daemon that answers with `answer`. Returns its exit status and its output.
fn ssictl(
    dir: &Path,
    arguments: &str,
    answer: impl Fn(&Call) -> Reply + Send + 'static,
) -> (i32, Value) {
    let run = Command::new(env!("CARGO_BIN_EXE_ssictl"))
        .current_dir(dir)
        .env("SSI_SOCKET", serve(dir, answer))
        .args(arguments.split(' '))
        .args(["-o", "json"])
        .output()
        .unwrap();
    // A drain prints an object for each program, and then its error.
    let mut printed = &run.stdout[..];
    if arguments.starts_with("drain") {
        printed = printed.split(|byte| *byte == b'\n').next().unwrap();
    }
    let output =
        serde_json::from_slice(printed).unwrap_or_else(|e| panic!("{arguments}: {e}: {run:?}"));
    (run.status.code().unwrap(), output)
}

#[test]
fn released_json_output_remains() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    std::fs::create_dir(&log).unwrap();
    let mut record = Vec::new();
    chain::seal(chain::Head::default(), &json!({}), &mut record).unwrap();
    std::fs::write(files::name_of(&log, 1), record).unwrap();
    let mut lines = Vec::new();
    for command in COMMANDS {
        let (_, output) = ssictl(dir.path(), command, example);
        let printed = fields(&json!({ "": output }));
        lines.extend(printed.iter().map(|field| format!("{command}{field}")));
    }
    keeps_released("json", lines);
    let (_, left) = ssictl(dir.path(), "why 1 --left", example);
    assert_eq!(ssictl(dir.path(), "deps 1", example), (0, left));
}

#[test]
fn released_exit_statuses_remain() {
    let dir = tempfile::tempdir().unwrap();
    let status = |error: &'static str, reason: Option<&'static str>| {
        let answer = move |_: &Call| Reply {
            error: Some(format!("{INTERFACE}.{error}")),
            parameters: Some(json!(ErrorParameters {
                reason: reason.map(str::to_owned),
                ..filled()
            })),
            ..Reply::default()
        };
        let (status, output) = ssictl(dir.path(), "why 1", answer);
        assert_eq!(output["status"], status);
        status
    };
    let of_errors = ["Refused", "NotFound", "NotPermitted", "Unavailable"]
        .map(|error| format!("{error}: {}", status(error, None)));
    let of_reasons = ["deadlock", "lock-timeout", "no-value"]
        .map(|reason| format!("{reason}: {}", status("Refused", Some(reason))));
    let stays = |call: &Call| {
        let mut reply = example(call);
        reply.parameters.as_mut().unwrap()["program"]["to"] = Value::Null;
        reply
    };
    let of_drains = ["drain n1", "drain n1 --dry-run"].map(|drain| {
        format!(
            "{drain}, and a program stays: {}",
            ssictl(dir.path(), drain, stays).0
        )
    });
    keeps_released(
        "status",
        of_errors.into_iter().chain(of_reasons).chain(of_drains),
    );
}

#[test]
fn a_drain_follows_the_verdict_and_works_without_one() {
    let dir = tempfile::tempdir().unwrap();
    for (verdict, to, status) in [
        (Some("not-ready"), Some(2), 1),
        (Some("safe"), Some(2), 0),
        (None, Some(2), 0),
        (None, None, 1),
    ] {
        let program = json!({ "pid": 7, "comm": "job", "uid": 1, "stopped_us": 0, "to": to });
        let answer = move |_: &Call| Reply {
            parameters: Some(json!({ "program": program, "verdict": verdict })),
            ..Reply::default()
        };
        assert_eq!(
            ssictl(dir.path(), "drain n1", answer).0,
            status,
            "{verdict:?}"
        );
    }
}

#[test]
fn a_node_may_have_the_name_best() {
    let dir = tempfile::tempdir().unwrap();
    let migrate = |name: &'static str, arguments: &str| {
        let answer = move |call: &Call| {
            let mut reply = example(call);
            let parameters = reply.parameters.as_mut().unwrap();
            if call.method.ends_with(".Nodes") {
                parameters["nodes"][0]["name"] = name.into();
            } else if call.method.ends_with(".Choose") {
                parameters["considered"][0]["has_it"] = false.into();
                parameters["considered"][0]["node"] = 7.into();
            } else {
                // Programs see here what was asked for.
                let to = &call.parameters.as_ref().unwrap()["to"];
                let number = to.as_str().unwrap().parse().unwrap_or(0);
                parameters["migration"]["to"] = number.into();
            }
            reply
        };
        let (status, output) = ssictl(dir.path(), arguments, answer);
        assert_eq!(status, 0, "{output}");
        output["to"].clone()
    };
    assert_eq!(migrate("n1", "migrate 1 --to best"), 7);
    assert_eq!(migrate("best", "migrate 1 --to best"), 0);
    let policy = "migrate 1 --to best --policy least_loaded";
    assert_eq!(migrate("best", policy), 7);
}

#[test]
fn a_drain_prints_its_verdict_only_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let verdict = |words: &str| {
        let answer = |_: &Call| Reply {
            parameters: Some(json!({ "verdict": "safe" })),
            ..Reply::default()
        };
        let mut drain = Command::new(env!("CARGO_BIN_EXE_ssictl"));
        drain.env("SSI_SOCKET", serve(dir.path(), answer));
        String::from_utf8(drain.args(words.split(' ')).output().unwrap().stdout).unwrap()
    };
    assert_eq!(verdict("drain n1 --json"), "");
    assert_eq!(
        verdict("node drain n1 --json --verdict"),
        "{\"verdict\":\"safe\",\"warnings\":[]}\n"
    );
}
