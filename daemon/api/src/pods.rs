// SPDX-License-Identifier: MIT OR Apache-2.0

//! What `ssid` and `ssi-pods` say to each other. The daemon keeps and passes on what that program writes, and does not read it.

use serde::{Deserialize, Serialize};

use crate::json::{base64, optional_base64};
use crate::value::Value;

/// The program that reads manifests and runs their pods.
pub const PROGRAM: &str = "/usr/libexec/ssi-pods";
/// The unit of its agent.
pub const AGENT: &str = "ssid-pods.service";
/// How the names of its values begin. The next three constants follow that.
pub const PREFIX: &str = "unum/pods/";
/// Only administrators see these values.
pub const SECRETS: &str = "secret/";
/// One value for each address that Services may have.
pub const POOL: &str = "pool/";
/// Agents run while one of these exists.
pub const WORK: [&str; 3] = ["deployment/", "service/", "plan/"];
/// It exists while pods or images may be left on this node.
pub const LIB: &str = "/var/lib/unum-pods";
/// Has a file for each pod of this node, with the name of its slice.
pub const SLICES: &str = "/run/unum-pods/slices";

/// Parameters of `Pods`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct PodsParameters {
    /// The mark of the last answer on this connection.
    pub seen: Option<String>,
}

/// A node, as far as it matters to pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct PodNode {
    /// Its number.
    pub node: u32,
    /// Its name.
    pub name: String,
    /// Its IP address.
    pub address: String,
    /// The epoch in which it joined.
    pub joined: u64,
    /// The epoch since which it lives; none if it is dead or quarantined.
    pub since: Option<u64>,
    /// Whether it takes no new work.
    pub cordoned: bool,
    /// Its CPUs. This and the next three are 0 while its load is unknown.
    pub cpus: u32,
    /// Tasks that want a CPU, in thousandths.
    pub demand: u32,
    /// Its memory.
    pub memory_bytes: u64,
    /// What programs can still get of that.
    pub available_bytes: u64,
}

/// Answer of `Pods`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct PodsReply {
    /// Changes with all of this but the loads.
    pub mark: String,
    /// This node.
    pub own: u32,
    /// Whether it is in touch with a quorum.
    pub has_quorum: bool,
    /// All members.
    pub nodes: Vec<PodNode>,
    /// The values, without [`PREFIX`]; none if the mark is the same.
    pub values: Option<Vec<Value>>,
}

/// Parameters of `ChangePods`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ChangePodsParameters {
    /// Name of a value, without [`PREFIX`].
    pub name: String,
    /// None deletes it.
    #[serde(default, with = "optional_base64")]
    pub value: Option<Vec<u8>>,
    /// The revision that it must have.
    pub expected: Option<u64>,
    /// What the administrator does, for the audit log. Agents give none.
    pub deed: Option<String>,
}

/// Parameters of `AskPods`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct AskPodsParameters {
    /// The node that runs `ssi-pods answer`.
    pub node: u32,
    /// The argument of that.
    pub question: String,
    /// How long it may take.
    pub seconds: u32,
}

/// Answer of `AskPods`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct AskPodsReply {
    /// What it has printed.
    #[serde(with = "base64")]
    pub answer: Vec<u8>,
}

/// What `ssi-pods drain` prints.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Evicted {
    /// What would end with this node.
    pub warnings: Vec<String>,
    /// The pods that are replaced without a loss.
    #[serde(default)]
    pub notes: Vec<String>,
    /// Why it has given up.
    pub error: Option<String>,
}

/// `ssi-pods metrics` prints a list of these.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Metric {
    /// Its name, without `unum_` and `_total`.
    pub name: String,
    /// What it means.
    pub help: String,
    /// Whether it only grows.
    pub is_counter: bool,
    /// Labels and values.
    pub samples: Vec<(Vec<(String, String)>, f64)>,
}
