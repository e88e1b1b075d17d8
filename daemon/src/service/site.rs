// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for sites, and what becomes of all methods on an edge node.

use serde_json::Value;
use ssi::proto::id::NodeId;
use unum_api::failure::Failure;
use unum_api::site::{SetGatewayParameters, SitesReply};
use unum_raft::upstream::Upstream;

use super::Caller;

use crate::cluster::Cluster;
use crate::membership::sites::question::{Question, encoded};
use crate::migration::route::Route;
use crate::placement::moves::About;
use crate::sites::edge::{CALL_IN, FORWARDED, refused};
use crate::sites::{distance, invitation};
use crate::this_node::{LOOK_IN, blocking};
use crate::transport::messages::Migrated;

/// An edge node answers these itself. For all others it knows too little.
const OF_EDGE: [&str; 21] = [
    "Version",
    "Nodes",
    "ShowNode",
    "Status",
    "Events",
    "Init",
    "Join",
    "Leave",
    "Acquire",
    "Guard",
    "Linger",
    "Release",
    "Resume",
    "Renew",
    "EndHolders",
    "Suspend",
    "Checkpoint",
    "Restart",
    "Images",
    "RemoveImage",
    "Detach",
];

/// Makes or rehearses a move, if that is one to or from an edge node.
pub(super) async fn cross_edge(
    cluster: &Cluster,
    about: About,
    to: Option<NodeId>,
    is_dry: bool,
) -> Result<Option<Migrated>, Failure> {
    let (node, pid) = (&cluster.node, about.pid);
    if !node
        .peer_table()
        .all_peers()
        .iter()
        .any(|peer| peer.is_edge)
    {
        return Ok(None);
    }
    let to = to.unwrap_or(node.own());
    // Another server may just have moved it.
    if !crate::process::proc::exists(pid) {
        drop(tokio::time::timeout(LOOK_IN, node.membership()?.read()).await);
    }
    let from = match cluster.placement.route(pid).await? {
        Route::Node(host) if node.is_edge(host) => host,
        Route::Here | Route::Node(_) if node.is_edge(to) => cluster.images.host_of(pid).await?,
        _ => return Ok(None),
    };
    if about.leave_children || about.birth.is_some() {
        return Err(refused(
            "only a whole program moves to or from an edge node, and not by `run` or a capability",
        ));
    }
    if !to.allocates(pid) {
        crate::access::rules::on_node(node, about.user, "move", to).await?;
    }
    cluster
        .images
        .move_by_image(about.user, pid, [from, to], is_dry)
        .await
        .map(Some)
}

impl Caller {
    pub(crate) async fn sites(&self) -> Result<SitesReply, Failure> {
        Ok(SitesReply {
            sites: distance::all(&self.lifecycle.cluster()?.node).await?,
        })
    }

    pub(crate) async fn set_gateway(&self, p: SetGatewayParameters) -> Result<(), Failure> {
        let work = async {
            let cluster = self.lifecycle.cluster()?;
            let port = cluster
                .node
                .peer_table()
                .node(cluster.node.own())
                .map_or(0, |own| own.addr.port());
            let endpoint = p
                .endpoint
                .as_deref()
                .map(|text| invitation::endpoint(text, port));
            cluster.tunnel.set_gateway(endpoint.transpose()?).await
        };
        self.govern(
            "SetGateway",
            p.endpoint.as_deref().unwrap_or_default(),
            work,
        )
        .await
    }

    /// The reply of a server, if this is an edge node that does not answer the call itself.
    pub(crate) async fn forward(
        &self,
        method: &str,
        parameters: &Value,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let mirror = self
            .lifecycle
            .cluster()
            .ok()
            .and_then(|cluster| cluster.node.membership().ok()?.mirror.clone());
        let Some(mirror) = mirror.filter(|_| method == "Acquire" || !OF_EDGE.contains(&method))
        else {
            return Ok(None);
        };
        if method != "Acquire" && !FORWARDED.contains(&method) {
            return Err(refused("this is an edge node: do that on a server"));
        }
        let away = || Failure::Unavailable("this edge node reaches no server".into());
        if mirror.users().is_empty() {
            mirror.read().await.map_err(|_| away())?;
        }
        let (uid, known) = (self.user.uid, std::sync::Arc::clone(&mirror));
        if blocking(move || known.user(uid)).await?.is_none() {
            let names = Vec::from_iter(mirror.users().into_keys()).join(", ");
            return Err(refused(format!(
                "this edge node speaks only for {names}, with the UIDs that the servers have"
            )));
        }
        if method == "Acquire" {
            return Ok(None);
        }
        let server = mirror.servers().into_iter().next().ok_or_else(away)?;
        let reply = Question::Call(uid)
            .ask(&server, encoded(&(method, parameters))?, CALL_IN)
            .await?;
        Ok(Some([reply, vec![0]].concat()))
    }
}
