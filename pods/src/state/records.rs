// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the values under `unum/pods/` hold. `recorded/` has those of each format.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::Range;

use anyhow::{Result, ensure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use unum_api::hash::Hash;

use crate::manifest::template::Template;
use crate::manifest::{Labels, names, typed};

/// The newest format. A value has it only if a node that knows only the first one would get it wrong.
pub const FORMAT: u64 = 2;
/// What Deployments and Services have only in the second format, as it stands in their JSON.
const SECOND: [&str; 9] = [
    r#""affinity":{"#,
    r#""clusterIP":"#,
    r#""topologySpreadConstraints":"#,
    r#""emptyDir":"#,
    r#""ephemeral-storage":"#,
    r#""grpc":{"#,
    r#""persistentVolumeClaim":"#,
    r#""scheme":"HTTPS""#,
    r#""spec.serviceAccountName""#,
];
/// The length of the random end of a pod's name.
pub const ID_CHARS: usize = 5;
/// The slots whose addresses the tunnel between sites does not use. Others are of release 0.3.0, or were the last free ones.
pub const OWN_SLOTS: Range<u8> = 32..240;

pub fn encode(record: &impl Serialize) -> Vec<u8> {
    encode_as(1, record)
}

pub fn encode_as(format: u64, record: &impl Serialize) -> Vec<u8> {
    json!({ "format": format, "is": record }).to_string().into()
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let all: Value = serde_json::from_slice(bytes)?;
    ensure!(
        matches!(all["format"].as_u64(), Some(1..=FORMAT)),
        "it has the format {}: upgrade this node",
        all["format"]
    );
    Ok(typed(&all["is"])?)
}

/// `KIND/ID`, which commands write.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Object {
    pub created_ms: u64,
    pub manifest: Value,
    /// Of a Deployment. The last is the present one.
    pub revisions: Vec<Revision>,
}

impl Object {
    pub fn format(&self) -> u64 {
        let is_first = match self.manifest["kind"].as_str() {
            _ if self.manifest["metadata"]["namespace"].is_string() => false,
            Some("ConfigMap" | "Secret") => true,
            Some("Deployment" | "Service") => {
                let text = json!(self).to_string();
                !SECOND.iter().any(|word| text.contains(word))
            }
            _ => false,
        };
        if is_first { 1 } else { 2 }
    }

    /// The directory of a claim with this ID, in that of all claims. A later claim of the same name gets another.
    pub fn directory(&self, id: &str) -> String {
        format!("{id}_{}", self.created_ms)
    }

    pub fn encode(&self) -> Vec<u8> {
        encode_as(self.format(), self)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Revision {
    pub number: u64,
    /// Its random part in the names of pods.
    pub hash: String,
    pub template: Template,
    /// What each name meant when it was applied.
    pub images: BTreeMap<String, Image>,
    pub cause: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Image {
    pub id: Hash,
    /// Where it was found.
    pub node: u32,
    pub created_ms: i64,
    /// Whether it was built on a node, and not pulled.
    pub is_local: bool,
    /// Who it runs as.
    pub user: String,
}

/// `plan/DEPLOYMENT`, which the controller writes.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Plan {
    pub pods: Vec<Pod>,
    /// Why some have no node.
    pub why: Option<String>,
    /// The last revision that ran alone, and how many pods it had.
    pub stable: Option<(String, usize)>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Pod {
    pub id: String,
    pub hash: String,
    pub node: Option<u32>,
    pub created_ms: u64,
    /// It gets no more connections, and ends after its last one.
    pub is_leaving: bool,
    /// The IDs of the claims that no pod of another node may use while this one exists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<String>,
}

impl Pod {
    /// It is a host name, so it has at most 63 characters. Its random parts make it unique among all namespaces.
    pub fn name(&self, deployment: &str) -> String {
        format!(
            "{:.46}-{}-{}",
            names::split(deployment).0,
            self.hash,
            self.id
        )
    }
}

/// `routes`, which the controller writes.
pub type Routes = BTreeMap<String, Route>;

/// How a Service is reached.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Route {
    pub slot: u8,
    /// By the ports of the Service.
    pub node_ports: BTreeMap<u16, u16>,
    /// Likewise, where its proxies listen at the cluster IP.
    pub listeners: BTreeMap<u16, u16>,
    pub address: Option<Ipv4Addr>,
    pub holder: Option<u32>,
    /// The holder before, which still has its connections.
    pub former: Option<u32>,
}

impl Route {
    pub fn cluster_ip(&self) -> Ipv4Addr {
        Ipv4Addr::new(169, 254, 198, self.slot)
    }
}

/// `report/NODE`, which its agent writes.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Report {
    /// It counts only in this epoch of the node.
    pub since: u64,
    /// Why it can run no pods.
    pub lack: Option<String>,
    /// What is wrong with its proxies or addresses.
    pub trouble: Option<String>,
    pub pods: BTreeMap<String, Status>,
    /// The IDs of leaving pods to which its proxies have no connections.
    pub released: BTreeSet<String>,
    pub can_hold: BTreeSet<Ipv4Addr>,
    pub holds: BTreeSet<Ipv4Addr>,
    /// The size of the file system that has the files of its pods.
    #[serde(default)]
    pub disk_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Status {
    /// As kubectl shows it.
    pub phase: String,
    pub why: String,
    pub ip: Option<Ipv4Addr>,
    pub ready_containers: usize,
    pub is_ready: bool,
    /// It has been ready for `minReadySeconds`.
    pub is_available: bool,
    pub restarts: u32,
    /// For each port that a Service uses, the port of the node that leads to it.
    pub ports: BTreeMap<u16, u16>,
}

/// `labels/NODE`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct NodeLabels {
    /// A later node with the same number does not inherit them.
    pub joined: u64,
    pub labels: Labels,
}
