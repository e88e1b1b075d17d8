// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for the cluster itself: creating it, joining it, and managing its nodes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Parameters of `Init`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct InitParameters {
    /// Name of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Name of this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// Address at which the other nodes reach this one: an IP address, with or without a port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addr: Option<String>,
}

/// Parameters of `Join`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct JoinParameters {
    /// Address of any node of the cluster: an IP address, with or without a port.
    pub door: String,
    /// The join token, including its secret.
    pub token: String,
    /// Hash of the public key of the cluster's certificate authority, with the prefix `sha256:`.
    pub ca_hash: String,
    /// Name of this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// As [`InitParameters::addr`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addr: Option<String>,
    /// As [`InvitationReply::tunnel`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel: Option<String>,
    /// The site that the token must be for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// Whether it must be for an edge node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edge: Option<bool>,
}

/// Answer of `Join`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct JoinReply {
    /// Number that this node has received.
    pub node: u32,
    /// Directory to which the state was moved that this machine had before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub set_aside: Option<String>,
}

/// Parameters of `CreateToken`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct CreateTokenParameters {
    /// Lifetime of the token.
    pub ttl_s: u64,
    /// Number of machines that may join with the token. The default is the maximum number of nodes of a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uses: Option<u16>,
    /// The site of the machine. Then the default is one use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// Makes the machine an edge node, which speaks for these users.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edge_users: Option<Vec<String>>,
}

/// Answer of `Init` and `CreateToken`: all that another machine needs to join.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct InvitationReply {
    /// Address at which this node can be reached.
    pub addr: String,
    /// The join token, including its secret. The secret cannot be retrieved again.
    pub token: String,
    /// Hash of the public key of the cluster's certificate authority, with the prefix `sha256:`.
    pub ca_hash: String,
    /// Time at which the token expires, in ms since 1970.
    pub expires_ms: u64,
    /// Only in the answer of `Init`: directory to which the state was moved that this machine had before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub set_aside: Option<String>,
    /// For a site or an edge node: how to reach the gateway at `addr`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel: Option<String>,
}

/// Answer of `Tokens`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct TokensReply {
    /// The tokens that are still valid.
    pub tokens: Vec<Token>,
}

/// A join token without its secret.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub struct Token {
    /// ID of the token: the part before the dot.
    pub id: String,
    /// Time at which the token expires, in ms since 1970.
    pub expires_ms: u64,
    /// Number of machines that may still join with the token.
    pub uses_left: u16,
    /// ID of the user who created the token.
    pub made_by_uid: u32,
}

/// Parameters of `DropToken`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct DropTokenParameters {
    /// ID of the token: the part before the dot.
    pub id: String,
}

/// Parameters of `Leave`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct LeaveParameters {
    /// Leave even if processes end because of it, or if the other nodes cannot be informed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub force: Option<bool>,
    /// Whether the accounts of the cluster are removed from this machine. Otherwise it keeps them as its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remove_accounts: Option<bool>,
}

/// Answer of `Leave`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct LeaveReply {
    /// Directory to which the state of the node was moved, because no other node confirmed that it is not needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub set_aside: Option<String>,
}

/// Parameters of `Remove`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveParameters {
    /// The node: `2`, `n2` or its name.
    pub node: String,
    /// Remove the node even if it is alive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub force: Option<bool>,
}

/// The reason with which a strict drain is refused.
pub const NOT_SAFE: &str = "not-safe";

/// Parameters of `Drain`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct DrainParameters {
    /// The node: its number (`2` or `n2`) or its name. Without it, this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Whether nothing moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<bool>,
    /// Time after which no other move begins, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seconds: Option<u32>,
    /// A process whose program stays, such as the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spare: Option<u32>,
    /// In a dry run, in place of `spare`: the process that waits for the answer. A park examines the rest of its program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asker: Option<u32>,
    /// Whether the node takes programs again, and gets these back, when it has booted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_boot: Option<bool>,
    /// Services of the machine that move, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<Vec<String>>,
    /// Whether the drain is refused with [`NOT_SAFE`] if a dry run has a warning, or a program that stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strict: Option<bool>,
    /// Whether processes that can never move are ended, so that the rest of their programs can. A strict drain ends none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_unmovable: Option<bool>,
    /// Put the programs that stay on the disk, and resume them after the next boot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub park: Option<bool>,
    /// Whether `seconds` leaves out the time in which memory is transferred.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extend: Option<bool>,
    /// Whether there are also answers that have only a transfer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<bool>,
}

/// Parameters of `Detach`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct DetachParameters {
    /// Park the programs of a machine that has no other node, unless its configuration says otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub park: Option<bool>,
    /// Whether there are also answers that have only a transfer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<bool>,
}

/// Parameters of `BringBack`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct BringBackParameters {
    /// The node: `2`, `n2` or its name.
    pub node: String,
    /// Whether there are also answers that have only a transfer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<bool>,
}

/// Answer of `Drain`, `Detach` and `BringBack`. Each answer but the last has a program, a warning or a transfer.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct DrainReply {
    /// The program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<DrainedProgram>,
    /// What an administrator should know before the node is rebooted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// With a warning about a program or a user: who loses what, in short.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<String>,
    /// With a warning: the user whom it concerns, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
    /// With a warning: the unmovable process that the drain ends, with its descendants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends: Option<u32>,
    /// What else the drain does, and that does no harm.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// In the last answer of a `Drain` that is no dry run. Releases before 0.3.0 do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Verdict>,
    /// How far the memory has come, if the call has asked for progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfer: Option<crate::Transfer>,
}

/// Whether a drained node may be rebooted, from best to worst.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// Nothing would be lost.
    #[default]
    Safe,
    /// The node is empty, but there were warnings.
    Warnings,
    /// A program stays, or has ended.
    NotReady,
}

impl Verdict {
    /// Takes one more answer into account.
    pub fn note(&mut self, reply: &DrainReply) {
        let its = match &reply.program {
            Some(program) if program.to.is_none() => Self::NotReady,
            _ if reply.warning.is_some() || reply.loss.is_some() => Self::Warnings,
            _ => reply.verdict.unwrap_or_default(),
        };
        *self = its.max(*self);
    }
}

/// A program of a user on a node that is drained.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct DrainedProgram {
    /// Number of its first process.
    pub pid: u32,
    /// Name of that process.
    pub comm: String,
    /// The user to whom it belongs.
    pub uid: u32,
    /// The node to which it moved, or would move. None if it stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u32>,
    /// How long it stood still, in microseconds.
    pub stopped_us: u64,
    /// Why it stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The code of that, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// In a dry run: how much memory would move with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    /// True if it has ended after its move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<bool>,
    /// Whether it is on the disk of the node, which `to` names then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parked: Option<bool>,
    /// What would be different after the move without being lost, and where its ports are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The fates that a dry run foresees, the worst first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<Vec<crate::PlanItem>>,
}

/// Answer of `WhyReboot`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct WhyRebootReply {
    /// The process that was asked for.
    pub pid: u32,
    /// Whether all `programs` would be moved or parked.
    pub survives: bool,
    /// The program that contains the process, and those that belong to that one.
    pub programs: Vec<DrainedProgram>,
    /// What they would lose.
    pub warnings: Vec<String>,
}

/// Parameters of `Cordon`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct CordonParameters {
    /// The node: `2`, `n2` or its name.
    pub node: String,
    /// Whether the node is closed to new processes.
    pub cordoned: bool,
}

/// Parameters of `SetAddresses`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SetAddressesParameters {
    /// IP addresses by nodes, each written as in [`CordonParameters::node`].
    pub addresses: BTreeMap<String, String>,
}

/// Answer of `SetAddresses`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct SetAddressesReply {
    /// Whether the cluster has noted the addresses. Otherwise it will do so when there is a majority.
    pub committed: bool,
}

/// Parameters of `Pardon`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct PardonParameters {
    /// The node: `2`, `n2` or its name.
    pub node: String,
}

/// Parameters of `Recover`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RecoverParameters {
    /// The lost nodes, each written as in [`CordonParameters::node`].
    pub without: Vec<String>,
}

/// An accusation: a node saw another node do what no honest node does.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub struct Accusation {
    /// Node that saw the offence.
    pub by: u32,
    /// Stable code of the offence.
    pub offence: String,
}

/// Parameters of `ShowNode`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ShowNodeParameters {
    /// The node: `2`, `n2` or its name.
    pub node: String,
}

/// Answer of `ShowNode`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub struct ShowNodeReply {
    /// Number of the node.
    pub id: u32,
    /// Name of the node.
    pub name: String,
    /// Address on which the daemon of the node listens.
    pub addr: String,
    /// As [`super::Node::state`].
    pub state: String,
    /// As [`super::Node::role`].
    pub role: String,
    /// Whether the node is closed to new processes.
    pub cordoned: bool,
    /// Time at which the node joined, in ms since 1970.
    pub joined_ms: u64,
    /// Epoch that began when the node joined.
    pub epoch: u64,
    /// Epoch in which the current membership of the node began: when it joined, or when it last came back.
    pub since: u64,
    /// Epoch that began when the node was declared dead; none if it is not dead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended: Option<u64>,
    /// Epoch that began when the node was last pardoned; none if it never was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pardoned: Option<u64>,
    /// Accusations against the node since then.
    #[serde(default)]
    pub accusations: Vec<Accusation>,
    /// Fingerprint of the node's certificate.
    pub fingerprint: String,
    /// Time at which the certificate expires, in ms since 1970, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_ends_ms: Option<u64>,
    /// Generation of the certificate authority that issued the certificate: the number of authorities before it.
    pub generation: u32,
    /// Kernel release of the node.
    pub kernel: String,
    /// Processor features that programs on the node can use.
    pub features: Vec<String>,
}
