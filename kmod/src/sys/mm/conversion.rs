// SPDX-License-Identifier: GPL-2.0-only

//! Finds the users of files in memory, and puts segments in the place of such files.

use crate::dsm::wire::MOUNT_POINT;
use crate::proto::file::flag;
use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use core::ptr::{null_mut, NonNull};
use kernel::error::to_result;

/// Maximum number of mappings and descriptors that a search finds in one process.
const MAX_USES: usize = 8192;
/// How long a search waits for the locks of all memories together, ms.
const PATIENCE_MS: u32 = 1_000;

/// A mapping or a descriptor of a file in memory.
pub struct Use {
    /// The open file.
    pub file: Held,
    /// Identifies its inode for as long as a file of that is held.
    pub object: u64,
    /// Where it is mapped; 0 for a descriptor.
    pub address: u64,
}

/// Looks into one process after the other. It misses what exceeds its limits.
pub struct Search {
    room: KVVec<c::ssi_use>,
    patience_ms: u32,
}

impl Search {
    /// A new search.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new() -> Result<Self> {
        Ok(Self {
            room: KVVec::from_elem(c::ssi_use::default(), MAX_USES, GFP_KERNEL)?,
            patience_ms: PATIENCE_MS,
        })
    }

    /// The shared mappings of files in memory that a task has.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn shared_memory(&mut self, t: &TaskRef) -> Result<KVVec<Use>> {
        self.find(t, &[])
    }

    /// Its mappings and descriptors of these objects, which are in ascending order.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn uses(&mut self, t: &TaskRef, objects: &[u64]) -> Result<KVVec<Use>> {
        match objects.is_empty() {
            true => Ok(KVVec::new()),
            false => self.find(t, objects),
        }
    }

    fn find(&mut self, t: &TaskRef, objects: &[u64]) -> Result<KVVec<Use>> {
        // SAFETY: The task is referenced, and both lists have the lengths given.
        let count = unsafe {
            c::ssi_memory_uses(
                t.as_ptr(),
                objects.as_ptr(),
                objects.len() as u32,
                self.room.as_mut_ptr(),
                self.room.len() as c_int,
                &mut self.patience_ms,
            )
        };
        let (mut all, mut pushed) = (KVVec::new(), Ok(()));
        // Also after an error, so that all references are dropped.
        for raw in self.room.iter().take(count as usize) {
            let Some(file) = NonNull::new(raw.file) else {
                continue;
            };
            let one = Use {
                // SAFETY: ssi_memory_uses() has taken this reference.
                file: unsafe { Held::from_raw(file) },
                object: raw.object,
                address: raw.address,
            };
            pushed = pushed.and(all.push(one, GFP_KERNEL));
        }
        pushed?;
        Ok(all)
    }
}

impl Held {
    /// Whether the file has locks or leases, inotify(7) watches it, or it is System V memory with `SHM_LOCK`.
    pub fn is_observed(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_memory_is_observed(self.raw()) }
    }

    /// Whether the file has a name, and an access control list.
    pub fn has_acl(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_memory_has_acl(self.raw()) }
    }

    /// The owner of memory that others can find, and that would leave an alias behind.
    pub fn alias_owner(&self) -> Option<u32> {
        let mut uid = 0;
        // SAFETY: The file is referenced.
        unsafe { c::ssi_memory_alias_owner(self.raw(), &mut uid) }.then_some(uid)
    }

    /// Whether linkat(2) can give the file its first name.
    pub fn is_linkable(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_memory_is_linkable(self.raw()) }
    }
}

impl TaskRef {
    /// The time since it was created.
    pub fn age_ns(&self) -> u64 {
        // SAFETY: The task is referenced.
        unsafe { c::ssi_task_age_ns(self.as_ptr()) }
    }

    /// Whether another task has the same real, effective and saved user IDs.
    pub fn has_user_of(&self, other: &Self) -> bool {
        // SAFETY: Both are referenced.
        unsafe { c::ssi_same_user(self.as_ptr(), other.as_ptr()) }
    }
}

/// The top directory of the file system of segments.
pub struct Segments(Held);

impl Segments {
    /// `None` unless ssid has mounted the file system.
    pub fn open() -> Option<Self> {
        let top = Held::open_here(MOUNT_POINT.as_bytes(), flag::PATH).ok()?;
        super::segment::is_device(top.inode().device()).then(|| Self(top))
    }

    /// How many more bytes segments may have on this node.
    pub fn room_bytes(&self) -> u64 {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_conversion_room(self.0.raw()) }
    }

    /// Puts segments with the same contents in the place of these files, in all mappings and descriptors of these processes.
    /// All their threads must stand still, and none may share its memory or its descriptors with another process. The caller
    /// has exactly one reference to each file. The pages count towards the cgroup of the first process. A name or a System V ID
    /// becomes an alias of its segment.
    ///
    /// # Errors
    /// Nothing has changed then. `culprit` may be set to the [`Held::identity`] of the file that is the reason.
    /// - `EAGAIN`: something else has a reference to it.
    /// - `EBUSY`: something else uses its pages, or one of the processes has ended.
    /// - `EOPNOTSUPP`: a mapping of it is no ordinary one.
    /// - `ENOSPC`, `ENOMEM`: there is no room for the copy. `ETIMEDOUT`: that was not complete at `end_ns`.
    pub fn convert<'a>(
        &self,
        processes: impl Iterator<Item = &'a TaskRef>,
        files: impl Iterator<Item = &'a Held>,
        end_ns: u64,
        culprit: &mut usize,
    ) -> Result {
        let (mut raw_tasks, mut raw_files) = (KVVec::new(), KVVec::new());
        for t in processes {
            raw_tasks.push(t.as_ptr(), GFP_KERNEL)?;
        }
        for f in files {
            raw_files.push(f.raw(), GFP_KERNEL)?;
        }
        let mut blamed = null_mut();
        // SAFETY: The tasks and the files are referenced for `'a`, and both lists have the lengths given.
        let result = unsafe {
            c::ssi_convert(
                self.0.raw(),
                raw_tasks.as_ptr(),
                raw_tasks.len() as u32,
                raw_files.as_ptr(),
                raw_files.len() as u32,
                end_ns,
                &mut blamed,
            )
        };
        *culprit = blamed as usize;
        to_result(result)
    }
}
