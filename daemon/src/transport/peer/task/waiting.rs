// SPDX-License-Identifier: MIT OR Apache-2.0

//! The task of a peer before it is started.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::wire::Class;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use unum_state::fencing::PeerEpoch;
use unum_state::node::Node;
use unum_state::reach::Reach;

use super::super::room::Rooms;
use super::super::{Input, Peer, Service, Status};
use super::{Death, MAX_INPUTS, Side, Task};
use crate::module::Kmod;
use crate::transport::liveness::{Liveness, State};
use crate::transport::network::Net;
use crate::transport::reconnect::Relink;

/// A peer whose task is not running yet. Its handle already exists, because the service needs it before the start.
pub struct Waiting {
    node: Node,
    handle: Peer,
    inputs: mpsc::Receiver<Input>,
    status: watch::Sender<Status>,
}

impl Waiting {
    /// Creates the handle and the queue of the peer `node`.
    pub fn new(node: Node) -> Self {
        let (input, inputs) = mpsc::channel(MAX_INPUTS);
        let silent = Status {
            state: State::Silent,
            heard_since: Instant::now(),
            linked: [false; Class::COUNT],
            difference: "".into(),
            is_apart: false,
            is_severed: false,
            release: None,
            wire: 0,
            load: None,
            tells_nonsense: false,
        };
        let (status, status_seen) = watch::channel(silent);
        Self {
            handle: Peer {
                node: node.id,
                slack_ms: Arc::default(),
                is_edge: Reach::of(node.id, node.addr) == Reach::Edge,
                input,
                status: status_seen,
                rooms: Rooms::to_ask(),
            },
            node,
            inputs,
            status,
        }
    }

    /// The handle to the peer.
    pub fn handle(&self) -> Peer {
        self.handle.clone()
    }

    /// Starts the task. `peer_epoch` says whether this node may have links to the peer.
    pub fn start(
        self,
        own: NodeId,
        dead_after: Duration,
        net: Arc<Net>,
        module: Kmod,
        service: Arc<dyn Service>,
        peer_epoch: PeerEpoch,
    ) {
        let side = if own < self.node.id {
            Side::Dials {
                control: Relink::default(),
                links: Default::default(),
            }
        } else {
            Side::Accepts {
                serials: [0; Class::COUNT],
                ask_ms: [None; Class::COUNT],
            }
        };
        let is_apart = self.handle.is_edge || net.peer_table().reach() == Reach::Edge;
        self.status.send_modify(|s| s.is_apart = is_apart);
        let dead_after_ms = u64::try_from(dead_after.as_millis()).unwrap_or(u64::MAX);
        let task = Task {
            peer: self.node,
            net,
            module,
            service,
            input: self.handle.input.downgrade(),
            start: Instant::now(),
            side,
            slack_ms: self.handle.slack_ms,
            liveness: Liveness::new(0, dead_after_ms),
            status: self.status,
            death: Death::Known,
            met: false,
            handing: [false; Class::COUNT],
            sockets: [const { None }; Class::COUNT],
            look_ms: [None; Class::COUNT],
            early: [const { None }; Class::COUNT],
            wire: 0,
            classes: &Class::BASIC,
            conn: None,
            conns: 0,
            instance: None,
            pending: HashMap::new(),
            calls: 0,
            served: Rooms::to_serve(),
            complaint: String::new(),
            removed: false,
            peer_epoch,
            proven_until_ms: None,
            is_judged: false,
        };
        tokio::spawn(task.run(self.inputs));
    }
}
