// SPDX-License-Identifier: MIT OR Apache-2.0

//! The types of the methods with which load spreads by itself.

use serde::{Deserialize, Serialize};

/// Parameters of `SetBalance`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SetBalanceParameters {
    /// Whether jobs move by themselves.
    pub on: bool,
    /// How their target is chosen among the nodes that are worth it.
    pub policy: Option<String>,
}

/// Answer of `Balance`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct BalanceReply {
    /// Whether jobs move by themselves.
    pub on: bool,
    /// The policy, if so.
    pub policy: Option<String>,
    /// All nodes.
    pub nodes: Vec<BalanceNode>,
}

/// A node's part in balancing.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct BalanceNode {
    /// Its number.
    pub node: u32,
    /// Its CPUs; 0 if its load is not known.
    pub cpus: u32,
    /// The tasks that want one.
    pub tasks: f64,
    /// The memory that programs can still get.
    pub available_bytes: u64,
    /// The running jobs that have left it since its daemon started.
    pub moved: u64,
    /// The same for new jobs.
    pub placed: u64,
    /// What hinders it, for people.
    pub notes: Vec<String>,
}

/// Answer of `Cpus`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct CpusReply {
    /// The CPUs of this node and of those that would take its jobs.
    pub cpus: u32,
    /// Whether balancing is on.
    pub on: bool,
}

/// Parameters of `Pin`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct PinParameters {
    /// The process.
    pub pid: u32,
    /// Whether balancing leaves it and its descendants where they are.
    pub pinned: bool,
}

/// Parameters of `Placed`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct PlacedParameters {
    /// The process.
    pub pid: u32,
}

/// Answer of `Placed`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct PlacedReply {
    /// The process.
    pub pid: u32,
    /// The node that runs it.
    pub node: u32,
    /// Whether a pin keeps it there.
    pub pinned: bool,
    /// Why it is there, for people.
    pub reasons: Vec<String>,
}
