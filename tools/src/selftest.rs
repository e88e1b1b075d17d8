// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl selftest`: shows that programs survive a suspend on this machine, and a move to each other node.

mod subject;

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use clap::Args;
use serde::Serialize;
use serde_json::json;
use unum_api::check::{LOADED_MODULE, TESTED_MODULE};
use unum_api::checkpoint::{RestartParameters, SuspendParameters};
use unum_api::proof::{self, Finding, Proofs};
use unum_api::{MigrateParameters, MigrateReply, NodesReply, VersionReply, WhyParameters};
use unum_pod_commands::units::size;

use self::subject::{Subject, Verdict};
use crate::fail::{Fail, printable};
use crate::out::{self, Output};
use crate::{ask, checkpoint};

const REPORT: &str = "/var/cache/unum/selftest.json";
/// The keys of `/proc/cpuinfo` that the report has.
const OF_CPU: [&str; 4] = ["model name", "stepping", "microcode", "flags"];

/// `ssictl selftest`.
#[derive(Args, Debug)]
pub(crate) struct Selftest {
    /// Memory of the test program. More gives better rates
    #[arg(long, value_name = "SIZE", value_parser = size, default_value = "64M")]
    memory: u64,
    /// Test nothing, and let this kernel resume programs although its test has failed or is yet to come
    #[arg(long, conflicts_with_all = ["memory", "output"])]
    skip: bool,
    /// For ssid: only suspend and resume, and print a finding
    #[arg(long, hide = true, conflicts_with_all = ["skip", "output"])]
    before_resume: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Passed,
    /// A node says beforehand that it does not take the program, which harms nobody.
    Refused,
    #[default]
    Failed,
}

/// A suspend or a move. It has no name, address or path, except in the error, which stays out of the report.
#[derive(Debug, Default, Serialize)]
struct Trial {
    /// The target of a move.
    node: Option<u32>,
    result: Outcome,
    /// The code of a refusal.
    reason: Option<String>,
    #[serde(skip)]
    error: Option<String>,
    /// How long the program stood still in a move.
    pause_us: Option<u64>,
    /// The time of the suspend, or until all memory had moved.
    sent_us: Option<u64>,
    resumed_us: Option<u64>,
    checks: Vec<Verdict>,
}

fn micros(since: Instant) -> Option<u64> {
    since.elapsed().as_micros().try_into().ok()
}

impl Trial {
    fn run(socket: &Path, memory: u64, node: Option<u32>) -> Self {
        let mut trial = Self {
            node,
            ..Self::default()
        };
        let done = Subject::start(socket, memory).and_then(|mut subject| {
            match node {
                None => trial.suspend(socket, &mut subject)?,
                Some(node) => trial.migrate(socket, &subject, node)?,
            }
            subject.verdicts()
        });
        match done {
            Ok(checks) => {
                if checks.iter().all(|check| check.fault.is_none()) {
                    trial.result = Outcome::Passed;
                }
                trial.checks = checks;
            }
            Err(fail) => {
                trial.reason = fail.reason().map(str::to_owned);
                trial.error = Some(fail.message().to_owned());
            }
        }
        trial
    }

    fn suspend(&mut self, socket: &Path, subject: &mut Subject) -> Result<(), Fail> {
        let (pid, began) = (subject.pid(), Instant::now());
        let stored =
            checkpoint::call(socket, "Suspend", &SuspendParameters { pid, dry_run: None })?;
        self.sent_us = micros(began);
        let image = stored.image.unwrap_or_default().id;
        subject.is_stored_as(&image);
        let began = Instant::now();
        let resume = RestartParameters {
            image: Some(image),
            once: Some(true),
            ..RestartParameters::default()
        };
        checkpoint::call(socket, "Restart", &resume)?;
        self.resumed_us = micros(began);
        Ok(())
    }

    fn migrate(&mut self, socket: &Path, subject: &Subject, node: u32) -> Result<(), Fail> {
        let (pid, to) = (subject.pid(), node.to_string());
        let why = WhyParameters {
            pid,
            to: Some(to.clone()),
            leave_children: None,
        };
        ask::order(socket, "Why", &why).inspect_err(|fail| {
            if fail.reason().is_some() {
                self.result = Outcome::Refused;
            }
        })?;
        let parameters = MigrateParameters {
            pid,
            to,
            wait: Some(true),
            leave_children: None,
            progress: None,
        };
        let reply: MigrateReply = ask::patiently(socket, "Migrate", &parameters)?;
        let times = reply.migration.map(|migration| migration.times);
        (self.pause_us, self.sent_us) = times.map(|t| (t.committed_us, t.filled_us)).unzip();
        Ok(())
    }

    /// What the test program has found wrong with itself.
    fn faults(&self) -> Option<String> {
        let named = |one: &Verdict| Some(format!("{}: {}", one.check, one.fault.as_ref()?));
        let faults = self.checks.iter().filter_map(named);
        faults.reduce(|all, one| format!("{all}; {one}"))
    }

    /// What a suspend says about the kernel.
    fn finding(&self) -> Finding {
        match self.error.clone().or_else(|| self.faults()) {
            Some(_) if let Some(why) = subject::lack_of_room() => Finding::NoRoom(why),
            Some(text) => Finding::of_error(self.reason.as_deref(), text),
            None => Finding::Passed,
        }
    }

    fn describe(&self, memory: u64) -> String {
        let result = json!(self.result);
        let result = result.as_str().unwrap_or_default();
        let way = self
            .node
            .map_or("suspend".to_owned(), |node| format!("move to n{node}"));
        let rate = |us: u64| (u128::from(memory) * 1_000_000 / u128::from(us.max(1))) >> 20;
        let sent = if self.node.is_some() {
            "sent"
        } else {
            "stored"
        };
        let facts = [
            self.error.as_deref().map(printable),
            self.pause_us
                .map(|us| format!("a pause of {} ms", us.div_ceil(1000))),
            self.sent_us
                .map(|us| format!("{sent} at {} MiB/s", rate(us))),
            self.resumed_us
                .map(|us| format!("resumed at {} MiB/s", rate(us))),
        ];
        let facts = Vec::from_iter(facts.into_iter().flatten()).join(", ");
        let mut text = format!("{result:9}{way}: {facts}");
        for Verdict { check, fault } in &self.checks {
            if let Some(fault) = fault {
                write!(text, "\n{:9}{}: {}", "", printable(check), printable(fault)).ok();
            }
        }
        text
    }
}

/// What a developer needs to know of this machine.
fn machine(module: &[u8]) -> serde_json::Value {
    let text = |path| fs::read_to_string(path).unwrap_or_default();
    let cpuinfo = text("/proc/cpuinfo");
    let fields = cpuinfo.lines().filter_map(|line| line.split_once(':'));
    let fields = fields.map(|(key, value)| (key.trim().to_owned(), json!(value.trim())));
    json!({
        "kernel": text("/proc/sys/kernel/osrelease").trim(),
        "module": proof::build_id(module),
        "cpus": std::thread::available_parallelism().map_or(0, usize::from),
        "cpu": serde_json::Map::from_iter(fields.filter(|(key, _)| OF_CPU.contains(&key.as_str()))),
    })
}

fn save(path: &Path, content: &[u8]) -> Result<(), Fail> {
    let directory = path.parent().map_or(Ok(()), fs::create_dir_all);
    let written = directory.and_then(|()| fs::write(path, content));
    written.map_err(|e| Fail::said(format!("cannot write {}: {e}", path.display()), ""))
}

/// Writes the report. Returns whether no trial has failed, and the report.
fn conclude(
    trials: &[Trial],
    memory: u64,
    version: &VersionReply,
    module: &[u8],
) -> Result<(bool, serde_json::Value), Fail> {
    let passed = trials.iter().all(|trial| trial.result != Outcome::Failed);
    let report = json!({
        "passed": passed,
        "version": version.daemon,
        "machine": machine(module),
        "memory_bytes": memory,
        "trials": trials,
    });
    save(
        &Path::new("/").join(TESTED_MODULE),
        if passed { module } else { b"" },
    )?;
    save(Path::new(REPORT), format!("{report:#}\n").as_bytes())?;
    Ok((passed, report))
}

fn note(verdict: proof::Verdict) -> Result<(), Fail> {
    Proofs::note(Path::new("/"), Some(verdict))
        .map_err(|e| Fail::said(format!("cannot note the result for ssid: {e}"), ""))
}

/// Runs the trials, and writes the report. The exit status tells whether none has failed.
pub(crate) fn selftest(socket: &Path, a: &Selftest) -> Result<ExitCode, Fail> {
    if !rustix::process::geteuid().is_root() {
        return Err(Fail::not_found("only root runs the self-test", "use sudo"));
    }
    let version: VersionReply = ask::once(socket, "Version", &json!({}))?;
    let loaded = format!("/{LOADED_MODULE}");
    let module = fs::read(&loaded).map_err(|e| Fail::unreadable(&loaded, &e))?;
    if a.skip {
        note(proof::Verdict::Skipped)?;
        out::line(
            "programs resume on this kernel without a self-test: see `ssictl reboot status`",
        )?;
        return Ok(ExitCode::SUCCESS);
    }
    let nodes = ask::of_cluster::<NodesReply>(socket, "Nodes");
    if a.before_resume {
        let trials = [Trial::run(socket, a.memory, None)];
        let finding = trials[0].finding();
        // A node has yet to try its moves.
        if matches!(
            (&finding, nodes),
            (Finding::Failed(_), _) | (Finding::Passed, Ok(None))
        ) {
            drop(conclude(&trials, a.memory, &version, &module));
        }
        return out::json(&finding).map(|()| ExitCode::SUCCESS);
    }
    let nodes = nodes?.map(|reply| reply.nodes);
    let others = nodes
        .into_iter()
        .flatten()
        .filter(|node| node.state == "up" && node.role != "edge");
    let mut trials = Vec::new();
    for node in [None].into_iter().chain(others.map(|node| Some(node.id))) {
        let trial = Trial::run(socket, a.memory, node);
        if a.output == Output::Text {
            out::line(&trial.describe(a.memory))?;
        }
        trials.push(trial);
    }
    // An error may be that of the caller, such as too much memory. Only damage counts against the kernel.
    match trials.first().map(|trial| (trial.result, trial.faults())) {
        Some((Outcome::Passed, _)) => note(proof::Verdict::Passed)?,
        Some((_, Some(faults))) => note(proof::Verdict::Failed(faults))?,
        _ => {}
    }
    let (passed, report) = conclude(&trials, a.memory, &version, &module)?;
    let checked = trials.iter().take(1).flat_map(|trial| &trial.checks);
    let checked = Vec::from_iter(checked.map(|verdict| printable(&verdict.check))).join(", ");
    match (a.output, passed) {
        (Output::Json, _) => out::json(&report),
        (Output::Text, true) => out::line(&format!(
            "the self-test has passed: {checked}\nits report is {REPORT}"
        )),
        (Output::Text, false) => out::line(&format!(
            "the self-test has FAILED: do not trust Unum with programs on this machine\n\
             attach {REPORT} to a bug report; it has no private data"
        )),
    }?;
    Ok(ExitCode::from(u8::from(!passed)))
}
