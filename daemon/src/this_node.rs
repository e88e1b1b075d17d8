// SPDX-License-Identifier: MIT OR Apache-2.0

//! What every subject needs of the node on which it runs: the module, the other nodes, and the audit log.

pub(crate) mod processes;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ssi::proto::id::NodeId;
use unum_api::check::Kernel;
use unum_api::failure::Failure;
use unum_state::misbehaviour::Offence;

use crate::base::audit::Audit;
use crate::base::next_kernel;
use crate::base::single_flight::SingleFlight;
use crate::membership::Membership;
use crate::module::Kmod;
use crate::transport::liveness::State;
use crate::transport::messages::Processes;
use crate::transport::network::Net;
use crate::transport::peer::Peer;
use crate::transport::peer_table::PeerTable;

/// Longest wait for another node's list of processes, or its answer to whether a process may move.
pub(crate) const ASK_IN: Duration = Duration::from_secs(10);
/// Longest wait for another node's view of its peers.
pub(crate) const LOOK_IN: Duration = Duration::from_secs(3);

/// This node. It knows none of the subjects.
#[derive(Debug)]
pub struct ThisNode {
    pub(crate) net: Arc<Net>,
    pub(crate) module: Kmod,
    pub(crate) audit: Arc<Audit>,
    listed: SingleFlight<Result<Processes, Failure>>,
    kernel: SingleFlight<Result<Kernel, Failure>>,
    membership: OnceLock<Arc<Membership>>,
}

impl ThisNode {
    pub(crate) fn new(net: Arc<Net>, module: Kmod, audit: Arc<Audit>) -> Arc<Self> {
        Arc::new(Self {
            net,
            module,
            audit,
            listed: SingleFlight::default(),
            kernel: SingleFlight::default(),
            membership: OnceLock::new(),
        })
    }

    /// Sets the membership. Called once, while the node starts.
    pub fn set_membership(&self, membership: Arc<Membership>) {
        drop(self.membership.set(membership));
    }

    /// Membership of this node.
    ///
    /// # Errors
    /// [`Failure::Unavailable`] while the node is starting.
    pub fn membership(&self) -> Result<&Arc<Membership>, Failure> {
        let begins = || Failure::Unavailable(format!("{} is still starting", self.own()));
        self.membership.get().ok_or_else(begins)
    }

    /// The nodes of the cluster.
    pub fn peer_table(&self) -> &PeerTable {
        self.net.peer_table()
    }

    pub(crate) fn peer(&self, node: NodeId) -> Option<Peer> {
        self.peer_table().peer(node)
    }

    pub(crate) fn peers(&self) -> Vec<Peer> {
        self.peer_table().peers()
    }

    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.peer(node).is_some_and(|p| p.state() == State::Up)
    }

    pub(crate) fn is_edge(&self, node: NodeId) -> bool {
        self.peer(node).map_or(
            node == self.own() && self.peer_table().reach() == unum_state::reach::Reach::Edge,
            |peer| peer.is_edge,
        )
    }

    pub(crate) fn may_live(&self, node: NodeId) -> bool {
        self.peer(node).is_some_and(|p| p.state() != State::Dead)
    }

    /// The kernels of this machine. They are looked up only when somebody asks.
    pub(crate) async fn kernel(&self) -> Result<Kernel, Failure> {
        self.kernel.get(blocking(next_kernel::facts)).await
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.peer_table().with_fencing(|f| f.is_fenced())
    }

    /// Finds a node by its name or number.
    ///
    /// # Errors
    /// [`Failure::NoNode`].
    pub fn find(&self, text: &str) -> Result<NodeId, Failure> {
        self.peer_table()
            .find(text)
            .ok_or_else(|| Failure::NoNode(text.to_owned()))
    }

    /// This node.
    pub fn own(&self) -> NodeId {
        self.peer_table().own()
    }

    /// Reports that another node, whose identity is proven, committed an offence: something that no correct node does.
    pub fn offended(&self, node: NodeId, offence: Offence) {
        if let Ok(membership) = self.membership() {
            membership.offended(node, offence);
        }
    }
}

/// Has a thread for that carry out work which blocks.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|e| Failure::Unavailable(e.to_string()))
}

/// Describes a result in the words of the audit log.
pub(crate) fn outcome<T>(result: &Result<T, Failure>, done: &str) -> String {
    match result {
        Ok(_) => done.to_owned(),
        Err(f) => f.to_string(),
    }
}
