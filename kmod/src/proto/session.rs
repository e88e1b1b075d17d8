// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The decisions of a link, without sockets, threads or allocation: which frame is sent next, which frames an
//! acknowledgement frees, what is sent again on a new socket, and when a session ends.
//!
//! [`Session`] is one class of one peer. A queued frame gets its sequence number when it is picked for the socket, so
//! an urgent frame can overtake bulk frames. It is kept until the peer acknowledges it. [`Life`] is common to all
//! classes of a peer: what the two nodes know of each other, and which Hello ends a session.
//!
//! # When a session ends
//!
//! Four numbers identify a session: the incarnations of the two nodes, and how often each node has declared the other
//! dead. A Hello contains all four, as its sender knows them. It ends the session of its receiver when it has another
//! incarnation or a higher count of deaths; the sender of such a Hello has already begun a new session.
//!
//! Hellos cross on their way. So the acknowledgement in a Hello counts only if its sender knew the receiver's two
//! numbers. Otherwise it is read as 0. At worst, frames are sent again then, and the peer drops them as duplicates.
//!
//! ssid may hand down a socket late, with an outdated Hello. So a Hello is refused if it has a lower count of deaths,
//! or an incarnation that was replaced. If the replaced incarnation is in fact the newer one, its node sends more
//! Hellos. After a few refusals its replacement is declared dead instead.
//!
//! The caller provides the storage ([`Session::need`], [`Session::grow`]), so nothing here allocates memory.

mod ring;

pub use ring::Ring;

use crate::proto::id::NodeId;
use crate::proto::wire::{Class, Error, Header, Hello, Kind};
use core::ops::DerefMut;
use zerocopy::little_endian::{U16, U32, U64};

/// Number of received frames after which an acknowledgement is sent.
pub const ACK_FRAMES: u32 = 32;
/// Number of urgent frames after which a bulk frame gets its turn, unless it has pages of a process.
pub const MAX_OVERTAKEN: u32 = 16;
/// Number of received payload bytes after which an acknowledgement is sent: two long frames share one. It must stay below
/// [`BULK_BYTES`] of the last release, which is 256 KiB.
pub const ACK_BYTES: usize = 192 * 1024;
/// Bytes of bulk frames, queued or not acknowledged, from which on [`Session::has_room`] returns false.
/// Pushed pages have a [window of their own](super::flow).
pub const BULK_BYTES: usize = 512 * 1024;
/// Memory that a frame takes besides its payload: the allocations around it, and its places in the queues.
pub const FRAME_BYTES: usize = 256;
/// Bytes of frames, queued or not acknowledged, from which on a session accepts none. So many mean that the other side
/// does not read.
pub const MAX_BYTES: usize = 512 * 1024 * 1024;
/// The same for frames that users cause in any number, see [`Kind::is_unlimited`].
pub const MAX_UNLIMITED_BYTES: usize = 16 * 1024 * 1024;

/// How urgent a frame is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Urgency {
    /// Sent at once, because somebody waits for it.
    Now,
    /// Sent after all urgent frames.
    Bulk,
}

/// A frame in a session.
#[derive(Debug)]
pub struct Entry<F> {
    seq: u64,
    kind: Kind,
    bytes: u32,
    urgency: Urgency,
    frame: F,
}

impl<F> Entry<F> {
    /// The memory that the frame takes.
    fn size(&self) -> usize {
        FRAME_BYTES.saturating_add(self.bytes as usize)
    }
}

/// One of the queues of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Queue {
    /// Frames with a sequence number.
    Kept,
    /// Urgent frames without a sequence number.
    Urgent,
    /// Bulk frames without a sequence number.
    Bulk,
}

/// The next frame for the socket.
#[derive(Debug)]
pub struct Next<F> {
    /// Its header.
    pub header: Header,
    /// Its payload; `None` for an acknowledgement.
    pub frame: Option<F>,
}

/// What the receiver must do with a numbered frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Taken {
    /// It is the next one: handle it.
    Fresh,
    /// It is a duplicate: drop it.
    Again,
}

/// The frame was not queued, and the session is unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Full;

/// One class of one peer. `F` is a payload that is cheap to clone.
#[derive(Debug)]
pub struct Session<F, S> {
    /// The version of the link.
    pub version: u16,
    /// Numbered frames that are not acknowledged, in the order of their numbers.
    kept: Ring<Entry<F>, S>,
    /// How many of `kept` were sent on the current socket.
    sent: usize,
    urgent: Ring<Entry<F>, S>,
    bulk: Ring<Entry<F>, S>,
    /// Number of urgent frames in a row that have overtaken a bulk frame.
    overtaken: u32,
    /// The last number that was assigned.
    last: u64,
    /// The last number that was received from the peer.
    taken: u64,
    /// The value of `taken` that the peer was told last, on this socket.
    told: u64,
    untold_frames: u32,
    untold_bytes: usize,
    ack_due: bool,
    /// Whether both Hellos were exchanged on the current socket.
    ready: bool,
    /// Memory of all frames, and of those of unlimited kinds.
    bytes: usize,
    unlimited_bytes: usize,
    /// Payloads of bulk frames.
    bulk_bytes: usize,
}

impl<F: Clone, S: DerefMut<Target = [Option<Entry<F>>]>> Session<F, S> {
    /// A session without frames, whose queues use the given storage.
    pub fn new(kept: S, urgent: S, bulk: S) -> Self {
        Self {
            version: 0,
            kept: Ring::new(kept),
            sent: 0,
            urgent: Ring::new(urgent),
            bulk: Ring::new(bulk),
            overtaken: 0,
            last: 0,
            taken: 0,
            told: 0,
            untold_frames: 0,
            untold_bytes: 0,
            ack_due: false,
            ready: false,
            bytes: 0,
            unlimited_bytes: 0,
            bulk_bytes: 0,
        }
    }

    /// The queue that must grow before another frame of this urgency fits, and the capacity that it needs.
    pub fn need(&self, urgency: Urgency) -> Option<(Queue, usize)> {
        let more = |n: usize| (n.saturating_add(1)).saturating_mul(2).max(16);
        let waiting = self.urgent.len().saturating_add(self.bulk.len());
        let all = self.kept.len().saturating_add(waiting);
        if all >= self.kept.capacity() {
            return Some((Queue::Kept, more(all)));
        }
        let (queue, ring) = match urgency {
            Urgency::Now => (Queue::Urgent, &self.urgent),
            Urgency::Bulk => (Queue::Bulk, &self.bulk),
        };
        (ring.len() >= ring.capacity()).then(|| (queue, more(ring.len())))
    }

    /// Enlarges a queue; returns the storage that is no longer needed.
    pub fn grow(&mut self, queue: Queue, slots: S) -> S {
        match queue {
            Queue::Kept => self.kept.grow(slots),
            Queue::Urgent => self.urgent.grow(slots),
            Queue::Bulk => self.bulk.grow(slots),
        }
    }

    /// Queues a frame.
    ///
    /// # Errors
    /// [`Full`] when a queue must grow first ([`Session::need`]), or when the session holds [`MAX_BYTES`], or
    /// [`MAX_UNLIMITED_BYTES`] of unlimited kinds.
    pub fn queue(
        &mut self,
        kind: Kind,
        bytes: u32,
        urgency: Urgency,
        frame: F,
    ) -> Result<(), Full> {
        let is_full = self.bytes >= MAX_BYTES
            || (kind.is_unlimited() && self.unlimited_bytes >= MAX_UNLIMITED_BYTES);
        if is_full || self.need(urgency).is_some() {
            return Err(Full);
        }
        let entry = Entry {
            seq: 0,
            kind,
            bytes,
            urgency,
            frame,
        };
        let ring = match urgency {
            Urgency::Now => &mut self.urgent,
            Urgency::Bulk => &mut self.bulk,
        };
        let size = entry.size();
        ring.push(entry).map_err(|_| Full)?;
        self.bytes = self.bytes.saturating_add(size);
        if kind.is_unlimited() {
            self.unlimited_bytes = self.unlimited_bytes.saturating_add(size);
        }
        if urgency == Urgency::Bulk {
            self.bulk_bytes = self.bulk_bytes.saturating_add(bytes as usize);
        }
        Ok(())
    }

    /// Bytes of bulk frames that are queued or not acknowledged.
    pub fn bulk_bytes(&self) -> usize {
        self.bulk_bytes
    }

    /// Whether more frames of each kind may be queued, also as bulk.
    pub fn has_room(&self) -> bool {
        self.bulk_bytes < BULK_BYTES
            && self.unlimited_bytes < MAX_UNLIMITED_BYTES
            && self.bytes < MAX_BYTES
    }

    /// Whether [`Session::pick`] returns a frame.
    pub fn has_next(&self) -> bool {
        self.ready
            && (self.sent < self.kept.len()
                || !self.urgent.is_empty()
                || !self.bulk.is_empty()
                || self.ack_due)
    }

    /// Whether the first bulk frame has let enough urgent ones pass. The pages of a process always wait, because the frame
    /// that ends them must be the last one.
    fn is_bulk_due(&self) -> bool {
        let is_pages = |kind| matches!(kind, Kind::Pages | Kind::PageRuns | Kind::PagesEnd);
        self.overtaken >= MAX_OVERTAKEN
            && self.bulk.get(0).is_some_and(|first| !is_pages(first.kind))
    }

    /// Returns the next frame for the socket. First come frames of the last socket that may be lost, then urgent
    /// frames, then bulk frames (see [`MAX_OVERTAKEN`]), then a pure acknowledgement if one is due.
    pub fn pick(&mut self) -> Option<Next<F>> {
        if !self.ready {
            return None;
        }
        if self.sent >= self.kept.len() {
            let waiting = if self.urgent.is_empty() || self.is_bulk_due() {
                self.overtaken = 0;
                &mut self.bulk
            } else {
                self.overtaken = self
                    .overtaken
                    .saturating_add(u32::from(!self.bulk.is_empty()));
                &mut self.urgent
            };
            if let Some(mut entry) = waiting.pop() {
                self.last = self.last.checked_add(1)?;
                entry.seq = self.last;
                // The ring has room: need() counted the waiting frames too.
                self.kept.push(entry).ok()?;
            }
        }
        if let Some(entry) = self.kept.get(self.sent) {
            let header = Header::new(self.version, entry.kind, entry.bytes, entry.seq, self.taken);
            let frame = Some(entry.frame.clone());
            self.sent = self.sent.saturating_add(1);
            self.told();
            return Some(Next { header, frame });
        }
        if self.ack_due {
            self.told();
            return Some(Next {
                header: Header::new(self.version, Kind::Ack, 0, 0, self.taken),
                frame: None,
            });
        }
        None
    }

    fn told(&mut self) {
        self.told = self.taken;
        self.untold_frames = 0;
        self.untold_bytes = 0;
        self.ack_due = false;
    }

    /// Records that a numbered frame has arrived.
    ///
    /// # Errors
    /// [`Error::Sequence`] when a frame before it is missing.
    pub fn take(&mut self, seq: u64, bytes: usize) -> Result<Taken, Error> {
        if !self.ready || seq == 0 {
            return Err(Error::Sequence);
        }
        if seq <= self.taken {
            // The peer does not know yet that the frame has arrived.
            self.ack_due = true;
            return Ok(Taken::Again);
        }
        if seq != self.taken.checked_add(1).ok_or(Error::Sequence)? {
            return Err(Error::Sequence);
        }
        self.taken = seq;
        self.untold_frames = self.untold_frames.saturating_add(1);
        self.untold_bytes = self.untold_bytes.saturating_add(bytes);
        if self.untold_frames >= ACK_FRAMES || self.untold_bytes >= ACK_BYTES {
            self.ack_due = true;
        }
        Ok(Taken::Fresh)
    }

    /// The last number that was received.
    pub fn taken(&self) -> u64 {
        self.taken
    }

    /// Whether an acknowledgement is due.
    pub fn ack_due(&self) -> bool {
        self.ready && self.ack_due
    }

    /// Called when no frames came for a while: acknowledges those that were not acknowledged yet. Returns false if
    /// there are none.
    pub fn quiet(&mut self) -> bool {
        if self.ready && self.told != self.taken {
            self.ack_due = true;
        }
        self.ack_due()
    }

    /// Frees all frames up to `ack`, which the peer has acknowledged.
    ///
    /// # Errors
    /// [`Error::Sequence`] for a number that was never assigned.
    pub fn acked(&mut self, ack: u64) -> Result<(), Error> {
        if ack > self.last {
            return Err(Error::Sequence);
        }
        while self.kept.get(0).is_some_and(|e| e.seq <= ack) {
            if let Some(e) = self.kept.pop() {
                self.sent = self.sent.saturating_sub(1);
                self.freed(&e);
            }
        }
        Ok(())
    }

    fn freed(&mut self, entry: &Entry<F>) {
        self.bytes = self.bytes.saturating_sub(entry.size());
        if entry.kind.is_unlimited() {
            self.unlimited_bytes = self.unlimited_bytes.saturating_sub(entry.size());
        }
        if entry.urgency == Urgency::Bulk {
            self.bulk_bytes = self.bulk_bytes.saturating_sub(entry.bytes as usize);
        }
    }

    /// Handles the peer's Hello on the current socket. `ack` is what [`Life::take_hello`] returned.
    ///
    /// # Errors
    /// The errors of [`Session::acked`].
    pub fn hello_taken(&mut self, ack: u64) -> Result<(), Error> {
        self.acked(ack)?;
        self.sent = 0;
        self.ready = true;
        // It also proves to the peer that its Hello has arrived.
        self.ack_due = true;
        Ok(())
    }

    /// The socket is gone, or was replaced by one on which the Hellos are still to come.
    pub fn detached(&mut self) {
        self.ready = false;
        self.sent = 0;
    }

    /// Ends the session: drops all its frames and starts again with number 1.
    pub fn reset(&mut self) {
        self.kept.clear();
        self.urgent.clear();
        self.bulk.clear();
        self.sent = 0;
        self.last = 0;
        self.taken = 0;
        self.told();
        self.ready = false;
        self.bytes = 0;
        self.unlimited_bytes = 0;
        self.bulk_bytes = 0;
    }
}

/// What follows from a Hello.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Greeting {
    /// The Hello is accepted.
    Meet {
        /// The old session has ended: all classes start again.
        over: bool,
        /// The peer has ended everything that belonged to earlier sessions.
        settled: bool,
        /// The last of this node's numbers that the peer has received, in the session that is valid from now on.
        ack: u64,
    },
    /// The Hello is refused. But the caller must declare its replacement dead ([`Life::declare_dead`]), so that the
    /// next Hello is accepted.
    DeclareDead,
}

/// Number of replaced incarnations of a peer that are remembered, to recognise their late Hellos.
const PAST: usize = 8;
/// How many Hellos of a replaced incarnation are refused while its replacement is silent. After more, it counts as
/// alive.
const REFUSALS: u8 = 3;

/// What this node and one peer know of each other's incarnations and deaths.
#[derive(Debug)]
pub struct Life {
    me: NodeId,
    peer: NodeId,
    incarnation: u64,
    /// Whether there is a session: a Hello was accepted since the last death.
    linked: bool,
    /// The incarnation in the peer's last accepted Hello, 0 if there was none.
    known: u64,
    /// Incarnations before `known`, the latest first; 0 for none.
    past: [u64; PAST],
    /// Number of Hellos from incarnations in `past` since the last one from `known`.
    refusals: u8,
    /// How often `known` has declared this node dead, as its Hello says.
    deaths_heard: u64,
    /// How often this node has declared the peer dead.
    deaths_said: u64,
}

impl Life {
    /// The state before the first Hello of `peer`.
    pub fn new(me: NodeId, peer: NodeId, incarnation: u64) -> Self {
        Self {
            me,
            peer,
            incarnation,
            linked: false,
            known: 0,
            past: [0; PAST],
            refusals: 0,
            deaths_heard: 0,
            deaths_said: 0,
        }
    }

    /// Whether there is a session with the peer.
    pub fn is_linked(&self) -> bool {
        self.linked
    }

    /// The Hello that this node sends on a socket of this class.
    pub fn hello(&self, class: Class) -> Hello {
        Hello {
            node: U16::new(self.me.get()),
            peer: U16::new(self.peer.get()),
            class: U32::new(class as u32),
            incarnation: U64::new(self.incarnation),
            deaths: U64::new(self.deaths_said),
            known_incarnation: U64::new(self.known),
            known_deaths: U64::new(self.deaths_heard),
        }
    }

    /// Evaluates the peer's Hello on a socket of `class`. `ack` is from the header of that frame.
    ///
    /// # Errors
    /// [`Error::Value`] when it is not from the peer, not for this node, or older than what is known.
    pub fn take_hello(&mut self, class: Class, h: &Hello, ack: u64) -> Result<Greeting, Error> {
        let (incarnation, deaths) = (h.incarnation.get(), h.deaths.get());
        let same = incarnation == self.known;
        if h.node.get() != self.peer.get()
            || h.peer.get() != self.me.get()
            || h.class.get() != class as u32
            || incarnation == 0
            || (same && deaths < self.deaths_heard)
        {
            return Err(Error::Value);
        }
        if let Some(p) = self.past.iter_mut().find(|p| **p == incarnation) {
            if self.refusals < REFUSALS {
                self.refusals = self.refusals.saturating_add(1);
                return Err(Error::Value);
            }
            *p = 0;
            self.refusals = 0;
            return Ok(Greeting::DeclareDead);
        }
        let old = same && deaths == self.deaths_heard && self.linked;
        let over = self.linked && !old;
        let knows_us = h.known_incarnation.get() == self.incarnation
            && h.known_deaths.get() == self.deaths_said;
        let settled = knows_us || !same || deaths > self.deaths_heard;
        if !same {
            self.past.rotate_right(1);
            self.past[0] = self.known;
        }
        self.known = incarnation;
        self.deaths_heard = deaths;
        self.linked = true;
        self.refusals = 0;
        Ok(Greeting::Meet {
            over,
            settled,
            ack: if old && knows_us { ack } else { 0 },
        })
    }

    /// Declares the peer dead. Returns false when there was no session with it.
    pub fn declare_dead(&mut self) -> bool {
        let was = self.linked;
        if was {
            self.deaths_said = self.deaths_said.saturating_add(1);
        }
        self.linked = false;
        was
    }
}

#[cfg(test)]
mod tests;
