// SPDX-License-Identifier: GPL-2.0-only

//! The address spaces that get the pages of one pager: that of its process, and the copies that forks have made since.
//!
//! A copy joins while its original is locked for the fork, and pages are installed in the order of joining. So a page is either
//! in the original before the fork, which copies it, or its installer finds the copy afterwards.

use super::Pager;
use crate::memory::spans::Spans;
use crate::sys::mm::insert::HugeCgroup;
use crate::sys::mm::missing::ForkProbes;
use crate::sys::mm::weak::WeakMemory;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use kernel::rbtree::{RBTree, RBTreeNodeReservation};
use kernel::sync::Arc;

table! {
    /// All address spaces that lack pages, by the keys of their memories.
    by_memory: Space
}

/// An address space that lacks pages.
pub struct Space {
    /// Who has them.
    pub pager: Arc<Pager>,
    pub(in crate::memory) memory: WeakMemory,
    pub(in crate::memory) huge: HugeCgroup,
}

/// The spaces of a pager.
#[derive(Default)]
pub(in crate::memory) struct Spaces {
    /// By the order of joining, from 0 for the process itself.
    all: RBTree<u64, Arc<Space>>,
    joined: u64,
    /// The value of `joined` at which those that have ended are looked for.
    tidy_at: u64,
    is_closed: bool,
    /// Where stacks were at the move.
    pub(in crate::memory) stacks: Spans<()>,
    /// From the first fork on.
    pub(in crate::memory) probes: Option<ForkProbes>,
}

impl Pager {
    /// Adds a space, unless the pager has ended.
    pub(in crate::memory) fn join(self: &Arc<Self>, memory: WeakMemory) -> Result {
        let (key, room) = (memory.key(), RBTreeNodeReservation::new(GFP_KERNEL)?);
        let (pager, huge) = (self.clone(), HugeCgroup::default());
        let space = Arc::new(
            Space {
                pager,
                memory,
                huge,
            },
            GFP_KERNEL,
        )?;
        by_memory::replace(key, space.clone())?;
        let mut s = self.spaces.lock();
        if s.is_closed {
            drop(s);
            by_memory::remove_exact(key, &space);
            return Ok(());
        }
        let order = s.joined;
        s.joined = s.joined.saturating_add(1);
        s.all.insert(room.into_node(order, space));
        if order > s.tidy_at {
            drop(s);
            let living = self.spaces(1).count() as u64;
            self.spaces.lock().tidy_at = order.saturating_add(living);
        }
        Ok(())
    }

    /// The spaces from the one with this order on, also those that join meanwhile. Forgets those that have ended.
    pub(in crate::memory) fn spaces(&self, mut from: u64) -> impl Iterator<Item = Arc<Space>> + '_ {
        core::iter::from_fn(move || loop {
            let (order, space) = {
                let s = self.spaces.lock();
                let cursor = s.all.cursor_lower_bound(&from)?;
                (*cursor.current().0, cursor.current().1.clone())
            };
            from = order.checked_add(1)?;
            if space.memory.with(|_| ()).is_some() {
                return Some(space);
            }
            self.spaces.lock().all.remove(&order);
            by_memory::remove_exact(space.memory.key(), &space);
        })
    }

    /// Forgets all spaces. A fault on a page that one still lacks is SIGBUS from now on.
    pub(in crate::memory) fn close_spaces(&self) {
        let closed = Spaces {
            is_closed: true,
            ..Spaces::default()
        };
        let old = core::mem::replace(&mut *self.spaces.lock(), closed);
        for space in old.all.values() {
            by_memory::remove_exact(space.memory.key(), space);
        }
    }
}
