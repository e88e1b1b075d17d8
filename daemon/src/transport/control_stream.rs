// SPDX-License-Identifier: MIT OR Apache-2.0

//! An established control connection, with a task that reads, writes and sends heartbeats.

use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::{Instant, sleep_until};
use unum_raft::rhythm::last_within;
use unum_state::hlc::Stamp;
use unum_state::misbehaviour::Offence;

use crate::base::clock::Clock;
use crate::transport::messages::load::Load;
use crate::transport::messages::{self, Body, Envelope, Heartbeat};
use crate::transport::tls_stream::{Error, TlsStream};

/// A heartbeat is sent when nothing else was sent for this time. Between the leader and the other nodes, Raft's own
/// heartbeats and their answers are more frequent, so no others are needed there.
const HEARTBEAT_AFTER: Duration = Duration::from_millis(1300);
/// Interval at which a peer receives the load of this node, attached to another message.
const LOAD_EVERY: Duration = Duration::from_secs(2);
/// Maximum number of messages that wait to be encrypted. If the queue is full, the peer is too slow, and messages may
/// be dropped.
const MAX_QUEUED: usize = 64;
/// Maximum time that a message waits for room in the queue.
const TAKEN_IN: Duration = Duration::from_secs(30);
/// While more encrypted bytes than this wait to be sent, no further message is taken from the queue.
const MAX_BACKLOG_BYTES: usize = 256 * 1024;

/// An item from a control connection for the task of the peer.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "their queue is short")]
pub enum Heard {
    /// A message.
    Said(Body),
    /// The load of the peer.
    Load(Load),
    /// The peer committed an offence.
    Offended(Offence),
    /// The connection has ended, and nothing else follows.
    Closed(String),
}

/// A handle to a control connection. The connection is closed when the handle is dropped.
#[derive(Debug)]
pub struct ControlStream {
    /// Number that distinguishes this connection from others to the same peer.
    pub id: u64,
    queue: mpsc::Sender<Body>,
}

impl ControlStream {
    /// Starts the task of the connection. Received items go to `heard` together with `id`. `own_load` returns the load
    /// of this node, which is sent to the peer.
    pub fn start<T>(
        session: TlsStream,
        peer: NodeId,
        id: u64,
        heard: mpsc::Sender<T>,
        clock: Arc<Clock>,
        own_load: fn() -> Load,
    ) -> Self
    where
        T: From<(u64, Heard)> + Send + 'static,
    {
        let (queue, queued) = mpsc::channel(MAX_QUEUED);
        tokio::spawn(async move {
            let why = match run(session, queued, id, &heard, &clock, own_load).await {
                Ok(()) => "no longer wanted".to_owned(),
                Err(e) => format!("{:#}", anyhow::Error::from(e)),
            };
            tracing::debug!(%peer, id, "control connection ended: {why}");
            let _ = heard.send((id, Heard::Closed(why)).into()).await;
        });
        Self { id, queue }
    }

    /// Puts a message into the queue. Returns false if the queue is full or the connection is gone.
    pub fn say(&self, body: Body) -> bool {
        self.queue.try_send(body).is_ok()
    }

    /// Puts a message into the queue, and waits for room in the background if the queue is full.
    pub fn say_when_there_is_room(&self, body: Body) {
        if let Err(TrySendError::Full(body)) = self.queue.try_send(body) {
            let queue = self.queue.downgrade();
            tokio::spawn(async move {
                let queue = queue.upgrade()?;
                queue.send_timeout(body, TAKEN_IN).await.ok()
            });
        }
    }

    /// A sender for later messages, which does not keep the connection open.
    pub fn queue(&self) -> mpsc::WeakSender<Body> {
        self.queue.downgrade()
    }
}

/// The time of the next heartbeat, if nothing else is sent after `now`.
fn beat_at(now: Instant) -> Instant {
    last_within(HEARTBEAT_AFTER, now)
}

async fn run<T: From<(u64, Heard)>>(
    mut session: TlsStream,
    mut queued: mpsc::Receiver<Body>,
    id: u64,
    heard: &mpsc::Sender<T>,
    clock: &Clock,
    own_load: fn() -> Load,
) -> Result<(), Error> {
    let mut beat = Instant::now();
    let mut load_at = beat;
    let mut envelope = |body: Body| {
        let mut envelope = Envelope::new(body, clock.tick());
        let now = Instant::now();
        if now >= load_at {
            load_at = now + LOAD_EVERY;
            envelope.load = Some(own_load());
        }
        envelope
    };
    loop {
        loop {
            let taken = session.take::<Envelope>();
            let stamp = taken.as_ref().map(|e| e.as_ref().map(|e| e.stamp));
            let offence = match stamp {
                // Only errors in received messages count. A message of this node can be too long,
                // too.
                Err(Error::Message(_)) => Some(Offence::Unreadable),
                Ok(Some(bits)) if !Stamp::from_bits(bits).is_possible() => {
                    Some(Offence::ImpossibleTime)
                }
                _ => None,
            };
            if let Some(offence) = offence {
                let _ = heard.send((id, Heard::Offended(offence)).into()).await;
            }
            let Some(envelope) = taken? else { break };
            clock.hear(Stamp::from_bits(envelope.stamp));
            if let Some(load) = envelope.load {
                let _ = heard.send((id, Heard::Load(load)).into()).await;
            }
            // An unknown kind of message comes from a newer peer and is ignored.
            if let Some(body) = envelope.body
                && heard.send((id, Heard::Said(body)).into()).await.is_err()
            {
                return Ok(());
            }
        }
        tokio::select! {
            result = session.progress() => result?,
            () = sleep_until(beat) => {
                beat = beat_at(Instant::now());
                // Queued messages are still sent to a peer that accepts them.
                if queued.is_closed() && session.backlog_bytes() >= MAX_BACKLOG_BYTES {
                    return Ok(());
                }
                // If the last heartbeat has not been sent yet, another one adds nothing.
                if session.backlog_bytes() == 0 {
                    session.queue(&envelope(Body::Heartbeat(Heartbeat {})))?;
                }
            }
            body = queued.recv(), if session.backlog_bytes() < MAX_BACKLOG_BYTES => match body {
                Some(body) => match session.queue(&envelope(body)) {
                    Ok(()) => beat = beat_at(Instant::now()),
                    // The connection serves other messages as well, so it stays open. The caller of
                    // this one has a time limit.
                    Err(Error::Message(e @ messages::Error::TooLong(_))) => {
                        tracing::error!("a message is not sent: {e}");
                    }
                    Err(e) => return Err(e),
                },
                None => return Ok(()),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use ssi::proto::id::NodeId;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::pki::tls;
    use crate::pki::tls::testing::Authority;
    use crate::transport::messages::membership::RaftPart;
    use crate::transport::messages::{Call, Request};

    /// A message with a content of `length` bytes.
    fn long(length: usize) -> Body {
        let bytes = vec![0; length];
        let part = RaftPart {
            bytes,
            ..RaftPart::default()
        };
        Body::Call(Call {
            id: 1,
            request: Some(Request::Raft(part)),
        })
    }

    async fn sessions() -> (TlsStream, TlsStream) {
        let authority = Authority::new();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let two = NodeId::new(2).unwrap();
        let connect = async {
            let stream = TcpStream::connect(addr).await.unwrap();
            let client = authority.identity(1).client;
            TlsStream::connect(stream, client, tls::server_name(two)).await
        };
        let accept = async {
            let stream = listener.accept().await.unwrap().0;
            TlsStream::accept(stream, authority.identity(2).server).await
        };
        let (a, b) = tokio::join!(connect, accept);
        (a.unwrap(), b.unwrap())
    }

    fn start(session: TlsStream, peer: u16) -> (ControlStream, mpsc::Receiver<(u64, Heard)>) {
        let (heard, hears) = mpsc::channel(16);
        let peer = NodeId::new(peer).unwrap();
        (
            ControlStream::start(session, peer, 1, heard, Arc::default(), Load::default),
            hears,
        )
    }

    /// The offences that were detected until the connection ended.
    async fn offences(mut hears: mpsc::Receiver<(u64, Heard)>) -> Vec<Offence> {
        let mut all = Vec::new();
        while let Some((_, heard)) = hears.recv().await {
            if let Heard::Offended(offence) = heard {
                all.push(offence);
            }
        }
        all
    }

    #[test]
    fn heartbeats_of_all_connections_share_few_moments() {
        let start = Instant::now();
        let at = |ms| beat_at(start + Duration::from_millis(ms));
        let moments: std::collections::BTreeSet<Instant> = (0..1000).map(at).collect();
        assert!(moments.len() <= 5, "{moments:?}");
        for ms in 0..1000 {
            let after = at(ms) - (start + Duration::from_millis(ms));
            assert!(after > Duration::from_millis(1040) && after <= HEARTBEAT_AFTER);
        }
    }

    #[tokio::test]
    async fn what_is_no_message_and_what_no_clock_shows_is_an_offence() {
        let (mut liar, honest) = sessions().await;
        let (_conn, hears) = start(honest, 1);
        for stamp in [Stamp::default().bits(), u64::MAX] {
            let late = Envelope {
                stamp,
                ..Envelope::default()
            };
            liar.send(&late).await.unwrap();
        }
        let garbage = messages::File {
            path: vec![0xff; 9],
            ..messages::File::default()
        };
        liar.send(&garbage).await.unwrap();
        let found = offences(hears).await;
        assert_eq!(found, [Offence::ImpossibleTime, Offence::Unreadable]);
    }

    /// A peer that reads nothing cannot keep an unwanted connection open.
    #[tokio::test]
    async fn dropping_it_closes_it_though_the_other_takes_nothing() {
        let (_deaf, honest) = sessions().await;
        let (conn, mut hears) = start(honest, 1);
        for _ in 0..100 {
            while conn.say(long(messages::MAX_MESSAGE_BYTES / 2)) {}
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        drop(conn);
        let closed = tokio::time::timeout(Duration::from_secs(5), async {
            while let Some((_, heard)) = hears.recv().await {
                if let Heard::Closed(why) = heard {
                    return why;
                }
            }
            String::new()
        });
        assert_eq!(closed.await.expect("it is closed"), "no longer wanted");
    }

    /// A message that is too long is an error of this node, and no offence of the other. Further messages still arrive.
    #[tokio::test]
    async fn a_message_of_our_own_that_is_too_long_is_not_sent_and_nobodys_offence() {
        let (one, other) = sessions().await;
        let (one, one_hears) = start(one, 2);
        let (other, mut other_hears) = start(other, 1);
        for length in [messages::MAX_MESSAGE_BYTES + 1, 7] {
            assert!(one.say(long(length)));
        }
        let heard = loop {
            match other_hears.recv().await.unwrap().1 {
                Heard::Said(body @ Body::Call(_)) => break body,
                Heard::Said(_) => {}
                _ => panic!("it is closed, or found fault with"),
            }
        };
        assert_eq!(heard, long(7));
        drop((one, other));
        assert_eq!(offences(one_hears).await, []);
    }
}
