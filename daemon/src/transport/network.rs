// SPDX-License-Identifier: MIT OR Apache-2.0

//! Opens and accepts connections between daemons. When this is done, both sides have authenticated each other and know
//! the purpose of the connection.

mod accept;

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt::TcpUserTimeout};
use ssi::proto::id::NodeId;
use ssi::proto::wire::Class;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use unum_api::failure::in_full;
use unum_state::facts::{Difference, Facts};
use unum_state::fencing::Pair;
use unum_state::misbehaviour::Offence;
use unum_state::node::Node;

use crate::base::audit::{Audit, Event};
use crate::base::config::Config;
use crate::base::quota::Permit;
use crate::base::release::{OwnRelease, Versions};
use crate::pki::tls::{self, Identity};
use crate::sys;
use crate::transport::ktls;
use crate::transport::messages::load::Load;
use crate::transport::messages::version::Release;
use crate::transport::messages::{self, Preface, Purpose};
use crate::transport::modules;
use crate::transport::peer_table::PeerTable;
use crate::transport::purpose::{self, Opened};
use crate::transport::tls_stream::{self, TlsStream};

/// Time limit for a TCP connection.
const CONNECT_IN: Duration = Duration::from_secs(3);
/// Time limit from the TCP connection until the purpose is known. On a slow machine, a handshake takes more than a
/// second.
const SHAKE_IN: Duration = Duration::from_secs(10);
/// Maximum interval at which TCP sends a lost segment again, so that a link continues soon after the network is
/// repaired.
const RTO_MAX_MS: u32 = 1_000;
/// Time after which TCP itself gives a connection up. It is long, because the daemon decides whether a peer is dead,
/// and a broken link is replaced without loss. It must stay below 64 s: the kernel counts retransmissions and shifts by
/// that count when the network reports that a host is unreachable (`tcp_ld_RTO_revert`). With [`RTO_MAX_MS`], the count
/// exceeds 63 after 64 s, and the kernel's undefined behaviour checker reports the shift.
const USER_TIMEOUT_MS: u32 = 50_000;
/// Maximum number of concurrent handshakes with addresses of nodes.
const MAX_SHAKING: usize = 64;
/// Maximum number of concurrent connections from other addresses, including machines that are joining. They cannot use
/// up the places for nodes.
const MAX_STRANGERS: usize = 64;
/// Maximum number of such connections from one address, so that it cannot keep others from joining.
const MAX_STRANGERS_OF_ONE: usize = 4;
/// If the port is in use, binding is repeated for this time,
const BIND_IN: Duration = Duration::from_secs(1);
/// with this pause between two attempts.
const BIND_AGAIN: Duration = Duration::from_millis(50);
/// Maximum length of a preface on a connection without TLS.
const MAX_PLAIN_PREFACE_BYTES: usize = 64;
/// First byte of every TLS connection. A preface without TLS never begins with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// The reason why a connection was not established.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The TCP connection failed.
    #[error("cannot connect to {addr}")]
    Connect {
        /// Address of the other node.
        addr: SocketAddr,
        /// The reason.
        source: std::io::Error,
    },
    /// The connection took too long.
    #[error("no answer in {} s", .0.as_secs())]
    Timeout(Duration),
    /// The TLS connection failed or was refused.
    #[error(transparent)]
    TlsStream(#[from] tls_stream::Error),
    /// The connection could not be handed over to the kernel.
    #[error(transparent)]
    HandOver(#[from] ktls::Error),
    /// The socket failed.
    #[error("connection failed")]
    Io(#[from] std::io::Error),
    /// There is no version of the protocol that both daemons speak.
    #[error("{node} speaks version {theirs} of the protocol, this node version {ours}: update the older one, from 0.3.0 or before by way of each release", ours = OwnRelease::PRESENT.versions)]
    Version {
        /// The other node.
        node: NodeId,
        /// Its versions.
        theirs: Versions,
    },
    /// The client is neither a node with a certificate nor a joining machine without one.
    #[error(transparent)]
    Refused(#[from] tls::Refused),
    /// A link from a node to which this node may have no links, or does not know yet that it may.
    #[error("a link from {0}, with which this node may have no links")]
    Fenced(NodeId),
    /// A link for a liveness epoch that is over or that this node does not know yet.
    #[error("a link from {node} of an epoch that is over or has not begun")]
    OtherEpoch {
        /// The other node.
        node: NodeId,
        /// The latest epoch that it named.
        named: u64,
    },
    /// An authenticated node committed an offence.
    #[error("{node} violated the protocol: {offence}")]
    Offence {
        /// The other node.
        node: NodeId,
        /// The offence.
        offence: Offence,
    },
    /// The other side is not who it claims to be, or must not open this connection.
    #[error("unexpected connection: {0}")]
    Stranger(&'static str),
}

impl Error {
    /// Whether the other side was reached, but is not trusted or speaks another version.
    fn is_of_trust(&self) -> bool {
        matches!(
            self,
            Error::TlsStream(tls_stream::Error::Tls(_))
                | Error::Version { .. }
                | Error::Refused(_)
                | Error::Stranger(_)
        )
    }
}

/// The origin of an incoming connection.
#[derive(Debug)]
pub enum Caller {
    /// A node.
    Node(NodeId, Opened),
    /// A machine that wants to join, with its address and its place among such connections.
    Joiner(Box<TlsStream>, SocketAddr, Permit<IpAddr>),
    /// A node that was rejected because it committed an offence.
    Offender(NodeId, Offence),
    /// A node that was rejected because it named an epoch that this node does not know.
    Named(NodeId, u64),
}

/// An incoming connection that was not rejected.
enum Received {
    Node(NodeId, Opened),
    Joiner(Box<TlsStream>),
}

/// Opens and accepts connections.
#[derive(Debug)]
pub struct Net {
    peer_table: Arc<PeerTable>,
    facts: Facts,
    /// The versions that the module of this node speaks to others.
    modules: Versions,
    lanes: u32,
    plain_links: bool,
    release: OwnRelease,
    identity: RwLock<Arc<Identity>>,
    instance: u64,
    audit: Arc<Audit>,
    own_load: fn() -> Load,
}

/// The result of a listener's accept call. After an error it logs a warning and waits a moment. The most likely cause
/// is the limit for open files, and other connections may end in the meantime.
pub async fn accepted<T>(result: std::io::Result<T>) -> Option<T> {
    match result {
        Ok(accepted) => Some(accepted),
        Err(e) => {
            tracing::warn!("cannot accept: {e}");
            tokio::time::sleep(Duration::from_millis(100)).await;
            None
        }
    }
}

fn prepare(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    setsockopt(stream, TcpUserTimeout, &USER_TIMEOUT_MS)?;
    if let Err(e) = sys::set_rto_max(stream, RTO_MAX_MS) {
        // Kernels before 6.15 lack this option. Links then recover more slowly, with no other
        // effect.
        tracing::debug!("TCP_RTO_MAX_MS: {e}");
    }
    Ok(())
}

impl Net {
    /// `facts` are the properties of this machine. `instance` is a random number that identifies this run of the
    /// daemon. `own_load` measures the load of this node.
    pub fn new(
        peer_table: Arc<PeerTable>,
        facts: Facts,
        config: &Config,
        identity: Identity,
        instance: u64,
        audit: Arc<Audit>,
        own_load: fn() -> Load,
    ) -> Self {
        Self {
            peer_table,
            modules: modules::versions(0, facts.wire),
            lanes: 1,
            facts,
            plain_links: config.plain_links,
            release: config.release,
            identity: RwLock::new(Arc::new(identity)),
            instance,
            audit,
            own_load,
        }
    }

    /// Sets the oldest version that the module of this node speaks to others. The newest one is in the properties of this
    /// machine, and is the only one until this is called.
    pub fn with_oldest_wire(mut self, oldest: u32) -> Self {
        self.modules = modules::versions(oldest, self.facts.wire);
        self
    }

    /// Sets how many links for pushed pages the module of this node asks for.
    pub fn with_lanes(mut self, lanes: u32) -> Self {
        self.lanes = lanes;
        self
    }

    /// Sets the identity for new connections. Existing connections are not affected.
    pub fn set_identity(&self, identity: Arc<Identity>) {
        *self
            .identity
            .write()
            .unwrap_or_else(PoisonError::into_inner) = identity;
    }

    /// The properties of this machine.
    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// The nodes that may connect.
    pub fn peer_table(&self) -> &Arc<PeerTable> {
        &self.peer_table
    }

    /// The audit log, which records connections.
    pub fn audit(&self) -> &Audit {
        &self.audit
    }

    /// The function that measures the load of this node.
    pub fn own_load(&self) -> fn() -> Load {
        self.own_load
    }

    pub(crate) fn identity(&self) -> Arc<Identity> {
        let identity = self.identity.read();
        Arc::clone(&identity.unwrap_or_else(PoisonError::into_inner))
    }

    /// Records the result of a connection to or from `addr` in the audit log.
    fn account(&self, addr: SocketAddr, incoming: bool, result: Result<(NodeId, &Opened), &Error>) {
        let addr = addr.to_string();
        self.audit.record(match result {
            Ok((peer, opened)) => Event::NodeAdmitted {
                peer: peer.get(),
                addr,
                purpose: opened.purpose(),
                incoming,
            },
            Err(e) => Event::ConnectionRefused {
                addr,
                incoming,
                why: in_full(e),
            },
        });
    }

    /// Records the result of a connection to `peer` in the audit log, unless the peer could not be reached.
    fn dialled(&self, peer: &Node, result: Result<Opened, Error>) -> Result<Opened, Error> {
        match &result {
            Ok(opened) => self.account(peer.addr, false, Ok((peer.id, opened))),
            Err(e) if e.is_of_trust() => self.account(peer.addr, false, Err(e)),
            Err(_) => {}
        }
        result
    }

    /// Whether links go without TLS. In an ordinary build they never do, whatever the configuration says.
    fn plain(&self) -> bool {
        cfg!(any(test, feature = "bench")) && self.plain_links
    }

    fn preface(&self, purpose: Purpose) -> Preface {
        let preface = Preface {
            version: self.release.versions.oldest,
            node: self.peer_table.own().get().into(),
            purpose: purpose.into(),
            instance: self.instance,
            ..Preface::default()
        };
        if purpose != Purpose::Control {
            return preface;
        }
        Preface {
            facts: Some((&self.facts).into()),
            oldest_wire: self.modules.oldest,
            lanes: self.lanes,
            newest: self.release.versions.newest,
            format: self.release.format.number(),
            release: self.release.name.to_owned(),
            ..preface
        }
    }

    async fn connect(&self, peer: &Node) -> Result<TcpStream, Error> {
        let addr = peer.addr;
        let stream = timeout(CONNECT_IN, TcpStream::connect(addr))
            .await
            .map_err(|_| Error::Timeout(CONNECT_IN))?
            .map_err(|source| Error::Connect { addr, source })?;
        prepare(&stream)?;
        Ok(stream)
    }

    async fn shake(&self, peer: &Node) -> Result<TlsStream, Error> {
        let stream = self.connect(peer).await?;
        Ok(TlsStream::connect(
            stream,
            Arc::clone(&self.identity().client),
            tls::server_name(peer.id),
        )
        .await?)
    }

    /// Opens the control connection to `peer`.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn dial_control(&self, peer: &Node) -> Result<Opened, Error> {
        let dial = async {
            let mut session = self.shake(peer).await?;
            session.send(&self.preface(Purpose::Control)).await?;
            let theirs: Preface = session.receive().await?;
            let instance = theirs.instance;
            let release = self.check(&theirs, peer.id)?;
            Ok(Opened::Control {
                session: Box::new(session),
                instance,
                release,
                classes: modules::classes(self.lanes, theirs.lanes),
                wire: self.compare(theirs)?,
            })
        };
        let result = timeout(SHAKE_IN, dial)
            .await
            .unwrap_or(Err(Error::Timeout(SHAKE_IN)));
        self.dialled(peer, result)
    }

    /// Opens a link of `class` to `peer` with the number `serial`, for the liveness epochs in `pair`.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn dial_link(
        &self,
        peer: &Node,
        class: Class,
        serial: u64,
        pair: Pair,
    ) -> Result<Opened, Error> {
        let preface = Preface {
            serial,
            own_since: pair.own,
            your_since: pair.other,
            ..self.preface(purpose::purpose(class))
        };
        let dial = async {
            let socket = if self.plain() {
                let mut stream = self.connect(peer).await?;
                let mut out = Vec::new();
                messages::encode(&preface, &mut out).map_err(tls_stream::Error::Message)?;
                stream.write_all(&out).await?;
                ktls::connected_plain(stream).await?
            } else {
                let mut session = self.shake(peer).await?;
                session.send(&preface).await?;
                ktls::connected(session).await?
            };
            Ok(Opened::Link {
                class,
                serial,
                instance: self.instance,
                socket,
            })
        };
        let result = timeout(SHAKE_IN, dial)
            .await
            .unwrap_or(Err(Error::Timeout(SHAKE_IN)));
        self.dialled(peer, result)
    }

    /// Checks that this node can talk to the node that sent `theirs`.
    fn check(&self, theirs: &Preface, node: NodeId) -> Result<Release, Error> {
        let versions = Versions::from(theirs);
        match self.release.versions.common(versions) {
            Some(protocol) => Ok(Release::of(theirs, protocol)),
            None => Err(Error::Version {
                node,
                theirs: versions,
            }),
        }
    }

    /// Compares the module of this node with that of the node which sent `theirs`.
    fn compare(&self, theirs: Preface) -> Result<Result<u32, Difference>, Error> {
        let spoken = modules::spoken(&theirs);
        let there: Facts = theirs.facts.map(Into::into).unwrap_or_default();
        if !there.make_sense() {
            return Err(Error::Stranger(
                "it reports invalid properties of its machine",
            ));
        }
        Ok(modules::compare(self.modules, spoken))
    }
}

fn class(purpose: Purpose) -> Option<Class> {
    let is_for = |class: &Class| purpose::purpose(*class) == purpose;
    Class::ALL.into_iter().find(is_for)
}
