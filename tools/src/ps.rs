// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl ps`.
//!
//! The daemon says where processes run. Their users, memory and command lines come from `/proc`. Both honour `hidepid`.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, IsTerminal};
use std::path::Path;

use clap::Args;
use ratatui::crossterm::terminal;
use serde::Serialize;
use serde_json::json;
use ssi::proto::id::NodeId;
use unum_api::checkpoint::Image;
use unum_api::{NodesReply, Process, PsReply};

use crate::fail::{Fail, printable};
use crate::out::{self, Output};
use crate::proc::{self, Seen};
use crate::{ask, checkpoint, names, run, shell};

/// The most characters of a command line in the table, whose other rows are padded to the longest.
const LONGEST: usize = 1024;
/// The longest wait for the `/proc` of other nodes. A call to a silent one fails after ten seconds.
const PATIENCE: &str = "15s";

/// `ssictl ps`.
#[derive(Args, Debug)]
pub(crate) struct Ps {
    /// Only these processes
    #[arg(value_name = "PID")]
    pids: Vec<u32>,
    /// Show users, memory, command lines and stored programs also in a pipe or in JSON. Each filter implies this
    #[arg(short, long)]
    all: bool,
    /// Only those of this user
    #[arg(short, long, value_parser = |name: &str| names::id_of("passwd", name))]
    user: Option<u32>,
    /// Only those on this node
    #[arg(long, visible_alias = "on", value_name = "NODE")]
    node: Option<String>,
    /// Only those in these states, with commas
    #[arg(long, value_delimiter = ',', value_parser = ["home", "away", "moving", "suspended", "parked"])]
    state: Vec<String>,
    /// Only those with this text in their name or command line
    #[arg(short = 'C', long, value_name = "TEXT")]
    command: Option<String>,
    /// Print what /proc shows, for the `ssictl ps` that has started this one in a cluster session. These processes are under way
    #[arg(long, hide = true, num_args = 0..)]
    read_proc: Option<Vec<u32>>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// A process or a stored program. What the caller may not know is none.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    /// Its nodes are 0 on a single server.
    #[serde(flatten)]
    pub(crate) process: Process,
    pub(crate) uid: Option<u32>,
    user: Option<String>,
    memory_bytes: Option<u64>,
    command: Option<String>,
    /// The ID of the image, if it is stored.
    image: Option<String>,
}

/// The UID, the memory and the command line of each PID.
type Details = BTreeMap<u32, (u32, u64, Option<String>)>;

/// Lists processes.
pub(crate) fn ps(socket: &Path, a: &Ps) -> Result<(), Fail> {
    if let Some(under_way) = &a.read_proc {
        return out::json(&details(proc::all(), under_way));
    }
    let is_terminal = a.output == Output::Text && io::stdout().is_terminal();
    let is_filtered = a.user.is_some() || a.node.is_some() || a.command.is_some();
    let is_filtered = is_filtered || !a.pids.is_empty() || !a.state.is_empty();
    // Scripts cut the columns of the plain list, and `ssictl ps | grep job` must not find its own grep there.
    let processes = match placed(socket)? {
        Some(all) if !(a.all || is_filtered || is_terminal) => return plain(all, a.output),
        processes => processes,
    };
    let node = a.node.as_ref().map(|name| run::named(socket, name));
    let node = node.transpose()?.map(|node| node.id);
    let mut rows = rows(socket, processes)?;
    rows.retain(|row| a.selects(row) && node.is_none_or(|node| row.process.node == node));
    if rows.is_empty() && !a.pids.is_empty() {
        return Err(Fail::not_found("no such process", ""));
    }
    if a.output == Output::Json {
        return out::json(&rows);
    }
    let columns = terminal::window_size().ok().map(|size| size.columns);
    let columns = columns.filter(|columns| is_terminal && *columns > 0);
    print(&rows, columns.map_or(usize::MAX, usize::from))
}

impl Ps {
    fn selects(&self, row: &Row) -> bool {
        let p = &row.process;
        let has = |text: &String| {
            row.command
                .iter()
                .chain([&p.comm])
                .any(|s| s.contains(text))
        };
        // This command has the text in its own command line.
        let is_other = p.pid != std::process::id();
        (self.pids.is_empty() || self.pids.contains(&p.pid))
            && (self.state.is_empty() || self.state.contains(&p.state))
            && self.user.is_none_or(|uid| row.uid == Some(uid))
            && self.command.iter().all(|text| is_other && has(text))
    }
}

/// The processes of the cluster. None on a single server.
pub(crate) fn placed(socket: &Path) -> Result<Option<Vec<Process>>, Fail> {
    let Some(reply) = ask::of_cluster::<PsReply>(socket, "Ps")? else {
        return Ok(None);
    };
    for node in &reply.missing {
        eprintln!("warning: n{node} does not answer; its processes may be missing");
    }
    for node in &reply.incomplete {
        eprintln!("warning: n{node} has more processes than it reports; some are missing here");
    }
    Ok(Some(reply.processes))
}

/// Reading the command line of a process that is under way would wait for its memory, whose transfer may have stalled.
fn details(all: impl Iterator<Item = Seen>, under_way: &[u32]) -> Details {
    let all = all.filter(|seen| !seen.is_kernel_thread);
    Details::from_iter(all.map(|seen| {
        let command = (!under_way.contains(&seen.pid)).then(|| seen.command());
        (seen.pid, (seen.uid, seen.memory_bytes, command))
    }))
}

/// Only a cluster session shows the processes of other nodes. None if the caller cannot have one, or if it hangs.
fn details_in_session(under_way: &[u32]) -> Option<Details> {
    let mut command = shell::in_session(["--own-tmp", "--own-shm"].into_iter());
    command.args(["/usr/bin/timeout", "--foreground", "-sKILL", PATIENCE]);
    command.arg(std::env::current_exe().ok()?);
    command.args(["ps", "--read-proc"]);
    command.args(under_way.iter().map(u32::to_string));
    serde_json::from_slice(&command.output().ok()?.stdout).ok()
}

fn details_of(socket: &Path, processes: &[Process]) -> Result<Details, Fail> {
    let is_under_way = |p: &&Process| p.state == "moving" || p.missing_pages > 0;
    let under_way = Vec::from_iter(processes.iter().filter(is_under_way).map(|p| p.pid));
    if let Some(all) = details_in_session(&under_way) {
        return Ok(all);
    }
    out::note("warning: the users, memory and command lines on other nodes cannot be read");
    // Here, the PID of a process that is away is that of its deputy.
    let NodesReply { nodes } = ask::once(socket, "Nodes", &json!({}))?;
    let own = nodes.iter().find(|node| node.state == "self");
    let here = processes.iter();
    let here = here.filter(|p| own.is_some_and(|own| own.id == p.node));
    Ok(details(here.filter_map(|p| proc::one(p.pid)), &under_way))
}

/// These processes, or without any those of a single server, and the stored programs; in the order of their PIDs.
pub(crate) fn rows(socket: &Path, processes: Option<Vec<Process>>) -> Result<Vec<Row>, Fail> {
    let (details, processes) = match processes {
        Some(all) => (details_of(socket, &all)?, all),
        None => {
            let all = Vec::from_iter(proc::all().filter(|seen| !seen.is_kernel_thread));
            let at_home = |seen: &Seen| Process {
                threads: seen.threads,
                ..unplaced(seen.pid, "home", &seen.comm)
            };
            let processes = all.iter().map(at_home).collect();
            (details(all.into_iter(), &[]), processes)
        }
    };
    let mut rows = Vec::from_iter(processes.into_iter().map(|process| {
        let known = details.get(&process.pid);
        Row {
            process,
            uid: known.map(|(uid, ..)| *uid),
            user: None,
            memory_bytes: known.map(|(_, bytes, _)| *bytes),
            command: known.and_then(|(.., command)| command.clone()),
            image: None,
        }
    }));
    match checkpoint::all_images(socket) {
        Ok(all) => rows.extend(all.into_iter().filter(checkpoint::is_stored).map(stored)),
        Err(fail) => out::note(&format!(
            "warning: stored programs are missing: {}",
            fail.advice()
        )),
    }
    let mut users = HashMap::new();
    for row in &mut rows {
        let name = |uid| {
            users
                .entry(uid)
                .or_insert_with(|| names::user_or_number(uid))
                .clone()
        };
        row.user = row.uid.map(name);
    }
    rows.sort_by_key(|row| row.process.pid);
    Ok(rows)
}

fn unplaced(pid: u32, state: &str, comm: &str) -> Process {
    Process {
        pid,
        node: 0,
        home: 0,
        state: state.to_owned(),
        forwarded: 0,
        threads: 0,
        comm: comm.to_owned(),
        missing_pages: 0,
        lives_without_home: false,
    }
}

fn stored(image: Image) -> Row {
    let home = image.node.and(NodeId::of_pid(image.pid));
    Row {
        process: Process {
            node: image.node.unwrap_or(0),
            home: home.map_or(0, |home| home.get().into()),
            ..unplaced(image.pid, &image.kind, &image.comm)
        },
        uid: Some(image.uid),
        user: None,
        memory_bytes: Some(image.bytes),
        command: None,
        image: Some(image.id),
    }
}

/// The home, if the process ends with it.
fn needed_home(p: &Process) -> Option<String> {
    (p.state == "away" && !p.lives_without_home).then(|| format!("n{}", p.home))
}

fn print(rows: &[Row], columns: usize) -> Result<(), Fail> {
    let header = [
        "PID", "NODE", "HOME", "STATE", "NEEDS", "USER", "MEMORY", "COMMAND",
    ];
    let mut table = out::table(header, &[0, 6]);
    let node = |id| (id != 0).then(|| format!("n{id}"));
    for row in rows {
        let p = &row.process;
        let memory = (p.missing_pages > 0).then(|| "memory".to_owned());
        let needs = needed_home(p).into_iter().chain(memory);
        let command = row.command.clone();
        let cells = [
            Some(p.pid.to_string()),
            node(p.node),
            node(p.home),
            Some(p.state.clone()),
            needs.reduce(|home, memory| format!("{home},{memory}")),
            row.user.clone(),
            row.memory_bytes
                .map(|n| format!("{}M", n.div_ceil(1 << 20))),
            command.or_else(|| Some(format!("[{}]", p.comm))),
        ];
        table.add_row(cells.map(|cell| cut(&printable(cell.as_deref().unwrap_or("-")), LONGEST)));
    }
    let mut lines = table.lines();
    lines.try_for_each(|line| out::line(cut(&line, columns).trim_end()))
}

fn cut(text: &str, length: usize) -> String {
    text.chars().take(length).collect()
}

fn plain(processes: Vec<Process>, output: Output) -> Result<(), Fail> {
    if output == Output::Json {
        return out::json(&processes);
    }
    let header = [
        "PID",
        "NODE",
        "HOME",
        "STATE",
        "THREADS",
        "FORWARDED",
        "MISSING",
        "NEEDS",
        "COMMAND",
    ];
    let mut table = out::table(header, &[0, 4, 5, 6]);
    for p in processes {
        let needs = needed_home(&p).unwrap_or_else(|| "-".to_owned());
        table.add_row([
            p.pid.to_string(),
            format!("n{}", p.node),
            format!("n{}", p.home),
            p.state,
            p.threads.to_string(),
            p.forwarded.to_string(),
            p.missing_pages.to_string(),
            needs,
            p.comm.escape_debug().to_string(),
        ]);
    }
    out::print(&table)
}
