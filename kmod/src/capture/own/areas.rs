// SPDX-License-Identifier: GPL-2.0-only

//! The shared mappings of files that only the processes use that move together.

use super::super::flags::VM_SHARED;
use super::add;
use crate::sys::fs::file::Held;
use crate::sys::mm::{Memory, Vma, PAGE64};
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use kernel::rbtree::RBTree;

/// What several mappings share: an inode without a name, or an open file that has one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Shared {
    /// Device and inode.
    Inode((u32, u32), u64),
    /// [`Vma::file_key`].
    File(u64),
}

impl Shared {
    pub(super) fn of(v: &Vma) -> Self {
        match v.file_refs {
            0 => Self::File(v.file_key),
            _ => Self::Inode((v.major, v.minor), v.ino),
        }
    }
}

/// A shared mapping of a file that only these processes use: one without a name, or one that the target has, too.
pub(super) struct Area {
    pub(super) shared: Shared,
    /// Number of pages up to the last one that is mapped.
    pub(super) pages: u64,
    /// A thread that has it mapped, and an address at which it has.
    mapped: (u32, u64),
    /// The ranges of its pages that are in an image.
    written: KVVec<(u64, u64)>,
    /// How many mappings of these processes may write to it, and how many there are in all.
    writers: u32,
    all_writers: u32,
    inode: Shared,
}

impl Area {
    /// Whether other processes, too, have mappings through which they may write to the file.
    pub(super) fn is_written_by_others(&self) -> bool {
        self.all_writers > self.writers
    }

    /// The file, which is not held: the references to it tell whether others use it.
    pub(super) fn file(&self) -> Option<Held> {
        Memory::of(&TaskRef::find(self.mapped.0)?)?.file_at(self.mapped.1)
    }

    /// The first `pages` are in an image already.
    pub(super) fn set_written(&mut self, pages: u64) -> Result {
        Ok(self.written.push((0, pages), GFP_KERNEL)?)
    }

    /// Calls `f` with the addresses of those parts of a mapping whose contents no image has yet.
    fn write_pages(&mut self, v: &Vma, mut f: impl FnMut(u64, u64) -> Result) -> Result {
        let address = |page: u64| {
            let offset = page.checked_sub(v.pgoff)?.checked_mul(PAGE64)?;
            v.start.checked_add(offset)
        };
        let end = end_page(v);
        let mut at = v.pgoff;
        while at < end {
            let has = |w: &&(u64, u64)| w.0 <= at && at < w.1;
            if let Some(w) = self.written.iter().find(has) {
                at = w.1;
                continue;
            }
            let next = self.written.iter().map(|w| w.0).filter(|start| *start > at);
            let stop = next.min().unwrap_or(end).min(end);
            f(address(at).ok_or(EINVAL)?, address(stop).ok_or(EINVAL)?)?;
            self.written.push((at, stop), GFP_KERNEL)?;
            at = stop;
        }
        Ok(())
    }
}

/// The page of its file before which a mapping ends.
fn end_page(v: &Vma) -> u64 {
    let pages = v.end.saturating_sub(v.start) / PAGE64;
    v.pgoff.saturating_add(pages)
}

/// All of them.
#[derive(Default)]
pub(super) struct Areas {
    /// In the order of their numbers, which begin with 1.
    pub(super) all: KVVec<Area>,
    places: RBTree<Shared, usize>,
    /// How many mappings of these processes may write to each inode.
    writers: RBTree<Shared, u32>,
}

impl Areas {
    /// Notes a mapping of the thread `tid`. Returns whether it is the first one of its file.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub(super) fn note(&mut self, tid: u32, v: &Vma) -> Result<bool> {
        let shared = Shared::of(v);
        let pages = end_page(v);
        let writes = u32::from(v.flags & VM_SHARED != 0);
        let inode = Shared::Inode((v.major, v.minor), v.ino);
        add(&mut self.writers, inode, writes)?;
        if let Some(a) = self.find_mut(v) {
            a.pages = a.pages.max(pages);
            a.writers = a.writers.saturating_add(writes);
            return Ok(false);
        }
        self.places
            .try_create_and_insert(shared, self.all.len(), GFP_KERNEL)?;
        let area = Area {
            shared,
            pages,
            mapped: (tid, v.start),
            written: KVVec::new(),
            writers: writes,
            all_writers: v.writers,
            inode,
        };
        self.all.push(area, GFP_KERNEL)?;
        Ok(true)
    }

    /// What is known of the file of a shared mapping.
    pub(super) fn find(&self, v: &Vma) -> Option<&Area> {
        self.all.get(*self.places.get(&Shared::of(v))?)
    }

    fn find_mut(&mut self, v: &Vma) -> Option<&mut Area> {
        self.all.get_mut(*self.places.get(&Shared::of(v))?)
    }

    /// Whether these processes have all mappings that may write to the inode of this one. Each may have opened it by itself.
    pub(super) fn have_all_writers(&self, v: &Vma) -> bool {
        self.find(v)
            .is_none_or(|area| Some(&area.all_writers) <= self.writers.get(&area.inode))
    }

    /// The number of a file.
    pub(super) fn number_of(&self, shared: Shared) -> Option<u32> {
        (*self.places.get(&shared)? as u32).checked_add(1)
    }

    /// Calls `f` with the addresses of those parts of a mapping whose contents no image has yet.
    pub(super) fn write_pages(&mut self, v: &Vma, mut f: impl FnMut(u64, u64) -> Result) -> Result {
        match self.find_mut(v).filter(|_| v.file_key != 0) {
            Some(area) => area.write_pages(v, f),
            None => f(v.start, v.end),
        }
    }
}
