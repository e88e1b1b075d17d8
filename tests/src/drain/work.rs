// SPDX-License-Identifier: MIT OR Apache-2.0

//! A user's work in tmux, which is to outlive the reboot of n1: Python with data, a shell with jobs, a pipeline and a
//! simulation. The demonstration shows it, and `installed-new-kernel` tests it.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::harness::cluster::{Cluster, N1, Node};
use crate::harness::host::eventually;
use crate::harness::members::ok;
use crate::harness::proc::Proc;

/// The names of the windows.
pub const WINDOWS: [&str; 4] = ["python", "jobs", "pipeline", "simulation"];
/// Those who write numbered steps to the logs: the pipeline, and the six threads of the simulation.
pub const WRITERS: usize = 7;
/// The processes in tmux: four shells, Python, two jobs, three of the pipeline, three of the simulation, and the one that
/// shows its log.
pub const PROCESSES: usize = 14;

/// The last step of each writer.
pub type Steps = BTreeMap<String, u32>;

/// The user's tmux, on whichever node it runs.
pub struct Work<'c> {
    /// The machines.
    pub cluster: &'c Cluster,
    /// Longest wait for a command of tmux, or until tmux has drawn on a terminal.
    pub answers_in: Duration,
    /// Longest wait for the programs in it.
    pub changes_in: Duration,
}

impl Work<'_> {
    /// Runs tmux as the user, without a login. It must succeed. Returns its output.
    pub fn tmux(&self, on: Node, words: &[&str]) -> Result<String> {
        let command = [&["tmux"], words].concat();
        let output = self.cluster.exec_as_user(on, &command, self.answers_in)?;
        ok(output).with_context(|| format!("on {on}: tmux {words:?}"))
    }

    /// Starts the programs in the [`WINDOWS`], which exist on n1. The command `simulation` runs `simulation.py`, and shows
    /// `simulation.log`. Returns what Python says about its data: the checksum, and its PID.
    pub fn begin(&self, simulation: &str) -> Result<String> {
        // What the user types in each window, and what the window shows when that runs.
        let programs = [
            (
                "python3 -q\nimport os, zlib; data = os.urandom(8 << 20); print('has', zlib.crc32(data), os.getpid(), 'ok')",
                " ok\n",
            ),
            (
                "sleep 10001 &\nsleep 10002 & sleep 1; kill -STOP $!",
                "[2] ",
            ),
            (
                "while sleep 0.5; do echo $((++step)); done | sed -u 's/^/pipeline /' | tee pipeline.log",
                "pipeline 2\n",
            ),
            (simulation, "second-thread 2\n"),
        ];
        for (window, (typed, running)) in WINDOWS.into_iter().zip(programs) {
            self.wait_shown(N1, window, "$")?;
            self.tmux(N1, &["send-keys", "-t", window, typed, "Enter"])?;
            self.wait_shown(N1, window, running)?;
        }
        eventually(self.changes_in, || {
            let ask = "ps -o stat= $(pgrep -fx 'sleep 10002')";
            let state = self.cluster.sh(N1, ask)?;
            Ok((!state.starts_with('T')).then(|| format!("the second job is {state}")))
        })?;
        let shown = self.contents(N1, "python")?;
        let mut lines = shown.lines();
        let said = lines.find_map(|line| line.strip_suffix(" ok")?.split_once("has "));
        let (_, data) = said.with_context(|| format!("Python shows {shown}"))?;
        Ok(data.to_owned())
    }

    /// All lines of a window, also those that have scrolled away.
    pub fn contents(&self, on: Node, window: &str) -> Result<String> {
        let text = self.tmux(on, &["capture-pane", "-pJS-", "-t", window])?;
        let lines = text.lines().map(|line| line.trim_end().to_owned() + "\n");
        Ok(lines.collect())
    }

    fn wait_shown(&self, on: Node, window: &str, text: &str) -> Result<()> {
        eventually(self.changes_in, || {
            let shown = self.contents(on, window)?;
            let lacks = || format!("no {text:?} in the window {window}: {shown}");
            Ok((!shown.contains(text)).then(lacks))
        })
    }

    /// Waits until tmux has drawn a text on a terminal.
    pub fn wait_drawn(&self, terminal: &Proc<'_>, text: &str) -> Result<()> {
        let drawn = eventually(self.answers_in, || {
            ensure!(terminal.end().is_none(), "tmux has ended");
            Ok((!terminal.output().contains(text)).then(|| format!("no {text:?}")))
        });
        drawn.with_context(|| terminal.evidence())
    }

    /// At a terminal that is attached and shows the first window, asks Python for its `data` and the shell for its jobs.
    pub fn must_be_as_left(&self, on: Node, terminal: &mut Proc<'_>, data: &str) -> Result<()> {
        self.wait_drawn(terminal, &format!("has {data}"))?;
        let question = format!("print('on', '{on}', zlib.crc32(data), os.getpid())\r");
        terminal.input(question.as_bytes())?;
        self.wait_shown(on, "python", &format!("on {on} {data}\n"))?;
        // Ctrl-B, and the number of a window.
        terminal.input(b"\x021")?;
        self.wait_drawn(terminal, "10001")?;
        let question = format!(
            "echo {on} runs $(jobs -r | grep -o 1000.), stopped $(jobs -s | grep -o 1000.)\r"
        );
        terminal.input(question.as_bytes())?;
        self.wait_shown(on, "jobs", &format!("{on} runs 10001, stopped 10002\n"))
    }

    /// The processes in tmux that last, with their PIDs and those of their parents.
    pub fn processes(&self, on: Node) -> Result<String> {
        let list = "ps -u user -o pid=,ppid=,args= | sed -E 's/ +/ /g' |
            grep -E ' (-bash$|python3 |sleep 1000|sed |tee |tail )' | sort";
        let mut found = String::new();
        // For a moment, each child of the pipeline looks like its shell.
        eventually(self.changes_in, || {
            found = self.cluster.sh(on, list)?;
            Ok((found.lines().count() != PROCESSES).then(|| format!("{on} has {found}")))
        })?;
        Ok(found)
    }

    /// Reads the logs. No step may be missing in them.
    pub fn steps(&self, on: Node) -> Result<Steps> {
        let mut last = Steps::new();
        for log in ["/home/user/pipeline.log", "/home/user/simulation.log"] {
            let text = self.cluster.read(on, log)?.unwrap_or_default();
            // The last line may not be complete yet.
            let (complete, _) = text.rsplit_once('\n').unwrap_or_default();
            for line in complete.lines() {
                let (writer, step) = line.split_once(' ').unwrap_or_default();
                let expected = last.entry(writer.to_owned()).or_default();
                *expected += 1;
                ensure!(
                    step == expected.to_string(),
                    "{log} has {line:?} in place of step {expected}"
                );
            }
        }
        Ok(last)
    }

    /// Waits until all writers have written further steps. Returns the steps before and afterwards.
    pub fn must_go_on(&self, on: Node) -> Result<[Steps; 2]> {
        let before = self.steps(on)?;
        ensure!(before.len() == WRITERS, "only these write: {before:?}");
        let mut now = Steps::new();
        eventually(self.changes_in, || {
            now = self.steps(on)?;
            let has_gone_on = |(writer, step): (&String, &u32)| now.get(writer) > Some(&(step + 3));
            let all_go_on = before.iter().all(has_gone_on);
            Ok((!all_go_on).then(|| format!("{before:?} became only {now:?}")))
        })?;
        Ok([before, now])
    }
}
