// SPDX-License-Identifier: MIT OR Apache-2.0

//! The members of a cluster according to `ssictl`, and a cluster that is created with its commands.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::host::{Output, eventually};

/// Fourth node.
pub(crate) const N4: Node = Node(4);
/// Longest time for something that must happen without a command.
pub(crate) const SOON: Duration = Duration::from_secs(90);

pub(crate) fn ok(output: Output) -> Result<String> {
    ensure!(output.status == 0, "{}", output.evidence());
    Ok(output.text().trim().to_owned())
}

/// The words of the line that begins with `ssictl node join`, without `ssictl`.
pub(crate) fn join_line(text: &str) -> Result<Vec<&str>> {
    let line = text
        .lines()
        .find(|l| l.trim().starts_with("ssictl node join"));
    Ok(line
        .with_context(|| format!("no line to join with: {text}"))?
        .split_whitespace()
        .skip(1)
        .collect())
}

/// The nodes in the output of `ssictl node ls`.
pub(crate) fn nodes(cluster: &Cluster, on: Node) -> Result<Vec<Value>> {
    let list = cluster.ssictl_json(on, &["node", "ls"])?;
    Ok(list.as_array().cloned().unwrap_or_default())
}

pub(crate) fn count(nodes: &[Value], key: &str, wanted: &str) -> usize {
    nodes.iter().filter(|n| n[key] == wanted).count()
}

/// Waits until `on` reports exactly the nodes `wanted`, a healthy cluster, and the right number of voters.
pub(crate) fn whole(cluster: &Cluster, on: Node, wanted: &[&str]) -> Result<()> {
    eventually(SOON, || {
        let output = cluster.ssictl(on, &["cluster", "status"])?;
        let nodes = nodes(cluster, on)?;
        let names: Vec<&str> = nodes.iter().filter_map(|n| n["name"].as_str()).collect();
        let voters = nodes.len() - count(&nodes, "role", "learner") - count(&nodes, "role", "");
        let right = output.status == 0
            && names == wanted
            && count(&nodes, "role", "leader") == 1
            && voters == if wanted.len() < 3 { 1 } else { 3 };
        Ok((!right).then(|| format!("{on} says {nodes:?}, {}", output.evidence())))
    })
}

/// A node of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    /// The machine. It may have been another node before.
    pub machine: Node,
    /// Name of the node.
    pub name: String,
    /// `leader`, `voter` or `learner`.
    pub role: String,
}

/// The nodes that `on` knows, by number.
pub(crate) fn members(cluster: &Cluster, on: Node) -> Result<Vec<Member>> {
    let list = nodes(cluster, on)?;
    let member = |row: &Value| {
        let text = |key: &str| row[key].as_str().map(str::to_owned);
        // The address of a machine ends with its number.
        let machine = match text("addr")?.parse().ok()? {
            SocketAddr::V4(addr) => addr.ip().octets()[3],
            SocketAddr::V6(addr) => addr.ip().octets()[15],
        };
        Some(Member {
            machine: Node(machine.into()),
            name: text("name")?,
            role: text("role")?,
        })
    };
    list.iter()
        .map(|row| member(row).with_context(|| format!("unexpected row: {row}")))
        .collect()
}

/// The name that `on` has for the node on a machine.
pub(crate) fn name(cluster: &Cluster, on: Node, machine: Node) -> Result<String> {
    if cluster.is_formed() {
        return Ok(machine.to_string());
    }
    let mut all = members(cluster, on)?.into_iter();
    let member = all.find(|m| m.machine == machine);
    Ok(member
        .with_context(|| format!("machine {machine} is no node to {on}"))?
        .name)
}

/// Their names.
pub(crate) fn names(members: &[Member]) -> Vec<&str> {
    members.iter().map(|m| m.name.as_str()).collect()
}

/// The first member with this role.
pub(crate) fn one_with_role<'m>(members: &'m [Member], role: &str) -> Result<&'m Member> {
    let member = members.iter().find(|m| m.role == role);
    member.with_context(|| format!("no {role} among {members:?}"))
}

/// Creates a cluster of four nodes if there is none. Machines that an earlier test removed join again.
pub(crate) fn formed(cluster: &Cluster) -> Result<()> {
    if cluster.ssictl(N1, &["node", "ls"])?.status == 0 {
        return complete(cluster);
    }
    let named = "cluster init --addr 10.77.0.1 --name lab --node-name n1";
    let words: Vec<&str> = named.split(' ').collect();
    let text = ok(cluster.ssictl(N1, &words)?)?;
    for on in [N2, N3, N4] {
        ok(cluster.ssictl(on, &join_line(&text)?)?)?;
    }
    whole(cluster, N1, &["n1", "n2", "n3", "n4"])
}

/// Adds the machines that are no members to a healthy cluster.
fn complete(cluster: &Cluster) -> Result<()> {
    let all = cluster.nodes();
    for &by in &all {
        if cluster.ssictl(by, &["cluster", "status"])?.status != 0 {
            continue;
        }
        let inside = members(cluster, by)?;
        for &machine in &all {
            if !inside.iter().any(|m| m.machine == machine) {
                join_anew(cluster, machine, by)?;
            }
        }
        let now = members(cluster, by)?;
        return whole(cluster, by, &names(&now));
    }
    Ok(())
}

/// The liveness epoch of `node` as `on` knows it: its beginning, and its end if the node was declared dead.
pub(crate) fn presence(cluster: &Cluster, on: Node, node: &str) -> Result<(u64, Option<u64>)> {
    let shown = cluster.ssictl_json(on, &["node", "show", node])?;
    let since = shown["since"].as_u64().context("since when is it there?")?;
    Ok((since, shown["ended"].as_u64()))
}

/// Cuts the power and boots again.
pub(crate) fn boot(cluster: &Cluster, on: Node) -> Result<()> {
    cluster.kill(on)?;
    cluster.start(on)
}

/// Checks that a request was refused, with these words.
pub(crate) fn must_refuse_text(output: &Output, part: &str) -> Result<()> {
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status == 5 && said.contains(part),
        "{}",
        output.evidence()
    );
    Ok(())
}

/// A machine that the other nodes ignore joins again, with a token that `by` creates.
pub(crate) fn join_anew(cluster: &Cluster, machine: Node, by: Node) -> Result<()> {
    ok(cluster.ssictl(machine, &["node", "leave", "--force"])?)?;
    boot(cluster, machine)?;
    let text = ok(cluster.ssictl(by, &["cluster", "token", "create"])?)?;
    ok(cluster.ssictl(machine, &join_line(&text)?)?)?;
    Ok(())
}
