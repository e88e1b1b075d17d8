// SPDX-License-Identifier: GPL-2.0-only

//! The thread that has segments repaired, and lets this node leave those that its programs no longer use.
//!
//! A segment follows its users: so a node whose programs have moved away can go down without harm. A member that leaves
//! waits until the leader has a copy of each page that only it has. A leader first finds another one. The last member
//! keeps a segment that has a name.

use super::alive::is_given_up;
use super::calls;
use super::futex;
use super::leader;
use super::member::ROUND_NS;
use super::orphans;
use super::pages;
use super::parting::PART_PAGES;
use super::payers::{room, SPARE_PAGES};
use super::round;
use super::segment::{due, segments, Mount, Phase, Segment, MS};
use super::users;
use crate::dsm::nodes::Nodes;
use crate::dsm::page::Access;
use crate::dsm::wire::{coordinator, Op};
use crate::sys::prelude::*;
use crate::sys::sync::wait::Until;
use crate::sys::sync::work::{self, Thread};
use crate::sys::task::now_ns;
use kernel::sync::atomic::Full;

/// How long a node stays a member after its last user has gone. Programs often open a file several times in a row.
const LINGER_NS: u64 = 2_000 * MS;
/// It stays longer while other nodes fetch so many of its pages in that time, because a round would interrupt them.
const STREAMING_PAGES: u64 = 256;
/// But no longer than this.
const STREAMING_NS: u64 = 20_000 * MS;
/// The shortest pause before a repair is tried again. A random one is added.
const REPAIR_NS: u64 = 100 * MS;
/// The shortest and the longest pause before a node asks again whether it may leave.
const LEAVE_NS: (u64, u64) = (100 * MS, 30_000 * MS);
/// The pause before a directory is searched again that could not be reached.
const DIRECTORY_NS: u64 = 30_000 * MS;
/// How often to look for mutexes of dead threads, and to save a segment with two copies.
const USED_NS: u64 = 1_000 * MS;
/// How often the leader looks whether the pages of a member that leaves have arrived.
const COLLECT_NS: u64 = 5 * MS;
/// Number of these pages that it asks for at a time.
const COLLECTED: usize = 256;
/// Number of pages that it looks at for that.
const SEARCHED: usize = 8192;
/// How long programs run between two parts of a member that leaves.
const PART_NS: u64 = 10 * MS;
/// The longest sleep while any segment is due.
const LOOK_NS: u64 = 100 * MS;

/// The thread.
pub(super) fn run(mount: &Mount) {
    while !Thread::should_stop() {
        let seen = mount.upkeep.rings();
        if mount.has_missed.xchg(false, Full) {
            segments::all().for_each(|(_, s)| s.needs_upkeep());
        }
        if mount.has_missed_wake.xchg(false, Full) {
            segments::all().for_each(|(_, s)| s.doubt(&mut s.state.lock()));
        }
        let mut next_ns = None;
        for (id, segment) in due::all().take_while(|_| !Thread::should_stop()) {
            let mut pause_ns = segment.state.lock().due_ns.saturating_sub(now_ns());
            if pause_ns == 0 {
                // From now on, what happens to it makes it due again.
                due::remove_exact(id, &segment);
                let retry_ns = users::use_directories(&segment)
                    .err()
                    .inspect(|e| {
                        if *e == ESTALE {
                            // If it fails, it is tried again.
                            let _ = orphans::remove_names(&segment);
                        }
                    })
                    .map(|e| match e == EAGAIN {
                        true => REPAIR_NS,
                        false => DIRECTORY_NS,
                    });
                let Some(again_ns) = [tend(&segment), retry_ns].into_iter().flatten().min() else {
                    continue;
                };
                segment.state.lock().due_ns = now_ns().saturating_add(again_ns);
                segment.needs_upkeep();
                pause_ns = again_ns;
            }
            next_ns = Some(next_ns.unwrap_or(LOOK_NS).min(pause_ns));
        }
        match next_ns {
            Some(next_ns) => work::sleep(((next_ns / MS) as u32).saturating_add(1)),
            None => drop(mount.upkeep.wait(seen, Until::Signal, u32::MAX)),
        }
    }
}

/// Does what a segment needs now. Returns after what time to look at it again.
fn tend(segment: &Segment) -> Option<u64> {
    let mut state = segment.state.lock();
    let sent = core::mem::take(&mut state.lately_sent);
    pages::begin_save(segment, &mut state);
    let has_keeper = state.keeper().is_some();
    let unused_ns = now_ns().saturating_sub(state.unused_ns);
    let (is_member, is_used, ballot) = (state.is_member(), state.users != 0, state.ballot);
    let (is_leader, others) = (state.is_leader(), state.others());
    let has_orphans = state.meta.description.has_lost_member.get() != 0;
    let (phase, has_leavers) = (state.phase, !state.leavers.0.is_empty());
    let stopped_ns = now_ns().saturating_sub(state.stopped_ns);
    let parting = state.parting.as_ref().map(|parting| parting.node);
    let has_name = !state.meta.names.is_empty();
    drop(state);
    match phase {
        Phase::Gone => None,
        // Its users ask the leader themselves.
        _ if !is_member && is_used => None,
        // A request for a repair could arrive just after the round, and begin a full one.
        Phase::Paused | Phase::Installed if stopped_ns < ROUND_NS => Some(REPAIR_NS),
        _ if is_member && phase != Phase::Running => {
            // An error means that it is too early.
            let _ = repair(segment, ballot);
            Some(REPAIR_NS.saturating_add(work::random_nonzero() % (2 * REPAIR_NS)))
        }
        _ if parting.is_some() => {
            Some(next_part(segment, parting.into_iter().collect()).map_or(REPAIR_NS, |()| PART_NS))
        }
        _ if has_leavers => Some(collect(segment)),
        _ if is_used => {
            if has_orphans {
                futex::release_orphans(segment);
            }
            (has_orphans || has_keeper).then_some(USED_NS)
        }
        _ if others.is_empty() && has_name => None,
        _ if others.is_empty() => {
            if let Some(_leading) = segment.leading.try_lock() {
                leader::release(segment);
            }
            Some(LINGER_NS)
        }
        _ if unused_ns < LINGER_NS => LINGER_NS.checked_sub(unused_ns),
        _ if sent >= STREAMING_PAGES && unused_ns < STREAMING_NS => Some(LINGER_NS),
        _ => {
            // If it fails, it is tried again.
            let _ = leave(segment, is_leader, others);
            match segment.state.lock().parting {
                Some(_) => Some(PART_NS),
                None => Some((unused_ns / 8).clamp(LEAVE_NS.0, LEAVE_NS.1)),
            }
        }
    }
}

fn begin_round(segment: &Segment) -> Result {
    let _leading = segment.leading.try_lock().ok_or(EAGAIN)?;
    round::run(segment, Nodes::NONE, None)
}

fn next_part(segment: &Segment, leaver: Nodes) -> Result {
    let _leading = segment.leading.try_lock().ok_or(EAGAIN)?;
    round::run_short(segment, Nodes::NONE, leaver, None)
}

/// Has a round carried out: by the node that has begun the last one if it still can, so that two seldom hinder each other.
fn repair(segment: &Segment, ballot: u64) -> Result {
    let other = coordinator(ballot).filter(|node| *node != segment.mount.me && !is_given_up(*node));
    match other.map(|node| calls::ask(node, &calls::call(Op::Repair, segment.id), &[])) {
        Some(answer) if answer.as_ref().err() != Some(&ENOENT) => answer.map(drop),
        _ => begin_round(segment),
    }
}

fn leave(segment: &Segment, is_leader: bool, others: Nodes) -> Result {
    if !is_leader {
        return leader::request(&segment.mount, segment.id, Op::Leave, &[]).map(drop);
    }
    let (state, me) = (segment.state.lock(), Nodes::of(segment.mount.me));
    let has_parts = state.pages.keys().nth(PART_PAGES).is_some();
    let description = state.meta.description;
    drop(state);
    if has_parts && round::may_be_short(&description, segment.mount.me, me) {
        return next_part(segment, me);
    }
    let lead = calls::call(Op::Lead, segment.id);
    match others
        .iter()
        .any(|node| calls::ask(node, &lead, &[]).is_ok())
    {
        true => Ok(()),
        false => begin_round(segment),
    }
}

/// At the leader: asks for the next pages of the members that wait to leave, once the last ones are here.
fn collect(segment: &Segment) -> u64 {
    let mut batch = KVec::new();
    let mut state = segment.state.lock();
    if state.is_collecting {
        return COLLECT_NS;
    }
    let (leavers, mut next) = state.leavers;
    for _ in 0..SEARCHED {
        let Some((index, page)) = state.page_from(next).filter(|_| batch.len() < COLLECTED) else {
            break;
        };
        let is_theirs = page.access() == Access::Invalid
            && page.owner().is_some_and(|owner| leavers.has(owner));
        if is_theirs && batch.push(index, GFP_KERNEL).is_err() {
            return REPAIR_NS;
        }
        next = index.saturating_add(1);
    }
    // They stay in front until they have arrived.
    let first = batch
        .first()
        .copied()
        .or(state.page_from(next).map(|_| next));
    state.leavers = first.map_or((Nodes::NONE, 0), |first| (leavers, first));
    if let Some(segment) = segment.shared().filter(|_| !batch.is_empty()) {
        // Not in this thread: a cgroup may delay each allocation.
        state.is_collecting = work::spawn(move || take_over(&segment, &batch)).is_ok();
    }
    COLLECT_NS
}

/// Asks for these pages, unless this node or the cgroup that pays for them would be left with too little.
fn take_over(segment: &Segment, batch: &[u64]) {
    let (inode, payer) = (&segment.inode, segment.state.lock().payers.first());
    let missing = batch
        .iter()
        .filter(|index| inode.page(**index).is_none())
        .count() as u64;
    let has_memory = missing == 0
        || missing <= room(inode)
            && payer.is_none_or(|payer| payer.allocate(inode, batch, SPARE_PAGES));
    let has_asked = has_memory && pages::fetch_all(segment, batch.iter().copied(), Access::Shared);
    let mut state = segment.state.lock();
    state.is_collecting = false;
    if !has_asked {
        // They stay members, and ask again later.
        state.leavers = (Nodes::NONE, 0);
        state.lacked_room_ns = now_ns();
    }
}
