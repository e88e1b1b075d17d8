// SPDX-License-Identifier: GPL-2.0-only

//! Runs the protocol for the pages of a segment: for page faults, for frames of other nodes, and when programs have had
//! their turn.

mod saving;

use super::count_if;
use super::outbox::Outbox;
use super::payers::Payers;
use super::segment::{segments, Entry, Mount, Phase, Segment, State, MS};
use crate::base::clock::in_ms;
use crate::dsm::page::{Access, Event, Host, Message, Page};
use crate::dsm::wire::{Figures, Pages, Record};
use crate::proto::id::NodeId;
use crate::proto::wire;
use crate::sys::mm::segment::{instruction, Inode, Need};
use crate::sys::prelude::*;
use crate::sys::sync::wait::{Until, Woken};
use crate::sys::sync::work::{self, Thread};
use crate::sys::task::now_ns;
use core::ops::Range;

pub(super) use saving::{begin_save, save_all, sync};

/// How long programs wait for a segment that is stopped. Afterwards they get errors until it runs again.
const STOPPED_NS: u64 = 600_000 * MS;
/// How long a program waits for a page before it has the segment repaired, ms.
const UNANSWERED_MS: u32 = 60_000;
/// How long a page fault waits before it releases the lock of its mapping, ms.
const BRIEF_MS: u32 = 20;
/// How long other nodes wait for a page that a device may write to.
const PINNED_NS: u64 = 5_000 * MS;
/// The shortest and the longest pause before the turns are looked at again, ns.
const LOOK_NS: (u64, u64) = (MS / 20, 2 * MS);
/// In the turns, this stands for the pages that are saved together.
const SAVING: u64 = u64::MAX;

/// One page of this node, as the protocol sees it.
struct OnPage<'a> {
    me: NodeId,
    leader: NodeId,
    inode: &'a Inode,
    payers: &'a Payers,
    outbox: &'a mut Outbox,
    figures: &'a mut Figures,
    index: u64,
    /// The data of the received message; empty for zeros.
    received: &'a [u8],
    /// Whether programs may map a page that arrives without asking.
    offers: bool,
    minds_pins: bool,
    has_arrived: bool,
}

impl Host for OnPage<'_> {
    fn me(&self) -> NodeId {
        self.me
    }

    fn leader(&self) -> NodeId {
        self.leader
    }

    fn send(&mut self, to: NodeId, message: Message) {
        let contents = message
            .has_data()
            .then(|| self.inode.page(self.index))
            .flatten();
        count_if(&mut self.figures.sent, contents.is_some());
        self.outbox.add(to, self.index, message, contents);
    }

    fn restrict(&mut self, to: Access) -> bool {
        let folio = self.inode.page(self.index);
        folio.is_none_or(|folio| folio.restrict(to == Access::Shared, self.minds_pins))
    }

    /// Whoever has asked for the page has allocated it. Only the contents that another node saves may find no memory.
    fn store(&mut self) -> bool {
        count_if(&mut self.figures.received, !self.received.is_empty());
        let Ok(folio) = self.payers.allocate(self.inode, self.index) else {
            return false;
        };
        folio.fill(self.received);
        if self.offers {
            folio.offer();
        }
        true
    }

    fn wake(&mut self) {
        self.has_arrived = true;
    }
}

/// Steps of the protocol under the lock of a segment.
pub(super) struct Steps<'a> {
    segment: &'a Segment,
    state: &'a mut State,
    outbox: Outbox,
    now_ns: u64,
    has_arrived: bool,
    has_failed: bool,
    /// Whether a request waits for the batch. Only then may it be sent in a short round, which waits for all requests.
    is_save_awaited: bool,
}

/// Lets `f` take steps, and sends their messages. If anything goes wrong, a round sorts it out.
pub(super) fn with_steps<R>(
    segment: &Segment,
    state: &mut State,
    f: impl FnOnce(&mut Steps<'_>) -> R,
) -> R {
    let outbox = Outbox::new(Pages {
        segment: segment.id.into(),
        epoch: state.meta.description.epoch,
    });
    let mut steps = Steps {
        segment,
        state,
        outbox,
        now_ns: now_ns(),
        has_arrived: false,
        has_failed: false,
        is_save_awaited: false,
    };
    let result = f(&mut steps);
    if steps.has_arrived {
        segment.changed.ring();
    }
    if !steps.outbox.finish() || steps.has_failed {
        segment.doubt(steps.state);
    }
    result
}

/// The entry of a page, which is added if there is none.
pub(super) fn entry_of(state: &mut State, index: u64) -> Result<&mut Entry> {
    if state.pages.get(&index).is_none() {
        state
            .pages
            .try_create_and_insert(index, Entry::default(), GFP_KERNEL)?;
    }
    state.pages.get_mut(&index).ok_or(ENOMEM)
}

impl Steps<'_> {
    /// The entry of a page. The leader owns those that no node has touched.
    fn entry(&mut self, index: u64) -> Result<&mut Entry> {
        let (me, is_leader) = (self.segment.mount.me, self.state.is_leader());
        let may_be_lost = index < self.state.meta.description.lost_below.get();
        if let Some(parting) = &mut self.state.parting {
            if self
                .state
                .pages
                .get(&index)
                .is_none_or(|e| e.page.is_unknown())
            {
                parting.touch(index);
            }
        }
        let entry = entry_of(self.state, index)?;
        if is_leader && entry.page.is_unknown() {
            entry.page = if may_be_lost {
                Page::lost()
            } else {
                Page::untouched(me)
            };
        }
        Ok(entry)
    }

    fn step(&mut self, index: u64, event: Event, received: &[u8]) {
        let (me, state) = (self.segment.mount.me, &mut *self.state);
        let Some(entry) = state.pages.get_mut(&index).filter(|_| !self.has_failed) else {
            self.has_failed = true;
            return;
        };
        let busy_ns = self.now_ns.saturating_sub(entry.busy_since_ns);
        let is_save = matches!(event, Event::Received(_, Message::Save { .. }));
        let sent = state.figures.sent.get();
        let mut host = OnPage {
            me,
            leader: state.meta.description.leader().unwrap_or(me),
            inode: &self.segment.inode,
            payers: &state.payers,
            outbox: &mut self.outbox,
            figures: &mut state.figures,
            index,
            received,
            // The turn of a program that waits begins with its own page fault.
            offers: state.phase == Phase::Running && !is_save && !entry.habit.is_awaited(),
            minds_pins: entry.busy_since_ns == 0 || busy_ns < PINNED_NS,
            has_arrived: false,
        };
        let was_requested = entry.page.is_requested();
        self.has_failed = entry.page.step(event, &mut host).is_err();
        state.requested = state
            .requested
            .saturating_add(entry.page.is_requested().into())
            .saturating_sub(was_requested.into());
        if host.has_arrived {
            entry.habit.arrive(self.now_ns);
            self.has_arrived = true;
        }
        let sent = state.figures.sent.get().saturating_sub(sent);
        state.lately_sent = state.lately_sent.saturating_add(sent);
    }

    /// Gives other nodes what they wait for, if programs have had their turn. Otherwise returns how long that will take.
    fn serve(&mut self, index: u64) -> Option<u64> {
        let entry = self
            .state
            .pages
            .get(&index)
            .filter(|e| e.page.is_demanded())?;
        if let left_ns @ 1.. = entry.habit.held_for_ns(self.now_ns) {
            return Some(left_ns);
        }
        if entry.page.is_unsaved() {
            self.state.saving.batch.add(index);
            self.is_save_awaited = true;
            self.save_soon();
            self.is_save_awaited = false;
            return Some(LOOK_NS.1);
        }
        self.step(index, Event::Serve, &[]);
        let is_busy = self.state.pages.get(&index)?.page.is_demanded();
        self.note_busy(index, is_busy)
    }

    /// Notes whether a page could not be taken from programs. If so, returns for how long that has been the case.
    fn note_busy(&mut self, index: u64, is_busy: bool) -> Option<u64> {
        let entry = self.state.pages.get_mut(&index)?;
        if !is_busy {
            entry.busy_since_ns = 0;
            return None;
        }
        if entry.busy_since_ns == 0 {
            entry.busy_since_ns = self.now_ns;
        }
        Some(self.now_ns.saturating_sub(entry.busy_since_ns))
    }

    /// Like [`Steps::serve`], but what has to wait is left to [`end_turns`].
    fn serve_soon(&mut self, index: u64) {
        let waiting = self.serve(index).and_then(|_| self.state.pages.get(&index));
        if waiting.is_some_and(|entry| !entry.is_in_turns) && self.add_turn(index) {
            if let Some(entry) = self.state.pages.get_mut(&index) {
                entry.is_in_turns = true;
            }
        }
    }

    /// Has [`end_turns`] look at a page. Returns whether there was memory for that.
    fn add_turn(&mut self, index: u64) -> bool {
        let mount = &self.segment.mount;
        let add = |segment| mount.turns.lock().push((segment, index), GFP_KERNEL).ok();
        let is_added = self.segment.shared().and_then(add).is_some();
        self.has_failed |= !is_added;
        mount.new_turns.ring();
        is_added
    }

    /// Asks for a page that nobody waits for, and for which the caller has allocated memory.
    pub(super) fn fetch(&mut self, index: u64, access: Access) {
        if self.entry(index).is_ok() {
            self.step(index, Event::Need(access), &[]);
        }
    }

    /// Whether programs have this access to a page. If not, it is requested, and the error is `EAGAIN`.
    fn obtain(&mut self, index: u64, access: Access) -> Result {
        let now_ns = self.now_ns;
        let entry = self.entry(index)?;
        if entry.page.is_lost() {
            return Err(EIO);
        }
        let has = entry.page.access();
        if has >= access {
            return Ok(());
        }
        entry.habit.wait(now_ns);
        if !entry.page.is_requested() {
            let wanted = entry.habit.ask(access, has, now_ns);
            entry.waits = entry.waits.saturating_add(1);
            count_if(&mut self.state.figures.faults, true);
            self.step(index, Event::Need(wanted), &[]);
        }
        // An owner whose sharers have left needs no message.
        let has = self.state.pages.get(&index).map(|e| e.page.access());
        if has >= Some(access) {
            Ok(())
        } else {
            Err(EAGAIN)
        }
    }
}

fn access_for(need: Need) -> Access {
    match need.writes {
        true => Access::Modified,
        false => Access::Shared,
    }
}

/// Whether programs have a page as they need it. If not, it is requested, and the error is `EAGAIN`.
///
/// # Errors
/// `ENXIO` behind the end; `EIO` when it is lost; `ENOMEM`.
pub(super) fn obtain(segment: &Segment, state: &mut State, index: u64, need: Need) -> Result {
    match state.phase {
        Phase::Running => {}
        Phase::Gone => return Err(EIO),
        _ if now_ns().saturating_sub(state.stopped_ns) > STOPPED_NS => return Err(EIO),
        _ => return Err(EAGAIN),
    }
    if !need.may_extend && index >= state.meta.description.attributes.pages() {
        return Err(ENXIO);
    }
    let access = access_for(need);
    if need.writes && state.has_two_copies() {
        return with_steps(segment, state, |steps| {
            steps.obtain(index, access)?;
            steps.admit_write(index)
        });
    }
    // Most page faults end here, without a step of the protocol.
    match state.pages.get(&index) {
        Some(entry) if entry.page.access() >= access => return Ok(()),
        None if state.is_leader() && index >= state.meta.description.lost_below.get() => {
            if let Some(parting) = &mut state.parting {
                parting.touch(index);
            }
            let entry = Entry {
                page: Page::untouched(segment.mount.me),
                ..Entry::default()
            };
            return state
                .pages
                .try_create_and_insert(index, entry, GFP_KERNEL)
                .map(drop);
        }
        _ => {}
    }
    with_steps(segment, state, |steps| steps.obtain(index, access))
}

/// Like [`obtain`], for a program that is about to use the page. The caller holds its lock. Returns whether it is time for
/// [`read_ahead`].
pub(super) fn try_page(segment: &Segment, index: u64, need: Need) -> Result<bool> {
    let mut state = segment.state.lock();
    let obtained = obtain(segment, &mut state, index, need);
    if state.others().is_empty() {
        return obtained.map(|()| false);
    }
    let (state, access, by) = (&mut *state, access_for(need), instruction());
    if obtained == Err(EAGAIN) {
        let lower = state.straddles.wait(by, index);
        if let Some(entry) = lower.and_then(|lower| state.pages.get_mut(&lower)) {
            entry.habit.keep(now_ns());
        }
    }
    obtained?;
    let now_ns = now_ns();
    let turn_ns = state.pages.get_mut(&index).map_or(0, |entry| {
        entry.habit.touch(access, now_ns);
        entry.habit.held_for_ns(now_ns)
    });
    let lower = state.straddles.get(by, index);
    if let Some(entry) = lower.and_then(|lower| state.pages.get_mut(&lower)) {
        entry.habit.end_keeping(turn_ns, now_ns);
    }
    Ok(state.streams.touch(index, access))
}

/// Asks for the pages that a program will need after this one. `extent` finds the next ones that are worth it.
pub(super) fn read_ahead(
    segment: &Segment,
    index: u64,
    need: Need,
    extent: impl Fn(u64) -> Range<u64>,
) {
    let (mut state, access) = (segment.state.lock(), access_for(need));
    let Some(due) = state.streams.take_due(index, access) else {
        return;
    };
    let end = due.end.min(state.meta.description.attributes.pages());
    let is_missing = |i: &u64| match state
        .pages
        .get(i)
        .map(|e| &e.page)
        .filter(|p| !p.is_unknown())
    {
        Some(page) => page.access() < access && !page.is_requested() && !page.is_lost(),
        None => !state.is_leader(),
    };
    let mut next = (due.start..end).find(is_missing).unwrap_or(end);
    drop(state);
    while next < end {
        let pages = extent(next);
        next = pages.end.min(end);
        fetch_all(segment, pages.start..next, access);
    }
}

/// Asks for pages that nobody waits for yet, as far as there is memory for them. Returns whether there was for all.
pub(super) fn fetch_all(
    segment: &Segment,
    pages: impl Iterator<Item = u64> + Clone,
    access: Access,
) -> bool {
    let has_memory = |index: &u64| segment.inode.allocate(*index).is_ok();
    let count = pages.clone().take_while(has_memory).count();
    let mut state = segment.state.lock();
    if state.phase == Phase::Running {
        with_steps(segment, &mut state, |steps| {
            pages
                .clone()
                .take(count)
                .for_each(|index| steps.fetch(index, access));
        });
    }
    count == pages.count()
}

/// Waits until it is worth calling [`try_page`] again; only briefly if the caller holds a lock.
///
/// # Errors
/// `EINTR`; `ETIMEDOUT` when a brief wait is over.
pub(super) fn wait(segment: &Segment, index: u64, need: Need, until: Until) -> Result {
    let end_ns = (until == Until::KillHoldingLock).then(|| in_ms(BRIEF_MS));
    loop {
        let seen = segment.changed.rings();
        if obtain(segment, &mut segment.state.lock(), index, need) != Err(EAGAIN) {
            return Ok(());
        }
        let left_ms = end_ns.map(|end_ns| (end_ns.saturating_sub(now_ns()) / MS) as u32);
        match segment
            .changed
            .wait(seen, until, left_ms.unwrap_or(UNANSWERED_MS))
        {
            _ if left_ms == Some(0) => return Err(ETIMEDOUT),
            Woken::Timeout if left_ms.is_some() => {}
            Woken::Ready => {}
            Woken::Signal => return Err(EINTR),
            Woken::Timeout => segment.doubt(&mut segment.state.lock()),
        }
    }
}

/// Handles messages of another member.
pub(super) fn frame(peer: NodeId, payload: &[u8]) -> Result {
    let (head, mut rest) = wire::split::<Pages>(payload)?;
    let Some(segment) = segments::get(head.segment.get()) else {
        return Ok(());
    };
    let mut state = segment.state.lock();
    let is_current = head.epoch == state.meta.description.epoch && state.others().has(peer);
    if !is_current
        || !matches!(
            state.phase,
            Phase::Running | Phase::Paused | Phase::Installed
        )
    {
        return Ok(());
    }
    with_steps(&segment, &mut state, |steps| {
        steps.has_failed = steps.prepare_for_batch(rest).is_err();
        while !rest.is_empty() && !steps.has_failed {
            let taken = Record::take(&mut rest).map_err(Error::from);
            let r = taken.and_then(|r| steps.entry(r.page).map(|_| r));
            let r = r.inspect_err(|_| steps.has_failed = true)?;
            steps.step(
                r.page,
                Event::Received(peer, r.message),
                r.data.unwrap_or_default(),
            );
            if matches!(r.message, Message::Saved { .. }) && !steps.has_failed {
                steps.confirm(peer, r.page);
            }
            steps.serve_soon(r.page);
        }
        match steps.has_failed {
            true => Err(EPROTO),
            false => Ok(()),
        }
    })
}

/// Passes a page on if programs have had their turn. Otherwise returns how long that will take.
fn end_turn(segment: &Segment, index: u64) -> Option<u64> {
    let mut state = segment.state.lock();
    if index == SAVING {
        let left_ns = with_steps(segment, &mut state, |steps| steps.save());
        state.saving.is_in_turns = left_ns.is_some();
        return left_ns;
    }
    let left_ns = match state.phase {
        Phase::Running | Phase::Paused | Phase::Installed => {
            with_steps(segment, &mut state, |steps| steps.serve(index))
        }
        _ => None,
    };
    state.pages.get_mut(&index)?.is_in_turns = left_ns.is_some();
    left_ns
}

/// The thread that passes pages on when programs have had their turn.
pub(super) fn end_turns(mount: &Mount) {
    let mut mine = KVVec::new();
    while !Thread::should_stop() {
        let seen = mount.new_turns.rings();
        let has_all = {
            let mut new = mount.turns.lock();
            if mine.reserve(new.len(), GFP_KERNEL).is_ok() {
                new.drain_all()
                    .for_each(|turn| drop(mine.push_within_capacity(turn)));
            }
            new.is_empty()
        };
        let mut pause_ns = LOOK_NS.1;
        mine.retain(|(segment, index)| {
            let left_ns = end_turn(segment, *index);
            left_ns
                .inspect(|left_ns| pause_ns = pause_ns.min(*left_ns))
                .is_some()
        });
        if mine.is_empty() && has_all {
            mount.new_turns.wait(seen, Until::Signal, u32::MAX);
        } else {
            work::sleep_us((pause_ns.max(LOOK_NS.0) / 1000) as u32);
        }
    }
}
