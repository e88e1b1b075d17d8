// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl status`: whether all is well, whether a reboot is due, and what it would cost.
//!
//! The cost is estimated from `/proc`. A dry run is exact, but it stops programs for a moment, and only administrators may make one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::ExitCode;
use std::thread;

use serde::Serialize;
use serde_json::json;
use ssi::proto::id::NodeId;
use unum_api::account::is_person;
use unum_api::check::Kernel;
use unum_api::checkpoint::ImagesReply;
use unum_api::reboot::{BootFate, BootItem, LastBootReply};
use unum_api::{Node, NodesReply, Problem, PsReply, StatusReply};

use crate::drain::BYTES_IN_A_MS;
use crate::fail::{Fail, NOT_RUNNING, printable};
use crate::out::{self, Output};
use crate::proc::{self, Seen};
use crate::{ask, checkpoint, machine};

/// The most lines of a list, so that all fits on one screen.
const LISTED: usize = 4;

#[derive(Debug, Default, Serialize)]
struct Status {
    well: bool,
    problems: Vec<String>,
    notes: Vec<String>,
    /// Empty on a single server.
    nodes: Vec<Node>,
    /// Whether this machine or another node needs a reboot.
    reboot_due: bool,
    /// The kernels of this machine.
    kernel: Option<Kernel>,
    /// What concerns the reboots of other nodes.
    other_reboots: Vec<String>,
    planned: Option<String>,
    cost: Cost,
    /// The number of stored programs of each kind.
    stored: BTreeMap<String, usize>,
    last_reboot_ms: Option<u64>,
    last_reboot: Vec<BootItem>,
}

/// What a reboot of this machine has to save: for root of all people, and otherwise of the caller.
#[derive(Debug, Default, Serialize)]
struct Cost {
    users: usize,
    processes: usize,
    memory_bytes: u64,
    estimate_ms: u64,
}

/// Prints the status. The exit status is that of `cluster status`.
pub(crate) fn status(socket: &Path, output: Output) -> Result<ExitCode, Fail> {
    let status = gather(socket)?;
    match output {
        Output::Json => out::json(&status)?,
        Output::Text => out::line(&status.lines().join("\n"))?,
    }
    Ok(ExitCode::from(if status.well { 0 } else { NOT_RUNNING }))
}

fn gather(socket: &Path) -> Result<Status, Fail> {
    ask::order(socket, "Version", &json!({}))?;
    // Each of these may wait for a node that is silent.
    let (mut health, mut places, mut images) = (Ok(None), None, None);
    thread::scope(|scope| {
        scope.spawn(|| health = ask::of_cluster::<StatusReply>(socket, "Status"));
        scope.spawn(|| places = ask::once::<PsReply>(socket, "Ps", &json!({})).ok());
        scope.spawn(|| images = ask::once::<ImagesReply>(socket, "Images", &json!({})).ok());
    });
    let nodes = ask::once::<NodesReply>(socket, "Nodes", &json!({}));
    let nodes = nodes.unwrap_or_default().nodes;
    let mut status = Status {
        planned: machine::notice(),
        cost: cost(&nodes, &places.unwrap_or_default()),
        nodes,
        ..Status::default()
    };
    match machine::last_boot(socket, false) {
        Ok(boot) => status.note_boot(boot),
        // An edge node does not answer that.
        Err(_) if status.own().is_some_and(|own| own.role == "edge") => {}
        Err(fail) => status.problems.push(printable(fail.message())),
    }
    match health {
        Ok(health) => status.note_cluster(health.unwrap_or_default()),
        Err(fail) => status.problems.push(printable(fail.message())),
    }
    let images = images.unwrap_or_default().images.into_iter();
    for image in images.filter(checkpoint::is_stored) {
        *status.stored.entry(image.kind).or_default() += 1;
    }
    status.problems.dedup();
    status.well = status.problems.is_empty();
    Ok(status)
}

/// Whether a reboot keeps the process, as far as its user and its control group tell.
fn is_of_person(uid: u32, cgroup: &str) -> bool {
    const FOR_PEOPLE: [&str; 4] = ["ssh", "cron", "atd", "ssid"];
    let is_person = is_person(uid);
    match cgroup.strip_prefix("/system.slice/") {
        Some(unit) => is_person && FOR_PEOPLE.contains(&unit.trim_end_matches(".service")),
        None if cgroup.starts_with("/user.slice/") => !cgroup.ends_with("/init.scope"),
        None => is_person && !cgroup.starts_with("/machine.slice/"),
    }
}

fn cost(nodes: &[Node], places: &PsReply) -> Cost {
    let places = BTreeMap::from_iter(places.processes.iter().map(|p| (p.pid, p.node)));
    // `/proc` also has deputies, and in a cluster session the processes of other nodes.
    let is_elsewhere = |pid| {
        let home = NodeId::of_pid(pid).map(|home| home.get().into());
        let at = places.get(&pid).copied().or(home);
        nodes.iter().any(|n| Some(n.id) == at && n.state != "self")
    };
    let caller = rustix::process::geteuid();
    let is_counted = |seen: &Seen| {
        (caller.is_root() || seen.uid == caller.as_raw())
            && !(seen.is_kernel_thread || seen.state == 'Z' || seen.pid == std::process::id())
            && !is_elsewhere(seen.pid)
            && is_of_person(seen.uid, &seen.cgroup().unwrap_or_default())
    };
    let all = Vec::from_iter(proc::all().filter(is_counted));
    let memory_bytes = all.iter().filter_map(Seen::own_bytes).sum();
    Cost {
        users: BTreeSet::from_iter(all.iter().map(|seen| seen.uid)).len(),
        processes: all.len(),
        memory_bytes,
        estimate_ms: memory_bytes / BYTES_IN_A_MS,
    }
}

fn count(number: usize, one: &str, many: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { many })
}

/// The beginning of a list, and where the rest is.
fn first(all: &[String]) -> Vec<String> {
    let mut lines = all.to_vec();
    if all.len() > LISTED {
        lines.truncate(LISTED - 1);
        let more = all.len() - lines.len();
        lines.push(format!("and {more} more: see `ssictl cluster status`"));
    }
    lines
}

impl Status {
    fn own(&self) -> Option<&Node> {
        self.nodes.iter().find(|node| node.state == "self")
    }

    fn note_boot(&mut self, boot: LastBootReply) {
        let waiting = boot.items.iter().filter(|i| i.fate == BootFate::Waits);
        if let waiting @ 1.. = waiting.count() {
            let programs = count(waiting, "program has", "programs have");
            let text = format!("{programs} not resumed: see `ssictl reboot status`");
            self.problems.push(text);
        }
        self.problems.extend(boot.problems.into_iter().flatten());
        self.reboot_due |= boot.kernel.iter().any(|k| k.needs_reboot.is_some());
        self.notes.extend(machine::given_up());
        let is_untested = boot.kernel.iter().any(|k| k.untested == Some(true));
        self.notes
            .extend(is_untested.then(|| machine::UNTESTED.to_owned()));
        self.kernel = boot.kernel;
        (self.last_reboot_ms, self.last_reboot) = (boot.stopped_ms, boot.items);
    }

    fn note_cluster(&mut self, health: StatusReply) {
        let problems = health.problems.into_iter();
        self.problems.extend(problems.map(|problem| problem.text));
        let told = self.kernel.as_ref().and(self.own()).map(|own| own.id);
        for Problem { kind, node, text } in health.notes {
            self.reboot_due |= kind == "needs-reboot";
            match kind.as_str() {
                "needs-reboot" | "next-kernel" if Some(node) == told => {}
                "needs-reboot" | "next-kernel" => self.other_reboots.push(text),
                "reboot" => self.other_reboots.insert(0, text),
                _ => self.notes.push(text),
            }
        }
    }

    fn machine(&self) -> String {
        if self.nodes.is_empty() {
            return "a single server".to_owned();
        }
        let name = self.own().map_or("a node", |own| &own.name);
        let is_up = |node: &&Node| ["self", "up"].contains(&node.state.as_str());
        let (up, all) = (self.nodes.iter().filter(is_up).count(), self.nodes.len());
        let cordoned = match self.nodes.iter().filter(|node| node.cordoned).count() {
            0 => String::new(),
            number => format!(", {number} cordoned"),
        };
        format!(
            "{name}; {up} of {} up{cordoned}",
            count(all, "node", "nodes")
        )
    }

    fn reboot(&self) -> Vec<String> {
        let kernel = self.kernel.as_ref();
        let due = match kernel.map(|kernel| &kernel.needs_reboot) {
            Some(Some(why)) => format!("due: {why}"),
            Some(None) if self.reboot_due => "due on other nodes".to_owned(),
            Some(None) => "not due".to_owned(),
            None if self.nodes.is_empty() => "would keep no program".to_owned(),
            None => "unknown for this machine".to_owned(),
        };
        let obstacle = kernel.and_then(|kernel| kernel.obstacle.as_ref());
        let obstacle = obstacle.map(|why| format!("no program would resume here: {why}"));
        let remedy = kernel.and_then(|kernel| kernel.remedy.as_ref());
        let remedy = remedy.map(|remedy| format!("remedy: {remedy}"));
        let planned = self.planned.as_ref().and_then(|text| text.lines().next());
        let planned = planned.map(|text| match text.strip_suffix(':') {
            Some(text) => format!("{text}: see `ssictl reboot status`"),
            None => text.to_owned(),
        });
        let own = [Some(due), obstacle, remedy, planned].into_iter().flatten();
        own.chain(first(&self.other_reboots)).collect()
    }

    fn cost(&self) -> Vec<String> {
        let cost = &self.cost;
        if self.kernel.is_none() && self.nodes.is_empty() {
            return Vec::new();
        } else if cost.processes == 0 {
            return vec!["no program to save".to_owned()];
        }
        let (whose, exact) = match rustix::process::geteuid().is_root() {
            true => (
                count(cost.users, "user", "users"),
                "`ssictl reboot --dry-run` says whether any would be lost",
            ),
            false => (
                "yours".to_owned(),
                "`ssictl why PID --reboot` says what a program would lose",
            ),
        };
        let estimate = format!(
            "{} of {whose} to save, with {} MiB: about {} s at 100 MB/s",
            count(cost.processes, "process", "processes"),
            cost.memory_bytes.div_ceil(1 << 20),
            cost.estimate_ms.div_ceil(1000)
        );
        vec![estimate, exact.to_owned()]
    }

    fn last(&self) -> Option<String> {
        let fates = [
            (BootFate::Resumed, "resumed"),
            (BootFate::Moved, "moved"),
            (BootFate::Waits, "waiting"),
            (BootFate::Lost, "ended"),
            (BootFate::Warning, "with a warning"),
        ];
        let numbers = fates.into_iter().filter_map(|(fate, word)| {
            let number = self.last_reboot.iter().filter(|i| i.fate == fate).count();
            (number > 0).then(|| format!("{number} {word}"))
        });
        let numbers = numbers.reduce(|all, one| format!("{all}, {one}"))?;
        Some(format!("{}: {numbers}", out::time(self.last_reboot_ms?)))
    }

    fn lines(&self) -> Vec<String> {
        let health = match self.problems.len() {
            0 => "all is well".to_owned(),
            number => count(number, "problem", "problems"),
        };
        let stored = self.stored.iter().map(|(kind, n)| format!("{n} {kind}"));
        let stored = stored.reduce(|all, one| format!("{all}, {one}"));
        let sections = [
            ("Health:", [vec![health], first(&self.problems)].concat()),
            ("Machine:", vec![self.machine()]),
            ("Reboot:", self.reboot()),
            ("Cost:", self.cost()),
            ("Stored:", Vec::from_iter(stored)),
            ("Last boot:", Vec::from_iter(self.last())),
            ("Notes:", first(&self.notes)),
        ];
        let mut lines = Vec::new();
        for (mut title, texts) in sections {
            for text in texts {
                lines.push(format!("{title:>10} {}", printable(&text)));
                title = "";
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_status_fits_on_a_screen() {
        let many = vec!["n1\n\u{1b}[2J".to_owned(); 30];
        let status = Status {
            problems: many.clone(),
            notes: many.clone(),
            other_reboots: many,
            kernel: Some(unum_api::testing::filled()),
            planned: Some("At risk:\n  one\n  another".to_owned()),
            stored: [("parked".to_owned(), 1), ("suspended".to_owned(), 2)].into(),
            last_reboot_ms: Some(1),
            last_reboot: vec![unum_api::testing::filled(); 30],
            ..Status::default()
        };
        let text = status.lines().join("\n");
        assert!(
            text.lines().count() < 24 && !text.contains('\u{1b}'),
            "{text}"
        );
        for part in [
            "30 problems",
            "and 27 more",
            "1 parked, 2 suspended",
            "30 resumed",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn only_the_processes_of_people_count() {
        for (uid, cgroup, counts) in [
            (0, "/user.slice/user-0.slice/session-1.scope", true),
            (1000, "/system.slice/cron.service", true),
            (1000, "/", true),
            (0, "/system.slice/cron.service", false),
            (1001, "/system.slice/gitea.service", false),
            (1000, "/user.slice/user@1000.service/init.scope", false),
            (1000, "/machine.slice/pod", false),
            (65_534, "/", false),
        ] {
            assert_eq!(is_of_person(uid, cgroup), counts, "{uid} in {cgroup}");
        }
    }
}
