// SPDX-License-Identifier: MIT OR Apache-2.0

//! Accepts connections from other nodes and from machines that want to join, and authenticates them.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use prost::Message;
use ssi::proto::id::NodeId;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout};
use unum_api::failure::in_full;
use unum_state::fencing::{Pair, PeerEpoch};
use unum_state::misbehaviour::Offence;

use super::{
    BIND_AGAIN, BIND_IN, Caller, Error, MAX_PLAIN_PREFACE_BYTES, MAX_SHAKING, MAX_STRANGERS,
    MAX_STRANGERS_OF_ONE, Net, Received, SHAKE_IN, TLS_HANDSHAKE, accepted, class, prepare,
};
use crate::base::quota::Quota;
use crate::base::sockets::{self, Sockets};
use crate::pki::tls;
use crate::transport::ktls;
use crate::transport::messages::{self, Preface, Purpose};
use crate::transport::modules;
use crate::transport::purpose::Opened;
use crate::transport::tls_stream::{self, TlsStream};

impl Net {
    /// Opens the listening socket for other daemons, or takes the one that the service manager has kept.
    ///
    /// # Errors
    /// When the port cannot be bound.
    pub async fn listen(&self, sockets: &mut Sockets) -> std::io::Result<TcpListener> {
        let own = self
            .peer_table
            .node(self.peer_table.own())
            .map_or(SocketAddr::from(([0, 0, 0, 0], 0)), |n| n.addr);
        let any = match own.ip() {
            IpAddr::V4(ip) if ip.is_loopback() => own.ip(),
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let addr = SocketAddr::new(any, own.port());
        if let Some(listener) = sockets.peers(addr) {
            return Ok(listener);
        }
        let until = Instant::now() + BIND_IN;
        let listener = loop {
            match TcpListener::bind(addr).await {
                // The service manager may still have the previous socket open.
                Err(e) if e.kind() == ErrorKind::AddrInUse && Instant::now() < until => {
                    sleep(BIND_AGAIN).await;
                }
                bound => break bound?,
            }
        };
        sockets::keep_peers(&listener);
        Ok(listener)
    }

    /// Accepts connections until the receiver of `callers` is dropped, and sends each result there.
    pub async fn accept(self: Arc<Self>, listener: TcpListener, callers: mpsc::Sender<Caller>) {
        let members = Arc::new(Semaphore::new(MAX_SHAKING));
        let strangers = Arc::new(Quota::new(MAX_STRANGERS_OF_ONE, MAX_STRANGERS));
        while !callers.is_closed() {
            let Some((stream, from)) = accepted(listener.accept().await).await else {
                continue;
            };
            let is_member = self.peer_table.has_address(from.ip());
            let enter = || strangers.enter(neighbourhood(from.ip()), false);
            let (permit, guest) = match is_member {
                true => (Arc::clone(&members).try_acquire_owned().ok(), None),
                false => (None, enter()),
            };
            if permit.is_none() && guest.is_none() {
                tracing::warn!(%from, "too many connections at once: one dropped");
                continue;
            }
            let (net, callers) = (Arc::clone(&self), callers.clone());
            let strangers = Arc::clone(&strangers);
            tokio::spawn(async move {
                let received = timeout(SHAKE_IN, net.receive(stream))
                    .await
                    .unwrap_or(Err(Error::Timeout(SHAKE_IN)));
                match received {
                    Ok(Received::Node(node, opened)) => {
                        net.account(from, true, Ok((node, &opened)));
                        drop(callers.send(Caller::Node(node, opened)).await);
                    }
                    Ok(Received::Joiner(session)) => {
                        let guest =
                            guest.or_else(|| strangers.enter(neighbourhood(from.ip()), false));
                        match guest {
                            Some(guest) => {
                                let caller = Caller::Joiner(session, from, guest);
                                drop(callers.send(caller).await);
                            }
                            None => {
                                tracing::warn!(%from, "too many machines join at once: one dropped")
                            }
                        }
                    }
                    // This is normal while nodes start or come back, so it is not recorded.
                    Err(e @ Error::Fenced(_)) => tracing::debug!(%from, "{e}"),
                    Err(e) => {
                        net.account(from, true, Err(&e));
                        tracing::warn!(%from, "connection refused: {}", in_full(&e));
                        let caller = match e {
                            Error::Offence { node, offence } => Caller::Offender(node, offence),
                            Error::OtherEpoch { node, named } => Caller::Named(node, named),
                            _ => return,
                        };
                        drop(callers.send(caller).await);
                    }
                }
                drop(permit);
            });
        }
    }

    /// Authenticates an incoming connection and reads its purpose.
    async fn receive(&self, mut stream: TcpStream) -> Result<Received, Error> {
        prepare(&stream)?;
        if self.plain() {
            let mut first = [0];
            stream.peek(&mut first).await?;
            if first[0] != TLS_HANDSHAKE {
                let preface = plain_preface(&mut stream).await?;
                let (node, purpose) = self.admit(&preface)?;
                let class =
                    class(purpose).ok_or(Error::Stranger("a control connection without TLS"))?;
                // The sender is not authenticated here, so the epochs that it names are not held
                // against the node.
                match self.compare_epochs(&preface, node) {
                    Err(Error::OtherEpoch { .. }) => {
                        return Err(Error::OtherEpoch { node, named: 0 });
                    }
                    compared => compared?,
                }
                let socket = ktls::accepted_plain(stream).await?;
                let opened = Opened::Link {
                    class,
                    serial: preface.serial,
                    instance: preface.instance,
                    socket,
                };
                return Ok(Received::Node(node, opened));
            }
        }
        let mut session = TlsStream::accept(stream, Arc::clone(&self.identity().server)).await?;
        if session.peer()? == tls::Peer::Joiner {
            return Ok(Received::Joiner(Box::new(session)));
        }
        let received = session.receive::<Preface>().await;
        let speaker = session.peer_certificate().and_then(tls::node_of);
        let speaker = speaker.ok_or(Error::Stranger("the certificate names no node"))?;
        let offence = |offence| Error::Offence {
            node: speaker,
            offence,
        };
        let preface = match received {
            Err(tls_stream::Error::Message(_)) => return Err(offence(Offence::Unreadable)),
            received => received?,
        };
        if preface.node != u32::from(speaker.get()) {
            return Err(offence(Offence::AnotherName));
        }
        let (node, purpose) = self.admit(&preface)?;
        if purpose == Purpose::Control {
            // This is sent before the version is checked, so that both sides can report both
            // versions.
            session.send(&self.preface(Purpose::Control)).await?;
        }
        let opened = match class(purpose) {
            None => Opened::Control {
                session: Box::new(session),
                instance: preface.instance,
                // The preface of a link names only the oldest version of its sender, and the link waits for this connection.
                release: self.check(&preface, node)?,
                classes: modules::classes(self.lanes, preface.lanes),
                wire: self.compare(preface)?,
            },
            Some(class) => {
                self.compare_epochs(&preface, node)?;
                Opened::Link {
                    class,
                    serial: preface.serial,
                    instance: preface.instance,
                    socket: ktls::accepted(session).await?,
                }
            }
        };
        Ok(Received::Node(node, opened))
    }

    /// Checks that a link from `node` is for the current liveness epochs of both nodes.
    fn compare_epochs(&self, preface: &Preface, node: NodeId) -> Result<(), Error> {
        let theirs = Pair {
            own: preface.your_since,
            other: preface.own_since,
        };
        match self.peer_table.peer_epoch(node) {
            PeerEpoch::Current(ours) if ours == theirs => Ok(()),
            PeerEpoch::Current(_) => Err(Error::OtherEpoch {
                node,
                named: preface.own_since.max(preface.your_since),
            }),
            PeerEpoch::Fenced | PeerEpoch::Over => Err(Error::Fenced(node)),
        }
    }

    /// Checks that the preface comes from a node that may open this kind of connection.
    fn admit(&self, preface: &Preface) -> Result<(NodeId, Purpose), Error> {
        let node = messages::node(preface.node).ok_or(Error::Stranger("no node number"))?;
        if self.peer_table.node(node).is_none() {
            return Err(Error::Stranger("a node that is not in the cluster"));
        }
        if node >= self.peer_table.own() {
            return Err(Error::Stranger("the node with the lower number connects"));
        }
        let purpose = preface.purpose();
        if purpose == Purpose::Unknown {
            return Err(Error::Stranger("an unknown purpose"));
        }
        Ok((node, purpose))
    }
}

/// The unit by which addresses are limited: an IPv4 address or a /64 network of IPv6. One machine can use any number of
/// addresses in such a network.
fn neighbourhood(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
        ip => ip,
    }
}

/// Reads a preface without reading any byte after it.
async fn plain_preface(stream: &mut TcpStream) -> Result<Preface, Error> {
    let length = stream.read_u32().await?;
    let length = usize::try_from(length)
        .ok()
        .filter(|l| *l <= MAX_PLAIN_PREFACE_BYTES);
    let mut body = vec![0; length.ok_or(Error::Stranger("no preface"))?];
    stream.read_exact(&mut body).await?;
    Preface::decode(&body[..]).map_err(|_| Error::Stranger("no preface"))
}
