// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl migrate` and `ssictl why`.

use std::io::IsTerminal;
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::json;
use unum_api::checkpoint::ProtectParameters;
use unum_api::choice::Policy;
use unum_api::site::TUNNEL;
use unum_api::varlink::Error;
use unum_api::{
    ChooseParameters, ChooseReply, Considered, MigrateParameters, MigrateReply, Migration,
    NodesReply, WhyParameters, WhyReply,
};
use unum_pod_commands::units::seconds;

use crate::fail::{Fail, printable};
use crate::out::Output;
use crate::progress::{self, Progress};
use crate::{ask, balance, checkpoint, out, ties};

/// `ssictl migrate`.
#[derive(Args, Debug)]
pub(crate) struct Migrate {
    /// Process ID
    pub(crate) pid: u32,
    /// Target node: `2`, `n2` or its name, or `best` for the most suitable node, unless a node has that name
    #[arg(long, value_name = "NODE")]
    pub(crate) to: String,
    #[command(flatten)]
    pub(crate) choice: Choice,
    /// Wait until all memory of the process is on the target node
    #[arg(long)]
    pub(crate) wait: bool,
    /// Make a checkpoint first, from which it goes on if a node dies before all memory has arrived
    #[arg(long, conflicts_with_all = ["leave_children", "timeout"])]
    pub(crate) safe: bool,
    /// Leave the children of the process on its home node. While it is away, it appears to have no children
    #[arg(long)]
    pub(crate) leave_children: bool,
    /// Stop waiting after this time. The migration itself continues
    #[arg(long, value_name = "DURATION", value_parser = seconds(1..=86_400_u64))]
    pub(crate) timeout: Option<u64>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// `ssictl why`.
#[derive(Args, Debug)]
pub(crate) struct Why {
    /// Process ID
    pub(crate) pid: u32,
    /// Target node
    #[arg(long, value_name = "NODE")]
    pub(crate) to: Option<String>,
    /// Tell whether the process could move without its children
    #[arg(long)]
    pub(crate) leave_children: bool,
    /// Tell what the process and its descendants still need on other nodes
    #[arg(long, conflicts_with_all = ["to", "leave_children"])]
    pub(crate) left: bool,
    /// Tell why balancing has moved the process, or why it does not
    #[arg(long, conflicts_with_all = ["to", "leave_children", "left"])]
    pub(crate) placed: bool,
    /// Tell whether its program would survive a planned reboot, and what it would lose
    #[arg(long, conflicts_with_all = ["to", "leave_children", "left", "placed"])]
    pub(crate) reboot: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// Stands for the most suitable node.
pub(crate) const BEST: &str = "best";

/// How the most suitable node is chosen.
#[derive(Args, Debug)]
pub(crate) struct Choice {
    /// How `best` chooses the node
    #[arg(long, value_name = "POLICY", value_parser = Policy::ALL.map(|(name, _)| name))]
    pub(crate) policy: Option<String>,
    /// Print how each node was rated
    #[arg(long)]
    pub(crate) explain: bool,
}

/// Moves a process.
pub(crate) fn migrate(socket: &Path, a: &Migrate) -> Result<(), Fail> {
    let mut to = a.to.clone();
    if to == BEST && !is_name(socket, a)? {
        let ask = ChooseParameters {
            pid: Some(a.pid),
            policy: None,
            leave_children: a.leave_children.then_some(true),
        };
        let found = best(socket, ask, &a.choice)?;
        if found.has_it {
            return match a.output {
                Output::Json => out::json(&Migration::none(a.pid, found.node)),
                Output::Text => out::line(&format!(
                    "{} stays on n{}: no other node is better",
                    a.pid, found.node
                )),
            };
        }
        to = found.node.to_string();
    }
    if a.output == Output::Text && Path::new("/sys/class/net").join(TUNNEL).exists() {
        warn_if_far(socket, a, &to);
    }
    if a.safe {
        checkpoint::call(
            socket,
            "Protect",
            &ProtectParameters {
                pid: a.pid,
                to: Some(to.clone()),
                copy_files: Some(true),
                ..ProtectParameters::default()
            },
        )?;
    }
    let parameters = MigrateParameters {
        pid: a.pid,
        to,
        progress: Some(true),
        wait: (a.wait || a.safe).then_some(true),
        leave_children: a.leave_children.then_some(true),
    };
    let reply = follow(socket, parameters, a);
    if a.safe && checkpoint::unprotect(socket, a.pid, true).is_err() {
        out::note("note: if a node has died, it goes on from its checkpoint");
    }
    let reply = reply?;
    let migration = reply
        .migration
        .ok_or_else(|| Fail::call(socket, Error::Closed))?;
    match a.output {
        Output::Json => out::json(&migration),
        Output::Text => {
            if let Some(files) = &migration.files_left {
                eprintln!(
                    "note: these files of its user stay on n{}: {}",
                    migration.from,
                    printable(&files.join(", "))
                );
            }
            if let Some(note) = &migration.note {
                eprintln!("note: {}", printable(note));
            }
            out::line(&describe(&migration))
        }
    }
}

/// Says beforehand what a move to another site costs. The move itself reports all refusals.
fn warn_if_far(socket: &Path, a: &Migrate, to: &str) {
    let why = WhyParameters {
        pid: a.pid,
        to: Some(to.to_owned()),
        leave_children: a.leave_children.then_some(true),
    };
    let site = |all: &NodesReply, name: &str| {
        all.nodes
            .iter()
            .find(|node| node.is_named(name))
            .map(|node| (node.site.clone(), node.role == "edge"))
    };
    let note = || {
        let all: NodesReply = ask::once(socket, "Nodes", &json!({})).ok()?;
        let now: serde_json::Value = ask::once(socket, "Locate", &json!({ "pid": a.pid })).ok()?;
        (site(&all, &now["node"].to_string()) != site(&all, to)).then_some(())?;
        ask::once::<WhyReply>(socket, "Why", &why).ok()?.note
    };
    if let Some(note) = note() {
        out::note(&format!("note: {}", printable(&note)));
    }
}

/// Calls `Migrate`, and shows its progress. Returns the last answer.
fn follow(socket: &Path, parameters: MigrateParameters, a: &Migrate) -> Result<MigrateReply, Fail> {
    let (sender, replies) = mpsc::sync_channel(1);
    let path = socket.to_owned();
    // A separate thread, so that the timeout applies to the whole migration and not to each answer.
    std::thread::spawn(move || {
        let each = |reply: MigrateReply| drop(sender.send(Ok(reply)));
        let _ = sender.send(progress::call(&path, "Migrate", &parameters, each));
    });
    let (began, limit) = (
        Instant::now(),
        a.timeout.map_or(Duration::MAX, Duration::from_secs),
    );
    let terminal = std::io::stderr().is_terminal() && a.output == Output::Text;
    let mut progress = Progress::new(a.output);
    loop {
        let reply = match replies.recv_timeout(limit.saturating_sub(began.elapsed())) {
            Ok(reply) => reply,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                return Err(Fail::timeout(
                    "the migration continues; `ssictl ps` shows where the process is",
                ));
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => Err(Error::Closed),
        };
        let reply = reply.map_err(|e| Fail::call(socket, e))?;
        if reply.migration.is_some() {
            return Ok(reply);
        }
        if let Some(transfer) = reply.transfer {
            progress.show(transfer);
        }
        if let (true, Some(phase)) = (terminal, reply.phase) {
            progress = Progress::new(a.output);
            match phase.as_str() {
                "filling" => eprintln!("transferring memory ..."),
                other => eprintln!("{other} ..."),
            }
        }
    }
}

/// Whether a node has the name `best`. It is meant then, unless the user says how to choose.
fn is_name(socket: &Path, a: &Migrate) -> Result<bool, Fail> {
    if a.choice.policy.is_some() || a.choice.explain {
        return Ok(false);
    }
    let reply: NodesReply = ask::once(socket, "Nodes", &json!({}))?;
    Ok(reply.nodes.iter().any(|node| node.name == BEST))
}

/// Asks the daemon for the most suitable node.
pub(crate) fn best(
    socket: &Path,
    ask: ChooseParameters,
    choice: &Choice,
) -> Result<Considered, Fail> {
    let ask = ChooseParameters {
        policy: choice.policy.clone(),
        ..ask
    };
    let reply: ChooseReply = ask::once(socket, "Choose", &ask)?;
    if choice.explain {
        for c in &reply.considered {
            eprintln!("n{}: {:.2}: {}", c.node, c.score, c.because);
        }
    }
    let best = reply.considered.into_iter().next();
    best.ok_or_else(|| Fail::call(socket, Error::Closed))
}

fn describe(m: &Migration) -> String {
    let bytes = m.image_bytes + m.fetched_bytes + m.pushed_bytes;
    format!(
        "{} moved from n{} to n{}: stopped for {}.{:03} ms, {bytes} bytes moved",
        m.pid,
        m.from,
        m.to,
        m.times.committed_us / 1000,
        m.times.committed_us % 1000
    )
}

/// The end of a line about a move that has this note.
pub(crate) fn noted(note: Option<&str>) -> String {
    note.map(|text| format!(": {}", printable(text)))
        .unwrap_or_default()
}

impl Why {
    /// Whether a person asks, without an option that needs a cluster.
    pub(crate) fn is_plain(&self) -> bool {
        self.output == Output::Text && self.to.is_none() && !self.placed && !self.left
    }
}

/// Tells whether a process could move.
pub(crate) fn why(socket: &Path, a: &Why) -> Result<(), Fail> {
    if a.placed {
        return balance::why_placed(socket, a.pid, a.output);
    }
    if a.left {
        return ties::show(socket, a.pid, a.output);
    }
    let reply: WhyReply = ask::once(
        socket,
        "Why",
        &WhyParameters {
            pid: a.pid,
            to: a.to.clone(),
            leave_children: a.leave_children.then_some(true),
        },
    )?;
    match a.output {
        Output::Json => out::json(&reply),
        Output::Text => out::line(&format!(
            "{} runs on n{} and can move{}",
            reply.pid,
            reply.node,
            noted(reply.note.as_deref())
        )),
    }
}
