// SPDX-License-Identifier: MIT OR Apache-2.0

//! The handle to a peer, through which the rest of the daemon sends messages and requests. Each peer has a [`task`].

mod room;
pub mod task;

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::wire::{Class, since};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::{Instant, timeout};
use unum_api::failure::Failure;
use unum_state::health::INCOMPATIBLE;
use unum_state::misbehaviour::Offence;

use crate::transport::control_stream::Heard;
use crate::transport::liveness::State;
use crate::transport::messages::load::Load;
use crate::transport::messages::version::Release;
use crate::transport::messages::{Answer, Body, Progress, Reply, Request};
use crate::transport::purpose::Opened;
use room::Rooms;

/// Maximum time to wait for the task of a removed peer to end.
const ENDED_IN: Duration = Duration::from_secs(30);
/// Maximum number of answers to a call that wait to be read: progress reports and the final answer.
const MAX_ANSWERS: usize = 16;

/// State of a peer that is up, but does not have all its links yet.
const LINKING: &str = "linking";
/// State of an edge node that is out of reach.
const AWAY: &str = "away";
/// Names of all states of a peer as users see them.
pub const STATES: [&str; 6] = [
    State::Up.name(),
    LINKING,
    INCOMPATIBLE,
    State::Silent.name(),
    State::Dead.name(),
    AWAY,
];

/// An input for the task of a peer.
#[derive(Debug)]
pub enum Input {
    /// Something arrived on the control connection with this number.
    ControlStream(u64, Heard),
    /// A connection to or from the peer was opened.
    Opened(Opened),
    /// The control connection could not be opened.
    ControlFailed(String),
    /// A link could not be opened.
    LinkFailed(Class, String),
    /// The module reports that a link broke.
    LinkLost(Class),
    /// A link still works, but must be replaced.
    LinkWorn(Class),
    /// The result of telling the module that the peer is dead.
    DeathTold(Result<(), String>),
    /// The result of handing a link over to the module.
    Handed {
        /// Class of the link.
        class: Class,
        /// Number of the link.
        serial: u64,
        /// A duplicate of the socket, with which the task can check its state later.
        socket: Option<OwnedFd>,
        /// Answer of the module.
        result: Result<(), String>,
    },
    /// The service has met the peer.
    Met,
    /// The peer is no longer a member of the cluster.
    Removed,
    /// The peer has this address now.
    Readdressed(SocketAddr),
    /// The liveness epochs that decide about links have changed.
    EpochChanged,
    /// Sends a request to the peer. The answers go to the channel. If the channel closes, there will be no further
    /// answer.
    Ask(Request, mpsc::Sender<Answer>),
}

impl From<(u64, Heard)> for Input {
    fn from((id, heard): (u64, Heard)) -> Self {
        Input::ControlStream(id, heard)
    }
}

/// Handles the requests of peers.
pub trait Service: Send + Sync + 'static {
    /// Handles a request.
    fn serve(
        self: Arc<Self>,
        from: NodeId,
        request: Request,
        replies: Replies,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>>;

    /// Called when a peer has committed an offence.
    fn offended(&self, from: NodeId, offence: Offence);

    /// Called when a peer connects, until it has ended once. Links reach the module only after that.
    fn meet(self: Arc<Self>, node: NodeId) -> Pin<Box<dyn Future<Output = ()> + Send>>;

    /// Called when everything that this node shares with a peer ends, as if the peer were dead.
    fn died(self: Arc<Self>, node: NodeId) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// Time limit for sending the final answer to a request.
const ANSWER_IN: Duration = Duration::from_secs(30);

/// Sends the answers to a request of a peer.
#[derive(Debug)]
pub struct Replies {
    id: u64,
    queue: mpsc::WeakSender<Body>,
}

impl Replies {
    /// Reports a new phase or a transfer. The report is dropped if the queue is full.
    pub fn progress(&self, progress: Progress) {
        if let Some(queue) = self.queue.upgrade() {
            let _ = queue.try_send(self.body(Answer::Progress(progress)));
        }
    }

    /// Reports what a node that is being drained has done. Waits until the queue has room.
    pub async fn report(&self, progress: Progress) {
        if progress.transfer.is_some() {
            self.progress(progress);
        } else if let Some(queue) = self.queue.upgrade() {
            let body = self.body(Answer::Progress(progress));
            let _ = queue.send_timeout(body, ANSWER_IN).await;
        }
    }

    /// Sends the final answer. Returns false if the connection is gone.
    pub async fn finish(self, answer: Answer) -> bool {
        let Some(queue) = self.queue.upgrade() else {
            return false;
        };
        queue
            .send_timeout(self.body(answer), ANSWER_IN)
            .await
            .is_ok()
    }

    fn body(&self, answer: Answer) -> Body {
        Body::Reply(Reply {
            id: self.id,
            answer: Some(answer),
        })
    }
}

/// Receives the answers to a request of this node.
#[derive(Debug)]
pub struct Answers {
    receiver: mpsc::Receiver<Answer>,
    _room: Option<OwnedSemaphorePermit>,
}

impl Answers {
    /// The next answer; none if there will be no further one.
    pub async fn recv(&mut self) -> Option<Answer> {
        self.receiver.recv().await
    }
}

/// The state of a peer, published by its task.
#[derive(Clone, Debug)]
struct Status {
    state: State,
    /// Time at which the peer was last heard again after it had been given up, or at which this node began to listen.
    heard_since: Instant,
    /// For each class, whether the module has a link that is not known to be broken.
    linked: [bool; Class::COUNT],
    /// The difference that prevents links between the peer and this node; empty if there is none.
    difference: Arc<str>,
    /// Whether one of the two is an edge node. A module trusts its links, so they have none.
    is_apart: bool,
    /// Whether the two nodes may currently have no links, and the module has ended everything that they shared.
    is_severed: bool,
    /// The release that the peer ran when it connected last. None before its first connection to this daemon.
    release: Option<Release>,
    /// The version of the protocol that the two modules had in common then, or 0.
    wire: u32,
    /// The peer's last reported load and the time of the report. None if it has not reported any, or if the last one
    /// was impossible.
    load: Option<(Load, Instant)>,
    /// Whether the last load that the peer reported is impossible.
    tells_nonsense: bool,
}

/// A handle to the task of a peer.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Number of the peer.
    pub node: NodeId,
    /// Whether it is an edge node.
    pub is_edge: bool,
    input: mpsc::Sender<Input>,
    status: watch::Receiver<Status>,
    rooms: Rooms,
    slack_ms: Arc<AtomicU64>,
}

impl Peer {
    /// How much later than usual its answers and signs of life may come. 0 within a site.
    pub fn slack_ms(&self) -> u64 {
        self.slack_ms.load(Relaxed)
    }

    /// TCP needs about ten round trips for a packet that is lost three times. A node fences itself after twice the maximum.
    pub fn set_round_trip(&self, time: Duration) {
        self.slack_ms.store(
            u64::try_from(time.as_millis() * 10)
                .unwrap_or(u64::MAX)
                .clamp(1, 6000),
            Relaxed,
        );
    }

    /// State of the peer.
    pub fn state(&self) -> State {
        self.status.borrow().state
    }

    /// The time for which this node has heard the peer without giving it up; none if it is given up now.
    pub fn heard_for(&self) -> Option<Duration> {
        let status = self.status.borrow();
        (status.state != State::Dead).then(|| status.heard_since.elapsed())
    }

    /// Name of the state as users see it.
    pub fn state_name(&self) -> &'static str {
        let status = self.status.borrow();
        match status.state {
            State::Up if status.is_apart => State::Up.name(),
            _ if self.is_edge => AWAY,
            State::Up if !status.difference.is_empty() => INCOMPATIBLE,
            State::Up if status.linked[..Class::BASIC.len()].contains(&false) => LINKING,
            state => state.name(),
        }
    }

    /// The release that the peer ran when it connected last. None if it has not connected to this daemon yet.
    pub fn release(&self) -> Option<Release> {
        self.status.borrow().release.clone()
    }

    /// Whether the modules of both nodes open files again with the rights of their openers.
    pub fn knows_openers(&self) -> bool {
        self.status.borrow().wire >= since::OPENERS.into()
    }

    /// The peer's last reported load and its age.
    pub fn load(&self) -> Option<(Load, Duration)> {
        let status = self.status.borrow();
        let load = status.load.as_ref();
        load.map(|(load, at)| (load.clone(), at.elapsed()))
    }

    /// Whether the last load that the peer reported is impossible.
    pub fn tells_nonsense(&self) -> bool {
        self.status.borrow().tells_nonsense
    }

    /// The difference that prevents links between the peer and this node; empty if there is none.
    pub fn difference(&self) -> Arc<str> {
        Arc::clone(&self.status.borrow().difference)
    }

    /// Sends an input to the peer's task without blocking, so that a full queue does not delay messages to other peers.
    pub fn tell(&self, input: Input) {
        // The task has ended only if the peer was removed. The input is irrelevant then.
        if let Err(TrySendError::Full(input)) = self.input.try_send(input) {
            let queue = self.input.clone();
            tokio::spawn(async move { queue.send(input).await.ok() });
        }
    }

    /// Waits until the two nodes may have no links any more and the module has ended everything that they shared.
    pub async fn severed(&self) {
        let mut status = self.status.clone();
        // An error means that the task has ended, so nothing is left.
        let _ = status.wait_for(|s| s.is_severed).await;
    }

    /// Waits until the task of a removed peer has ended. Gives up after a time limit, for example if the module is gone
    /// and cannot be told.
    pub async fn ended(&self) {
        if timeout(ENDED_IN, self.input.closed()).await.is_err() {
            tracing::error!(peer = %self.node, "the node was removed, but the module has not released it");
        }
    }

    /// Sends a request as soon as the limit for concurrent requests allows it. Returns the receiver for the answers.
    ///
    /// # Errors
    /// [`Failure::Unavailable`] when the peer was removed.
    pub async fn ask(&self, request: Request) -> Result<Answers, Failure> {
        let room = self.rooms.wait(&request).await;
        let (sender, receiver) = mpsc::channel(MAX_ANSWERS);
        self.input
            .send(Input::Ask(request, sender))
            .await
            .map_err(|_| Failure::unreachable(self.node))?;
        Ok(Answers {
            receiver,
            _room: room,
        })
    }

    /// Sends a request that has a single answer.
    ///
    /// # Errors
    /// [`Failure::Unavailable`] if there is no answer in time, or the failure that the peer returned.
    pub async fn ask_once(&self, request: Request, within: Duration) -> Result<Answer, Failure> {
        let answer = async {
            self.ask(request)
                .await?
                .recv()
                .await
                .ok_or(Failure::unreachable(self.node))
        };
        let within = within.saturating_add(Duration::from_millis(self.slack_ms()));
        match tokio::time::timeout(within, answer).await {
            Ok(Ok(Answer::Failed(f))) => Err(f.into()),
            Ok(r) => r,
            Err(_) => Err(Failure::Unavailable(format!(
                "{} did not answer in {} s",
                self.node,
                within.as_secs()
            ))),
        }
    }
}
