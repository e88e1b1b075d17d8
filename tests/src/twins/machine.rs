// SPDX-License-Identifier: MIT OR Apache-2.0

//! Twins that cannot ask for their own moves, because all actors go: drains, parks, and moves to an edge node. All programs run up
//! to their next move, and the test makes it.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::program::{Program, target_of};
use crate::drain::remove_leftovers;
use crate::harness::cluster::{Cluster, Kind, N1, N2, Node};
use crate::harness::members::{N4, boot};

/// Longest time for a step of all programs. Their own waits last as long, because they go on during a move.
const LIMIT: Duration = Duration::from_secs(240);

/// Starts `twin` with this input, detached, and prints its PID.
const START: &str = r#"cd /; cat >/tmp/twins.$1.in
    setsid $0 $2 </tmp/twins.$1.in >>/tmp/twins.$1.out 2>&1 & echo $!"#;
/// Waits until a program has ended or has come to the move with this number. In the latter case it prints a line.
const WAIT: &str = r#"until (($(grep -c ' waits$' /tmp/twins.$0.out) == $2)) && echo waits || ! test -e /proc/$1/exe; do sleep 0.3; done"#;
const RESUMED: &str = r#"for pid; do until grep -qx twin /proc/$pid/comm; do sleep 1; done; done
    while images=$(ssictl checkpoint ls) || exit; grep -w parked <<<$images; do sleep 1; done"#;
const MOVED: &str = r#"{"parameters":{"migration":{}}}"#;

/// A program that has been started.
struct Running {
    /// The middle of the names of its files.
    name: String,
    pid: String,
    host: Node,
    /// What ssid would have answered to its moves so far.
    answers: Vec<String>,
}

/// The way of these programs, if the test has to make their moves.
pub fn way_of(programs: &[Program]) -> Option<&str> {
    let lines = programs.iter().flat_map(Program::lines);
    let mut targets = lines.filter_map(target_of);
    targets.find(|target| ["drain", "park", "edge"].contains(target))
}

fn bash(cluster: &Cluster, on: Node, verb: &str, words: &[&str], input: &str) -> Result<String> {
    let line = [&["bash", "-ec"], words].concat();
    let output = cluster.ask(on, verb, &line, input.as_bytes(), LIMIT)?;
    ensure!(output.status == 0, "{}: {}", words[0], output.evidence());
    Ok(output.text())
}

/// Its user moves a program to the edge node, or back.
fn cross(cluster: &Cluster, one: &mut Running) -> Result<()> {
    let (to, name) = match one.host {
        N1 => (N4, "laptop"),
        _ => (N1, "n1"),
    };
    let words = ["ssictl", "migrate", &one.pid, "--to", name, "-o", "json"];
    let output = cluster.ask(one.host, "user", &words, b"", LIMIT)?;
    if output.status == 0 {
        one.host = to;
        one.answers.push(MOVED.into());
    } else {
        let said: Value = serde_json::from_str(output.text().lines().last().unwrap_or_default())?;
        let refusal = json!({"error": "io.unum.Cluster.Refused", "parameters": said["error"]});
        one.answers.push(refusal.to_string());
    }
    Ok(())
}

/// Parks the machine of these programs over a boot, drains it, or brings them back. Returns where they run then.
fn move_machine(cluster: &Cluster, way: &str, waiting: &[&mut Running]) -> Result<Node> {
    let pids = Vec::from_iter(waiting.iter().map(|one| one.pid.as_str()));
    let on_n1 = |script| bash(cluster, N1, "exec", &[&[script, "-"], &*pids].concat(), "");
    if way == "park" {
        on_n1("ssictl drain --self --park")?;
        boot(cluster, N1)?;
        on_n1(RESUMED).map(|_| N1)
    } else if waiting[0].host == N1 {
        on_n1("ssictl node cordon n3; ssictl drain n1; ssictl node uncordon n3").map(|_| N2)
    } else {
        on_n1("ssictl node uncordon n1 --bring-back").map(|_| N1)
    }
}

/// Runs each program without and with its moves. Returns what `twin` would print if it made the moves itself.
pub fn run(cluster: &Cluster, way: &str, programs: &[Program]) -> Result<String> {
    let clear = || cluster.on_all(&cluster.nodes(), |on| remove_leftovers(cluster, on));
    clear()?;
    let twin = cluster.program(Kind::Static, "twin", &cluster.nodes())?;
    let mut running = Vec::new();
    for (k, program) in programs.iter().enumerate() {
        let (name, patience) = (k.to_string(), LIMIT.as_secs().to_string());
        let input = format!("{}\n{program}\n", program.unmoved());
        let words = [START, &twin, &name, &patience];
        let pid = bash(cluster, N1, "user", &words, &input)?.trim().to_owned();
        running.push(Running {
            name,
            pid,
            host: N1,
            answers: Vec::new(),
        });
    }
    let mut printed = vec![String::new(); programs.len()];
    let mut left = Vec::from_iter(running.iter_mut().zip(&mut printed));
    let mut is_drained = false;
    for number in 1.. {
        for (one, printed) in &mut left {
            let root = |words: &[&str]| bash(cluster, one.host, "exec", words, "");
            if root(&[WAIT, &one.name, &one.pid, &number.to_string()])?.is_empty() {
                let output = root(&["cat /tmp/twins.$0.out", &one.name])?;
                let answer = |text: String, answer| text.replacen("- - waits", answer, 1);
                let answers = Vec::from_iter(one.answers.iter().map(|one| format!("- - {one}")));
                **printed = answers.iter().map(String::as_str).fold(output, answer);
                ensure!(!printed.is_empty(), "twin has printed nothing");
            }
        }
        left.retain(|(_, printed)| printed.is_empty());
        let mut waiting = Vec::from_iter(left.iter_mut().map(|(one, _)| &mut **one));
        if waiting.is_empty() {
            break;
        } else if way == "edge" {
            waiting.iter_mut().try_for_each(|one| cross(cluster, one))?;
        } else {
            let host = move_machine(cluster, way, &waiting)?;
            is_drained = host != N1;
            for one in &mut waiting {
                one.host = host;
                one.answers.push(MOVED.into());
            }
        }
        for one in waiting {
            bash(cluster, one.host, "exec", &["kill -60 $0", &one.pid], "")?;
        }
    }
    if is_drained {
        cluster.sh(N1, "ssictl node uncordon n1")?;
    }
    clear()?;
    Ok(printed.concat())
}
