// SPDX-License-Identifier: GPL-2.0-only

//! Futexes in segments: wake-ups for other nodes, and robust mutexes whose owners have died with their nodes.
//! [`waiters`] knows the threads of this node that wait.

use super::calls::{self, Data};
use super::pages;
use super::segment::{segments, Phase, Segment, MOUNT};
use super::waiters;
use crate::base::bytes::joined;
use crate::dsm::futex::{FutexOrder, Word};
use crate::dsm::nodes::Nodes;
use crate::dsm::wire::{Call, Op, Wake};
use crate::link;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::mm::segment::Need;
use crate::sys::mm::PAGE64;
use crate::sys::prelude::*;
use crate::sys::probe::futex::{ANY, FUTEX_OWNER_DIED, FUTEX_TID_MASK as OWNER, FUTEX_WAITERS};
use crate::sys::sync::wait::Until;
use crate::sys::task::{thread_ending, Ending};
use core::ops::Sub;
use core::sync::atomic::Ordering::SeqCst;
use kernel::sync::atomic::Release;
use zerocopy::little_endian::U32;

/// How long to wait for the page of a robust mutex, ms.
const PAGE_MS: u32 = 200;

/// No cluster has so many threads. So all members can get an order for that many at the same time.
const ALL_THREADS: u32 = 1 << 30;

/// Carries out what the kernel has left of an order after `done` threads: on this node, and then on one member after the other.
/// Returns the number of all threads.
pub(super) fn carry_out(order: &FutexOrder, done: u32) -> u32 {
    let mut left = *order;
    left.count_off(done);
    left.count_off(waiters::carry_out(&left));
    if let Some(segment) = segments::get(order.from.segment.get()).filter(|_| left.left() != 0) {
        let mut unreached = segment.state.lock().others();
        let mut next: Nodes = unreached.iter().filter(|n| calls::was_linked(*n)).collect();
        while let Some(node) = next
            .next_after(segment.mount.me)
            .filter(|_| left.left() != 0)
        {
            let asked = if left.wakes.get() >= ALL_THREADS {
                next
            } else {
                Nodes::of(node)
            };
            let (call, sent) = (calls::call(Op::Futex, segment.id), left);
            next = next.sub(asked);
            let _ = calls::ask_all(asked, &call, wire::bytes(&sent), |node, answer| {
                left.count_off(wire::split::<U32>(&answer?)?.0.get());
                unreached = unreached.without(node);
                Ok(None::<()>)
            });
        }
        if left.left() != 0 {
            tell(&segment, unreached, &left);
        }
    }
    order.left().saturating_sub(left.left())
}

/// Carries out the order of another node.
pub(super) fn answer(data: &[u8]) -> Result<Data> {
    let mut order = *wire::split::<FutexOrder>(data)?.0;
    // Only members hear of wake-ups.
    if !segments::get(order.to.segment.get()).is_some_and(|to| to.state.lock().is_member()) {
        order.to.segment.set(0);
    }
    joined(&[&waiters::carry_out(&order).to_le_bytes()])
}

/// Has the other members carry out an order to wake. Does not wait for them.
pub(super) fn wake_others(order: &FutexOrder) {
    if let Some(segment) = segments::get(order.from.segment.get()) {
        let others = segment.state.lock().others();
        tell(&segment, others, order);
    }
}

/// Has each of these nodes wake as many threads as the order is meant for. Together that may be more, but programs have to expect that.
fn tell(segment: &Segment, nodes: Nodes, order: &FutexOrder) {
    let wake = Wake {
        segment: order.from.segment,
        offset: order.from.offset,
        count: order.left().into(),
        bitset: order.bitset,
    };
    for node in nodes.iter() {
        let say = || link::say(node, Class::Memory, Kind::SegmentWake, wire::bytes(&wake));
        if say()
            .or_else(|_| link::wait_room(node, Class::Memory).and_then(|()| say()))
            .is_err()
        {
            // After a round, all threads that wait read their words again.
            segment.doubt(&mut segment.state.lock());
        }
    }
}

/// A wake-up could not even be noted. Does not sleep.
pub(super) fn wake_missed() {
    if let Some(mount) = MOUNT.get() {
        mount.has_missed_wake.store(true, Release);
        mount.upkeep.ring();
    }
}

/// Handles the wake-up of another node.
pub(super) fn frame(payload: &[u8]) -> Result {
    let (w, _) = wire::split::<Wake>(payload)?;
    let (segment, offset) = (w.segment, w.offset);
    let order = FutexOrder::to_wake(Word { segment, offset }, w.count.get(), w.bitset.get());
    waiters::carry_out(&order);
    Ok(())
}

/// Replaces the word at this offset, if `f` returns a new value for it. Returns the old one.
fn update_word(segment: &Segment, offset: u64, f: impl Fn(u32) -> Option<u32>) -> Result<u32> {
    let index = offset / PAGE64;
    // A reference during the wait would count as a pin.
    segment.inode.allocate(index)?;
    loop {
        let seen = segment.changed.rings();
        // The page cannot leave while this lock is held.
        let mut state = segment.state.lock();
        match pages::obtain(segment, &mut state, index, Need::WRITE) {
            Ok(()) => {
                let folio = segment.inode.page(index).ok_or(EAGAIN)?;
                return Ok(folio
                    .word(offset)
                    .fetch_update(SeqCst, SeqCst, f)
                    .unwrap_or_else(|old| old));
            }
            Err(e) if e == EAGAIN && state.phase == Phase::Running => drop(state),
            Err(e) => return Err(e),
        }
        segment.changed.wait(seen, Until::Signal, PAGE_MS);
        if segment.changed.rings() == seen {
            return Err(EAGAIN);
        }
    }
}

/// Whether a thread runs on this node or on one of these. A thread that moves exists on its target before it ends at its
/// source, so it cannot be missed twice.
fn lives(tid: u32, nodes: Nodes) -> Result<bool> {
    let call = Call {
        first: u64::from(tid).into(),
        ..calls::call(Op::Lives, 0)
    };
    for _ in 0..2 {
        let elsewhere = calls::ask_all(nodes, &call, &[], |_, answer| match answer {
            Err(e) if e == ENOENT => Ok(None),
            answer => answer.map(Some),
        })?;
        if elsewhere.is_some() || thread_ending(tid) != Ending::Over {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Does what the kernel of a dead node would have done when its threads ended, for the mutexes that somebody waits for.
pub(super) fn release_orphans(segment: &Segment) {
    let mut next = Some(0);
    while let Some(mutex) = next.and_then(|from| waiters::next_robust_mutex(segment.id, from)) {
        let offset = mutex.offset.get();
        next = offset.checked_add(1);
        let owner = update_word(segment, offset, |_| None).map_or(0, |word| word & OWNER);
        // Its owner has the segment mapped, so it runs on a member.
        let others = segment.state.lock().others();
        if owner == 0
            || lives(owner, others) != Ok(false)
            || segment.state.lock().others() != others
        {
            continue;
        }
        let orphaned =
            |w: u32| (w & OWNER == owner).then_some(w & FUTEX_WAITERS | FUTEX_OWNER_DIED);
        if update_word(segment, offset, orphaned).is_ok() {
            let all = FutexOrder::to_wake(mutex, u32::MAX, ANY);
            waiters::carry_out(&all);
            wake_others(&all);
        }
    }
}
