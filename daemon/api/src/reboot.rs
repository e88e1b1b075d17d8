// SPDX-License-Identifier: MIT OR Apache-2.0

//! The types of the methods that reboot all nodes, one after the other.

use serde::{Deserialize, Serialize};

/// The time that a node has to come back, unless the caller names another one.
pub const DEFAULT_TIMEOUT_S: u64 = 1800;
/// The window with which `Reboot` removes the window.
pub const NO_WINDOW: &str = "off";

/// Parameters of `Reboot`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RebootParameters {
    /// Leave out the nodes that need no reboot.
    pub if_needed: Option<bool>,
    /// Only say what would happen.
    pub dry_run: Option<bool>,
    /// `warnings`: go on although programs lose files or connections. `losses`: also although programs end.
    pub accept: Option<String>,
    /// The time that a node has to come back.
    pub timeout_s: Option<u64>,
    /// Services of the machines that move too, from each node on which they run.
    pub services: Option<Vec<String>>,
    /// Park the programs that no other node takes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub park: Option<bool>,
    /// Reboot nothing now, but in these hours whenever a node needs it.
    pub window: Option<String>,
}

/// Answer of `Reboot`, `RebootStatus` and `CancelReboot`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct RebootReply {
    /// The state after the call.
    pub reboot: RebootReport,
}

/// The present or last reboot of the cluster.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct RebootReport {
    /// `none`, `planned`, `running`, `done`, `stopped`, `failed` or `cancelled`.
    pub state: String,
    /// Whether a node still has steps to take.
    pub active: bool,
    /// Why it has ended early.
    pub why: Option<String>,
    /// When it began, in milliseconds since 1970.
    pub started_ms: Option<u64>,
    /// The hours in which nodes reboot by themselves.
    pub window: Option<String>,
    /// Whether a quorum has confirmed this. If not, it may be out of date.
    pub confirmed: bool,
    /// The nodes, in the order of their turns.
    pub nodes: Vec<RebootNode>,
}

/// A node in a reboot of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct RebootNode {
    /// Its number.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// `waiting`, `draining`, `rebooting`, `returning`, `done` or `skipped`.
    pub step: String,
    /// A remark for people.
    pub note: Option<String>,
    /// In a dry run: why the reboot would stop before this node.
    pub obstacles: Vec<String>,
}
