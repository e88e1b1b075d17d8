// SPDX-License-Identifier: MIT OR Apache-2.0

//! Starts a node: creates its parts, and passes incoming connections to them.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use unum_api::failure::in_full;
use unum_raft::Timing;
use unum_state::reach::Reach;

use crate::access::restore;
use crate::base::audit;
use crate::base::config::Config;
use crate::base::sockets::Sockets;
use crate::cluster::{Cluster, Parts};
use crate::load::{measure, probes};
use crate::membership::join;
use crate::membership::local_state::{self, LocalNode, Store};
use crate::membership::{self, Membership, NodeControl};
use crate::module::{self, Event};
use crate::pki::Credentials;
use crate::pki::tls::{self, Identity, Known};
use crate::transport::network::{Caller, Net};
use crate::transport::peer::Input;
use crate::transport::peer_table::PeerTable;
use crate::transport::tls_stream::TlsStream;

/// Accepted connections that can be queued.
const MAX_OPENED: usize = 64;

/// Why the node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The module is not loaded, or has another version.
    #[error(transparent)]
    Module(#[from] module::Error),
    /// The files of this node cannot be used.
    #[error(transparent)]
    LocalNode(#[from] local_state::Error),
    /// The membership cannot be started.
    #[error(transparent)]
    Membership(#[from] membership::Error),
    /// The credentials of this node are not valid.
    #[error(transparent)]
    Identity(#[from] tls::Error),
    /// The daemon cannot listen for other nodes.
    #[error("cannot listen on port {port}")]
    Listen {
        /// The port.
        port: u16,
        /// Why.
        source: io::Error,
    },
    /// The start did not come to its end.
    #[error("the start was interrupted")]
    Cancelled(#[source] tokio::task::JoinError),
    /// The system provides no random numbers.
    #[error("no random numbers")]
    Random,
}

/// The identity of a node, and what it needs to start.
#[derive(Debug)]
pub struct Place {
    /// Files that hold the state of the node.
    pub store: Store,
    /// The identity of the node.
    pub local_node: LocalNode,
    /// Private key and certificate of the node.
    pub credentials: Credentials,
    /// Timeouts of Raft.
    pub timing: Timing,
    /// Listening sockets that were kept from an earlier run.
    pub sockets: Sockets,
}

/// Starts a node in this runtime. The node ends with its tasks.
///
/// # Errors
/// See [`Error`].
pub async fn start_on(
    runtime: &Handle,
    config: Arc<Config>,
    place: Place,
    parts: Parts,
    events: mpsc::Receiver<Event>,
) -> Result<(Arc<Cluster>, JoinSet<()>), Error> {
    let started = runtime.spawn(async move {
        let mut tasks = JoinSet::new();
        let cluster = start(&config, place, parts, events, &mut tasks).await?;
        Ok((cluster, tasks))
    });
    started.await.map_err(Error::Cancelled)?
}

async fn start(
    config: &Config,
    place: Place,
    parts: Parts,
    mut events: mpsc::Receiver<Event>,
    tasks: &mut JoinSet<()>,
) -> Result<Arc<Cluster>, Error> {
    let instance = crate::base::random::number().ok_or(Error::Random)?;
    let Place {
        store,
        local_node,
        credentials,
        timing,
        mut sockets,
    } = place;
    let identity = Identity::of(local_node.node, &credentials, Known::default())?;
    let own = local_node.own();
    let port = own.addr.port();
    let net = Net::new(
        Arc::new(PeerTable::new(own)),
        parts.facts.clone(),
        config,
        identity,
        instance,
        Arc::clone(&parts.audit),
        measure::now,
    )
    .with_oldest_wire(parts.module.oldest_wire())
    .with_lanes(parts.module.lanes());
    let net = Arc::new(net);
    let listener = net
        .listen(&mut sockets)
        .await
        .map_err(|source| Error::Listen { port, source })?;

    let cluster = Cluster::new(Arc::clone(&net), config, store.clone(), parts);
    cluster.placement.incoming.set_policy(config.guests.clone());
    let (node, others) = (local_node.node, local_node.others.clone());
    let control: Weak<Cluster> = Arc::downgrade(&cluster);
    let has_tokens = config.owns_machine && net.peer_table().reach() != Reach::Edge;
    let restored = has_tokens.then(|| restore::notice(&config.state)).flatten();
    let membership = Membership::open(
        control,
        config,
        store,
        local_node,
        credentials,
        timing,
        tasks,
    )
    .await?;
    tasks.spawn(Arc::clone(&cluster.locks).restore(Arc::clone(&membership)));
    if let Some(witness) = restored {
        tasks.spawn(restore::end_tokens(Arc::clone(&membership), witness));
    }
    cluster.node.set_membership(membership);
    for other in others {
        Arc::clone(&cluster).enter(other.into());
    }

    let (sender, callers) = mpsc::channel(MAX_OPENED);
    tasks.spawn(Arc::clone(&net).accept(listener, sender));
    tasks.spawn(dispatch(callers, Arc::clone(&cluster)));
    let state = config.owns_machine.then(|| config.state.clone());
    probes::want();
    tasks.spawn(Arc::clone(&cluster.loads).compare_loads(state.clone()));
    if let Some(state) = state {
        tasks.spawn(Arc::clone(&cluster.images).tend());
        tasks.spawn(Arc::clone(&cluster.store).tend());
        tasks.spawn(Arc::clone(&cluster.tunnel).tend());
        tasks.spawn(crate::access::exports::tend(Arc::clone(&cluster.node)));
        // Their addresses mean something else at another site.
        if net.peer_table().reach() == Reach::Main {
            tasks.spawn(Arc::clone(&cluster.pods).tend());
        }
        if net.peer_table().reach() != Reach::Edge {
            tasks.spawn(crate::volumes::views::tend(
                Arc::clone(&cluster.node),
                config.socket.clone(),
            ));
        }
        tasks.spawn(Arc::clone(&cluster.drainer).watch_hardware(state, config.drain_when_failing));
    }
    tasks.spawn(Arc::clone(&cluster.drainer).tend_detached());
    tasks.spawn(Arc::clone(&cluster.drainer).tend_services());
    let balancer = Arc::clone(&cluster.balancer);
    tasks.spawn(Arc::clone(&cluster.drainer).detach_untied(move |pid| balancer.has_moved(pid)));
    tasks.spawn(Arc::clone(&cluster.drainer).return_after_boot());
    tasks.spawn(Arc::clone(&cluster.ports).tend_ports());
    tasks.spawn(Arc::clone(&cluster.balancer).tend());
    let rebooted = Arc::clone(&cluster);
    tasks.spawn(async move {
        let problems = || async { Ok(rebooted.health().await?.problems) };
        rebooted.rebooter.tend(problems).await;
    });
    let on_event = Arc::clone(&cluster);
    tasks.spawn(async move {
        while let Some(event) = events.recv().await {
            on_event.event(event);
        }
        tracing::error!("the module sends no more events");
    });
    tracing::info!(%node, port, "ready");
    Ok(cluster)
}

/// Passes accepted connections to the tasks of their peers, and answers machines that want to join.
async fn dispatch(mut callers: mpsc::Receiver<Caller>, cluster: Arc<Cluster>) {
    let mut joining = JoinSet::new();
    while let Some(caller) = callers.recv().await {
        match caller {
            Caller::Node(node, opened) => {
                if let Some(peer) = cluster.node.peer(node) {
                    peer.tell(Input::Opened(opened));
                }
            }
            Caller::Offender(node, offence) => cluster.node.offended(node, offence),
            Caller::Named(node, epoch) => {
                if let Ok(membership) = cluster.node.membership() {
                    membership.named(node, epoch);
                }
            }
            Caller::Joiner(session, from, guest) => {
                while joining.try_join_next().is_some() {}
                let cluster = Arc::clone(&cluster);
                joining.spawn(async move {
                    let_in(*session, from, cluster).await;
                    drop(guest);
                });
            }
        }
    }
}

/// Answers a machine that wants to join, and records the outcome.
async fn let_in(session: TlsStream, from: SocketAddr, cluster: Arc<Cluster>) {
    let Ok(membership) = cluster.node.membership() else {
        return;
    };
    let (addr, outcome) = match join::answer(session, membership).await {
        Ok((addr, result)) => (addr, result.map(|a| a.node).map_err(|f| f.to_string())),
        Err(e) => (String::new(), Err(in_full(&e))),
    };
    if let Err(why) = &outcome {
        tracing::warn!(%from, "a machine was not admitted: {why}");
    }
    cluster.node.audit.record(audit::Event::Join {
        from: from.to_string(),
        addr,
        outcome: outcome.map_or_else(|why| why, |node| format!("n{node}")),
    });
}
