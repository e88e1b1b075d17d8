// SPDX-License-Identifier: GPL-2.0-only

//! Lets tmpfs files and System V memory lead to segments. `segments::alias` decides which of them do.

pub mod attachment;
pub mod file;
pub mod sysv;
pub mod watch;

use crate::sys::c;
use crate::sys::fs::file::Table;
use crate::sys::fs::inode::{PathRef, VfsInode};
use crate::sys::prelude::*;
use kernel::sync::{Arc, SetOnce};

/// What the kernel asks and tells about aliases. All may sleep.
pub trait Operations: Send + Sync + Sized + 'static {
    /// The segment to which an inode leads now, after [`Self::refresh`].
    fn segment_now(inode: &VfsInode) -> Result<Option<PathRef>>;
    /// That segment without a refresh, after waiting until that is decided. A fatal signal gives `EINTR`.
    fn segment_when_decided(inode: &VfsInode) -> Result<Option<PathRef>>;
    /// Gets the attributes of a segment, of which only members hear. `ENOENT`: it was removed, or lost with its node.
    fn refresh(segment: &PathRef) -> Result;
    /// The caller has changed attributes of the watched inode, such as its link count.
    fn changed(this: &Arc<Self>, inode: &VfsInode);
    /// Nothing leads to the watched inode any more, or the watch was cancelled.
    fn ended(this: &Arc<Self>, inode: &VfsInode);
}

/// A table that the kernel does not export, or a changed copy of it. The first alias sets it.
struct Learned<T>(SetOnce<Table<T>>);

impl<T> Learned<T> {
    const fn new() -> Self {
        Self(SetOnce::new())
    }

    fn get(&self) -> Result<&T> {
        self.0.as_ref().map(|table| &table.0).ok_or(EBUSY)
    }

    /// Fails only while another task sets it.
    #[inline(never)]
    fn get_or(&self, first: impl FnOnce() -> T) -> Result<&T> {
        if self.get().is_err() {
            self.0.populate(Table(first()));
        }
        self.get()
    }
}

/// The operations of all files of a tmpfs.
static TMPFS_FOPS: Learned<&c::file_operations> = Learned::new();
