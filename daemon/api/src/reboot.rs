// SPDX-License-Identifier: MIT OR Apache-2.0

//! The types of the methods that reboot all nodes one after the other, and that tell what a reboot has done.

use serde::{Deserialize, Serialize};

use crate::admin::DrainedProgram;
use crate::failure::bounded;

/// The reason why a program is not parked that the boot starts again.
pub const STARTS_ANEW: &str = "starts-anew";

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

/// Parameters of `LastBoot`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct LastBootParameters {
    /// Only the caller's programs that wait, and those losses of which such a call has not told him yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub news: Option<bool>,
}

/// Answer of `LastBoot`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct LastBootReply {
    /// When the programs were moved or parked, since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped_ms: Option<u64>,
    /// What has become of the caller's programs, or for an administrator of all.
    pub items: Vec<BootItem>,
    /// The kernels of this machine, unless the call asks for news.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kernel: Option<crate::check::Kernel>,
    /// Why a shutdown would not park all programs now, for people. A call that asks for news gets none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problems: Option<Vec<String>>,
}

/// A program, or a warning about one.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct BootItem {
    /// The user whom it concerns, unless it concerns the machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
    /// The first process of the program. A warning has none, and neither has a timer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// What has become of it.
    pub fate: BootFate,
    /// The name of the program, why that is its fate, and what to do. For people.
    pub text: String,
}

impl BootItem {
    /// The item for a warning of a drain, which may be that the job of the process `ends` is ended. The item has the verb for that.
    pub fn of_warning(uid: Option<u32>, ends: Option<u32>, warning: &str) -> Self {
        let names = ends.and_then(|pid| warning.split_once(&format!(" {pid} ")));
        Self {
            uid,
            pid: ends,
            fate: ends.map_or(BootFate::Warning, |_| BootFate::Lost),
            text: bounded(names.map_or(warning, |parts| parts.1).to_owned()),
        }
    }

    /// The item for a program that a drain has reported.
    pub fn of_program(program: &DrainedProgram) -> Self {
        let fate = match (program.to, program.reason.as_deref()) {
            (None, Some(STARTS_ANEW)) => BootFate::Warning,
            (None, _) => BootFate::Lost,
            _ if program.parked == Some(true) => BootFate::Resumed,
            _ => BootFate::Moved,
        };
        let text = match program.why.as_ref().filter(|_| program.to.is_none()) {
            Some(why) => format!("{}: {why}", program.comm),
            None => program.comm.clone(),
        };
        Self {
            uid: Some(program.uid),
            pid: Some(program.pid).filter(|pid| *pid != 0),
            fate,
            text: bounded(text),
        }
    }
}

/// What a reboot does to a program, from the best to the worst.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum BootFate {
    /// It was parked, and has run on.
    Resumed,
    /// It has moved to another node.
    Moved,
    /// A program has lost something, such as a connection.
    Warning,
    /// It is still parked.
    Waits,
    /// It has ended with the machine.
    Lost,
}
