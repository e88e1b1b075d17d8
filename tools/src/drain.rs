// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl drain`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use serde_json::json;
use unum_api::admin::{
    BringBackParameters, DetachParameters, DrainParameters, DrainReply, DrainedProgram, NOT_SAFE,
    Verdict, WhyRebootReply,
};
use unum_api::{NodesReply, TiesParameters};
use unum_pod_commands::units::seconds;

use crate::fail::{Fail, REFUSED, printable};
use crate::migrate::noted;
use crate::out::Output;
use crate::progress::{self, Progress};
use crate::{ask, machine, out};

/// What an estimate counts for the comparison of a program's files with those of the target, and for its image.
const MS_FOR_A_PROGRAM: u64 = 250;
/// What it expects of a network of 1 Gbit/s.
pub(crate) const BYTES_IN_A_MS: u64 = 100_000;

/// `ssictl drain`.
#[derive(Args, Debug)]
pub(crate) struct Drain {
    /// Node: `2`, `n2` or its name
    #[arg(required_unless_present_any = ["this", "park"], conflicts_with = "this")]
    pub(crate) node: Option<String>,
    /// Drain this node
    #[arg(long = "self")]
    pub(crate) this: bool,
    /// Say which programs would move, how long that would take, and why the others would not. Nothing moves
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Refuse before anything moves if a program would stay or lose something
    #[arg(long)]
    pub(crate) strict: bool,
    /// End processes that can never move, such as a job on a GPU, so that the rest of their tmux or login can
    #[arg(long, conflicts_with_all = ["strict", "detach_only"])]
    pub(crate) end_unmovable: bool,
    /// Put the programs that no other node takes on the disk, and resume them after the next boot
    #[arg(long)]
    pub(crate) park: bool,
    /// Begin no other move after this time
    #[arg(long, value_name = "DURATION", value_parser = seconds(1..=u32::MAX))]
    pub(crate) deadline: Option<u32>,
    /// Extend the deadline by the time in which memory is transferred
    #[arg(long, requires = "deadline")]
    pub(crate) extend: bool,
    /// When the node has booted, it takes programs again, and gets back those that left
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) until_boot: bool,
    /// Move this service of the machine, too. May be repeated. The services of users always move
    #[arg(long = "service", value_name = "UNIT")]
    pub(crate) services: Vec<String>,
    /// For a shutdown: move nothing, and only let the programs that run on other nodes outlive this one
    #[arg(long, conflicts_with_all = ["node", "dry_run", "strict", "deadline", "until_boot", "services"])]
    pub(crate) detach_only: bool,
    /// In JSON, end with an object that has the verdict and the warnings
    #[arg(long, conflicts_with = "detach_only")]
    pub(crate) verdict: bool,
    /// Output format. JSON has one object for each program
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// Moves the programs of users away from a node.
pub(crate) fn drain(socket: &Path, a: &Drain) -> Result<(), Fail> {
    if a.detach_only {
        return machine::with_daemon(|| detach(socket, a.park, a.output));
    }
    let parameters = DrainParameters {
        node: a.node.clone(),
        dry_run: a.dry_run.then_some(true),
        strict: a.strict.then_some(true),
        end_unmovable: a.end_unmovable.then_some(true),
        park: a.park.then_some(true),
        seconds: a.deadline,
        extend: a.extend.then_some(true),
        progress: Some(true),
        spare: Some(std::process::id()),
        asker: None,
        until_boot: a.until_boot.then_some(true),
        services: (!a.services.is_empty()).then(|| a.services.clone()),
    };
    let name = match &a.node {
        Some(name) => Some(name.clone()),
        None if a.park => ask::once(socket, "Nodes", &json!({}))
            .ok()
            .and_then(own_name),
        None => own_name(ask::once(socket, "Nodes", &json!({}))?),
    };
    let node = name
        .as_deref()
        .unwrap_or(if a.park { "this machine" } else { "this node" });
    if !a.dry_run && (name.is_some() || !a.park) {
        explain_interruption(name.as_deref()).map_err(|e| Fail::other(&e))?;
    }
    let (mut moved, mut stay, mut bytes) = (0, 0, 0u64);
    let mut harm = Harm::default();
    let done = each_program(
        socket,
        "Drain",
        &parameters,
        a.output,
        &mut harm,
        |program| {
            bytes = bytes.saturating_add(program.memory_bytes.unwrap_or(0));
            match program.to {
                Some(_) => moved += 1,
                None => stay += 1,
            }
            out::line_of_many(&match a.output {
                Output::Json => serde_json::to_string(&program).unwrap_or_default(),
                Output::Text => describe(&program, a.dry_run),
            });
        },
    );
    done.map_err(|f| match (f.reason(), harm.named()) {
        (Some(NOT_SAFE), Some(harm)) => Fail::refused(NOT_SAFE, format!("{}: {harm}", f.message())),
        _ => f,
    })?;
    if a.verdict && a.output == Output::Json {
        out::json(&json!({ "verdict": harm.verdict, "warnings": harm.warnings }))?;
    }
    let (verdict, harm) = (harm.verdict, harm.named().unwrap_or_default());
    let last = match verdict {
        _ if a.dry_run && a.park => format!(
            "{moved} would be saved, {stay} would stay\nwith {} MiB of memory, that takes about {} s at 100 MB/s",
            bytes.div_ceil(1 << 20),
            (moved * MS_FOR_A_PROGRAM + bytes / BYTES_IN_A_MS).div_ceil(1000)
        ),
        _ if a.dry_run && moved == 0 => format!("0 would move, {stay} would stay"),
        _ if a.dry_run => format!(
            "{moved} would move, {stay} would stay\n{}",
            estimate(moved, bytes)
        ),
        Verdict::Safe => format!("{node} is empty: safe to reboot"),
        Verdict::Warnings if !a.strict => format!("{node} is empty, but {harm}"),
        Verdict::Warnings | Verdict::NotReady => {
            return Err(Fail::said(
                format!("{node} is not ready for a reboot: {harm}"),
                "",
            ));
        }
    };
    match a.output {
        Output::Json => Ok(()),
        Output::Text => out::line(&last),
    }
}

/// Says what a reboot would do to the program of a process.
pub(crate) fn why_reboot(socket: &Path, pid: u32, output: Output) -> Result<ExitCode, Fail> {
    let reply: WhyRebootReply = ask::patiently(socket, "WhyReboot", &TiesParameters { pid })?;
    let mut lines = Vec::from_iter(reply.programs.iter().map(|program| describe(program, true)));
    lines.extend(
        reply
            .warnings
            .iter()
            .map(|text| format!("warning: {}", printable(text))),
    );
    lines.push(match (reply.survives, reply.warnings.is_empty()) {
        (true, true) => format!("{pid} would survive a planned reboot"),
        (true, false) => format!("{pid} would survive a planned reboot, but see the warnings"),
        (false, _) => format!("{pid}, or a program that belongs to it, would not survive a reboot"),
    });
    match output {
        Output::Json => out::json(&reply)?,
        Output::Text => out::line(&lines.join("\n"))?,
    }
    Ok(ExitCode::from(if reply.survives { 0 } else { REFUSED }))
}

/// All that keeps a reboot from being safe.
#[derive(Debug, Default)]
struct Harm {
    /// The programs that stay or have ended, by their PIDs and names.
    programs: BTreeMap<(u32, String), String>,
    warnings: Vec<String>,
    /// That of the last answer. With an older daemon, it follows from the others.
    verdict: Verdict,
}

impl Harm {
    fn note(&mut self, reply: &DrainReply) {
        self.verdict.note(reply);
        self.warnings
            .extend(reply.loss.as_ref().or(reply.warning.as_ref()).cloned());
        if let Some(p) = reply.program.as_ref().filter(|p| p.to.is_none()) {
            let text = format!("{} {}", name(p), fate(p));
            self.programs.insert((p.pid, p.comm.clone()), text);
        }
    }

    /// Names all of it in one line, if there is any.
    fn named(&self) -> Option<String> {
        let all = Vec::from_iter(
            self.programs
                .values()
                .chain(&self.warnings)
                .map(|text| printable(text)),
        );
        (!all.is_empty()).then(|| all.join("; "))
    }
}

/// Its PID and name. A timer has no PID.
fn name(program: &DrainedProgram) -> String {
    match (program.pid, program.comm.escape_debug()) {
        (0, comm) => comm.to_string(),
        (pid, comm) => format!("{pid} {comm}"),
    }
}

/// What has become of a program that runs on no other node.
fn fate(program: &DrainedProgram) -> &'static str {
    match program.ended {
        Some(true) => "has ended",
        _ => "stays",
    }
}

/// Has the programs of this node that run on others do without it.
fn detach(socket: &Path, park: bool, output: Output) -> Result<(), Fail> {
    let mut stay = 0;
    each_program(
        socket,
        "Detach",
        &DetachParameters {
            park: park.then_some(true),
            progress: Some(true),
        },
        output,
        &mut Harm::default(),
        |program| {
            stay += u32::from(program.to.is_none());
            out::line_of_many(&match output {
                Output::Json => serde_json::to_string(&program).unwrap_or_default(),
                Output::Text => describe(&program, false),
            });
        },
    )?;
    match stay {
        0 => Ok(()),
        _ => Err(Fail::said(
            format!("{stay} still need this node, and end when it goes down"),
            "",
        )),
    }
}

/// The name of the node that has answered. One that is in quarantine does not tell which one it is.
fn own_name(reply: NodesReply) -> Option<String> {
    let own = reply.nodes.into_iter().find(|n| n.state == "self");
    own.map(|n| n.name)
}

/// On Ctrl-C, says that the drain goes on and how to stop it, and ends this process by that signal.
fn explain_interruption(node: Option<&str>) -> io::Result<()> {
    crate::progress::explain_interruption(match node {
        Some(node) => format!("the drain goes on; `ssictl node uncordon {node}` stops it"),
        None => "the drain goes on until this node is uncordoned".to_owned(),
    })
}

/// How long it takes to move so many programs with this much memory.
fn estimate(programs: u64, bytes: u64) -> String {
    let ms = programs * MS_FOR_A_PROGRAM + bytes / BYTES_IN_A_MS;
    format!(
        "with {} MiB of memory, that takes about {} s on a network of 1 Gbit/s",
        bytes.div_ceil(1 << 20),
        ms.div_ceil(1000)
    )
}

/// Moves the programs back to a node that live on without it.
pub(crate) fn bring_back(socket: &Path, node: String) -> Result<(), Fail> {
    let (mut back, mut stay) = (0, 0);
    let parameters = BringBackParameters {
        node: node.clone(),
        progress: Some(true),
    };
    each_program(
        socket,
        "BringBack",
        &parameters,
        Output::Text,
        &mut Harm::default(),
        |program| {
            match program.to {
                Some(_) => back += 1,
                None => stay += 1,
            }
            out::line_of_many(&describe(&program, false));
        },
    )?;
    match stay {
        0 => out::line(&format!("{back} came back to {node}")),
        _ => Err(Fail::said(
            format!("{back} came back to {node}, {stay} stay where they are"),
            "`ssictl migrate PID --to NODE` moves one of them",
        )),
    }
}

/// Calls a method that answers with programs, one after another.
fn each_program(
    socket: &Path,
    method: &str,
    parameters: &impl Serialize,
    output: Output,
    harm: &mut Harm,
    mut each: impl FnMut(DrainedProgram),
) -> Result<(), Fail> {
    let mut progress = Progress::new(output);
    let last = progress::call(socket, method, parameters, |reply: DrainReply| {
        harm.note(&reply);
        if let Some(transfer) = reply.transfer {
            progress.show(transfer);
        }
        if let Some(warning) = reply.warning {
            progress.above(|| out::note(&format!("warning: {}", printable(&warning))));
        }
        if let Some(note) = reply.note {
            progress.above(|| out::note(&printable(&note)));
        }
        if let Some(program) = reply.program {
            progress.above(|| each(program));
        }
    })
    .map_err(|e| Fail::call(socket, e))?;
    harm.verdict.note(&last);
    Ok(())
}

fn describe(p: &DrainedProgram, dry_run: bool) -> String {
    let who = format!("{} (user {})", name(p), p.uid);
    match (p.to, &p.why) {
        _ if p.parked == Some(true) => {
            format!("{who} {} parked", if dry_run { "would be" } else { "is" })
        }
        (Some(to), _) if dry_run => {
            format!("{who} would move to n{to}{}", noted(p.note.as_deref()))
        }
        (Some(to), _) => format!(
            "{who} moved to n{to}: stopped for {}.{:03} ms{}",
            p.stopped_us / 1000,
            p.stopped_us % 1000,
            noted(p.note.as_deref())
        ),
        (None, why) => {
            let why = why.as_deref().unwrap_or("no reason was given");
            format!("{who} {}: {}", fate(p), why.escape_debug())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_counts_programs_and_memory() {
        assert_eq!(
            estimate(20, 2 << 30),
            "with 2048 MiB of memory, that takes about 27 s on a network of 1 Gbit/s"
        );
    }

    #[test]
    fn this_node_is_found_among_the_others() {
        let node = |name: &str, state: &str| unum_api::Node {
            site: None,
            id: 1,
            name: name.to_owned(),
            addr: String::new(),
            state: state.to_owned(),
            role: String::new(),
            cordoned: false,
        };
        let nodes = vec![node("n1", "up"), node("attic", "self")];
        assert_eq!(own_name(NodesReply { nodes }).as_deref(), Some("attic"));
    }

    #[test]
    fn a_program_is_a_line() {
        let mut program = DrainedProgram {
            pid: 163_841,
            comm: "a\u{1b}b".to_owned(),
            uid: 1000,
            to: Some(2),
            stopped_us: 52_007,
            why: None,
            reason: None,
            memory_bytes: None,
            ended: None,
            parked: None,
            note: None,
            plan: None,
        };
        assert_eq!(
            describe(&program, false),
            "163841 a\\u{1b}b (user 1000) moved to n2: stopped for 52.007 ms"
        );
        program.to = None;
        program.why = Some("refused: traced".to_owned());
        assert_eq!(
            describe(&program, true),
            "163841 a\\u{1b}b (user 1000) stays: refused: traced"
        );
    }
}
