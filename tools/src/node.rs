// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl node`: the nodes of the cluster.

use std::path::Path;

use clap::{Args, Subcommand};
use serde_json::json;
use unum_api::NodesReply;
use unum_api::admin::{
    CordonParameters, JoinParameters, JoinReply, LeaveParameters, LeaveReply, PardonParameters,
    RemoveParameters, SetAddressesParameters, SetAddressesReply, ShowNodeParameters, ShowNodeReply,
};

use crate::fail::Fail;
use crate::out::{Output, Show, print, table, time};
use crate::{ask, drain, out};

/// `ssictl node`.
#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the nodes and their state as seen from this node
    Ls(Show),
    /// Show the details of a node
    Show(NodeShow),
    /// Make this machine a node of a cluster
    Join(NodeJoin),
    /// Remove this node from its cluster
    Leave(NodeLeave),
    /// Remove another node that is dead, or with --force one that is alive
    Remove(NodeRemove),
    /// Remove another node at once, even if it is alive, and revoke its certificates
    Revoke(NodeName),
    /// The same as `ssictl drain`
    Drain(drain::Drain),
    /// Let no more processes move to a node. Those that run there stay
    Cordon(NodeName),
    /// Let processes move to a node again
    Uncordon(NodeUncordon),
    /// Say where nodes are now, after their network has changed. Run the same line on each node that lost the others
    Address(NodeAddress),
    /// Drop the accusations against a node. If it is quarantined, it returns to the cluster
    Pardon(NodeName),
    /// Set or list the labels of a node, which the nodeSelector of a manifest names
    Label(unum_pod_commands::Label),
}

impl NodeCommand {
    /// The output format.
    pub(crate) fn output(&self) -> Output {
        match self {
            NodeCommand::Ls(a) => a.output,
            NodeCommand::Show(a) => a.output,
            NodeCommand::Join(a) => a.output,
            NodeCommand::Drain(a) => a.output,
            NodeCommand::Leave(_)
            | NodeCommand::Remove(_)
            | NodeCommand::Revoke(_)
            | NodeCommand::Cordon(_)
            | NodeCommand::Uncordon(_)
            | NodeCommand::Address(_)
            | NodeCommand::Label(_)
            | NodeCommand::Pardon(_) => Output::Text,
        }
    }
}

/// Arguments of commands for one node.
#[derive(Args, Debug)]
pub(crate) struct NodeName {
    /// Node: `2`, `n2` or its name
    pub(crate) node: String,
}

/// `ssictl node uncordon`.
#[derive(Args, Debug)]
pub(crate) struct NodeUncordon {
    /// Node: `2`, `n2` or its name
    pub(crate) node: String,
    /// Also move the programs back that were started there and live on without it
    #[arg(long)]
    pub(crate) bring_back: bool,
}

/// `ssictl node address`.
#[derive(Args, Debug)]
pub(crate) struct NodeAddress {
    /// A node and its IP address, for example n2=192.168.1.12
    #[arg(required = true, value_name = "NODE=IP", value_parser = node_and_address)]
    pub(crate) addresses: Vec<(String, String)>,
}

/// Splits `NODE=IP`. The daemon checks both.
fn node_and_address(text: &str) -> Result<(String, String), String> {
    let parts = text
        .split_once('=')
        .filter(|(n, a)| !n.is_empty() && !a.is_empty());
    let (node, address) = parts.ok_or("not a node, `=` and an IP address")?;
    Ok((node.to_owned(), address.to_owned()))
}

/// `ssictl node show`.
#[derive(Args, Debug)]
pub(crate) struct NodeShow {
    /// Node: `2`, `n2` or its name
    pub(crate) node: String,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// `ssictl node join`.
#[derive(Args, Debug)]
pub(crate) struct NodeJoin {
    /// Address of a node of the cluster: IP address, with or without a port
    #[arg(value_name = "ADDR")]
    pub(crate) contact_address: String,
    /// Token that `ssictl cluster token create` printed
    #[arg(long, env = "SSI_TOKEN", hide_env_values = true)]
    pub(crate) token: String,
    /// Hash of the cluster's CA certificate, printed together with the token
    #[arg(long, value_name = "HASH")]
    pub(crate) ca_hash: String,
    /// Name of this node (default: n and its number)
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Address at which the other nodes reach this one: IP address, with or without a port (default: the address from
    /// which this machine connects)
    #[arg(long, value_name = "IP[:PORT]")]
    pub(crate) addr: Option<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
    /// How to reach the gateway at ADDR, printed together with the token
    #[arg(long, conflicts_with = "addr")]
    tunnel: Option<String>,
    /// The site that the token is for
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
    /// Become an edge node. The token must be for one
    #[arg(long)]
    edge: bool,
}

/// `ssictl node leave`.
#[derive(Args, Debug)]
pub(crate) struct NodeLeave {
    /// Leave even if processes end because of it, or if the other nodes cannot be told
    #[arg(long)]
    pub(crate) force: bool,
    /// Remove the users and groups of the cluster from this machine. Otherwise it keeps them as its own
    #[arg(long)]
    pub(crate) remove_accounts: bool,
}

/// `ssictl node remove`.
#[derive(Args, Debug)]
pub(crate) struct NodeRemove {
    /// Node: `2`, `n2` or its name
    pub(crate) node: String,
    /// Remove the node even if it is alive
    #[arg(long)]
    pub(crate) force: bool,
}

/// Tells where the state of this machine is now, if it was moved.
pub(crate) fn set_aside(path: Option<&String>) -> String {
    path.map_or_else(String::new, |path| {
        format!("\n\nThe state that this machine had before is now in {path}. Delete it if nobody needs it.")
    })
}

/// Lists nodes.
pub(crate) fn list(socket: &Path, output: Output) -> Result<(), Fail> {
    let reply: NodesReply = ask::once(socket, "Nodes", &json!({}))?;
    if output == Output::Json {
        return out::json(&reply.nodes);
    }
    let mut rows = table(["ID", "NAME", "ADDRESS", "STATE", "ROLE"], &[0]);
    for n in reply.nodes {
        let cordoned = if n.cordoned { " (cordoned)" } else { "" };
        let state = n.state + cordoned;
        rows.add_row([n.id.to_string(), n.name, n.addr, state, n.role]);
    }
    print(&rows)
}

/// Joins a cluster.
pub(crate) fn join(socket: &Path, a: &NodeJoin) -> Result<(), Fail> {
    let parameters = JoinParameters {
        door: a.contact_address.clone(),
        tunnel: a.tunnel.clone(),
        site: a.site.clone(),
        edge: a.edge.then_some(true),
        token: a.token.clone(),
        ca_hash: a.ca_hash.clone(),
        node_name: a.name.clone(),
        addr: a.addr.clone(),
    };
    ask::tell(socket, "Join", &parameters, a.output, |j: &JoinReply| {
        let moved = set_aside(j.set_aside.as_ref());
        format!("this machine is n{} of the cluster now{moved}", j.node)
    })
}

/// Removes this node from the cluster.
pub(crate) fn leave(socket: &Path, a: &NodeLeave) -> Result<(), Fail> {
    let parameters = LeaveParameters {
        force: Some(a.force),
        // An older daemon does not know this parameter.
        remove_accounts: a.remove_accounts.then_some(true),
    };
    let reply: LeaveReply = ask::once(socket, "Leave", &parameters)?;
    match reply.set_aside {
        Some(path) => out::line(set_aside(Some(&path)).trim_start()),
        None => Ok(()),
    }
}

/// Removes another node.
pub(crate) fn remove(socket: &Path, a: &NodeRemove) -> Result<(), Fail> {
    revoke(socket, &a.node, a.force)
}

/// Removes another node. With `force` it may be alive.
pub(crate) fn revoke(socket: &Path, node: &str, force: bool) -> Result<(), Fail> {
    let parameters = RemoveParameters {
        node: node.to_owned(),
        force: Some(force),
    };
    ask::order(socket, "Remove", &parameters)
}

/// Stops or resumes migrations to a node.
pub(crate) fn cordon(socket: &Path, node: String, cordoned: bool) -> Result<(), Fail> {
    ask::order(socket, "Cordon", &CordonParameters { node, cordoned })
}

/// Lets processes move to a node again, and brings its programs back if that is wanted.
pub(crate) fn uncordon(socket: &Path, a: NodeUncordon) -> Result<(), Fail> {
    cordon(socket, a.node.clone(), false)?;
    match a.bring_back {
        true => drain::bring_back(socket, a.node),
        false => Ok(()),
    }
}

/// Says where nodes are now.
pub(crate) fn address(socket: &Path, a: NodeAddress) -> Result<(), Fail> {
    let parameters = SetAddressesParameters {
        addresses: a.addresses.into_iter().collect(),
    };
    let reply: SetAddressesReply = ask::once(socket, "SetAddresses", &parameters)?;
    if reply.committed {
        return Ok(());
    }
    out::line(
        "this node connects there; the cluster notes the addresses when there is a quorum: run the same line on the other nodes",
    )
}

/// Drops the accusations against a node.
pub(crate) fn pardon(socket: &Path, a: &NodeName) -> Result<(), Fail> {
    let node = a.node.clone();
    ask::order(socket, "Pardon", &PardonParameters { node })
}

/// Shows the details of a node.
pub(crate) fn show(socket: &Path, a: &NodeShow) -> Result<(), Fail> {
    let node = a.node.clone();
    let parameters = ShowNodeParameters { node };
    ask::tell(
        socket,
        "ShowNode",
        &parameters,
        a.output,
        |n: &ShowNodeReply| {
            let accused = n.accusations.iter();
            let accused = accused.map(|a| format!("n{} ({})", a.by, a.offence));
            let accused: Vec<String> = accused.collect();
            let or_none = |text: String| match text.is_empty() {
                true => "-".to_owned(),
                false => text,
            };
            let lines = [
                ("name", n.name.clone()),
                ("number", n.id.to_string()),
                ("address", n.addr.clone()),
                ("state", n.state.clone()),
                ("role", n.role.clone()),
                ("cordoned", if n.cordoned { "yes" } else { "no" }.to_owned()),
                ("joined", time(n.joined_ms)),
                ("joined in epoch", n.epoch.to_string()),
                ("present since epoch", n.since.to_string()),
                (
                    "declared dead in epoch",
                    n.ended.map_or("-".to_owned(), |at| at.to_string()),
                ),
                ("accused by", or_none(accused.join(", "))),
                (
                    "pardoned in epoch",
                    n.pardoned.map_or("-".to_owned(), |at| at.to_string()),
                ),
                ("certificate", n.fingerprint.clone()),
                (
                    "certificate expires",
                    n.certificate_ends_ms.map_or("-".to_owned(), time),
                ),
                ("CA generation", n.generation.to_string()),
                ("kernel", n.kernel.clone()),
                ("processor", n.features.join(" ")),
            ];
            let lines = lines.map(|(key, value)| format!("{key:<24}{value}"));
            lines.join("\n")
        },
    )
}
