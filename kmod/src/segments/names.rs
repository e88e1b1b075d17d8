// SPDX-License-Identifier: GPL-2.0-only

//! The names of the segments of which this node is a member. No node has all names: to look one up, a node asks all others.

use crate::dsm::wire::{Listed, Name};
use crate::sys::mm::segment::limit_pages;
use crate::sys::prelude::*;
use kernel::rbtree::RBTree;

/// Maximum number of segments and further names that one user has on a node: half of the segments that it can have.
const MAX_OF_USER: u64 = 32_768;

/// What a node claims while it removes a directory: the empty name in it.
pub(super) fn removal_of(directory: u64) -> Name {
    Name {
        directory: directory.into(),
        text: [0; 256],
    }
}

/// The names on this node.
pub(super) struct Names {
    /// Two segments can have the same name if they got it while their nodes were apart. Then the lower ID counts.
    all: RBTree<Listed, ()>,
    /// The names that this node is about to give to segments. It claims a name before it asks the others for it. So if two
    /// nodes do that at the same time, at least one finds out.
    claimed: RBTree<Name, ()>,
    /// How many segments and further names each user has.
    counts: RBTree<u32, usize>,
}

impl Names {
    pub(super) fn new() -> Self {
        Self {
            all: RBTree::new(),
            claimed: RBTree::new(),
            counts: RBTree::new(),
        }
    }

    /// Checks that a user may have one more. As in a tmpfs, he has no more than there is room for pages. Returns their number.
    pub(super) fn must_have_room(&self, user: u32) -> Result<usize> {
        let count = self.counts.get(&user).copied().unwrap_or(0);
        match (count as u64) < MAX_OF_USER.min(limit_pages()) {
            true => Ok(count),
            false => Err(ENOSPC),
        }
    }

    /// Counts a segment of a user, if he may have it.
    pub(super) fn add_segment(&mut self, user: u32) -> Result {
        let count = self.must_have_room(user)?.saturating_add(1);
        self.counts
            .try_create_and_insert(user, count, GFP_KERNEL)
            .map(drop)
    }

    /// Such a segment counts `now` times instead of `before` times.
    pub(super) fn recount(&mut self, user: u32, before: usize, now: usize) {
        match self.counts.get_mut(&user) {
            Some(count) if count.saturating_add(now) > before => {
                *count = count.saturating_add(now).saturating_sub(before)
            }
            _ => drop(self.counts.remove_node(&user)),
        }
    }

    pub(super) fn add(&mut self, entry: &Listed) -> Result {
        self.all
            .try_create_and_insert(*entry, (), GFP_KERNEL_ACCOUNT)
            .map(drop)
    }

    pub(super) fn remove(&mut self, entry: &Listed) {
        self.all.remove(entry);
    }

    /// The first entry of a directory from this name and ID on.
    fn first_from(&self, name: &Name, id: u64) -> Option<Listed> {
        let from = Listed {
            name: *name,
            id: id.into(),
            kind: 0.into(),
        };
        let found = *self.all.cursor_lower_bound(&from)?.current().0;
        (found.name.directory == name.directory).then_some(found)
    }

    /// The ID of the segment that has this name.
    pub(super) fn find(&self, name: &Name) -> Option<u64> {
        let found = self.first_from(name, 0).filter(|found| found.name == *name);
        found.map(|found| found.id.get())
    }

    /// At most `count` entries of a directory that follow this name.
    pub(super) fn after(&self, name: &Name, count: usize) -> Result<KVVec<Listed>> {
        let mut all = KVVec::<Listed>::new();
        while all.len() < count {
            let last = all.last().map_or(name, |last| &last.name);
            let Some(next) = self.first_from(last, u64::MAX) else {
                break;
            };
            all.push(next, GFP_KERNEL)?;
        }
        Ok(all)
    }

    /// # Errors
    /// `ENOTEMPTY` when a directory has an entry; `EBUSY` when it is about to get one.
    pub(super) fn must_be_empty(&self, directory: u64) -> Result {
        let mut name = removal_of(directory);
        if self.first_from(&name, 0).is_some() {
            return Err(ENOTEMPTY);
        }
        name.text[0] = 1;
        match self.claimed.cursor_lower_bound(&name) {
            Some(next) if next.current().0.directory == name.directory => Err(EBUSY),
            _ => Ok(()),
        }
    }

    pub(super) fn is_claimed(&self, name: &Name) -> bool {
        self.claimed.get(name).is_some()
    }

    /// # Errors
    /// `EBUSY` when the name is claimed already; `ENOMEM`.
    pub(super) fn claim(&mut self, name: &Name) -> Result {
        match self.claimed.try_create_and_insert(*name, (), GFP_KERNEL)? {
            Some(_) => Err(EBUSY),
            None => Ok(()),
        }
    }

    pub(super) fn unclaim(&mut self, name: &Name) {
        self.claimed.remove(name);
    }
}
