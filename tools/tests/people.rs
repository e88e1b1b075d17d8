// SPDX-License-Identifier: MIT OR Apache-2.0

//! What people see of `ssictl`, in a pipe and at a terminal: `status`, `ps`, questions and completions.

mod daemon;

use std::path::Path;
use std::process::Command;
use std::sync::mpsc;

use serde_json::{Value, json};
use unum_api::INTERFACE;
use unum_api::checkpoint::Image;
use unum_api::varlink::{Call, Reply};

use self::daemon::{example, serve};

/// No process has this PID.
const STORED: u32 = 5_000_000;

fn error(name: &str, parameters: Value) -> Reply {
    Reply {
        error: Some(format!("{INTERFACE}.{name}")),
        parameters: Some(parameters),
        ..Reply::default()
    }
}

/// Answers as a single server that has a suspended program, and needs a reboot.
fn single(call: &Call) -> Reply {
    let mut reply = example(call);
    let parameters = reply.parameters.as_mut().unwrap();
    match call.method.rsplit_once('.').unwrap().1 {
        "Ps" | "Nodes" | "Status" => {
            return error("Refused", json!({ "message": "", "reason": "no-cluster" }));
        }
        "WhyReboot" => return error("NotFound", json!({ "message": "no process" })),
        "Images" => {
            parameters["images"] = json!([Image {
                id: format!("{STORED}-a"),
                kind: "suspended".to_owned(),
                pid: STORED,
                comm: "job".to_owned(),
                bytes: 3 << 20,
                ..Image::default()
            }]);
        }
        "LastBoot" => {
            parameters["items"] = json!([]);
            parameters["problems"] = json!([]);
            parameters["kernel"]["needs_reboot"] = "a new kernel".into();
        }
        _ => {}
    }
    reply
}

/// Runs a line of bash. Returns its status, and all its output with single spaces.
fn sh(line: &str, answer: impl Fn(&Call) -> Reply + Send + 'static) -> (i32, String) {
    let dir = tempfile::tempdir().unwrap();
    let programs = Path::new(env!("CARGO_BIN_EXE_ssictl")).parent().unwrap();
    let ran = Command::new("timeout")
        .args(["120", "bash", "-c", &format!("exec 2>&1; {line}")])
        .current_dir(&dir)
        .env("PATH", format!("{}:/usr/bin:/bin", programs.display()))
        .env("SHELL", "/bin/bash")
        .env("SSI_SOCKET", serve(dir.path(), answer))
        .output()
        .unwrap();
    let said = String::from_utf8(ran.stdout).unwrap();
    let words = Vec::from_iter(said.split_whitespace());
    (ran.status.code().unwrap(), words.join(" "))
}

#[track_caller]
fn must_say((status, said): (i32, String), wanted: i32, parts: &[&str]) {
    let has_all = parts.iter().all(|part| said.contains(part));
    assert!(status == wanted && has_all, "{status}: {said}");
}

#[test]
fn status_answers_on_a_single_server_and_in_a_cluster() {
    let parts = [
        "Health: all is well Machine: a single server Reboot: due: a new kernel",
        "Stored: 1 suspended",
    ];
    must_say(sh("ssictl status", single), 0, &parts);
    let parts = [r#""well":true"#, r#""reboot_due":true"#];
    must_say(sh("ssictl status --json", single), 0, &parts);
    let degraded = |call: &Call| {
        let mut reply = example(call);
        if call.method.ends_with(".Status") {
            reply.parameters.as_mut().unwrap()["problems"][0]["text"] = "n3 is dead".into();
        } else if call.method.ends_with(".LastBoot") {
            reply.parameters.as_mut().unwrap()["problems"] = json!(["no park"]);
        }
        reply
    };
    let parts = ["2 problems", "n3 is dead", "no park"];
    must_say(sh("ssictl status", degraded), 3, &parts);
}

#[test]
fn ps_filters_and_escapes() {
    let job = r#"(exec -a $'odd\e[2J\nname' sleep 100) >/dev/null 2>&1 & trap "kill $!" EXIT
        until grep -q ^odd /proc/$!/cmdline; do sleep 0.1; done"#;
    let ps = |words| sh(&format!("{job}; ssictl ps {words}"), single);
    let row = r"M odd\u{1b}[2J\nname 100";
    must_say(ps("$! --user $UID --state home -C odd"), 0, &[row]);
    for words in ["$! --user 4242", "$! --state away", "$! -C even"] {
        must_say(ps(words), 4, &["no such process"]);
    }
    let stored = format!("COMMAND {STORED} - - suspended - root 3M [job]");
    must_say(ps("--state suspended,parked"), 0, &[&stored]);
    let hint = format!("it is suspended: `ssictl resume {STORED}`");
    let why = format!("ssictl why {STORED} --reboot");
    must_say(sh(&why, single), 4, &[&hint]);
}

#[test]
fn ps_keeps_its_released_columns_in_a_pipe() {
    let released = "PID NODE HOME STATE THREADS FORWARDED MISSING NEEDS COMMAND";
    must_say(sh("ssictl ps", example), 0, &[released]);
    for line in ["ssictl ps --all", "script -qec 'ssictl ps' /dev/null"] {
        let detailed = "PID NODE HOME STATE NEEDS USER MEMORY COMMAND";
        must_say(sh(line, example), 0, &[detailed]);
    }
}

#[test]
fn only_a_person_is_asked_before_the_last_copy_is_deleted() {
    for (line, is_asked, is_deleted) in [
        ("script -qec 'RM' log <<<n", true, false),
        ("script -qec 'RM' log <<<y", true, true),
        ("script -qec 'RM --force' log <<<n", false, true),
        ("script -qec 'RM </dev/null' log <<<n", false, true),
        ("script -qec 'RM 2>errors' log <<<n", false, true),
        ("script -qec 'set -m; RM & wait $!' log <<<n", false, true),
        ("RM <<<n", false, true),
    ] {
        let (tell, told) = mpsc::channel();
        let line = line.replace("RM", &format!("ssictl checkpoint rm {STORED}"));
        let (status, said) = sh(&line, move |call| {
            tell.send(call.method.ends_with(".RemoveImage")).unwrap();
            single(call)
        });
        let deleted = told.try_iter().any(|is_removal| is_removal);
        assert_eq!(
            (said.contains("[y/N]"), deleted, status == 0),
            (is_asked, is_deleted, is_deleted),
            "{line}: {said}"
        );
    }
}

#[test]
fn a_format_is_not_taken_for_a_file_at_a_terminal() {
    let line = "script -qec 'ssictl checkpoint 7 -o yaml' /dev/null";
    must_say(sh(line, single), 2, &["-o ./yaml"]);
}

#[test]
fn bash_completes_commands_nodes_pids_and_images() {
    let complete = |words: &str| {
        format!(
            r#". <(ssictl completions bash); COMP_WORDS=(ssictl {words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
            _ssictl ssictl "${{COMP_WORDS[-1]}}" "${{COMP_WORDS[-2]}}"; echo "<${{COMPREPLY[*]}}>""#
        )
    };
    must_say(sh(&complete("rebo"), single), 0, &["<reboot>"]);
    let own = std::process::id().to_string();
    must_say(sh(&complete(&format!("why {own}")), single), 0, &[&own]);
    let image = format!("<{STORED}-a>");
    must_say(sh(&complete("checkpoint rm ''"), single), 0, &[&image]);
    let named = |call: &Call| {
        let mut reply = example(call);
        reply.parameters.as_mut().unwrap()["nodes"][0]["name"] = "oak".into();
        reply
    };
    must_say(sh(&complete("migrate 7 --to o"), named), 0, &["<oak>"]);
}
