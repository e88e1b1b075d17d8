// SPDX-License-Identifier: MIT OR Apache-2.0

//! The task of a peer. It manages the control connection, the links, the detection of silence, and the calls in both
//! directions.
//!
//! The task handles one input after the other. Work that may take long runs in separate tasks, which report their
//! results as inputs: opening connections, serving calls, and requests to the module. So the task can always receive
//! messages from the peer. The module must be told about a peer in the right order. It is told of a death only when no
//! link is being handed over, and gets a link only when it knows of the last death.

mod links;
mod requests;
mod waiting;

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ssi::proto::wire::Class;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use unum_state::facts::Difference;
use unum_state::fencing::PeerEpoch;
use unum_state::node::Node;

use super::room::Rooms;
use super::{Input, Service, Status};
use crate::base::clock::now_ms;
use crate::module::Kmod;
use crate::pki;
use crate::transport::control_stream::{ControlStream, Heard};
use crate::transport::liveness::{Liveness, State};
use crate::transport::messages::load::Load;
use crate::transport::messages::{Answer, Body, Call, Relink as RelinkMessage, Reply};
use crate::transport::network::Net;
use crate::transport::purpose::Opened;
use crate::transport::reconnect::Relink;
use crate::transport::tls_stream::TlsStream;

pub use waiting::Waiting;

/// Maximum number of inputs in the queue. When it is full, connections wait, and so do messages from the peer.
const MAX_INPUTS: usize = 128;
/// If the connecting node does not react, the request for a link is repeated after this time.
const ASK_AGAIN_MS: u64 = 5_000;
/// A link that was reported as broken but seems to work is checked again after this time.
const LOOK_AGAIN_MS: u64 = 1_000;
/// A connection that was authenticated with an expired certificate is replaced after this time.
const RENEWED_IN_MS: u64 = 60_000;
/// Pause before the next attempt to tell the module of a death, or to get a link that the module accepts.
const RETRY_MS: u64 = 1_000;

/// The state that depends on which node of the pair opens the connections.
#[derive(Debug)]
enum Side {
    /// This node opens the connections.
    Dials {
        control: Relink,
        links: [Relink; Class::COUNT],
    },
    /// The peer opens the connections. For each class: the number of the last link that arrived, and the time at which
    /// to ask for another one.
    Accepts {
        serials: [u64; Class::COUNT],
        ask_ms: [Option<u64>; Class::COUNT],
    },
}

/// A link that must wait, for example for the control connection of the same run.
struct Early {
    instance: u64,
    serial: u64,
    socket: OwnedFd,
}

/// Whether the module must still be told that the peer is dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Death {
    /// The module knows of every death.
    Known,
    /// The module must be told at this time.
    Due(u64),
    /// The module is being told.
    Telling,
}

struct Task {
    peer: Node,
    net: Arc<Net>,
    module: Kmod,
    service: Arc<dyn Service>,
    input: mpsc::WeakSender<Input>,
    start: Instant,
    side: Side,
    liveness: Liveness,
    slack_ms: Arc<AtomicU64>,
    status: watch::Sender<Status>,
    death: Death,
    /// Whether the service has met the peer. No link is handed over before that.
    met: bool,
    /// For each class, whether a link is being handed over to the module.
    handing: [bool; Class::COUNT],
    /// For each class, a duplicate of the last socket that was handed over, to check it when the module reports a
    /// broken link.
    sockets: [Option<OwnedFd>; Class::COUNT],
    /// For each class, the time at which to check the link again because it did not seem broken.
    look_ms: [Option<u64>; Class::COUNT],
    /// For each class, a link that waits. Either the control connection of the same run of the peer has not arrived
    /// yet, as the two are accepted concurrently. Or another link is being handed over to the module.
    early: [Option<Early>; Class::COUNT],
    /// The highest version that the modules of both nodes speak, as the last control connection has shown.
    wire: u32,
    /// The classes that both nodes want, which are the first ones.
    classes: &'static [Class],
    conn: Option<ControlStream>,
    conns: u64,
    instance: Option<u64>,
    pending: HashMap<u64, mpsc::Sender<Answer>>,
    calls: u64,
    served: Rooms,
    /// The last reason why there was no control connection.
    complaint: String,
    /// The peer is no longer a member. The task ends when the module knows that.
    removed: bool,
    /// Whether this node may have links to the peer. The control connection does not depend on it.
    peer_epoch: PeerEpoch,
    /// Expiry time of the certificate with which the peer authenticated itself last, on the scale of [`Task::now_ms`].
    proven_until_ms: Option<u64>,
    /// Whether `peer_epoch` has been set since the daemon started. Before that it is unknown whether the module still
    /// has something from an epoch that is over.
    is_judged: bool,
}

impl Task {
    async fn run(mut self, mut inputs: mpsc::Receiver<Input>) {
        loop {
            self.act();
            if self.removed && self.death == Death::Known {
                return;
            }
            let due = self
                .due_ms()
                .map(|ms| self.start + Duration::from_millis(ms));
            let sleep = async {
                match due {
                    Some(due) => tokio::time::sleep_until(due).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                input = inputs.recv() => match input {
                    Some(input) => self.take(input),
                    None => return,
                },
                () = sleep => {}
            }
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn is_current(&self) -> bool {
        matches!(self.peer_epoch, PeerEpoch::Current(_))
    }

    /// Whether links may be handed over to the module now. After a death, a link must not reach the module before the
    /// report of that death.
    fn may_link(&self) -> bool {
        let is_alike = self.status.borrow().difference.is_empty() && !self.status.borrow().is_apart;
        self.is_current() && is_alike && self.met && self.death == Death::Known
    }

    /// The time at which the module must be told of a death. A link that is being handed over must be finished first,
    /// because it would survive the death otherwise.
    fn death_due_ms(&self) -> Option<u64> {
        match self.death {
            Death::Due(at) if self.handing == [false; Class::COUNT] => Some(at),
            _ => None,
        }
    }

    /// The time at which [`Task::act`] has to do something next.
    fn due_ms(&self) -> Option<u64> {
        let proven = self.proven_until_ms.filter(|_| self.conn.is_some());
        let mut due = vec![self.liveness.due_ms(), self.death_due_ms(), proven];
        due.extend(self.look_ms);
        let used = self.classes.len();
        match (&self.side, &self.conn) {
            (Side::Dials { control, .. }, None) => due.push(control.due_ms()),
            (_, Some(_)) if !self.may_link() => {}
            (Side::Dials { links, .. }, Some(_)) => {
                due.extend(links[..used].iter().map(Relink::due_ms))
            }
            (Side::Accepts { ask_ms, .. }, Some(_)) => due.extend(&ask_ms[..used]),
            (Side::Accepts { .. }, None) => {}
        }
        due.into_iter().flatten().min()
    }

    /// Does everything that is due.
    fn act(&mut self) {
        let now = self.now_ms();
        if let Some(state) = self.liveness.wake(now) {
            self.entered(state, now);
        }
        if self.conn.is_some() && self.proven_until_ms.is_some_and(|at| at <= now) {
            // A peer that already has a new certificate reconnects at once. One that has none will
            // be declared dead soon.
            tracing::info!(peer = %self.peer.id, "reconnecting: its certificate has expired since it connected");
            self.disconnect(now);
        }
        if self.death_due_ms().is_some_and(|at| at <= now) {
            self.death = Death::Telling;
            let (module, peer) = (self.module.clone(), self.peer.id);
            self.beside(async move {
                let told = module.peer_dead(peer).await;
                Input::DeathTold(told.map_err(|e| format!("{:#}", anyhow::Error::from(e))))
            });
        }
        for class in Class::ALL {
            let look = &mut self.look_ms[class as usize];
            if look.is_some_and(|at| at <= now) {
                *look = None;
                self.look_at(class, now, false);
            }
        }
        let is_severed = self.is_judged && !self.is_current() && self.death == Death::Known;
        self.status
            .send_if_modified(|s| std::mem::replace(&mut s.is_severed, is_severed) != is_severed);
        if self.removed {
            return;
        }
        let may_link = self.may_link();
        match &mut self.side {
            Side::Dials { control, .. } if self.conn.is_none() => {
                if control.start(now).is_some() {
                    self.dial_control();
                }
            }
            _ if !may_link => {}
            Side::Dials { links, .. } => {
                let used = self.classes.iter().zip(links);
                let begun: Vec<_> = used.map(|(c, link)| (*c, link.start(now))).collect();
                for (class, serial) in begun {
                    if let Some(serial) = serial {
                        self.dial_link(class, serial);
                    }
                }
            }
            Side::Accepts { serials, ask_ms } => {
                let Some(conn) = &self.conn else { return };
                for &class in self.classes {
                    let i = class as usize;
                    if ask_ms[i].is_some_and(|at| at <= now) {
                        conn.say(Body::Relink(RelinkMessage {
                            class: class as u32,
                            serial: serials[i],
                        }));
                        ask_ms[i] = Some(now + ASK_AGAIN_MS);
                    }
                }
            }
        }
    }

    /// Runs work that may take long in a separate task, and receives its result as an input.
    fn beside(&self, work: impl Future<Output = Input> + Send + 'static) {
        // While the result is expected, this task must not end.
        let input = self.input.upgrade();
        tokio::spawn(async move {
            let done = work.await;
            if let Some(input) = input {
                let _ = input.send(done).await;
            }
        });
    }

    fn entered(&mut self, state: State, now: u64) {
        let peer = self.peer.id;
        // Publishes the new state. It does not matter whether anything watches it.
        self.status.send_modify(|s| {
            if std::mem::replace(&mut s.state, state) == State::Dead {
                s.heard_since = Instant::now();
            }
        });
        match state {
            State::Up => tracing::info!(%peer, "peer is up"),
            State::Silent => tracing::info!(%peer, "peer is silent"),
            State::Dead => {
                tracing::warn!(%peer, "treating the peer as dead: ending everything shared with it");
                self.disconnect(now);
                self.end_shared(now);
            }
        }
    }

    /// Ends everything that the modules of the two nodes share, as if the peer were dead.
    fn end_shared(&mut self, now: u64) {
        if self.death != Death::Telling {
            self.death = Death::Due(now);
        }
        self.links_lost(now);
        tokio::spawn(Arc::clone(&self.service).died(self.peer.id));
    }

    fn disconnect(&mut self, now: u64) {
        self.conn = None;
        // This informs the callers that wait for answers.
        self.pending.clear();
        if let Side::Dials { control, .. } = &mut self.side {
            control.want(now);
        }
    }

    fn dial_control(&self) {
        let (net, peer, input) = (Arc::clone(&self.net), self.peer.clone(), self.input.clone());
        tokio::spawn(async move {
            let result = net.dial_control(&peer).await;
            let news = result.map_or_else(
                |e| Input::ControlFailed(format!("{:#}", anyhow::Error::from(e))),
                Input::Opened,
            );
            if let Some(input) = input.upgrade() {
                let _ = input.send(news).await;
            }
        });
    }

    fn take(&mut self, input: Input) {
        let now = self.now_ms();
        let is_of_module = matches!(input, Input::DeathTold(_) | Input::Handed { .. });
        if self.removed && !is_of_module {
            return;
        }
        match input {
            Input::Removed => {
                tracing::info!(peer = %self.peer.id, "peer is no longer a member of the cluster");
                self.entered(State::Dead, now);
                self.removed = true;
            }
            // The present connections stay as they are. If there are none, the next attempt to connect follows soon.
            Input::Readdressed(addr) => self.peer.addr = addr,
            Input::EpochChanged => {
                self.peer_epoch(self.net.peer_table().peer_epoch(self.peer.id), now)
            }
            Input::ControlStream(id, heard) => {
                if self.conn.as_ref().is_some_and(|c| c.id == id) {
                    self.heard(heard, now);
                }
            }
            Input::Opened(Opened::Control {
                session,
                instance,
                release,
                wire,
                classes,
            }) => {
                self.classes = classes;
                self.status.send_modify(|s| s.release = Some(release));
                self.wire = *wire.as_ref().unwrap_or(&0);
                self.status.send_modify(|s| s.wire = self.wire);
                self.compared(wire.err());
                self.connected(*session, instance, now);
                self.offer_early();
            }
            Input::Opened(Opened::Link {
                class,
                serial,
                instance,
                socket,
            }) => {
                let link = Early {
                    instance,
                    serial,
                    socket,
                };
                self.offer(class, link);
            }
            Input::Handed {
                class,
                serial,
                socket,
                result,
            } => {
                self.handing[class as usize] = false;
                self.handed(class, serial, socket, result, now);
                if let Some(next) = self.early[class as usize].take() {
                    self.offer(class, next);
                }
            }
            Input::Met => {
                self.met = true;
                self.offer_early();
            }
            Input::DeathTold(told) => {
                self.death = match told {
                    Ok(()) => Death::Known,
                    Err(e) => {
                        tracing::error!(peer = %self.peer.id, "cannot tell the module of its death: {e}");
                        Death::Due(now + RETRY_MS)
                    }
                };
            }
            Input::ControlFailed(why) => {
                if why != self.complaint {
                    tracing::info!(peer = %self.peer.id, "no control connection: {why}");
                    self.complaint = why;
                }
                if let Side::Dials { control, .. } = &mut self.side {
                    control.failed(now);
                }
            }
            Input::LinkFailed(class, why) => {
                tracing::info!(peer = %self.peer.id, ?class, "no link: {why}");
                if let Side::Dials { links, .. } = &mut self.side {
                    links[class as usize].failed(now);
                }
            }
            Input::LinkLost(class) => self.look_at(class, now, true),
            Input::LinkWorn(class) => self.link_lost(class, now),
            Input::Ask(request, answers) => self.ask(request, answers),
        }
    }

    /// Sets whether this node may have links to the peer. Everything that belongs to the previous liveness epochs ends.
    fn peer_epoch(&mut self, peer_epoch: PeerEpoch, now: u64) {
        let is_first = !std::mem::replace(&mut self.is_judged, true);
        let before = std::mem::replace(&mut self.peer_epoch, peer_epoch);
        if before == peer_epoch && !is_first {
            return;
        }
        let ends = match before {
            PeerEpoch::Current(_) => before != peer_epoch,
            PeerEpoch::Fenced | PeerEpoch::Over => is_first && !self.is_current(),
        };
        if peer_epoch == PeerEpoch::Over
            && let Some(state) = self.liveness.declare_dead()
        {
            self.entered(state, now);
        } else if ends && self.liveness.state() != State::Dead {
            self.end_shared(now);
        }
    }

    /// Stores the difference between the two modules, if there is one.
    fn compared(&self, difference: Option<Difference>) {
        let text = difference.map_or(String::new(), |d| d.to_string());
        if *text != *self.status.borrow().difference {
            if !text.is_empty() {
                tracing::warn!(peer = %self.peer.id, "no process moves between it and this node: {text}");
            }
            self.status.send_modify(|s| s.difference = text.into());
        }
    }

    fn connected(&mut self, session: TlsStream, instance: u64, now: u64) {
        self.conns += 1;
        self.complaint.clear();
        self.pending.clear();
        let Some(input) = self.input.upgrade() else {
            return;
        };
        let proof = session.peer_certificate().map(|c| pki::expires(c));
        // The expired certificate was accepted, but the peer should get a new one soon.
        let good_for = |end: u64| match end.saturating_sub(now_ms()) {
            0 => RENEWED_IN_MS,
            left => left,
        };
        self.proven_until_ms = proof.and_then(Result::ok).map(|end| now + good_for(end));
        self.conn = Some(ControlStream::start(
            session,
            self.peer.id,
            self.conns,
            input,
            Arc::clone(self.net.audit().clock()),
            self.net.own_load(),
        ));
        if let Side::Dials { control, .. } = &mut self.side {
            control.made(now);
        }
        if !self.met {
            let met = Arc::clone(&self.service).meet(self.peer.id);
            self.beside(async move {
                met.await;
                Input::Met
            });
        }
        if self.instance.replace(instance) != Some(instance) {
            // The peer's daemon or this one was restarted, so the numbers of the links start again.
            // The module may still have working links, but this daemon does not know them.
            match &mut self.side {
                Side::Dials { .. } => self.links_lost(now),
                Side::Accepts { serials, ask_ms } => {
                    self.status
                        .send_modify(|s| s.linked = [false; Class::COUNT]);
                    *serials = [0; Class::COUNT];
                    *ask_ms = [None; Class::COUNT];
                }
            }
        }
        if let Some(state) = self.liveness.heard(now + self.slack_ms.load(Relaxed)) {
            self.entered(state, now);
        }
    }

    fn heard(&mut self, heard: Heard, now: u64) {
        let body = match heard {
            Heard::Said(body) => body,
            Heard::Load(load) => {
                self.hear_load(load);
                return;
            }
            Heard::Offended(offence) => {
                self.service.offended(self.peer.id, offence);
                return;
            }
            Heard::Closed(why) => {
                tracing::info!(peer = %self.peer.id, "control connection lost: {why}");
                self.disconnect(now);
                return;
            }
        };
        if let Some(state) = self.liveness.heard(now + self.slack_ms.load(Relaxed)) {
            self.entered(state, now);
        }
        match body {
            Body::Heartbeat(_) => {}
            Body::Relink(RelinkMessage { class, serial }) => {
                if let (Side::Dials { links, .. }, Some(class)) =
                    (&mut self.side, Class::from_u32(class))
                {
                    links[class as usize].want_after(serial, now);
                }
            }
            Body::Call(Call { id, request }) => self.serve(id, request),
            Body::Reply(Reply { id, answer }) => {
                let Some(answer) = answer else { return };
                if let Answer::Progress(progress) = &answer {
                    // Transfers must not take the places of other reports.
                    if let Some(answers) = self.pending.get(&id)
                        && (progress.transfer.is_none()
                            || answers.capacity() == answers.max_capacity())
                    {
                        let _ = answers.try_send(answer);
                    }
                } else if let Some(answers) = self.pending.remove(&id) {
                    // The final answer must not be lost because unread progress reports fill the
                    // queue.
                    tokio::spawn(async move { answers.send(answer).await });
                }
            }
        }
    }

    /// Stores the load that the peer reports, without waking any waiting task. An impossible load is ignored and logged
    /// once.
    fn hear_load(&self, load: Load) {
        let possible = load.is_possible();
        let peer = self.peer.id;
        self.status.send_if_modified(|s| {
            if !possible && !s.tells_nonsense {
                tracing::warn!(%peer, ?load, "it reports an impossible load, which is ignored");
            }
            s.load = possible.then(|| (load, Instant::now()));
            s.tells_nonsense = !possible;
            false
        });
    }
}
