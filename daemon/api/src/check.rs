// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods that tell whether nodes need a reboot, and are ready for one.

use serde::{Deserialize, Serialize};

/// The note that has the build ID of the loaded module, relative to the root directory.
pub const LOADED_MODULE: &str = "sys/module/ssi/notes/.note.gnu.build-id";
/// A copy of [`LOADED_MODULE`], which `ssictl selftest` makes when it passes.
pub const TESTED_MODULE: &str = "var/cache/unum/selftest.passed";
/// The [`Kernel::reason`] if DKMS should have built the module for the next kernel, and has not.
pub const NOT_BUILT: &str = "not-built";

/// The kernel that a node runs, and the one that it boots next.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub struct Kernel {
    /// Release of the running kernel.
    pub running: String,
    /// Release of the kernel that boots next; none if `/boot` does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Its command line, if the menu of GRUB tells. Other nodes do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_options: Option<String>,
    /// Whether the module is installed for that kernel.
    pub next_has_module: bool,
    /// Why the module will not load after a reboot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// Stable code of the obstacle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// What removes the obstacle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// Why the node needs a reboot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needs_reboot: Option<String>,
    /// Whether a newer kernel is installed than the running one.
    pub outdated: bool,
    /// Whether `ssictl selftest` has yet to pass with the module that is loaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub untested: Option<bool>,
}

/// A node and its kernels.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct NodeKernel {
    /// Number of the node.
    pub id: u32,
    /// Name of the node.
    pub name: String,
    /// As [`crate::NodeStatus::release`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// None if the node does not answer, or runs a release before 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kernel: Option<Kernel>,
}

/// Answer of `Kernels`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct KernelsReply {
    /// The nodes, ordered by number.
    pub nodes: Vec<NodeKernel>,
}

/// Parameters of `Check`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct CheckParameters {
    /// Services of the machines that would move, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<Vec<String>>,
}

/// A finding, or a check that has none.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct CheckLine {
    /// Stable name of the check.
    pub check: String,
    /// `ok`, `warning`, `failed`, or `unknown` if something could not be examined.
    pub result: String,
    /// The node that it is about, such as `n2`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// What was found, for people.
    pub text: String,
    /// What to do; none if the result is `ok`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

/// Answer of `Check`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct CheckReply {
    /// Whether no result is `failed` or `unknown`.
    pub ready: bool,
    /// At least one line for each check.
    pub checks: Vec<CheckLine>,
}

/// Answer of `SetSshLogins`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct SetSshLoginsReply {
    /// The nodes for which ssh still asks for passwords, because of their host keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<CheckLine>,
}
