// SPDX-License-Identifier: GPL-2.0-only

//! One class of one peer: its session, the current socket, and writing to it.

use super::compressor::Compressor;
use super::lanes::Lanes;
use crate::base::bytes::joined;
use crate::base::stat::{self, Counter};
use crate::image::Machine;
use crate::proto::session::{Entry, Next, Queue, Session, Urgency};
use crate::proto::wire::{self, Class, Header, Hello, Kind, HEADER_BYTES};
use crate::sys::net::{Socket, Wait};
use crate::sys::prelude::*;
use crate::sys::sync::lock::{has_low_priority, new_inheriting_mutex, InheritingMutex};
use crate::sys::sync::wait::{Until, WaitQueue, Woken};
use crate::sys::sync::work::Thread;
use crate::sys::task::machine;
use kernel::sync::atomic::{Acquire, Atomic, Full, Relaxed, Release};
use kernel::sync::{new_mutex, Arc, Mutex};

/// Maximum number of frames that a sender sends itself. The thread sends the rest.
const DIRECT_FRAMES: u32 = 4;

pub(super) const HELLO_BYTES: usize = size_of::<Hello>() + size_of::<Machine>();

/// The payload of a frame.
pub type Payload = Arc<KVVec<u8>>;
type Slots = KVVec<Option<Entry<Payload>>>;

#[pin_data]
pub(super) struct Channel {
    pub(super) class: Class,
    lanes: Arc<Lanes>,
    #[pin]
    pub(super) served: Mutex<Option<Served>>,
    #[pin]
    pub(super) gate: Mutex<()>,
    #[pin]
    tx: InheritingMutex<Option<Tx>>,
    #[pin]
    pub(super) state: InheritingMutex<State>,
    /// Whether the tx thread has something to do.
    pub(super) kick: Atomic<bool>,
    #[pin]
    pub(super) kicked: WaitQueue,
    /// Whether `state` has room for bulk frames, or is closed.
    pub(super) room: Atomic<bool>,
    #[pin]
    pub(super) roomy: WaitQueue,
}

/// A socket and the two threads that serve it. Dropping this shuts the socket and joins the threads.
pub(super) struct Served {
    pub(super) socket: Arc<Socket>,
    pub(super) _threads: [Thread; 2],
}

impl Drop for Served {
    fn drop(&mut self) {
        self.socket.shut();
    }
}

pub(super) struct State {
    /// Whether there is a session, so that frames can be queued.
    pub(super) open: bool,
    /// ID of the current socket, 0 if there is none.
    pub(super) socket: u64,
    /// The current socket.
    link: Option<Arc<Socket>>,
    /// Whether the peer's Hello has arrived on it.
    pub(super) greeted: bool,
    /// The peer's machine, once a Hello has told it.
    pub(super) machine: Option<Machine>,
    /// The last socket that broke, and why, until ssid is told.
    pub(super) fault: Option<(u64, Error)>,
    /// Whether the tx thread sleeps without a timeout.
    pub(super) dozing: bool,
    pub(super) session: Session<Payload, Slots>,
}

/// The writing side of a socket.
struct Tx {
    id: u64,
    socket: Arc<Socket>,
    current: Option<Current>,
    compressor: Compressor,
}

/// A frame that was partly sent.
struct Current {
    header: Header,
    body: Option<Payload>,
    sent: usize,
}

impl Current {
    fn new(header: Header, body: Option<Payload>) -> Self {
        Self {
            header,
            body,
            sent: 0,
        }
    }

    /// The bytes that are left to send.
    fn rest<'a>(&'a self, compressor: &'a Compressor) -> (&'a [u8], &'a [u8]) {
        let head = wire::bytes(&self.header);
        let body = match &self.body {
            Some(_) if self.header.kind.get() == Kind::Compressed as u16 => compressor.output(),
            Some(body) => body.as_slice(),
            None => &[],
        };
        match self.sent.checked_sub(HEADER_BYTES) {
            None => (head.get(self.sent..).unwrap_or(&[]), body),
            Some(of_body) => (&[], body.get(of_body..).unwrap_or(&[])),
        }
    }
}

/// Why [`Channel::pump`] returned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pumped {
    /// There is nothing left to send.
    All,
    /// The socket takes no more data now.
    Blocked,
    /// The socket is no longer the current one.
    Over,
}

fn slots(n: usize) -> Result<Slots> {
    let mut v = Slots::with_capacity(n, GFP_KERNEL)?;
    for _ in 0..n {
        v.push(None, GFP_KERNEL)?;
    }
    Ok(v)
}

impl Channel {
    pub(super) fn new(class: Class, lanes: Arc<Lanes>) -> impl PinInit<Self> {
        pin_init!(Self {
            class,
            lanes,
            served <- new_mutex!(None),
            gate <- new_mutex!(()),
            tx <- new_inheriting_mutex!(None),
            state <- new_inheriting_mutex!(State {
                open: false,
                socket: 0,
                link: None,
                greeted: false,
                fault: None,
                dozing: false,
                machine: None,
                session: Session::new(Slots::new(), Slots::new(), Slots::new()),
            }),
            kick: Atomic::new(false),
            kicked <- WaitQueue::new(),
            room: Atomic::new(false),
            roomy <- WaitQueue::new(),
        })
    }

    /// Wakes the tx thread.
    pub(super) fn kick(&self) {
        self.kick.store(true, Release);
        self.kicked.wake();
    }

    /// Sets whether frames are accepted for sending. If not, senders that wait for room return.
    pub(super) fn set_open(&self, open: bool) {
        let mut st = self.state.lock();
        st.open = open;
        self.show_room(&st);
    }

    /// Called after each change of `state`. Wakes the first sender that waits for room, if there is room.
    pub(super) fn show_room(&self, st: &State) {
        if let Some(lane) = self.class.lane() {
            let in_flight = if st.open { st.session.bulk_bytes() } else { 0 };
            self.lanes.update(lane, st.open && st.greeted, in_flight);
        }
        let room = !st.open || st.session.has_room();
        if self.room.xchg(room, Full) != room && room {
            self.roomy.wake_one();
        }
    }

    /// Waits until there is room, or the session has ended. Senders take turns, so that not all wake up for the room of one.
    pub(super) fn await_room(&self, timeout_ms: u32) -> Woken {
        let has_room = || self.room.load(Acquire);
        let woken = self.roomy.wait_in_line(Until::Kill, timeout_ms, has_room);
        if has_room() {
            self.roomy.wake_one();
        }
        woken
    }

    /// Queues a frame.
    pub(super) fn queue(&self, kind: Kind, len: u32, urgency: Urgency, payload: Payload) -> Result {
        loop {
            let (which, n): (Queue, usize) = {
                let mut st = self.state.lock();
                if !st.open {
                    return Err(ENOTCONN);
                }
                match st.session.need(urgency) {
                    None => {
                        st.session
                            .queue(kind, len, urgency, payload)
                            .map_err(|_| ENOBUFS)?;
                        self.show_room(&st);
                        return Ok(());
                    }
                    Some(need) => need,
                }
            };
            let more = slots(n)?;
            let left = self.state.lock().session.grow(which, more);
            drop(left);
        }
    }

    /// Has the queued frames sent: by the caller if `direct` and if the socket is free, otherwise by the thread.
    pub(super) fn flush(&self, direct: bool) {
        // The lock of the socket passes no priority to its owner, and the receiving thread needs it.
        if direct && !has_low_priority() {
            if let Some(mut tx) = self.tx.try_lock() {
                let pump = |tx| self.pump(tx, Wait::No, DIRECT_FRAMES);
                if (*tx)
                    .as_mut()
                    .map(pump)
                    .is_some_and(|p| p != Pumped::Blocked)
                {
                    // A sender that queued a frame meanwhile has found the lock taken, and has woken the thread.
                    return;
                }
            }
        }
        self.kick();
    }

    /// Sends all queued frames on the socket `id`, and waits for room. Called by the thread of the socket.
    pub(super) fn work_off(&self, id: u64) -> Pumped {
        let mut tx = self.tx.lock();
        let tx = (*tx).as_mut().filter(|tx| tx.id == id);
        tx.map_or(Pumped::Over, |tx| self.pump(tx, Wait::Yes, u32::MAX))
    }

    /// Moves the socket out of its memory cgroup, if no frame is partly sent.
    pub(super) fn leave_cgroup(&self, socket: &Socket) -> bool {
        let tx = self.tx.lock();
        tx.as_ref().is_none_or(|tx| tx.current.is_none()) && socket.leave_cgroup()
    }

    /// Frees the memory for compression, if no frame is partly sent.
    pub(super) fn shrink(&self) {
        let mut tx = self.tx.lock();
        if let Some(tx) = (*tx).as_mut().filter(|tx| tx.current.is_none()) {
            tx.compressor = Compressor::default();
        }
    }

    /// Compresses a frame if that pays, and returns its new header. The session keeps the original.
    fn compress(&self, next: &Next<Payload>, compressor: &mut Compressor) -> Option<Header> {
        // Requests for huge pages can fill a link, too.
        let is_huge = next.header.kind.get() == Kind::PageRuns as u16
            && next.header.len.get() as usize >= wire::MAX_PAYLOAD_BYTES / 4;
        let may = self.class.lane().is_some() || is_huge;
        let payload = next
            .frame
            .as_ref()
            .filter(|_| may && self.lanes.compresses())?;
        let header = compressor.compress(&next.header, payload)?;
        let saved = next.header.len.get().saturating_sub(header.len.get());
        self.lanes.saved.add(u64::from(saved), Relaxed);
        Some(header)
    }

    /// Sends queued frames; starts at most `frames` new ones.
    fn pump(&self, tx: &mut Tx, wait: Wait, mut frames: u32) -> Pumped {
        let (id, socket, current) = (tx.id, &tx.socket, &mut tx.current);
        loop {
            let cur = match current {
                Some(c) => c,
                None => {
                    let mut st = self.state.lock();
                    if st.socket != id {
                        return Pumped::Over;
                    }
                    if frames == 0 {
                        return if st.session.has_next() {
                            Pumped::Blocked
                        } else {
                            Pumped::All
                        };
                    }
                    frames = frames.saturating_sub(1);
                    let Some(next) = st.session.pick() else {
                        return Pumped::All;
                    };
                    drop(st);
                    let header = self.compress(&next, &mut tx.compressor);
                    current.insert(Current::new(header.unwrap_or(next.header), next.frame))
                }
            };
            let (a, b) = cur.rest(&tx.compressor);
            match socket.send(a, b, wait) {
                Ok(n) => {
                    cur.sent = cur.sent.saturating_add(n);
                    if matches!(cur.rest(&tx.compressor), ([], [])) {
                        *current = None;
                        stat::add(Counter::FramesSent, 1);
                    } else if wait == Wait::No {
                        return Pumped::Blocked;
                    }
                }
                Err(EAGAIN | EINTR | ERESTARTSYS | ENOMEM | ENOBUFS) => return Pumped::Blocked,
                Err(e) => {
                    self.fail(id, e);
                    return Pumped::Over;
                }
            }
        }
    }

    /// Gives up the socket `id`, which broke with the error `e`. Its rx thread tells ssid.
    pub(super) fn fail(&self, id: u64, e: Error) {
        let mut st = self.state.lock();
        if st.socket == id {
            let link = st.give_up(Some(e));
            self.show_room(&st);
            drop(st);
            self.shut(link);
        }
    }

    /// Gives up the current socket. If `fault` gives a reason, the socket's rx thread tells ssid.
    pub(super) fn give_up(&self, fault: Option<Error>) {
        let mut st = self.state.lock();
        let link = st.give_up(fault);
        self.show_room(&st);
        drop(st);
        self.shut(link);
    }

    /// Ends the session: nothing is sent until it is opened again. The current socket is given up if the session has
    /// used it. A socket on which the peer's Hello has not arrived yet stays.
    pub(super) fn end_session(&self, fault: Option<Error>) {
        let mut st = self.state.lock();
        st.open = false;
        st.session.reset();
        let link = if st.greeted { st.give_up(fault) } else { None };
        self.show_room(&st);
        drop(st);
        self.shut(link);
    }

    /// Shuts a socket that was given up, so that its threads notice.
    fn shut(&self, link: Option<Arc<Socket>>) {
        if let Some(socket) = link {
            socket.shut();
            self.kick();
        }
    }

    /// Gives up the current socket of this class, and waits for its threads.
    pub(super) fn unserve(&self) {
        let mut served = self.served.lock();
        self.give_up(None);
        drop(served.take());
        let old = self.tx.lock().take();
        drop(old);
    }

    /// Makes the socket `id` the current one, for frames of this version. Its first frame is the Hello of this node. The
    /// caller holds `transition`.
    pub(super) fn install(
        &self,
        hello: &Hello,
        id: u64,
        socket: &Arc<Socket>,
        version: u16,
    ) -> Result {
        let body = joined(&[wire::bytes(hello), wire::bytes(&machine::machine())])?;
        let body = Arc::new(body, GFP_KERNEL)?;
        let mut tx = self.tx.lock();
        let mut st = self.state.lock();
        st.session.detached();
        st.session.version = version;
        st.socket = id;
        st.link = Some(socket.clone());
        st.greeted = false;
        st.fault = None;
        st.dozing = false;
        let ack = st.session.taken();
        let header = Header::new(version, Kind::Hello, HELLO_BYTES as u32, 0, ack);
        let old = tx.replace(Tx {
            id,
            socket: socket.clone(),
            current: Some(Current::new(header, Some(body))),
            compressor: Compressor::default(),
        });
        drop(st);
        drop(tx);
        drop(old);
        Ok(())
    }
}

impl State {
    /// Gives up the current socket and returns it.
    fn give_up(&mut self, fault: Option<Error>) -> Option<Arc<Socket>> {
        if self.socket != 0 {
            self.fault = fault.map(|e| (self.socket, e));
        }
        self.socket = 0;
        self.greeted = false;
        self.session.detached();
        self.link.take()
    }
}
