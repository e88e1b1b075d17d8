// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps new tasks off the IDs of processes that come back. These are free from the end of a keeper until the threads exist again.
//!
//! The kernel gives out the next free ID after its cursor. Soon after a boot, those are the very IDs that it gave out after the
//! boot before.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{fs, io};

use ssi::proto::id::NodeId;

const CURSOR: &str = "/proc/sys/kernel/ns_last_pid";
/// This many tasks can start during a return.
const CLEARANCE: u32 = 4096;

/// The PIDs and thread IDs of the processes that are detached from this node.
#[derive(Debug, Default)]
pub struct KeptIds(Mutex<Vec<u32>>);

impl KeptIds {
    /// To replace them.
    pub fn lock(&self) -> MutexGuard<'_, Vec<u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves the cursor of this node on, if some of the IDs are among the next.
    ///
    /// # Errors
    /// When the cursor cannot be read or set.
    pub fn avoid(&self, own: NodeId) -> io::Result<()> {
        avoid(&self.lock(), &(own.first_pid()..own.end_pid()))
    }
}

/// Moves the cursor on within `range`, if some of these IDs are among the next.
pub(crate) fn avoid(ids: &[u32], range: &Range<u32>) -> io::Result<()> {
    let text = fs::read_to_string(CURSOR)?;
    let last = text.trim().parse().map_err(io::Error::other)?;
    match clear_of(ids, last, range) {
        same if same == last => Ok(()),
        new => fs::write(CURSOR, new.to_string()),
    }
}

/// The first place from `last` on with [`CLEARANCE`] before the next of the `ids`, or else the one with the most. A longer jump
/// would make the kernel reuse PIDs sooner.
fn clear_of(ids: &[u32], last: u32, range: &Range<u32>) -> u32 {
    let ids = BTreeSet::from_iter(ids.iter().copied().filter(|id| range.contains(id)));
    let Some(lowest) = ids.first() else {
        return last;
    };
    let room = |at: &u32| match ids.range(at + 1..).next() {
        Some(next) => next - at.max(&range.start),
        None => range.end.saturating_sub(*at) + lowest - range.start,
    };
    let ahead = ids.range(last..).chain(ids.range(..last)).copied();
    let places = [last].into_iter().chain(ahead);
    let best = places.min_by_key(|at| CLEARANCE.saturating_sub(room(at)));
    best.unwrap_or(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cursor_goes_no_further_than_it_must() {
        let place = |ids: &[u32], last| clear_of(ids, last, &(10_000..30_000));
        assert_eq!(place(&[7], 10_050), 10_050);
        assert_eq!(place(&[10_010, 20_000], 10_050), 10_050);
        assert_eq!(place(&[10_060, 11_000, 20_000], 10_050), 11_000);
        // The kernel goes on at the start of the range.
        for last in [500, 29_990, 30_001] {
            assert_eq!(place(&[10_060, 10_061], last), 10_061);
        }
        let dense = Vec::from_iter((10_000..30_000).step_by(100).filter(|id| *id != 15_000));
        assert_eq!(place(&dense, 20_001), 14_900);
    }
}
