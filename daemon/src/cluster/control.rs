// SPDX-License-Identifier: MIT OR Apache-2.0

//! Carries out what the membership decides: which nodes this one talks to, and whether it is fenced off.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use ssi::proto::id::NodeId;
use unum_state::fencing::Fencing;
use unum_state::node::Node;

use super::Cluster;
use crate::base::audit;
use crate::membership::NodeControl;
use crate::module::Lease;
use crate::transport::network::Net;
use crate::transport::peer::Input;
use crate::transport::peer::task::Waiting;

impl Cluster {
    /// Changes what this node knows about the liveness epochs. Links that do not fit it any more end.
    fn change_fencing(&self, change: impl FnOnce(&mut Fencing)) {
        self.node.peer_table().with_fencing(|fencing| {
            change(fencing);
            self.placement.incoming.set_fenced(fencing.is_fenced());
        });
        for peer in self.node.peer_table().all_peers() {
            peer.tell(Input::EpochChanged);
        }
    }
}

impl NodeControl for Cluster {
    fn net(&self) -> &Net {
        &self.node.net
    }

    fn enter(self: Arc<Self>, node: Node) {
        let waiting = Waiting::new(node.clone());
        if self.node.peer_table().enter(node.clone(), waiting.handle()) {
            waiting.start(
                self.node.own(),
                self.dead_after,
                Arc::clone(&self.node.net),
                self.node.module.clone(),
                Arc::clone(&self) as _,
                self.node.peer_table().peer_epoch(node.id),
            );
        }
    }

    fn readdress(&self, node: NodeId, addr: SocketAddr) {
        if self.node.peer_table().set_addr(node, addr) {
            self.tell(node, Input::Readdressed(addr));
        }
    }

    fn leave(&self, node: NodeId) {
        if let Some(peer) = self.node.peer_table().leave(node) {
            peer.tell(Input::Removed);
        }
    }

    fn set_self_fenced(&self, fenced: bool) {
        self.node
            .audit
            .record(audit::Event::Isolated { isolated: fenced });
        self.change_fencing(|fencing| fencing.set_self_fenced(fenced));
    }

    fn renew_lease(&self, lease: Lease) {
        // If the module has not taken the last lease yet, it would not take this one either.
        if let Ok(turn) = Arc::clone(&self.renewing).try_acquire_owned() {
            let module = self.node.module.clone();
            tokio::spawn(async move {
                if let Err(e) = module.renew_lease(lease).await {
                    tracing::error!("the module does not renew the lease: {e}");
                }
                drop(turn);
            });
        }
    }

    fn set_present(&self, present: BTreeMap<NodeId, Option<u64>>) {
        self.change_fencing(|fencing| fencing.set_present(present));
    }

    fn set_cordoned(&self, cordoned: bool) {
        let was_cordoned = self.placement.incoming.set_cordoned(cordoned);
        if was_cordoned && !cordoned {
            self.drainer.forget_drain();
        }
    }
}
