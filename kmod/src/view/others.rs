// SPDX-License-Identifier: GPL-2.0-only

//! The records of other nodes' processes, and the requests that keep them up to date.
//!
//! Other nodes are asked only when somebody reads the records. A reader that finds records older than a second asks all
//! nodes at once, and waits for their answers. A node that did not answer in time is not waited for until it has
//! answered.

use super::inbox::{Arrived, Inbox};
use super::wanted::Wanted;
use crate::link;
use crate::proto::id::{NodeId, MAX_NODE};
use crate::proto::share::Budget;
use crate::proto::view::{machine, name, part, Ask, Hiding, Lengths, Part, Record};
use crate::proto::wire::{self, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::sync::slot::Slot;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::{Until, WaitQueue};
use crate::sys::sync::work;
use crate::sys::task::now_ns;
use core::sync::atomic::{AtomicU64, Ordering};
use kernel::sync::{new_spinlock, Arc, SpinLock};
use zerocopy::little_endian::{U32, U64};

table! {
    /// Records of tasks by process, thread and the node that has sent the record; see [`key`].
    known: Known
}

/// Maximum age of records that are shown, ns.
const FRESH_NS: u64 = 1_000_000_000;
/// How long one reader waits for the answers of all nodes, ms.
const WAIT_MS: u32 = 1_000;
/// A request that was not answered for this time is repeated, ns. The node may have had no memory, or may have been
/// answering the last request.
const AGAIN_NS: u64 = 3_000_000_000;
/// The memory for records of other nodes.
const MEMORY: Budget = Budget {
    all: 256 << 20,
    each: 128 << 20,
    assured: 4 << 20,
};
const NODES: usize = MAX_NODE as usize + 1;

/// A record about a task, from another node.
pub struct Known {
    /// The node that has sent it.
    pub node: NodeId,
    /// The record; its start time is on this node's clock.
    pub record: Record,
    /// The lengths of its strings.
    pub lengths: Lengths,
    /// Its strings.
    pub strings: KVec<u8>,
}

impl Known {
    /// Its approximate size.
    fn bytes(&self) -> usize {
        self.strings
            .len()
            .saturating_add(const { size_of::<Self>() + 128 })
    }
}

/// The state of the records of one node.
#[derive(Clone, Copy)]
struct Source {
    /// The collection that is here, 0 for none.
    have: u64,
    /// Whether one is arriving from its start. Without any, the rest of an earlier one is of no use.
    has_start: bool,
    /// When that collection was complete; 0 if never.
    came_ns: u64,
    /// When the last request was sent; 0 if it was answered.
    asked_ns: u64,
    /// Whether it did not answer in time.
    silent: bool,
    /// Size of the records that are kept of it.
    bytes: usize,
    /// Whether some of them are without their strings.
    is_cut: bool,
    /// How much later than this node it was booted, ns.
    later_ns: i64,
}

const NOBODY: Source = Source {
    have: 0,
    has_start: false,
    came_ns: 0,
    asked_ns: 0,
    silent: false,
    bytes: 0,
    is_cut: false,
    later_ns: 0,
};

#[pin_data]
struct Others {
    #[pin]
    state: SpinLock<State>,
    #[pin]
    answered: WaitQueue,
    /// What has arrived from each node and is not in the table yet.
    inboxes: KVec<Arc<Inbox>>,
}

struct State {
    sources: [Source; NODES],
    /// When the last records became outdated.
    outdated_ns: u64,
    wanted: Wanted,
    /// The last files of each machine, which are added up.
    machines: [Option<Arc<KVec<u8>>>; NODES],
}

static OTHERS: Slot<Others> = Slot::new();

/// What each node hides from its users: `hidepid` in the upper half, `gid` in the lower one. Readers need it for every
/// process, so it has no lock.
static HIDING: [AtomicU64; NODES] = [const { AtomicU64::new(0) }; NODES];

/// What a node hides from its users, and must not be shown here either. Does not sleep.
pub(super) fn hiding(node: NodeId) -> Hiding {
    let place = HIDING.get(usize::from(node.get()));
    let both = place.map_or(0, |h| h.load(Ordering::Relaxed));
    Hiding {
        hidepid: U32::new((both >> 32) as u32),
        gid: U32::new(both as u32),
    }
}

/// Handles answers until it is dropped.
pub(super) struct Service(());

impl Service {
    pub(super) fn new() -> Result<Self> {
        let mut inboxes = KVec::with_capacity(NODES, GFP_KERNEL)?;
        for _ in 0..NODES {
            inboxes.push(Inbox::new()?, GFP_KERNEL)?;
        }
        OTHERS.put(Arc::pin_init(
            pin_init!(Others {
                state <- new_spinlock!(State {
                    sources: [NOBODY; NODES],
                    outdated_ns: 0,
                    wanted: Wanted::default(),
                    machines: [const { None }; NODES],
                }),
                answered <- WaitQueue::new(),
                inboxes,
            }),
            GFP_KERNEL,
        )?)?;
        Ok(Self(()))
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        drop(OTHERS.take());
        for n in 1..=MAX_NODE {
            if let Some(node) = NodeId::new(n) {
                drop_all(node);
            }
        }
    }
}

/// The key of the record that `node` has sent about a task.
pub(super) fn key(pid: u32, tid: u32, node: NodeId) -> u64 {
    name(pid, tid) << 5 | u64::from(node.get())
}

/// The first key of records about this task.
pub(super) fn first_key(pid: u32, tid: u32) -> u64 {
    name(pid, tid) << 5
}

impl State {
    fn source(&mut self, node: NodeId) -> Option<&mut Source> {
        self.sources.get_mut(usize::from(node.get()))
    }

    /// Whether no answer is awaited any more.
    fn all_answered(&self) -> bool {
        self.sources.iter().all(|s| s.asked_ns == 0 || s.silent)
    }

    /// Whether a node was asked before the last records became outdated, and has answered since.
    fn has_outdated(&self) -> bool {
        let answered = |s: &Source| s.have != 0 && s.asked_ns == 0;
        self.sources.iter().any(|s| answered(s) && s.came_ns == 0)
    }

    /// How much of its memory a node uses with so many bytes of records, in percent.
    fn used(&self, peer: NodeId, bytes: usize) -> usize {
        let others = self.sources.iter().enumerate();
        let others = others.filter(|(n, _)| *n != usize::from(peer.get()));
        MEMORY.used(bytes, others.map(|(_, s)| s.bytes).sum())
    }
}

/// Asks the nodes whose records are old, and waits for their answers. The kinds of records in `wanted` are sent besides
/// processes from now on, and are here when this returns.
pub fn refresh(wanted: u32) {
    let Some(o) = OTHERS.get() else { return };
    let new = o.state.lock().wanted.want(wanted, now_ns());
    if new {
        // A node that was asked a moment ago, for another reader, was not asked for these kinds.
        o.refresh(0);
    }
    o.refresh(if new { 0 } else { FRESH_NS });
}

/// Processes on other nodes were changed, so the next reader must get new records. Does not sleep.
pub(super) fn outdate() {
    let Some(o) = OTHERS.get() else { return };
    let mut state = o.state.lock();
    state.outdated_ns = now_ns();
    for s in &mut state.sources {
        s.came_ns = 0;
    }
}

/// Like [`refresh`], for readers of a single file, who may see somewhat older records.
pub(super) fn refresh_old() {
    if let Some(o) = OTHERS.get() {
        o.refresh(2 * FRESH_NS);
    }
}

impl Others {
    fn refresh(&self, fresh_ns: u64) {
        let now = now_ns();
        self.refresh_at(now, fresh_ns);
        let is_outdated = {
            let s = self.state.lock();
            s.outdated_ns <= now && s.has_outdated()
        };
        if is_outdated {
            self.refresh_at(now, fresh_ns);
        }
    }

    fn refresh_at(&self, now: u64, fresh_ns: u64) {
        let mut asked = false;
        for n in 1..=MAX_NODE {
            let Some(peer) = NodeId::new(n).filter(|&p| Some(p) != link::me()) else {
                continue;
            };
            asked |= self.ask(peer, now, fresh_ns);
        }
        if !asked && self.state.lock().all_answered() {
            return;
        }
        self.answered
            .wait(Until::Signal, WAIT_MS, || self.state.lock().all_answered());
        let mut s = self.state.lock();
        for s in &mut s.sources {
            // Other readers may have asked later, and wait themselves.
            s.silent |= s.asked_ns != 0 && s.asked_ns <= now;
        }
    }

    /// Asks a node if it is linked and its records are old. Returns whether an answer will come.
    fn ask(&self, peer: NodeId, now: u64, fresh_ns: u64) -> bool {
        let ask = {
            let mut state = self.state.lock();
            let wanted = state.wanted.kinds(now);
            let Some(s) = state.source(peer) else {
                return false;
            };
            let old = s.came_ns == 0 || now.saturating_sub(s.came_ns) >= fresh_ns;
            let is_asked = s.asked_ns != 0 && now.saturating_sub(s.asked_ns) < AGAIN_NS;
            if !old || is_asked {
                return false;
            }
            s.asked_ns = now;
            Ask {
                have: U64::new(s.have),
                wanted: U32::new(wanted),
                reserved: U32::new(0),
            }
        };
        let r = if link::is_up(peer) {
            link::say(peer, Class::Control, Kind::ViewAsk, wire::bytes(&ask))
        } else {
            Err(ENOTCONN)
        };
        if r.is_err() {
            if let Some(s) = self.state.lock().source(peer) {
                s.asked_ns = 0;
            }
        }
        r.is_ok()
    }
}

/// Handles processes that another node has sent: has a job put them into the table, because that can take long.
///
/// # Errors
/// `ENOBUFS` when it sends them too fast; `ENOMEM`.
pub(super) fn told(peer: NodeId, part: KVVec<u8>) -> Result {
    let Some(o) = OTHERS.get() else { return Ok(()) };
    if !o.is_asked(peer) {
        return Ok(());
    }
    let inbox = o.inboxes.get(usize::from(peer.get()));
    let inbox = inbox.ok_or(EINVAL)?.clone();
    let told = inbox.add(part).and_then(|needs_job| {
        if !needs_job {
            return Ok(());
        }
        let (o, i) = (o.clone(), inbox.clone());
        work::spawn(move || i.take_all(|arrived| o.take_or_forget(peer, &arrived)))
            .inspect_err(|_| inbox.has_no_job())
    });
    if told.is_err() {
        forget(peer);
    }
    told
}

/// Removes the records of a node, also those that have just arrived.
pub(super) fn forget(peer: NodeId) {
    let Some(o) = OTHERS.get() else { return };
    if let Some(inbox) = o.inboxes.get(usize::from(peer.get())) {
        inbox.clear(|| o.forget(peer));
    }
}

/// Handles the files of another machine.
///
/// # Errors
/// `EMSGSIZE` for an invalid frame; `ENOMEM`.
pub(super) fn machine_told(peer: NodeId, payload: &[u8]) -> Result {
    let Some(o) = OTHERS.get() else { return Ok(()) };
    machine(payload)?;
    let mut text = KVec::new();
    text.extend_from_slice(payload, GFP_KERNEL)?;
    let text = Arc::new(text, GFP_KERNEL)?;
    let old = {
        let mut s = o.state.lock();
        let place = s.machines.get_mut(usize::from(peer.get()));
        place.and_then(|p| p.replace(text))
    };
    drop(old);
    Ok(())
}

/// The files of the other machines.
pub(super) fn machines() -> Result<KVec<Arc<KVec<u8>>>> {
    let mut all = KVec::with_capacity(NODES, GFP_KERNEL)?;
    if let Some(o) = OTHERS.get() {
        for m in o.state.lock().machines.iter().flatten() {
            all.push(m.clone(), GFP_ATOMIC)?;
        }
    }
    Ok(all)
}

fn drop_all(peer: NodeId) {
    for (key, word) in known::all() {
        if word.node == peer {
            known::remove(key);
        }
    }
}

impl Others {
    /// Whether an answer of this node is awaited. Records without a request may be of any age.
    fn is_asked(&self, peer: NodeId) -> bool {
        let mut state = self.state.lock();
        state.source(peer).is_some_and(|s| s.asked_ns != 0)
    }

    /// Removes the records of a node that are in the table.
    fn forget(&self, peer: NodeId) {
        drop_all(peer);
        let machine = {
            let mut state = self.state.lock();
            if let Some(s) = state.source(peer) {
                *s = NOBODY;
            }
            let place = state.machines.get_mut(usize::from(peer.get()));
            place.and_then(Option::take)
        };
        drop(machine);
        self.answered.wake();
    }

    fn take_or_forget(&self, peer: NodeId, arrived: &Arrived) {
        if let Err(e) = self.take(peer, arrived) {
            pr_warn!("cannot take in the processes of {}: {:?}\n", peer, e);
            // An incomplete update would stay wrong forever. Without its records, the node sends all of them the next time.
            self.forget(peer);
        }
    }

    /// Puts processes that another node has sent into the table.
    ///
    /// # Errors
    /// `EINVAL`, `EMSGSIZE` for an invalid frame; `ENOMEM`.
    fn take(&self, peer: NodeId, arrived: &Arrived) -> Result {
        let me = link::me().ok_or(ENXIO)?;
        let (head, gone, entries) = part(&arrived.part)?;
        if !self.is_asked(peer) {
            return Ok(());
        }
        if let Some(place) = HIDING.get(usize::from(peer.get())) {
            let Hiding { hidepid, gid } = head.hiding;
            let both = u64::from(hidepid.get()) << 32 | u64::from(gid.get());
            place.store(both, Ordering::Relaxed);
        }
        let flags = head.flags.get();
        if flags & Part::FIRST != 0 {
            drop_all(peer);
            let later_ns = super::booted_later(head.booted_ns.get());
            if let Some(s) = self.state.lock().source(peer) {
                s.bytes = 0;
                s.later_ns = later_ns;
                s.has_start = true;
            }
        }
        let (mut bytes, later_ns) = {
            let mut state = self.state.lock();
            let s = state.source(peer).ok_or(EINVAL)?;
            if s.have == 0 && !s.has_start {
                return Ok(());
            }
            (s.bytes, s.later_ns)
        };
        let forget = |key: u64, bytes: &mut usize| {
            let old = known::remove(key).map_or(0, |word| word.bytes());
            *bytes = bytes.saturating_sub(old);
        };
        for name in gone {
            let key = name.get().wrapping_shl(5) | u64::from(peer.get());
            forget(key, &mut bytes);
        }
        let mut is_cut = false;
        for entry in entries {
            let entry = entry?;
            let mut word = KBox::new(entry.record, GFP_KERNEL)?;
            if !is_plausible(peer, me, &word) {
                return Err(EINVAL);
            }
            // It is negative for a process that is older than the machine.
            word.started_ns = word.started_ns.wrapping_add_signed(later_ns);
            relate_here(me, &mut word);
            // A user can fill this node's memory with long arguments, but must not hide the processes of a node.
            let (lengths, kept) = if self.state.lock().used(peer, bytes) < 50 {
                (entry.lengths, entry.strings)
            } else {
                is_cut = true;
                (Lengths::default(), &[][..])
            };
            let mut strings = KVec::with_capacity(kept.len(), GFP_KERNEL)?;
            strings.extend_from_slice(kept, GFP_KERNEL)?;
            let key = key(word.tgid, word.tid, peer);
            let word = Arc::new(
                Known {
                    node: peer,
                    record: *word,
                    lengths,
                    strings,
                },
                GFP_KERNEL,
            )?;
            forget(key, &mut bytes);
            let with_it = bytes.saturating_add(word.bytes());
            if self.state.lock().used(peer, with_it) > 100 {
                // A part of its processes is better than none.
                is_cut = true;
                continue;
            }
            bytes = with_it;
            known::insert(key, word)?;
        }
        let last = flags & Part::LAST != 0;
        let mut state = self.state.lock();
        let (has_room, outdated_ns) = (state.used(peer, bytes) < 25, state.outdated_ns);
        if let Some(s) = state.source(peer) {
            s.bytes = bytes;
            s.is_cut |= is_cut;
            if last {
                // When there is room again, the node sends everything once more, with all strings.
                let complete = s.is_cut && has_room;
                s.is_cut &= !complete;
                s.have = if complete { 0 } else { head.serial.get() };
                // The node may have collected them before they became outdated.
                let is_fresh = s.asked_ns >= outdated_ns;
                s.came_ns = if is_fresh { arrived.at_ns } else { 0 };
                s.asked_ns = 0;
                s.has_start = false;
                s.silent = false;
            }
        }
        drop(state);
        if last {
            self.answered.wake();
        }
        Ok(())
    }
}

/// Whether a node may send this record. It may report only its own processes, and those that it hosts for other nodes.
/// Whether it really hosts such a process is up to the home.
fn is_plausible(peer: NodeId, me: NodeId, r: &Record) -> bool {
    let own = |nr| NodeId::of_pid(nr) == Some(peer);
    let numbers = [r.tid, r.tgid];
    let guest = NodeId::of_pid(r.tgid).is_some_and(|home| home != peer);
    numbers.iter().all(|&nr| NodeId::of_pid(nr).is_some())
        && (own(r.tgid) || guest)
        && (r.host == 0 || own(r.tgid))
        && me != peer
}

/// Converts PIDs to those on this node. Its processes from before the module was loaded have other PIDs on other nodes.
fn relate_here(me: NodeId, r: &mut Record) {
    for nr in [&mut r.ppid, &mut r.pgrp, &mut r.session, &mut r.tracer] {
        *nr = me.known_here(*nr);
    }
}
