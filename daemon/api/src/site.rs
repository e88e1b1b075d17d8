// SPDX-License-Identifier: MIT OR Apache-2.0

//! Nodes that are far away, or come and go.

use serde::{Deserialize, Serialize};

/// The site at which the cluster was founded.
pub const MAIN: &str = "main";
/// The network interface of the tunnel.
pub const TUNNEL: &str = "unum-sites";
/// The reason for what an edge node cannot or may not do.
pub const EDGE_NODE: &str = "edge-node";

/// Parameters of `SetGateway`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SetGatewayParameters {
    /// Where other sites reach this node. Without it, it is no gateway any more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
}

/// Answer of `Sites`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct SitesReply {
    /// Ordered by name.
    pub sites: Vec<Site>,
}

/// Nodes that are near each other.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Site {
    /// Its name.
    pub name: String,
    /// Its servers.
    pub servers: Vec<u32>,
    /// Those among them that have an open port.
    pub gateways: Vec<u32>,
    /// Its edge nodes.
    pub edges: Vec<u32>,
    /// From this node to one of its servers, if it is another site.
    pub round_trip_us: Option<u64>,
    /// How fast this node can send to that.
    pub bytes_per_s: Option<u64>,
}
