// SPDX-License-Identifier: GPL-2.0-only

//! Conversion: memory that a process shares with others which stay becomes segments, so that it can leave them.
//!
//! All sharers stand still, `segments::convert` copies the memory and exchanges it in all of them or in none, and they
//! continue. The stop has interrupted their waits for futexes, which begin again on the segment. The move itself follows, and
//! finds nothing special.

use super::changes::Changes;
use super::judge::Move;
use super::refusal::{Judged, Refusal};
use super::sharers::{without_segments, Sharers};
use super::stop::Standstill;
use crate::base::clock::in_ms;
use crate::link::Target;
use crate::proto::uapi::Reason;
use crate::puppet::puppets;
use crate::segments::convert::Segments;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::Until;
use crate::sys::task::{self, TaskRef};
use kernel::rbtree::RBTree;
use kernel::sync::Arc;

/// How long a conversion may take, with the wait for its turn, ms. The target of the move waits meanwhile.
const CONVERT_MS: u32 = 20_000;
/// For how long to try again while something is in the way that may be gone in a moment, ms.
const PASSING_MS: u32 = 3_000;
/// The pause between two tries, ms.
const PAUSE_MS: u32 = 50;

table! {
    /// The process for which memory is being converted, by its user. Two conversions of one user could wait for each other.
    converting: u32
}

/// Waits until processes that were released can be stopped again.
pub fn wait_for_release(pids: impl Iterator<Item = u32>) {
    let end_ns = in_ms(PASSING_MS);
    let is_held = |tid: &u32| puppets::get((*tid).into()).is_some();
    for t in pids.filter_map(TaskRef::first_of) {
        while t.threads().is_ok_and(|all| all.iter().any(is_held)) && task::now_ns() <= end_ns {
            task::sleep_ms(1);
        }
    }
}

/// Waits for a conversion that may have stopped the process of this task.
pub fn wait_for_conversion(t: &TaskRef) {
    let user = t.uid().into();
    let is_over = || converting::get(user).is_none();
    let _ = converting::UNLOCKED.wait(Until::KillHoldingLock, CONVERT_MS, is_over);
}

/// Processes that stand still until this is dropped, by their PIDs.
struct Stopped(RBTree<u32, Arc<Standstill>>);

impl Stopped {
    /// Stops the sharers that still run, and gives up after `end_ns`. Returns false if there were none.
    fn add(&mut self, sharers: &Sharers, end_ns: u64) -> Judged<bool> {
        let mut new = KVec::new();
        for one in &sharers.all {
            if let Some(threads) = self.0.get(&one.pid) {
                if threads.holds(&one.task)? {
                    continue;
                }
                // It was killed, and another process may have its PID by now.
                return Err(Refusal {
                    is_passing: true,
                    ..sharers.because_of_file(0, "has users that keep ending")
                });
            }
            let threads = Standstill::new(one.pid, &Target::new(None))?;
            self.0
                .try_create_and_insert(one.pid, threads.clone(), GFP_KERNEL)?;
            let begun = threads.begin(&one.task);
            begun.map_err(|r| sharers.cannot_stop(one, &r))?;
            new.push((one, threads), GFP_KERNEL)?;
        }
        for (one, threads) in &new {
            sharers.check_time(end_ns)?;
            match threads.finish(&one.task) {
                Ok(()) => {}
                // Only its main thread may have ended. Then the next search finds it again.
                Err(r) if r.reason == Reason::Ending => drop(self.0.remove(&one.pid)),
                Err(r) => return Err(sharers.cannot_stop(one, &r)),
            }
        }
        Ok(!new.is_empty())
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        for threads in self.0.values() {
            threads.let_go(Changes::default());
        }
        wait_for_release(self.0.keys().copied());
    }
}

/// Converts the memory for which a move was refused, if that is all that prevents it. After `Ok`, the move is worth another try.
///
/// # Errors
/// The reason why the process cannot move. No memory was converted for it then.
#[inline(never)]
pub fn convert(of: &Move<'_>, refusal: Refusal) -> Judged<()> {
    let Some(to) = of.target.node.filter(|_| of.may_overcome(&refusal)) else {
        return Err(refusal);
    };
    let segments = match Segments::open() {
        None => return Err(without_segments(of, refusal, of.here)),
        Some(_) if !of.target.has_segments => return Err(without_segments(of, refusal, to)),
        Some(segments) => segments,
    };
    let end_ns = in_ms(CONVERT_MS);
    let user = TaskRef::first_of(of.pid).ok_or(ESRCH)?.uid().into();
    let _turn = converting::lock(user, Arc::new(of.pid, GFP_KERNEL)?, CONVERT_MS)?;
    wait_for_release(of.movers()?.into_iter());
    let sharers = Sharers::find(of)?;
    if sharers.is_empty() {
        // The move of another sharer may have converted it since the refusal.
        return Ok(());
    }
    sharers.judge(of, end_ns)?;
    sharers.look_beyond(of)?;
    drop(sharers);
    let last_try_ns = in_ms(PASSING_MS).min(end_ns);
    loop {
        match stop_and_convert(of, &segments, end_ns) {
            Err(r) if r.is_passing && task::now_ns() < last_try_ns => task::sleep_ms(PAUSE_MS),
            converted => return converted,
        }
    }
}

/// Stops sharers until a search that began when all known ones stood still finds no other, and converts their memory.
#[inline(never)]
fn stop_and_convert(of: &Move<'_>, segments: &Segments, end_ns: u64) -> Judged<()> {
    let mut stopped = Stopped(RBTree::new());
    let sharers = loop {
        let sharers = Sharers::find(of)?;
        if sharers.is_empty() {
            return Ok(());
        }
        sharers.judge(of, end_ns)?;
        if !stopped.add(&sharers, end_ns)? {
            break sharers;
        }
        if task::now_ns() > end_ns {
            return Err(sharers.because_of_file(0, "keeps getting new users"));
        }
    };
    let (tasks, mut culprit) = (sharers.all.iter().map(|one| &one.task), 0);
    let Err(e) = segments.convert(tasks, sharers.files.values(), end_ns, &mut culprit) else {
        // Before the processes continue, because their cgroup pays for both copies.
        sharers.release();
        return Ok(());
    };
    let why = match e {
        e if e == EAGAIN => "is also in a socket, or in use by the kernel or another node",
        e if e == EBUSY => "is in use by a device, or by a process that looks into another one",
        e if e == EOPNOTSUPP => "has a mapping whose page faults are handled elsewhere",
        e if e == ENOSPC => "is larger than the room for segments",
        e if e == ENOMEM => "is too large: its cgroup or this machine has no memory for a copy",
        e if e == ETIMEDOUT => "is too large to be copied in time",
        e => return Err(e.into()),
    };
    Err(Refusal {
        is_passing: e == EAGAIN || e == EBUSY,
        ..sharers.because_of_file(culprit, why)
    })
}
