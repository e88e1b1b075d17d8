// SPDX-License-Identifier: MIT OR Apache-2.0

//! Judges whether a cluster is ready for a reboot. Nothing here reads a file or asks a node.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ssi::image::Machine;
use ssi::proto::id::NodeId;
use unum_api::check::{CheckLine, CheckReply, Kernel};
use unum_api::failure::Failure;
use unum_state::State;
use unum_state::health::Problem;

use super::findings::{FAILED, Findings, OK, UNKNOWN, WARNING, listed};
use super::kernels::stays_outdated;
use crate::base::accounts::Accounts;
use crate::base::next_kernel::SIGNATURE;
use crate::drain::NEXT_KERNEL;
use crate::migration::plan::capacity::NO_ROOM;
use crate::transport::messages::check::Inspected;
use crate::transport::messages::{Mount, Progress};

/// Programs load parts of these packages long after their start.
const LANGUAGES: [&str; 5] = ["python3", "r-base", "r-cran-", "r-bioc-", "openjdk-"];

/// What the nodes have said. One that has not answered is missing in a map.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) state: Arc<State>,
    pub(super) problems: Vec<Problem>,
    pub(super) machines: BTreeMap<NodeId, Inspected>,
    /// The mounts of all nodes, to which [`Inspected::mounted`] refers.
    pub(super) mounts: Vec<Mount>,
    pub(super) accounts: BTreeMap<NodeId, Accounts>,
    /// The warnings of each dry run, and the programs that would stay.
    pub(super) drains: BTreeMap<NodeId, Result<Vec<Progress>, Failure>>,
}

/// A name, the function that judges, the nodes for which it can do so, and what holds if it finds nothing.
type Check<'a> = (
    &'static str,
    fn(&Seen, &mut Findings),
    &'a [NodeId],
    &'a str,
);

pub(super) fn judge(seen: &Seen) -> CheckReply {
    let all = Vec::from_iter(seen.state.nodes.keys().copied());
    let answering = Vec::from_iter(seen.accounts.keys().copied());
    let inspected = Vec::from_iter(seen.machines.keys().copied());
    let drained = Vec::from_iter(seen.drains.iter().filter(|d| d.1.is_ok()).map(|d| *d.0));
    let table: [Check<'_>; 13] = [
        ("nodes", nodes, &all, "all nodes are up"),
        (
            "kernel",
            kernel,
            &inspected,
            "the kernels that boot next have the module",
        ),
        (
            "secure-boot",
            secure_boot,
            &inspected,
            "no module lacks a signature or a key",
        ),
        (
            "selftest",
            selftest,
            &inspected,
            "no module waits for its self-test",
        ),
        (
            "packages",
            packages,
            &inspected,
            "the nodes have the same versions",
        ),
        ("cpu", cpu, &all, "the CPUs let programs leave each node"),
        ("clocks", clocks, &answering, "the clocks agree"),
        (
            "ports",
            ports,
            &inspected,
            "the nodes reach each other's TCP ports",
        ),
        (
            "mounts",
            mounts,
            &inspected,
            "the nodes have the same shared file systems",
        ),
        (
            "accounts",
            accounts,
            &answering,
            "users and groups have the same UIDs and GIDs",
        ),
        (
            "host-keys",
            host_keys,
            &inspected,
            "no two nodes have the same host key",
        ),
        (
            "room",
            room,
            &drained,
            "the programs of each node fit on the others",
        ),
        (
            "programs",
            programs,
            &drained,
            "nothing else would stay or be lost",
        ),
    ];
    let mut checks = Vec::new();
    for (name, check, examined, good) in table {
        let mut found = Findings::of(name);
        check(seen, &mut found);
        if let Some(nodes) = listed(all.iter().filter(|node| !examined.contains(node)), ", ") {
            let remedy = "see the lines of the checks `nodes` and `programs`";
            found.add(UNKNOWN, None, &format!("not examined: {nodes}"), remedy);
        } else if found.lines.is_empty() {
            found.add(OK, None, good, "");
        }
        checks.extend(found.lines);
    }
    let ready = checks
        .iter()
        .all(|line| [OK, WARNING].contains(&line.result.as_str()));
    CheckReply { ready, checks }
}

pub(super) fn cloned_host_keys(seen: &Seen) -> Vec<CheckLine> {
    let mut found = Findings::of("host-keys");
    host_keys(seen, &mut found);
    found.lines
}

fn nodes(seen: &Seen, found: &mut Findings) {
    let start = "start it and its ssid, and let the other nodes reach its TCP port; `journalctl -u ssid` there tells what is wrong";
    if seen.state.nodes.len() < 2 {
        let text = "the cluster has no other node that could take the programs";
        found.add(FAILED, None, text, "add one with `ssictl node join`");
    }
    let mut named = BTreeSet::new();
    for problem in &seen.problems {
        let (node, remedy) = match problem {
            Problem::ClockSkew { .. } | Problem::Volume { .. } => continue,
            Problem::Node { node, .. } | Problem::NoAnswer(node) => (node, start),
            Problem::NoMajority(node) => (node, "start the nodes that are down"),
            Problem::OtherTime { node, .. } => (
                node,
                "set the same value in /etc/ssid/ssid.toml on all nodes",
            ),
            Problem::Accused { node, .. } => (
                node,
                "find the cause with `ssictl events`, and then pardon or revoke the node",
            ),
        };
        named.insert(*node);
        found.add(FAILED, *node, &problem.to_string(), remedy);
    }
    for (&node, member) in &seen.state.nodes {
        let has_answered = seen.machines.contains_key(&node) && seen.accounts.contains_key(&node);
        if !has_answered && !named.contains(&node) {
            found.add(FAILED, node, &Problem::NoAnswer(node).to_string(), start);
        }
        if member.cordoned {
            let remedy = format!("run `ssictl node uncordon {node}`");
            found.add(
                WARNING,
                node,
                &format!("{node} is cordoned, and takes no programs"),
                &remedy,
            );
        }
    }
}

fn kernels(seen: &Seen) -> impl Iterator<Item = (NodeId, Kernel)> {
    seen.machines
        .iter()
        .map(|(node, m)| (*node, m.kernel.clone().unwrap_or_default().into()))
}

fn is_about_signature(kernel: &Kernel) -> bool {
    kernel.reason.as_deref() == Some(SIGNATURE)
}

fn obstacle(node: NodeId, kernel: Kernel, found: &mut Findings) {
    if let Some(why) = kernel.obstacle {
        found.add(
            FAILED,
            node,
            &format!("on {node}, {why}"),
            &kernel.remedy.unwrap_or_default(),
        );
    }
}

fn kernel(seen: &Seen, found: &mut Findings) {
    for (node, kernel) in kernels(seen) {
        if kernel.obstacle.is_some() && !is_about_signature(&kernel) {
            obstacle(node, kernel, found);
        } else if kernel.next.is_none() {
            let text = format!("/boot on {node} does not tell which kernel boots next");
            found.add(
                WARNING,
                node,
                &text,
                "make sure that it is one that has the module ssi",
            );
        } else if let Some(text) = stays_outdated(&seen.state, node, &kernel) {
            let remedy = "install the same series of kernels on all nodes, run `apt upgrade` and `update-grub` there, and look at GRUB_DEFAULT in /etc/default/grub";
            found.add(WARNING, node, &text, remedy);
        }
    }
}

fn secure_boot(seen: &Seen, found: &mut Findings) {
    for (node, kernel) in kernels(seen).filter(|(_, k)| is_about_signature(k)) {
        obstacle(node, kernel, found);
    }
}

fn selftest(seen: &Seen, found: &mut Findings) {
    for (node, _) in kernels(seen).filter(|(_, k)| k.untested == Some(true)) {
        let text = format!("the module of {node} has yet to pass its self-test");
        found.add(WARNING, node, &text, "run `ssictl selftest` there");
    }
}

fn packages(seen: &Seen, found: &mut Findings) {
    // Each package as the first node has it.
    let mut first = BTreeMap::new();
    let mut lists = Vec::new();
    for (&node, machine) in &seen.machines {
        let list = BTreeMap::from_iter(
            machine
                .packages
                .lines()
                .filter_map(|line| line.split_once(' ')),
        );
        for (name, version) in &list {
            first.entry(*name).or_insert((node, *version));
        }
        lists.push((node, list));
    }
    for (node, list) in lists {
        if list.is_empty() {
            let text = format!("dpkg lists no packages on {node}");
            found.add(
                WARNING,
                node,
                &text,
                "compare its software with that of the others yourself",
            );
            continue;
        }
        let other = first.iter().filter_map(|(name, (at, there))| {
            let here = list.get(name).filter(|here| *here != there)?;
            Some(format!("{name} {here} ({at}: {there})"))
        });
        if let Some(other) = listed(other, ", ") {
            found.add(
                WARNING,
                node,
                &format!("{node} has {other}"),
                "run `apt update && apt upgrade` on all nodes",
            );
        }
        let lacking = first.keys().filter(|name| {
            !list.contains_key(*name) && LANGUAGES.iter().any(|start| name.starts_with(start))
        });
        if let Some(lacking) = listed(lacking, ", ") {
            let remedy = "install them there, or a program that has moved there cannot load them";
            found.add(
                WARNING,
                node,
                &format!("{node} lacks packages of other nodes: {lacking}"),
                remedy,
            );
        }
    }
}

fn cpu(seen: &Seen, found: &mut Findings) {
    let all = Vec::from_iter(seen.state.nodes.iter().map(|(node, m)| {
        (
            *node,
            Machine::named(0, m.facts.xfeatures, |name| m.facts.features.contains(name)),
        )
    }));
    for (node, here) in &all {
        let others = all.iter().filter(|(other, _)| other != node);
        let misfits: Option<Vec<_>> = others
            .map(|(other, there)| Some(format!("{other} {}", here.misfit(there)?)))
            .collect();
        if let Some(why) = misfits.and_then(|all| listed(all, "; ")) {
            let remedy = "start long programs on other nodes, add a node with such a CPU, or give virtual machines the same CPU model";
            found.add(
                WARNING,
                *node,
                &format!("no program that was started on {node} can leave it: {why}"),
                remedy,
            );
        }
    }
}

fn clocks(seen: &Seen, found: &mut Findings) {
    for problem in &seen.problems {
        if let Problem::ClockSkew { node, .. } = problem {
            found.add(
                FAILED,
                *node,
                &problem.to_string(),
                "run systemd-timesyncd or chrony on all nodes",
            );
        }
    }
}

fn ports(seen: &Seen, found: &mut Findings) {
    for problem in &seen.problems {
        // It runs, because it answers this node.
        if let Problem::Node { node, seen_by, .. } = problem
            && seen.accounts.contains_key(node)
            && let (Some(member), Some(others)) =
                (seen.state.nodes.get(node), listed(seen_by, ", "))
        {
            let remedy = format!(
                "open TCP port {} between these nodes, in both directions",
                member.addr.port()
            );
            found.add(
                FAILED,
                *node,
                &format!("{node} runs, but has no links to {others}"),
                &remedy,
            );
        }
    }
    let servers = BTreeMap::from_iter(
        seen.machines
            .iter()
            .filter_map(|(node, m)| Some((*node, m.message_port.as_ref()?))),
    );
    let is_used = servers.values().any(|server| server.runs);
    let result = if is_used { FAILED } else { WARNING };
    for &node in seen
        .machines
        .keys()
        .filter(|node| is_used && !servers.contains_key(node))
    {
        found.add(
            FAILED,
            node,
            &format!("{node} has no NATS broker, which other nodes use"),
            "install nats-server there",
        );
    }
    for (&node, server) in &servers {
        let (number, port) = (u32::from(node.get()), server.port);
        if !server.runs && server.accepting.contains(&number) {
            let remedy = "end it, or change `nodes` under [ports] in /etc/ssid/ssid.toml";
            found.add(
                result,
                node,
                &format!("another program listens on TCP port {port} of {node}"),
                remedy,
            );
        }
        let shut_out = servers.iter().filter(|(_, from)| {
            let arrives =
                from.accepting.contains(&number) || !server.runs && from.refusing.contains(&number);
            from.port == port && !arrives
        });
        if let Some(others) = listed(shut_out.map(|(other, _)| other), ", ") {
            let text = format!("{others} cannot reach TCP port {port} of {node}");
            found.add(
                result,
                node,
                &text,
                "open it in the firewall for the NATS brokers of the other nodes",
            );
        }
    }
}

fn mounts(seen: &Seen, found: &mut Findings) {
    let is_home = |mount: &Mount| mount.path == b"/home" || mount.path.starts_with(b"/home/");
    for (&node, machine) in &seen.machines {
        if machine.mounts_hang || machine.mounted.len() != seen.mounts.len() {
            let text = format!("{node} does not get an answer from a file server");
            found.add(
                FAILED,
                node,
                &text,
                "start that server, or unmount its file systems",
            );
            continue;
        }
        let lacking = seen
            .mounts
            .iter()
            .zip(&machine.mounted)
            .filter(|(_, is)| !**is)
            .map(|(mount, _)| mount);
        // A program that needs another mount is named by the dry run.
        let result = if lacking.clone().any(is_home) {
            FAILED
        } else {
            WARNING
        };
        let named = lacking.map(|m| {
            [&m.source, &m.path]
                .map(|b| String::from_utf8_lossy(b))
                .join(" on ")
        });
        if let Some(named) = listed(named, ", ") {
            let remedy =
                "add the same line to /etc/fstab as on the other nodes, and run `mount -a`";
            found.add(
                result,
                node,
                &format!("{node} has not mounted {named}"),
                remedy,
            );
        }
    }
    if seen.mounts.is_empty() && seen.machines.len() > 1 && found.lines.is_empty() {
        let text = "no shared file system is mounted, so programs lose their files in a drain";
        found.add(
            WARNING,
            None,
            text,
            "mount /home from a file server on all nodes, or see `ssictl volume create`",
        );
    }
}

fn accounts(seen: &Seen, found: &mut Findings) {
    let users = seen.accounts.values().flat_map(|all| all.users.values());
    let people = BTreeSet::from_iter(
        users
            .filter(|user| user.is_for_people)
            .map(|user| &user.name),
    );
    for (&node, here) in &seen.accounts {
        let mut earlier = seen.accounts.range(..node);
        if let Some((other, what)) =
            earlier.find_map(|(other, there)| Some((other, listed(here.differences(there), "; ")?)))
        {
            let remedy =
                "give them the same IDs on both nodes, with `usermod --uid` and `groupmod --gid`";
            found.add(
                FAILED,
                node,
                &format!("{node} (here) differs from {other} (there): {what}"),
                remedy,
            );
        }
        let known = BTreeSet::from_iter(here.users.values().map(|user| &user.name));
        if let Some(names) = listed(people.difference(&known), ", ") {
            let remedy = "add them to the cluster with `ssictl user import`, or they cannot log in to reach their programs";
            found.add(
                WARNING,
                node,
                &format!("{node} lacks users of other nodes: {names}"),
                remedy,
            );
        }
    }
}

fn host_keys(seen: &Seen, found: &mut Findings) {
    // The state has the keys only while logins are on, and learns of new ones late.
    let keys = Vec::from_iter(seen.state.nodes.iter().map(|(node, member)| {
        let keys = seen
            .machines
            .get(node)
            .map_or(&member.ssh.keys, |m| &m.host_keys);
        (*node, BTreeSet::from_iter(keys))
    }));
    let of_gone = BTreeSet::from_iter(
        seen.state
            .gone
            .values()
            .flat_map(|gone| &gone.shared_ssh_keys),
    );
    let result = if seen.state.ssh_logins {
        FAILED
    } else {
        WARNING
    };
    for (node, own) in &keys {
        let others = keys
            .iter()
            .filter(|(other, theirs)| other != node && !own.is_disjoint(theirs));
        let gone = (!own.is_disjoint(&of_gone)).then(|| "a former node".to_owned());
        if let Some(others) = listed(others.map(|(other, _)| other.to_string()).chain(gone), ", ") {
            let text = format!(
                "{node} has the same host key as {others}, so ssh cannot tell them apart and asks for passwords"
            );
            let remedy = format!(
                "on {node}, run `rm /etc/ssh/ssh_host_* && ssh-keygen -A && systemctl restart ssh`"
            );
            found.add(result, *node, &text, &remedy);
        }
    }
}

/// Names the programs that would stay for lack of room, or those that would for other reasons.
fn staying(reports: &[Progress], for_room: bool) -> Option<String> {
    let programs = reports.iter().filter_map(|report| report.program.as_ref());
    let meant = programs.filter(|p| (p.reason == NO_ROOM) == for_room);
    listed(
        meant.map(|p| {
            format!(
                "{} {} (user {}) would stay: {}",
                p.pid, p.comm, p.uid, p.why
            )
        }),
        "; ",
    )
}

fn room(seen: &Seen, found: &mut Findings) {
    for (&node, drain) in &seen.drains {
        if let Some(text) = drain
            .as_ref()
            .ok()
            .and_then(|reports| staying(reports, true))
        {
            let remedy =
                "free memory on the other nodes, raise the limit that is named, or add a node";
            found.add(FAILED, node, &format!("on {node}, {text}"), remedy);
        }
    }
}

fn programs(seen: &Seen, found: &mut Findings) {
    let late = Err(Failure::Unavailable("no time was left for it".to_owned()));
    for &node in seen.accounts.keys() {
        let dry_run = format!("`ssictl drain {node} --dry-run`");
        let reports = match seen.drains.get(&node).unwrap_or(&late) {
            Ok(reports) => reports,
            Err(f) => {
                found.add(
                    UNKNOWN,
                    node,
                    &format!("the dry run of {node} has failed: {f}"),
                    &format!("run {dry_run}"),
                );
                continue;
            }
        };
        if let Some(text) = staying(reports, false) {
            let remedy = format!(
                "let them finish, or follow the hint of `ssictl why PID`; {dry_run} lists all"
            );
            found.add(FAILED, node, &format!("on {node}, {text}"), &remedy);
        }
        // This warning has a line of its own.
        let others = reports.iter().filter(|r| r.reason != NEXT_KERNEL);
        let warnings = others.map(|r| &r.warning).filter(|w| !w.is_empty());
        if let Some(text) = listed(warnings, "; ") {
            let remedy = format!(
                "ask their users, and then give `--accept warnings` to `ssictl cluster reboot`; {dry_run} lists all"
            );
            found.add(WARNING, node, &text, &remedy);
        }
    }
}
