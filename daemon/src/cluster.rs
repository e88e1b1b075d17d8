// SPDX-License-Identifier: MIT OR Apache-2.0

//! Puts the subjects together into a node, and passes each request of another node and each event to its subject.

mod control;
pub mod health;
pub mod lifecycle;
mod serve;

use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::sync::Semaphore;
use unum_state::facts::Facts;

use crate::accounts::ClusterAccounts;
use crate::addresses::Addresses;
use crate::balance::Balancer;
use crate::base::audit::Audit;
use crate::base::config::Config;
use crate::checkpoint::{Images, Machine};
use crate::drain::Drainer;
use crate::drain::detached::DetachedProcesses;
use crate::load::nodes::Loads;
use crate::locks::sessions::Sessions;
use crate::membership::local_state::Store;
use crate::migration::stub::Stubs;
use crate::module::{Event, Kmod};
use crate::placement::Placement;
use crate::pods::Pods;
use crate::ports::servers::Ports;
use crate::reboot::Rebooter;
use crate::this_node::ThisNode;
use crate::transport::network::Net;
use crate::transport::peer::Input;

/// What the parts of a daemon share.
#[derive(Debug)]
pub struct Parts {
    /// The kernel module.
    pub module: Kmod,
    /// The stubs in which processes arrive.
    pub stubs: Arc<Stubs>,
    /// The audit log.
    pub audit: Arc<Audit>,
    /// The sessions that hold the locks of this node's clients.
    pub sessions: Arc<Sessions>,
    /// Processes of this node that do without it.
    pub detached: DetachedProcesses,
    /// Properties of this node.
    pub facts: Facts,
}

/// The cluster, as this node sees it: one field for each subject.
#[derive(Debug)]
pub struct Cluster {
    pub(crate) node: Arc<ThisNode>,
    pub(crate) accounts: Arc<ClusterAccounts>,
    pub(crate) locks: Arc<Sessions>,
    pub(crate) ports: Arc<Ports>,
    pub(crate) loads: Arc<Loads>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) balancer: Arc<Balancer>,
    pub(crate) images: Arc<Images>,
    pub(crate) store: Arc<crate::store::Store>,
    pub(crate) pods: Arc<Pods>,
    pub(crate) tunnel: Arc<crate::sites::tunnel::Keeper>,
    /// That of this daemon.
    socket: std::path::PathBuf,
    pub(crate) addresses: Addresses,
    pub(crate) drainer: Arc<Drainer>,
    pub(crate) rebooter: Rebooter,
    /// A peer that is silent for this time is given up.
    dead_after: Duration,
    /// Taken while the module renews the lease.
    renewing: Arc<Semaphore>,
}

impl Cluster {
    /// Creates a cluster in which this node is the only one.
    pub fn new(net: Arc<Net>, config: &Config, store: Store, parts: Parts) -> Arc<Self> {
        let node = ThisNode::new(net, parts.module, parts.audit);
        let accounts = ClusterAccounts::new(&node);
        let loads = Loads::new(&node, &accounts);
        let placement = Placement::new(&node, &accounts, &loads, parts.stubs);
        let ports_dir = config.socket.with_file_name("ports");
        let here = Machine {
            own: node.own(),
            module: node.module.clone(),
            audit: Arc::clone(&node.audit),
            outgoing: Arc::clone(&placement.outgoing),
            incoming: Arc::clone(&placement.incoming),
            node: Some(Arc::clone(&node)),
        };
        let images = Images::new(here, config);
        let pods = Pods::new(&node, config.socket.clone());
        let drainer = Drainer::new(
            &node,
            &placement,
            &images,
            &pods,
            parts.detached,
            config.units.clone(),
        );
        Arc::new(Self {
            store: crate::store::Store::new(&node, config.store.clone()),
            tunnel: crate::sites::tunnel::Keeper::new(&node, store.clone()),
            socket: config.socket.clone(),
            locks: parts.sessions,
            ports: Arc::new(Ports::new(&node, config.ports, &ports_dir)),
            addresses: Addresses::new(&node, &placement.incoming),
            balancer: Balancer::new(&node, &placement, store),
            rebooter: Rebooter::new(&node, &drainer, config),
            drainer,
            images,
            pods,
            node,
            accounts,
            loads,
            placement,
            dead_after: config.peer_dead_after,
            renewing: Arc::new(Semaphore::new(1)),
        })
    }

    /// Handles an event of the module.
    pub fn event(&self, event: Event) {
        match event {
            Event::LinkDown { peer, class, errno } => {
                tracing::debug!(%peer, ?class, errno, "link down");
                self.tell(peer, Input::LinkLost(class));
            }
            Event::Renew { peer, class } => {
                tracing::info!(%peer, ?class, "replacing the link: its TLS keys are nearly used up");
                self.tell(peer, Input::LinkWorn(class));
            }
            Event::Migrated { token, outcome } => {
                self.placement.outgoing.moved(token, outcome);
                self.drainer.departed.notify_one();
            }
            Event::Paused { token } => self.placement.outgoing.paused(token),
            Event::Filled { token, report } => self.placement.outgoing.filled(token, report),
            Event::Arrived { token } => {
                if self.placement.incoming.arrived(token) {
                    self.drainer.detached.look_again();
                }
            }
            Event::Held(job) => drop(tokio::spawn(Arc::clone(&self.balancer).start(job))),
            Event::Collapse { pid, starts } => {
                tokio::task::spawn_blocking(move || {
                    crate::process::huge_pages::collapse(pid, &starts)
                });
            }
            Event::Lost => {
                tracing::warn!("events of the module were lost");
                self.placement.outgoing.doubt();
                self.drainer.departed.notify_one();
                for peer in self.node.peers() {
                    // If the link still works, it is merely replaced.
                    for class in ssi::proto::wire::Class::ALL {
                        peer.tell(Input::LinkWorn(class));
                    }
                }
            }
        }
    }

    fn tell(&self, peer: NodeId, input: Input) {
        if let Some(peer) = self.node.peer(peer) {
            peer.tell(input);
        }
    }
}
