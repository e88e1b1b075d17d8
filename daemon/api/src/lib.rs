// SPDX-License-Identifier: MIT OR Apache-2.0

//! The Varlink interface of the node daemon, `io.unum.Cluster`: the types of its methods, a client, the errors, and the
//! format of the audit log. This is all of the daemon that `ssictl` links.
#![forbid(unsafe_code)]

pub mod access;
pub mod account;
pub mod address;
pub mod admin;
pub mod audit;
pub mod balance;
pub mod bindings;
pub mod boot_clock;
pub mod check;
pub mod checkpoint;
pub mod choice;
pub mod failure;
pub mod features;
pub mod files;
pub mod hash;
pub mod host;
pub mod json;
pub mod lock;
pub mod mounts;
pub mod parts;
pub mod pods;
pub mod port;
pub mod proof;
pub mod reboot;
pub mod session;
pub mod site;
pub mod stat;
pub mod store;
pub mod subordinate;
pub mod terminal;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod value;
pub mod varlink;
pub mod volume;

use serde::{Deserialize, Serialize};

/// Name of the Varlink interface.
pub const INTERFACE: &str = "io.unum.Cluster";
/// Default path of the socket on which the daemon serves the interface.
pub const DEFAULT_SOCKET: &str = "/run/ssid/io.unum.Cluster";

/// Description of the interface in Varlink's interface definition language.
pub const DESCRIPTION: &str = include_str!("io.unum.Cluster.varlink");

/// The path of a program in `/usr/libexec`. In a build directory it lies beside the one that runs.
pub fn helper(name: &str) -> std::path::PathBuf {
    let beside = std::env::current_exe()
        .ok()
        .map(|own| own.with_file_name(name));
    beside
        .filter(|path| path.exists())
        .unwrap_or_else(|| format!("/usr/libexec/{name}").into())
}

/// Parameters of `Migrate`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct MigrateParameters {
    /// PID of the process to move.
    pub pid: u32,
    /// Target node: its number (`2` or `n2`) or its name.
    pub to: String,
    /// Whether the last answer waits until all memory of the process has arrived at the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<bool>,
    /// Whether the process leaves its home without its children. They stay there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leave_children: Option<bool>,
    /// Whether there are also answers that have only a transfer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<bool>,
}

/// Answer of `Migrate`. Each answer but the last has a phase or a transfer; the last one describes the finished migration.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct MigrateReply {
    /// Phase that the migration has entered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// Result of the migration, only in the last answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration: Option<Migration>,
    /// How far the memory has come, if the call has asked for progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfer: Option<Transfer>,
}

/// How far the memory of a move, or of all moves of a node, has come.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Transfer {
    /// The node that reports. Its earlier reports are out of date.
    pub node: u32,
    /// What was transferred.
    pub done_bytes: u64,
    /// An estimate of the rest; 0 if it is unknown.
    pub left_bytes: u64,
}

/// Result of a migration: its nodes, times and sizes.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Migration {
    /// PID of the process.
    pub pid: u32,
    /// Source: the node that the process left.
    pub from: u32,
    /// Target: the node that the process runs on now.
    pub to: u32,
    /// Times of the phases.
    pub times: Times,
    /// Size of the image in bytes, without the pages that were sent after it.
    pub image_bytes: u64,
    /// Bytes of pages that the target requested.
    pub fetched_bytes: u64,
    /// Bytes of pages that the source sent without a request.
    pub pushed_bytes: u64,
    /// The first temporary files of its user that have stayed at the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files_left: Option<Vec<String>>,
    /// What else is different after the move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

impl Migration {
    /// The result for a process that stays on its node, because no other one is better.
    pub fn none(pid: u32, node: u32) -> Self {
        Self {
            pid,
            from: node,
            to: node,
            times: Times::default(),
            image_bytes: 0,
            fetched_bytes: 0,
            pushed_bytes: 0,
            files_left: None,
            note: None,
        }
    }
}

/// Times of a migration's phases in microseconds. The first two phases take place before the process is stopped. The
/// other times count from the moment when the source orders the process to stop.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub struct Times {
    /// Time the source took to read and hash the files that the process has mapped.
    pub digest_us: u64,
    /// Time the target took to prepare for the process.
    pub prepare_us: u64,
    /// Until all threads had stopped.
    pub frozen_us: u64,
    /// Until the complete image was handed to the link.
    pub sent_us: u64,
    /// Until the target reported that it is ready.
    pub ready_us: u64,
    /// Until the target acknowledged the commit. This is the downtime as the source sees it.
    pub committed_us: u64,
    /// Until the last page had arrived at the target; 0 as long as pages are missing.
    pub filled_us: u64,
}

/// Parameters of `Why`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct WhyParameters {
    /// PID of the process.
    pub pid: u32,
    /// Target node, as in [`MigrateParameters::to`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// As in [`MigrateParameters::leave_children`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leave_children: Option<bool>,
}

/// Answer of `Why` for a process that can move. For any other process the answer is an error with [`ErrorParameters`].
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct WhyReply {
    /// PID of the process.
    pub pid: u32,
    /// Node that runs the process.
    pub node: u32,
    /// Always true.
    pub movable: bool,
    /// What would be different after the move without being lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The fates that a dry run foresees, the worst first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<Vec<PlanItem>>,
}

/// A thing that a program has, and its fate in a move.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct PlanItem {
    /// The kind of state, like `ports`.
    pub kind: String,
    /// The name of the thing, for people.
    pub object: String,
    /// `kept`, `forwarded`, `left`, `changed` or `lost`.
    pub fate: String,
    /// What is different, for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// Parameters of `Choose`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ChooseParameters {
    /// PID of the process to move; none for a program that has not started yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// `least_loaded` (the default), `weighted_round_robin`, `least_connections` or `resource_based`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// As in [`MigrateParameters::leave_children`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leave_children: Option<bool>,
}

/// Answer of `Choose`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ChooseReply {
    /// All nodes that were considered, the best first.
    pub considered: Vec<Considered>,
}

/// A node that `Choose` considered for a program.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Considered {
    /// Number of the node.
    pub node: u32,
    /// Score of the node; lower is better.
    pub score: f64,
    /// Explanation of the score, for people.
    pub because: String,
    /// Whether the process already runs on this node.
    pub has_it: bool,
}

/// Answer of `Loads`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct LoadsReply {
    /// Load of each node that has reported one.
    pub nodes: Vec<NodeLoad>,
}

/// Load of a node over the last few seconds.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct NodeLoad {
    /// Number of the node.
    pub node: u32,
    /// Age of this report in milliseconds.
    pub age_ms: u64,
    /// Number of processors.
    pub processors: u32,
    /// Mean number of tasks that ran or waited for a processor at the same time.
    pub demand: f64,
    /// Mean time that a task waited for a processor.
    pub wait_us: u32,
    /// 99th percentile of the time that a task waited for a processor. None if the node measures without eBPF.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slow_wait_us: Option<u32>,
    /// Size of the memory in bytes.
    pub memory_bytes: u64,
    /// Memory that is still available to programs, in bytes.
    pub available_bytes: u64,
    /// Fraction of the time in which at least one task was stalled because it had no processor.
    pub processor_stall: f64,
    /// Fraction of the time in which at least one task was stalled for lack of memory.
    pub memory_stall: f64,
    /// Fraction of the time in which at least one task was stalled by input or output.
    pub io_stall: f64,
    /// Number of TCP connections.
    pub connections: u32,
    /// What slows the node down more than usual, for people.
    #[serde(default)]
    pub anomalies: Vec<String>,
}

/// Answer of `Ps`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct PsReply {
    /// The processes of the cluster, ordered by PID.
    pub processes: Vec<Process>,
    /// Nodes that did not answer.
    pub missing: Vec<u32>,
    /// Nodes that have more processes than they reported.
    #[serde(default)]
    pub incomplete: Vec<u32>,
}

/// Parameters of `Ties` and `WhyReboot`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct TiesParameters {
    /// PID of the process.
    pub pid: u32,
}

/// Answer of `Ties`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct TiesReply {
    /// PID of the process.
    pub pid: u32,
    /// Node that runs the process.
    pub node: u32,
    /// What the process and its descendants need on other nodes, ordered by node and PID.
    pub ties: Vec<Tie>,
    /// Number of further ones that the answer has no room for.
    #[serde(default)]
    pub left_out: u32,
}

/// Something that a process needs on another node.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Tie {
    /// That node.
    pub node: u32,
    /// PID of the process that needs it.
    pub pid: u32,
    /// Name of that process.
    pub comm: String,
    /// `home` if the process ends with its home node, `parent` if a program waits there for its end, `file` for an open file,
    /// `memory` for pages that have not arrived yet.
    pub kind: String,
    /// Name of the file, or of the program that waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Descriptors of the file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub descriptors: Vec<u32>,
    /// PID of the program that waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<u32>,
}

/// A process of the cluster.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Process {
    /// PID.
    pub pid: u32,
    /// Node that runs the process.
    pub node: u32,
    /// Home node: the node that the process was created on.
    pub home: u32,
    /// `home` if the process runs on its home node, `away` if it runs on another node, or `moving`.
    pub state: String,
    /// Number of file operations that the home node has carried out for the process since it left.
    pub forwarded: u64,
    /// Number of threads.
    pub threads: u32,
    /// Name of the program, as in `/proc/PID/comm`.
    pub comm: String,
    /// 1 while pages of its memory are still on the node that the process came from, otherwise 0.
    pub missing_pages: u64,
    /// Whether the process lives on when its home node goes down.
    #[serde(default)]
    pub lives_without_home: bool,
}

/// Answer of `Nodes`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct NodesReply {
    /// The nodes, ordered by number.
    pub nodes: Vec<Node>,
}

/// A node of the cluster.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Node {
    /// Number of the node.
    pub id: u32,
    /// Name of the node.
    pub name: String,
    /// Address on which the daemon of the node listens.
    pub addr: String,
    /// `self`, `up`, `linking`, `incompatible`, `silent` or `dead`, as the answering node sees it. `quarantined` if
    /// most other nodes accuse this one of misbehaviour.
    pub state: String,
    /// `leader`, `voter` or `learner`; empty while the role is unknown.
    pub role: String,
    /// Whether the node is closed to new processes.
    pub cordoned: bool,
    /// Its site, if the cluster has a gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
}

impl Node {
    /// Whether it has this name or number.
    pub fn is_named(&self, name: &str) -> bool {
        self.name == name || self.id.to_string() == name || format!("n{}", self.id) == name
    }
}

/// Answer of `Usage`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct UsageReply {
    /// The processes, ordered by use of processors, the highest first.
    pub processes: Vec<ProcessUsage>,
    /// Nodes that did not answer.
    pub missing: Vec<u32>,
}

/// How much processor time a process uses, summed over its threads. 1.0 means one processor all the time.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct ProcessUsage {
    /// PID of the process.
    pub pid: u32,
    /// Node that runs the process.
    pub node: u32,
    /// Use of processors in the last second.
    pub ran_1s: f64,
    /// Use of processors in the last 10 seconds.
    pub ran_10s: f64,
    /// Use of processors in the last 60 seconds.
    pub ran_60s: f64,
    /// Time spent waiting for a processor in the last 10 seconds, in the same unit.
    pub waited_10s: f64,
}

/// Answer of `Status`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct StatusReply {
    /// `whole`, or `degraded` if there are problems.
    pub health: String,
    /// The leader, if one is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<u32>,
    /// Problems of the cluster.
    pub problems: Vec<Problem>,
    /// Remarks that do not make the cluster degraded. Their kinds are `unusual-load`, `impossible-load`,
    /// `no-ebpf`, `failing-hardware`, `other-accounts`, `outdated-kernel`, `needs-reboot`, `next-kernel`, `upgrade` and `volume`.
    #[serde(default)]
    pub notes: Vec<Problem>,
    /// The nodes, ordered by number.
    pub nodes: Vec<NodeStatus>,
}

/// A problem of the cluster, or a remark about it.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// Stable code: `node-state`, `no-answer`, `clock-skew`, `other-time`, `no-majority`, `accused`, `quarantined`, `volume`,
    /// or one of the kinds of [`StatusReply::notes`].
    pub kind: String,
    /// Number of the node that has the problem.
    pub node: u32,
    /// Description for people.
    pub text: String,
}

/// State of a node, and the delay and clock offset measured to it.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct NodeStatus {
    /// Number of the node.
    pub id: u32,
    /// Name of the node.
    pub name: String,
    /// As [`Node::state`].
    pub state: String,
    /// Round-trip time of the status request; none if the node did not answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_us: Option<i64>,
    /// How far the clock of the node is ahead of the answering node's clock; none if the node did not answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_offset_us: Option<i64>,
    /// Name of the release that the node runs; none if it is an old one that does not say it, or if the node has not
    /// been heard yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
}

/// An event from the audit log of a node.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Event {
    /// Timestamp of the hybrid logical clock, which orders the events of all nodes: milliseconds since 1970, a dot, and
    /// a counter.
    pub hlc: String,
    /// Time of the event by the clock of its node.
    pub time: String,
    /// Number of the node; 0 if it was in no cluster at that time.
    pub node: u32,
    /// Kind of the event.
    pub event: String,
    /// Further fields, which depend on the kind.
    #[serde(flatten)]
    pub rest: serde_json::Map<String, serde_json::Value>,
}

/// Answer of `Events`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct EventsReply {
    /// The events in order.
    pub events: Vec<Event>,
}

/// Answer of `Version`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct VersionReply {
    /// Version of the daemon.
    pub daemon: String,
    /// Version of the netlink protocol between the daemon and the module.
    pub netlink: u32,
    /// Version of the protocol between daemons.
    pub protocol: u32,
    /// Number of the answering node.
    pub node: u32,
}

/// Parameters of every error of the interface.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ErrorParameters {
    /// Description for people: what failed and why.
    pub message: String,
    /// Stable reason code, only in `Refused`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// File descriptor, address or thread that the reason refers to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<u64>,
    /// Path or name that the reason refers to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// Advice for people on how to solve the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// [`StatusReply::health`] of a cluster without problems.
pub const WHOLE: &str = "whole";
/// [`StatusReply::health`] of a cluster with problems.
pub const DEGRADED: &str = "degraded";

/// Names of the errors, without the name of the interface.
pub mod error {
    /// The process cannot move, or the cluster declines the request. Nothing was changed.
    pub const REFUSED: &str = "Refused";
    /// There is no such process or node.
    pub const NOT_FOUND: &str = "NotFound";
    /// The process belongs to another user, or only administrators may make the request.
    pub const NOT_PERMITTED: &str = "NotPermitted";
    /// A node or the module did not answer.
    pub const UNAVAILABLE: &str = "Unavailable";
}
