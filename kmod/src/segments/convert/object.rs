// SPDX-License-Identifier: GPL-2.0-only

//! One inode that becomes a segment, with all its open files.

use crate::dsm::wire::{Attributes, MAX_BYTES};
use crate::proto::uapi::FileMark;
use crate::segments::alias::Pending;
use crate::segments::files;
use crate::segments::segment::Mount;
use crate::sys::fs::file::Held;
use crate::sys::mm::alias::sysv::Shm;
use crate::sys::mm::segment::{real_time_ns, Inode, Need, ORIGIN_SHIFT};
use crate::sys::mm::{Content, PAGE64};
use crate::sys::prelude::*;
use crate::sys::sync::work::cond_resched;
use crate::sys::task;
use core::cell::Cell;
use kernel::rbtree::RBTree;
use kernel::types::ScopeGuard;

/// An open file, and the one that takes its place.
pub(super) struct Pair<'a> {
    pub(super) old: &'a Held,
    pub(super) new: Option<Held>,
    /// The mappings and descriptors that were counted since the last check.
    pub(super) uses: Cell<usize>,
}

impl Drop for Pair<'_> {
    /// At once, because a cgroup that is full needs the pages of a failed copy before its processes continue.
    fn drop(&mut self) {
        if let Some(new) = self.new.take() {
            new.put_now();
        }
    }
}

pub(super) struct Object<'a> {
    pub(super) first: &'a Held,
    /// What its name or its System V ID becomes.
    pub(super) alias: Option<Pending<'a>>,
    /// By the identity of the old file.
    pub(super) pairs: RBTree<usize, Pair<'a>>,
    /// Its last change before the copy.
    mark: Option<FileMark>,
    /// The seals that its segment has got.
    seals: u32,
}

impl<'a> Object<'a> {
    pub(super) fn new(first: &'a Held) -> Self {
        Self {
            first,
            alias: None,
            pairs: RBTree::new(),
            mark: None,
            seals: 0,
        }
    }

    pub(super) fn add(&mut self, old: &'a Held) -> Result {
        let (key, new, uses) = (old.identity(), None, Cell::new(0));
        self.pairs
            .try_create_and_insert(key, Pair { old, new, uses }, GFP_KERNEL)
            .map(drop)
    }

    /// If others can find it, has them wait from now on.
    pub(super) fn begin_alias(&mut self) -> Result {
        if Shm::of(self.first).is_some() || self.first.vfs_inode().has_name() {
            self.alias = Some(Pending::begin(self.first)?);
        }
        Ok(())
    }

    pub(super) fn must_have_no_others(&mut self) -> Result {
        // The caller has one reference.
        let is_counted =
            |pair: &Pair<'_>| pair.old.references() == pair.uses.take().saturating_add(1);
        // Whoever has opened or attached it since the first count waits for the alias.
        let others_wait = self.alias.is_some() && self.mark.is_some();
        let is_alone = self.pairs.values().all(is_counted)
            && (others_wait || self.first.open_files() as usize == self.pairs.keys().count());
        is_alone.then_some(()).ok_or(EAGAIN)
    }

    /// Some writers are not frozen: devices, debuggers, and whoever opens a file through `/proc`. This unmaps all pages, so that a
    /// later access shows for as long as its page stays mapped.
    pub(super) fn begin_watch(&mut self) -> Result {
        self.first.vfs_inode().unmap();
        if self.first.has_pages_in_use() {
            return Err(EBUSY);
        }
        self.mark = Some(self.first.mark()?);
        Ok(())
    }

    pub(super) fn end_watch(&mut self) -> Result {
        // A seal may have been added since the caller has judged them, or since the segment was made.
        if self.first.is_sealed_for_future()
            || self.first.seals() != self.seals
            || self.first.has_pages_in_use()
            || self.first.mark().ok() != self.mark
        {
            return Err(EBUSY);
        }
        // A page that the kernel is just moving has entries, but does not count as mapped.
        self.first.vfs_inode().unmap();
        Ok(())
    }

    /// Creates the segment, opens it once for each old file, and fills it.
    #[inline(never)]
    pub(super) fn make_segment(&mut self, top: &Held, end_ns: u64) -> Result {
        self.seals = self.first.seals();
        let segment = self.first.open_successor(top, || self.create())?;
        let segment = ScopeGuard::new_with_data(segment, Held::put_now);
        for pair in self.pairs.values_mut() {
            pair.new = Some(pair.old.open_alike(&segment)?);
        }
        copy_pages(self.first, &segment, end_ns)?;
        self.alias
            .as_mut()
            .map_or(Ok(()), |alias| alias.prepare_first(&segment))
    }

    /// A segment without a name that looks like the old file.
    #[inline(never)]
    fn create(&self) -> Result<Inode> {
        let of_inode = self.first.vfs_inode().permissions();
        // The inode of System V memory does not have its permissions.
        let stat = Shm::of(self.first).and_then(Shm::stat);
        let real = stat.map_or(of_inode, |stat| stat.permissions);
        let attributes = Attributes {
            mode: ((of_inode.mode & !0o777) | real.mode | (self.seals << ORIGIN_SHIFT)).into(),
            uid: real.uid.into(),
            gid: real.gid.into(),
            ctime_ns: real_time_ns().into(),
            ..self.first.inherited_attributes()
        };
        if attributes.size.get() > MAX_BYTES {
            return Err(ENOSPC);
        }
        Inode::get(&Mount::get()?.mounted, &files::create(None, attributes)?)
    }
}

/// Takes time only for the pages that exist, in memory or swapped out. Copies them whole, because mappings also show what lies
/// behind the end of a file.
fn copy_pages(from: &Held, to: &Held, end_ns: u64) -> Result {
    let _may_fail = [from, to].map(|file| file.vfs_inode().allow_failure());
    let (segment, size) = (to.open_segment().ok_or(EINVAL)?, to.vfs_inode().size());
    let (mut next, mut page) = (0, KVVec::new());
    while let Some(offset) = from.vfs_inode().next_page(next).filter(|at| *at < size) {
        if task::now_ns() > end_ns {
            return Err(ETIMEDOUT);
        }
        let content = from.read_page(offset, &mut page, false);
        if content.map_err(|e| if e == EFAULT { EIO } else { e })? == Content::Data {
            segment.lock_page(offset / PAGE64, Need::WRITE)?.fill(&page);
            page.clear();
        }
        cond_resched();
        next = offset.checked_add(PAGE64).ok_or(EFBIG)?;
    }
    Ok(())
}
