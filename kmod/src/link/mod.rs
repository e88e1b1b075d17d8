// SPDX-License-Identifier: GPL-2.0-only

//! Frames in and out, per peer and class.
//!
//! ssid connects a socket and hands it down ([`attach`]). Two threads serve it until it breaks or another one takes its
//! place. [`crate::proto::session`] decides what is sent, kept and sent again. This file has the peers, and the
//! functions for the rest of the module; `channel` has the queue and the writing side of a class, `serve` has its
//! threads, and `reader` the reading side. Pushed pages are spread over the classes of `lanes`.
//!
//! Only the owner of `tx` writes to a socket: its thread, or a sender that finds the lock free. Such a sender never
//! waits for room. If the socket does not take the whole frame, the thread sends the rest.
//!
//! # Lock order
//!
//! `lease` > `served` > `transition` > `gate` > `tx` > `state` > `life`. All of them are mutexes. Tasks of users take
//! `tx` and `state`, so these pass the priority of the threads on to their owners.
//!
//! - `lease`: the lease of ssid. Held while all sessions end because it is over.
//! - `served` (class): the threads that serve it. Held while they are joined, so these threads never take it.
//! - `transition` (peer): a session begins or ends. Held while [`Receivers::peer_dead`] runs.
//! - `gate` (class): a frame is being dispatched. When a session has ended and no old socket is in use any more, each
//!   gate is taken once. So no frame of the old session is dispatched later.
//! - `tx` (class): writing to the socket. Only the thread waits for room while it holds this lock.
//! - `state` (class), `life` (peer): held briefly. Nothing is sent or waited for under them.
//!   The spinlock of [`Lanes`] is taken under `state`.
//!
//! Therefore [`Receivers`] may send frames. But they must not attach or detach a socket, declare a peer dead, or wait
//! for something that a frame of the same class brings.

use crate::base::bytes::joined;
use crate::base::params;
use crate::base::stat::{self, Counter};
use crate::dsm::nodes::Nodes;
use crate::image::Machine;
use crate::procfs::text::Text;
use crate::proto::flow::lanes_for;
use crate::proto::id::{NodeId, MAX_NODE};
use crate::proto::session::{Greeting, Life};
use crate::proto::wire::{self, Class, Hello, Kind, MAX_PAYLOAD_BYTES};
use crate::sys::net::Socket;
use crate::sys::numbers::slot;
use crate::sys::prelude::*;
use crate::sys::sync::slot::Slot;
use crate::sys::sync::wait::Woken;
use crate::sys::sync::work::{self, Queue};
use kernel::sync::atomic::{Acquire, Atomic, Relaxed, Release};
use kernel::sync::{new_mutex, Arc, Mutex};
use zerocopy::{Immutable, IntoBytes};

pub use crate::proto::session::Urgency;

#[cfg(SSI_BENCH)]
mod bench;
mod channel;
mod compressor;
pub mod gate;
mod lanes;
pub mod lease;
mod reader;
pub mod rpc;
mod serve;
pub mod tape;
mod target;

pub use channel::Payload;
use channel::{Channel, Served, State};
pub use lanes::Lanes;
pub use target::Target;

/// Maximum time that a thread sleeps before it checks its state again.
const LOOK_MS: u32 = 3_600_000;
/// How often a report that finds no memory is tried again, ms.
const REPORT_AGAIN_MS: u32 = 10;

/// The functions that handle received frames and the end of a session. The receiving threads call them.
#[derive(Clone, Copy)]
pub struct Receivers {
    /// Handles a frame of the control class. It may take the payload out of the vector.
    pub control: fn(NodeId, Kind, &mut KVVec<u8>),
    /// Handles a frame of the memory class, or of any lane as [`Class::Bulk`]. The lanes call it at the same time.
    pub memory: fn(NodeId, Class, Kind, &[u8]),
    /// Handles the end of the session with a node. Called once for each session, before any frame of the next one
    /// arrives. The node may not know yet that the session has ended.
    pub peer_dead: fn(NodeId),
    /// The node has ended everything that belonged to earlier sessions. Called when it links again, perhaps repeatedly.
    pub peer_settled: fn(NodeId),
    /// The lease is over. Called before the sessions end, perhaps repeatedly.
    pub fenced: fn(),
}

/// This node's ID, 0 while it has none.
static ME: Atomic<u32> = Atomic::new(0);

/// This node's ID, once ssid has set it.
pub fn me() -> Option<NodeId> {
    u16::try_from(ME.load(Relaxed)).ok().and_then(NodeId::new)
}

/// See [`wanted_lanes`].
static WANTED_LANES: Atomic<u32> = Atomic::new(1);

/// How many lanes ssid should connect. It ignores later changes of the CPUs, because a lane must last as long as its session.
pub fn wanted_lanes() -> u32 {
    WANTED_LANES.load(Relaxed)
}

/// All other nodes.
static PEERS: Slot<KVec<Arc<Peer>>> = Slot::new();
/// Whether the module is being unloaded.
static CLOSING: Atomic<bool> = Atomic::new(false);
/// The ID of the next socket; 0 means none.
static NEXT_SOCKET: Atomic<u64> = Atomic::new(1);

#[pin_data]
struct Peer {
    id: NodeId,
    receivers: Receivers,
    #[pin]
    transition: Mutex<()>,
    #[pin]
    life: Mutex<Life>,
    #[pin]
    channels: [Channel; Class::COUNT],
    lanes: Arc<Lanes>,
}

impl kernel::fmt::Display for NodeId {
    fn fmt(&self, f: &mut kernel::fmt::Formatter<'_>) -> kernel::fmt::Result {
        core::fmt::Display::fmt(self, f)
    }
}

impl From<wire::Error> for Error {
    fn from(e: wire::Error) -> Self {
        match e {
            wire::Error::Version => EPROTONOSUPPORT,
            wire::Error::Kind | wire::Error::Value => EPROTO,
            wire::Error::Length => EMSGSIZE,
            wire::Error::Sequence => EBADMSG,
        }
    }
}

/// Fails with `unstarted` before Hello, and with `EINVAL` for this node itself.
fn find(id: NodeId, unstarted: Error) -> Result<Arc<Peer>> {
    let found = PEERS.peek(|all| all.iter().find(|p| p.id == id).cloned());
    found.ok_or(unstarted)?.ok_or(EINVAL)
}

/// Looks at the state of one class of a peer.
fn state_of<R>(peer: NodeId, class: Class, f: impl FnOnce(&State) -> R) -> Option<R> {
    let peer = find(peer, ENXIO).ok()?;
    let state = peer.channel(class).state.lock();
    Some(f(&state))
}

/// Makes this machine the node `me`. From now on peers can be attached, and their frames go to `receivers`.
///
/// # Errors
/// `EBUSY` when this has happened already; `ENOMEM`.
#[inline(never)]
pub fn start(me: NodeId, incarnation: u64, receivers: Receivers) -> Result {
    let mut peers = KVec::with_capacity(MAX_NODE.into(), GFP_KERNEL)?;
    for id in Nodes::ALL.without(me).iter() {
        let known = Life::new(me, id, incarnation);
        let lanes = Arc::pin_init(Lanes::new(), GFP_KERNEL)?;
        let shared = lanes.clone();
        let channel = move |i: usize| Channel::new(*slot(&Class::ALL, i), shared.clone());
        let peer = pin_init!(Peer {
            id,
            receivers,
            transition <- new_mutex!(()),
            life <- new_mutex!(known),
            channels <- pin_init::pin_init_array_from_fn(channel),
            lanes,
        });
        peers.push(Arc::pin_init(peer, GFP_KERNEL)?, GFP_KERNEL)?;
    }
    PEERS.put(Arc::new(peers, GFP_KERNEL)?)?;
    lease::start()?;
    WANTED_LANES.store(lanes_for(work::processors()) as u32, Relaxed);
    ME.store(me.get().into(), Relaxed);
    Ok(())
}

/// Gives this machine an ID without peers, until [`start`].
pub fn start_alone() {
    ME.store(NodeId::ALONE.get().into(), Relaxed);
}

/// Ends all links, and declares no peer dead. Called when the module is unloaded.
pub fn stop() {
    lease::stop();
    let Some(peers) = PEERS.get() else { return };
    CLOSING.store(true, Release);
    for peer in peers.iter() {
        peer.channels.iter().for_each(|c| c.set_open(false));
        peer.channels.iter().for_each(Channel::unserve);
        // A thread may have begun a session just before it was stopped.
        peer.channels.iter().for_each(|c| c.set_open(false));
    }
    drop(PEERS.take());
}

/// Serves `class` of `peer` with the socket behind the caller's `fd` from now on, and sends frames of this version. A
/// socket that served it before is closed; no frame is lost.
///
/// # Errors
/// `ENXIO` before Hello; `EINVAL` for this node itself; the errors of [`Socket::from_fd`]; `ENOMEM`.
pub fn attach(peer: NodeId, class: Class, fd: i32, version: u16) -> Result {
    let (me, peer) = (me().ok_or(ENXIO)?, find(peer, ENXIO)?);
    let socket = Arc::new(Socket::from_fd(fd)?, GFP_KERNEL)?;
    let chan = peer.channel(class);
    let mut served = chan.served.lock();
    let stood = chan.state.lock().socket != 0;
    chan.give_up(None);
    drop(served.take());
    // stop() sets `CLOSING` first, and then empties all channels.
    if CLOSING.load(Acquire) {
        return Err(ESHUTDOWN);
    }
    let id = NEXT_SOCKET.fetch_add(1, Relaxed);
    {
        let _transition = peer.transition.lock();
        let hello = peer.life.lock().hello(class);
        chan.install(&hello, id, &socket, version)?;
    }
    let _threads = serve::start(me, &peer, class, id, &socket).inspect_err(|_| {
        chan.give_up(None);
        socket.shut();
    })?;
    *served = Some(Served { socket, _threads });
    if stood {
        stat::add(Counter::LinksRenewed, 1);
    }
    Ok(())
}

/// Closes the sockets of `peer`. The session continues with the next ones.
///
/// # Errors
/// `ENXIO`, `EINVAL`.
pub fn detach(peer: NodeId) -> Result {
    let peer = find(peer, ENXIO)?;
    peer.channels.iter().for_each(Channel::unserve);
    Ok(())
}

/// Declares `peer` dead. Its session ends, and it is told so if it links again.
///
/// # Errors
/// `ENXIO`, `EINVAL`.
pub fn declare_dead(peer: NodeId) -> Result {
    let peer = find(peer, ENXIO)?;
    {
        let _transition = peer.transition.lock();
        peer.end_session(None);
    }
    peer.channels.iter().for_each(Channel::unserve);
    Ok(())
}

/// Ends the sessions with all nodes. They are told so when they link again. ssid learns that the links broke.
fn end_all() {
    let Some(peers) = PEERS.get() else { return };
    peers.first().inspect(|peer| (peer.receivers.fenced)());
    for peer in peers.iter() {
        let _transition = peer.transition.lock();
        peer.end_session(Some(ETIMEDOUT));
    }
}

/// The version in which frames and images for `peer` are written; 0 if it was never linked.
pub fn version(peer: NodeId) -> u16 {
    if me() == Some(peer) {
        return params::spoken().newest;
    }
    state_of(peer, Class::Control, |st| st.session.version).unwrap_or(0)
}

/// Whether the basic classes of `peer` have a socket on which both Hellos were exchanged.
pub fn is_up(peer: NodeId) -> bool {
    let is_up = |class| state_of(peer, class, |st| st.open && st.socket != 0 && st.greeted);
    Class::BASIC.into_iter().all(|c| is_up(c) == Some(true))
}

/// Describes the links of this node.
pub fn describe(text: &mut Text<'_>) {
    let Some(peers) = PEERS.get() else { return };
    for p in peers.iter() {
        let version = version(p.id);
        p.lanes.describe(p.id, text);
        for c in Class::ALL {
            let (open, up, bytes) = {
                let st = p.channel(c).state.lock();
                let up = st.socket != 0 && st.greeted;
                (st.open, up, st.session.bulk_bytes())
            };
            if open {
                let state = if up { "up" } else { "no socket" };
                text.line(format_args!(
                    "link {} {c:?}: {state}, version {version}, {bytes} bulk bytes not confirmed",
                    p.id
                ));
            }
        }
    }
}

/// Sends a small frame.
///
/// # Errors
/// `ENOTCONN` when the peer was never linked or is dead; `ENOMEM`.
pub fn say(to: NodeId, class: Class, kind: Kind, payload: &[u8]) -> Result {
    send(to, class, kind, joined(&[payload])?, Urgency::Now)
}

/// Like [`say`], for the only report of a fact, in the control class. Waits until there is memory and room for it.
///
/// # Errors
/// `ENOTCONN` when the peer was never linked or is dead.
pub fn report(to: NodeId, kind: Kind, payload: &[u8]) -> Result {
    retry(|| say(to, Class::Control, kind, payload))
}

/// Repeats `attempt` while it finds no memory, or no room on a link. Not for the receiving thread of a link, which makes
/// that room.
///
/// # Errors
/// The other errors of `attempt`.
pub fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    loop {
        match attempt() {
            Err(e) if e == ENOMEM || e == ENOBUFS => work::sleep(REPORT_AGAIN_MS),
            r => return r,
        }
    }
}

/// Like [`report`], but does not wait: if there is no memory or no room, another task does.
///
/// # Errors
/// `ENOTCONN` when the peer was never linked or is dead; `ENOMEM` when there is not even memory for that task.
pub fn report_soon<T>(to: NodeId, kind: Kind, fact: T) -> Result
where
    T: IntoBytes + Immutable + Send + 'static,
{
    let said = match params::finds_no_memory() {
        true => Err(ENOMEM),
        false => say(to, Class::Control, kind, wire::bytes(&fact)),
    };
    match said {
        Err(e) if e == ENOMEM || e == ENOBUFS => work::spawn_in(Queue::Reports, move || {
            let _ = report(to, kind, wire::bytes(&fact));
        }),
        r => r,
    }
}

/// Sends a frame, or queues it for sending. It arrives once, and in order with the frames of its urgency, even if
/// sockets break, unless the session ends. May sleep, but never waits for room.
///
/// # Errors
/// `ENOTCONN` when there is no session with `peer`; `EMSGSIZE`; `ENOBUFS` when too much is queued; `ENOMEM`. After an
/// error, nothing is sent.
pub fn send(
    peer: NodeId,
    class: Class,
    kind: Kind,
    payload: KVVec<u8>,
    urgency: Urgency,
) -> Result {
    send_shared(peer, class, kind, Arc::new(payload, GFP_KERNEL)?, urgency)
}

/// Like [`send`], but the caller keeps a reference to the payload. That is the only one again when the peer has
/// acknowledged the frame, or when the session has ended.
pub fn send_shared(
    peer: NodeId,
    class: Class,
    kind: Kind,
    payload: Payload,
    urgency: Urgency,
) -> Result {
    // This machine may have joined a cluster since a pager has begun with its tape.
    if me() == Some(peer) || peer == NodeId::ALONE && tape::of_frame(&payload).is_some() {
        return tape::send(kind, &payload);
    }
    let peer = find(peer, ENOTCONN)?;
    if payload.len() > MAX_PAYLOAD_BYTES {
        return Err(EMSGSIZE);
    }
    if !kind.numbered() {
        return Err(EINVAL);
    }
    let _noio = work::without_io();
    let len = payload.len() as u32;
    let chan = peer.channel(class);
    chan.queue(kind, len, urgency, payload)?;
    chan.flush(urgency == Urgency::Now);
    Ok(())
}

/// Waits until `peer` has acknowledged so much that more frames can be sent, also as bulk.
///
/// # Errors
/// `ENOTCONN` when there is no session, or when it ends; `EINTR` when the caller is being killed.
pub fn wait_room(peer: NodeId, class: Class) -> Result {
    let peer = find(peer, ENOTCONN)?;
    let chan = peer.channel(class);
    loop {
        {
            let st = chan.state.lock();
            if !st.open {
                return Err(ENOTCONN);
            }
            if st.session.has_room() {
                return Ok(());
            }
        }
        if chan.await_room(LOOK_MS) == Woken::Signal {
            return Err(EINTR);
        }
    }
}

/// Whether [`wait_room`] would return at once.
pub fn has_room(peer: NodeId, class: Class) -> bool {
    find(peer, ENXIO).is_ok_and(|p| p.channel(class).room.load(Acquire))
}

/// Bytes of bulk frames that `peer` has not acknowledged; 0 without a session. [`Class::Bulk`] stands for all lanes.
pub fn bulk_bytes(peer: NodeId, class: Class) -> usize {
    if class == Class::Bulk {
        return lanes(peer).map_or(0, |lanes| lanes.in_flight());
    }
    let bytes = state_of(peer, class, |st| st.open.then(|| st.session.bulk_bytes()));
    bytes.flatten().unwrap_or(0)
}

/// The lanes for pushed pages to `peer`.
///
/// # Errors
/// `ENOTCONN`, `EINVAL` when there is no such peer.
pub fn lanes(peer: NodeId) -> Result<Arc<Lanes>> {
    Ok(find(peer, ENOTCONN)?.lanes.clone())
}

impl Peer {
    fn channel(&self, class: Class) -> &Channel {
        slot(&self.channels, class as usize)
    }

    /// Ends the session with the peer, and calls [`Receivers::peer_dead`] if there was one. The caller holds
    /// `transition`. The threads of the peer's sockets end by themselves; if `fault` gives a reason, they tell ssid.
    fn end_session(&self, fault: Option<Error>) {
        let died = self.life.lock().declare_dead();
        for c in &self.channels {
            c.end_session(fault);
            c.give_up(fault);
        }
        for c in &self.channels {
            drop(c.gate.lock());
        }
        if died {
            pr_info!("this node ends the session with {}\n", self.id);
            (self.receivers.peer_dead)(self.id);
        }
    }

    /// Handles the Hello of the peer, which has this machine. It came on the socket `id` of `class`.
    fn greet(&self, class: Class, id: u64, hello: &Hello, machine: &Machine, ack: u64) -> Result {
        let _transition = self.transition.lock();
        let own = self.channel(class);
        // The current socket can change only under `transition`, or be given up. Then this socket is no longer the
        // current one.
        if own.state.lock().socket != id {
            return Err(ECONNABORTED);
        }
        if !lease::holds() {
            return Err(ETIMEDOUT);
        }
        let greeting = self.life.lock().take_hello(class, hello, ack)?;
        let Greeting::Meet { over, settled, ack } = greeting else {
            self.end_session(Some(ESTALE));
            return Err(ECONNABORTED);
        };
        if over {
            for c in &self.channels {
                c.end_session(Some(ESTALE));
                if c.class != class {
                    drop(c.gate.lock());
                }
            }
            pr_info!("{} has begun a new session\n", self.id);
            (self.receivers.peer_dead)(self.id);
        }
        if settled {
            (self.receivers.peer_settled)(self.id);
        }
        {
            let mut st = own.state.lock();
            if st.socket != id {
                return Err(ECONNABORTED);
            }
            st.session.hello_taken(ack)?;
            st.greeted = true;
            // Only this opens a further lane, so that no frame waits in one that the session never gets.
            st.open = true;
            st.machine = Some(*machine);
            own.show_room(&st);
        }
        Class::BASIC
            .iter()
            .for_each(|c| self.channel(*c).set_open(true));
        own.flush(true);
        Ok(())
    }
}
