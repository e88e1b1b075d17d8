// SPDX-License-Identifier: MIT OR Apache-2.0

//! Messages about how the machine of a node is set up. Since protocol 14.

use unum_api::check as api;

use super::Mount;

/// Longest text about a kernel or a sign.
const MAX_TEXT_CHARS: usize = 400;
/// Most signs of one node that are shown.
const MAX_SIGNS: usize = 16;

/// Asks a node for its kernels, and for the parts that are named.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Inspect {
    /// Asks for [`Inspected::host_keys`].
    #[prost(bool, tag = "1")]
    pub host_keys: bool,
    /// Asks for its packages, its message server and its mounts.
    #[prost(bool, tag = "2")]
    pub setup: bool,
    /// Asks whether it has these mounts of other nodes.
    #[prost(message, repeated, tag = "3")]
    pub mounts: Vec<Mount>,
    /// Asks for [`Inspected::outlook`] and nothing else, so that the answer needs no disk.
    #[prost(bool, tag = "4")]
    pub only_outlook: bool,
}

/// The answer to [`Inspect`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Inspected {
    /// Its kernels.
    #[prost(message, optional, tag = "1")]
    pub kernel: Option<Kernel>,
    /// Its public host keys of ssh.
    #[prost(string, repeated, tag = "2")]
    pub host_keys: Vec<String>,
    /// Its Debian packages: lines with a name, a space and a version.
    #[prost(string, tag = "3")]
    pub packages: String,
    /// Its message server, if one is installed.
    #[prost(message, optional, tag = "4")]
    pub message_port: Option<MessagePort>,
    /// Its shared file systems.
    #[prost(message, repeated, tag = "5")]
    pub mounts: Vec<Mount>,
    /// For each of [`Inspect::mounts`], whether a program would find it there.
    #[prost(bool, repeated, tag = "6")]
    pub mounted: Vec<bool>,
    /// Whether these two are empty because a file server does not answer.
    #[prost(bool, tag = "7")]
    pub mounts_hang: bool,
    /// What it expects.
    #[prost(message, optional, tag = "8")]
    pub outlook: Option<Outlook>,
}

/// What a node expects of its load and its hardware.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Outlook {
    /// Its usual demand in each hour of the week, from Thursday 00:00 UTC. Empty if its forecast does not count.
    #[prost(uint32, repeated, tag = "1")]
    pub usual_demand: Vec<u32>,
    /// Signs of failure, each with its remedy.
    #[prost(string, repeated, tag = "2")]
    pub signs: Vec<String>,
}

impl Outlook {
    /// The signs, fit for a terminal.
    pub fn plain_signs(self) -> impl Iterator<Item = String> {
        self.signs.into_iter().take(MAX_SIGNS).map(plain)
    }
}

fn plain(text: String) -> String {
    text.chars()
        .filter(|c| !c.is_control())
        .take(MAX_TEXT_CHARS)
        .collect()
}

/// The TCP port for message servers, as one node finds it on all nodes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MessagePort {
    /// The port in the configuration of this node.
    #[prost(uint32, tag = "1")]
    pub port: u32,
    /// Whether its message server runs.
    #[prost(bool, tag = "2")]
    pub runs: bool,
    /// The nodes that accept a connection.
    #[prost(uint32, repeated, tag = "3")]
    pub accepting: Vec<u32>,
    /// The nodes that answer that nobody listens.
    #[prost(uint32, repeated, tag = "4")]
    pub refusing: Vec<u32>,
}

/// See [`api::Kernel`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Kernel {
    /// [`api::Kernel::running`].
    #[prost(string, tag = "1")]
    pub running: String,
    /// [`api::Kernel::next`].
    #[prost(string, optional, tag = "2")]
    pub next: Option<String>,
    /// [`api::Kernel::next_has_module`].
    #[prost(bool, tag = "3")]
    pub next_has_module: bool,
    /// [`api::Kernel::obstacle`].
    #[prost(string, optional, tag = "4")]
    pub obstacle: Option<String>,
    /// [`api::Kernel::remedy`].
    #[prost(string, optional, tag = "5")]
    pub remedy: Option<String>,
    /// [`api::Kernel::needs_reboot`].
    #[prost(string, optional, tag = "6")]
    pub needs_reboot: Option<String>,
    /// [`api::Kernel::outdated`].
    #[prost(bool, tag = "7")]
    pub outdated: bool,
    /// [`api::Kernel::reason`].
    #[prost(string, optional, tag = "8")]
    pub reason: Option<String>,
    /// [`api::Kernel::untested`].
    #[prost(bool, optional, tag = "9")]
    pub untested: Option<bool>,
}

impl From<api::Kernel> for Kernel {
    fn from(k: api::Kernel) -> Self {
        Self {
            running: k.running,
            next: k.next,
            next_has_module: k.next_has_module,
            obstacle: k.obstacle,
            reason: k.reason,
            remedy: k.remedy,
            needs_reboot: k.needs_reboot,
            outdated: k.outdated,
            untested: k.untested,
        }
    }
}

impl From<Kernel> for api::Kernel {
    fn from(k: Kernel) -> Self {
        Self {
            running: plain(k.running),
            next: k.next.map(plain),
            next_options: None,
            next_has_module: k.next_has_module,
            obstacle: k.obstacle.map(plain),
            reason: k.reason.map(plain),
            remedy: k.remedy.map(plain),
            needs_reboot: k.needs_reboot.map(plain),
            outdated: k.outdated,
            untested: k.untested,
        }
    }
}
