// SPDX-License-Identifier: MIT OR Apache-2.0

//! Twins whose whole machine is drained or parked. All programs run up to their next move, and make it together.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::program::Program;
use crate::drain::remove_leftovers;
use crate::harness::cluster::{Cluster, Kind, N1, N2};
use crate::harness::members::boot;

/// Longest time for a step of all programs. Their own waits last as long, because they go on during a move.
const LIMIT: Duration = Duration::from_secs(240);

/// Starts `twin` with this input, detached.
const START: &str = r#"cd /; cat >/tmp/twins.$1.in; : >/tmp/twins.$1.out
    setsid $0 $2 </tmp/twins.$1.in >>/tmp/twins.$1.out 2>&1 & echo $! >/tmp/twins.$1.pid"#;
/// Waits until each program has ended or has come to the move with this number, and prints the PIDs of the latter.
const WAIT: &str = r#"for out in /tmp/twins.*.out; do
        pid=$(<${out%out}pid)
        until (($(grep -c ' waits$' $out) == $0)) && echo $pid || ! test -e /proc/$pid/exe; do sleep 1; done
    done"#;
const RESUMED: &str = r#"for pid; do until grep -qx twin /proc/$pid/comm; do sleep 1; done; done
    while images=$(ssictl checkpoint ls) || exit; grep -w parked <<<$images; do sleep 1; done"#;

fn has(programs: &[Program], line: &str) -> bool {
    programs
        .iter()
        .flat_map(Program::lines)
        .any(|one| one == line)
}

/// Whether these programs have such moves.
pub fn is_needed(programs: &[Program]) -> bool {
    has(programs, "move drain") || has(programs, "move park")
}

/// Runs each program without and with its moves. Returns what `twin` would print if it made the moves itself.
pub fn run(cluster: &Cluster, programs: &[Program]) -> Result<String> {
    let bash = |on, verb, words: &[&str], input: &str| {
        let line = [&["bash", "-ec"], words].concat();
        let output = cluster.ask(on, verb, &line, input.as_bytes(), LIMIT)?;
        ensure!(output.status == 0, "{}: {}", words[0], output.evidence());
        Ok(output.text())
    };
    let clear = || cluster.on_all(&cluster.nodes(), |on| remove_leftovers(cluster, on));
    clear()?;
    let twin = cluster.program(Kind::Static, "twin", &cluster.nodes())?;
    for (k, program) in programs.iter().enumerate() {
        let words = [
            START,
            &twin,
            &format!("{k:03}"),
            &LIMIT.as_secs().to_string(),
        ];
        bash(
            N1,
            "user",
            &words,
            &format!("{}\n{program}\n", program.unmoved()),
        )?;
    }
    let mut host = N1;
    for number in 1.. {
        let waiting = bash(host, "exec", &[WAIT, &number.to_string()], "")?;
        let waiting = Vec::from_iter(waiting.split_whitespace());
        let with_pids = |on, script| bash(on, "exec", &[&[script, "-"], &waiting[..]].concat(), "");
        if waiting.is_empty() {
            break;
        } else if has(programs, "move park") {
            with_pids(N1, "ssictl drain --self --park")?;
            boot(cluster, N1)?;
            with_pids(N1, RESUMED)?;
        } else if host == N1 {
            with_pids(
                N1,
                "ssictl node cordon n3; ssictl drain n1; ssictl node uncordon n3",
            )?;
            host = N2;
        } else {
            with_pids(N1, "ssictl node uncordon n1 --bring-back")?;
            host = N1;
        }
        with_pids(host, "kill -60 $*")?;
    }
    let printed = bash(host, "exec", &["cat /tmp/twins.*.out"], "")?;
    if host != N1 {
        cluster.sh(N1, "ssictl node uncordon n1")?;
    }
    clear()?;
    Ok(printed.replace(" - - waits", r#" - - {"parameters":{"migration":{}}}"#))
}
