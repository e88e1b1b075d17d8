// SPDX-License-Identifier: GPL-2.0-only

//! Shared memory of a family whose members fork and exit.
//!
//! Counts of references tell whether only the family has such memory. They are too high for a moment after a member has forked,
//! while the memory of one that has ended is being freed, and while an orphan is about to end.

use super::conversion::wait_for_release;
use super::flags::VM_SHARED;
use super::judge::{look_ahead, Move};
use super::refusal::{Judged, Refusal};
use super::sharers::Sharers;
use crate::segments::convert::Search;
use crate::sys::fs::own::Inode;
use crate::sys::mm::Memory;
use crate::sys::prelude::*;
use crate::sys::task::{self, Ending, TaskRef};
use kernel::rbtree::RBTree;

/// A process that stays and is younger than this may be about to end.
const YOUNG_NS: u64 = 1_000_000_000;
/// How long a family stands still for the mappings of others to go, and for other references, which may be its own descriptors.
const MAPPINGS_NS: u64 = 2 * YOUNG_NS;
const REFERENCES_NS: u64 = 50_000_000;
/// The pause between two looks, ms.
const PAUSE_MS: u32 = 5;
/// How often a family that runs is looked at. It may create other memory each time.
const LOOKS: u32 = 5;

/// The memory without a name that the processes have mapped shared, unless a process that stays and goes on shares any with them.
fn own_memory(of: &Move<'_>) -> Result<KVec<Inode>> {
    let (mut inodes, stayers) = (KVec::new(), Sharers::find(of)?.all);
    // This also has those that were born during the search.
    let movers = of.movers()?;
    for one in stayers.iter().filter(|one| !movers.contains(&one.pid)) {
        while task::process_ending(one.pid) == Ending::No {
            if one.task.age_ns() > YOUNG_NS {
                return Ok(inodes);
            }
            task::sleep_ms(PAUSE_MS);
        }
    }
    let mut search = Search::new()?;
    for t in movers.iter().filter_map(|pid| TaskRef::first_of(*pid)) {
        for one in search.shared_memory(&t) {
            if !inodes.contains(&one.file.inode()) && one.file.getattr()?.nlink.get() == 0 {
                inodes.push(one.file.inode(), GFP_KERNEL)?;
            }
        }
    }
    Ok(inodes)
}

/// Like [`look_ahead`], but it does not trust the counts of references alone.
pub(super) fn look_past_exits(of: &Move<'_>) -> Judged<()> {
    let (mut looked, mut before) = (look_ahead(of, &[]), KVec::new());
    for _ in 1..LOOKS {
        if !looked.as_ref().is_err_and(|r| of.may_overcome(r)) {
            break;
        }
        let own = own_memory(of).unwrap_or_default();
        if own.as_slice() == before.as_slice() {
            break;
        }
        (looked, before) = (look_ahead(of, &own), own);
    }
    looked
}

impl Move<'_> {
    /// Whether it is worth stopping the processes again after this refusal, and then calling [`Move::wait_for_exits`].
    pub fn may_outwait(&self, refusal: &Refusal) -> bool {
        let may = self.may_overcome(refusal) && own_memory(self).is_ok_and(|own| !own.is_empty());
        if may {
            wait_for_release(self.movers().into_iter().flatten());
        }
        may
    }

    /// Waits for a while until only the processes have their memory. They stand still.
    ///
    /// # Errors
    /// Those of [`Memory::vmas`].
    #[inline(never)]
    pub fn wait_for_exits(&self) -> Result {
        let (movers, begun_ns) = (self.movers()?, task::now_ns());
        let mut mapped_ns = begun_ns;
        loop {
            let ((is_mapped, is_held), now_ns) = (others(&movers)?, task::now_ns());
            if is_mapped {
                mapped_ns = now_ns;
            } else if !is_held || now_ns.saturating_sub(mapped_ns) > REFERENCES_NS {
                return Ok(());
            }
            if now_ns.saturating_sub(begun_ns) > MAPPINGS_NS {
                return Ok(());
            }
            task::sleep_ms(PAUSE_MS);
        }
    }
}

/// Whether the shared memory of these processes has further mappings, and whether it has further references.
fn others(pids: &[u32]) -> Result<(bool, bool)> {
    let mut left = RBTree::<_, [u32; 2]>::new();
    for memory in pids
        .iter()
        .filter_map(|pid| Memory::of(&TaskRef::first_of(*pid)?))
    {
        let (vmas, _) = memory.vmas()?;
        for v in vmas
            .iter()
            .filter(|v| v.flags & VM_SHARED != 0 && v.file_refs != 0)
        {
            let inode = (v.major, v.minor, v.ino);
            let counts = left
                .get(&inode)
                .copied()
                .unwrap_or([v.writers, v.file_refs]);
            left.try_create_and_insert(
                inode,
                counts.map(|n| n.saturating_sub(v.file_vmas)),
                GFP_KERNEL,
            )?;
        }
    }
    let has_mappings = left.values().any(|n| n[0] != 0);
    let has_references = left.values().any(|n| n[1] != 0);
    Ok((has_mappings, has_references))
}
