// SPDX-License-Identifier: GPL-2.0-only

//! Shared memory that may become a segment: what else uses it, its attributes and its pages.

use super::alias::sysv::Shm;
use super::segment::{Inode, Node};
use crate::dsm::wire::Attributes;
use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::fs::inode::{PathRef, VfsInode};
use crate::sys::fs::segment::nameless_path;
use crate::sys::prelude::*;
use kernel::error::from_err_ptr;
use kernel::types::ScopeGuard;

impl Held {
    /// Whether it has the pages of a tmpfs, as do a memfd, shared anonymous memory, and attached System V memory.
    pub fn is_shmem(&self) -> bool {
        // SAFETY: The file is referenced, and keeps its pages.
        self.tmpfs().is_some() && unsafe { c::shmem_mapping((*self.raw()).f_mapping) }
    }

    /// Whether only its present mappings may write. The target of a move could not map it as it is mapped here.
    pub fn is_sealed_for_future(&self) -> bool {
        self.seals() & (c::F_SEAL_WRITE | c::F_SEAL_FUTURE_WRITE) == c::F_SEAL_FUTURE_WRITE
    }

    /// Whether it has the pages of a tmpfs, and nothing but shmat(2) has given it other operations than those of its inode.
    pub fn is_ordinary_shmem(&self) -> bool {
        let f = self.raw();
        // SAFETY: The file is referenced, and keeps its inode.
        unsafe {
            let is_plain = (*f).f_op == *c::ssi_inode_fops((*f).f_inode);
            self.is_shmem() && (is_plain || self.has_mode(c::FMODE_PATH) || c::ssi_is_attached(f))
        }
    }

    /// How many open files lead to its inode, beside the one that System V memory has itself.
    pub fn open_files(&self) -> u32 {
        self.files_of_inode()
            .saturating_sub(Shm::of(self).is_some().into())
    }

    /// Whether it has locks or leases, inotify(7) watches it, or it is System V memory with `SHM_LOCK`.
    pub fn is_observed(&self) -> bool {
        let inode = self.raw_inode();
        // SAFETY: The file keeps its inode.
        unsafe {
            c::vfs_inode_has_locks(inode)
                || self.has_leases()
                || (&raw const (*inode).i_fsnotify_mask).read_volatile() != 0
                || Shm::of(self)
                    .and_then(Shm::stat)
                    .is_some_and(|s| s.is_locked)
        }
    }

    /// Whether it has a name, and an access control list, which a segment cannot have. A tmpfs keeps all its lists in the inode.
    pub fn has_acl(&self) -> bool {
        // SAFETY: The file keeps its inode. Only the address of the list is used.
        unsafe {
            let acl = (&raw const (*self.raw_inode()).i_acl).read_volatile();
            self.vfs_inode().has_name() && !acl.is_null() && !c::is_uncached_acl(acl.cast())
        }
    }

    /// Whether linkat(2) can give it its first name: it was opened with `O_TMPFILE`, and without `O_EXCL`.
    pub fn is_linkable(&self) -> bool {
        // SAFETY: The file keeps its inode.
        unsafe { c::inode_state_read_once(self.raw_inode()) & c::I_LINKABLE != 0 }
    }

    /// Its size, and the times of its last access and of its last write.
    pub fn inherited_attributes(&self) -> Attributes {
        let inode = self.raw_inode();
        // SAFETY: The file keeps its inode.
        unsafe {
            Attributes {
                size: self.vfs_inode().size().into(),
                atime_ns: c::timespec64_to_ns(&c::inode_get_atime(inode)).into(),
                mtime_ns: c::timespec64_to_ns(&c::inode_get_mtime(inode)).into(),
                ..Attributes::default()
            }
        }
    }

    /// Whether one of its pages is mapped or pinned.
    pub fn has_pages_in_use(&self) -> bool {
        // SAFETY: The folio is referenced.
        let is_used = |f: *mut _| unsafe { c::folio_mapped(f) || c::folio_maybe_dma_pinned(f) };
        self.vfs_inode().any_folio(is_used)
    }

    /// Frees all its pages, which nothing uses any more.
    pub fn free_pages(&self, keeps_size: bool) {
        let Some(inode) = self.tmpfs() else { return };
        // SAFETY: The file keeps its inode, which is one of a tmpfs.
        unsafe {
            if !keeps_size {
                c::i_size_write(inode.raw(), 0);
            }
            c::shmem_truncate_range(inode.raw(), 0, !0);
        }
    }

    /// Opens the segment that `create` makes, for reading and writing. `/proc` shows it with the path of this file. `top` is a
    /// directory of its file system.
    pub fn open_successor(
        &self,
        top: &Held,
        create: impl FnOnce() -> Result<Inode>,
    ) -> Result<Held> {
        let mut text = KVec::<u8>::of_zeros(c::PATH_MAX as usize)?;
        // SAFETY: The file is referenced, the buffer has this length, and the text in it ends in a zero.
        let name = unsafe {
            let name = c::file_path(self.raw(), text.as_mut_ptr(), text.len() as c_int);
            CStr::from_char_ptr(from_err_ptr(name)?).to_bytes()
        };
        nameless_path(PathRef::of(top), name, &*create()?)?.open(c::O_RDWR | c::O_LARGEFILE, None)
    }

    /// Opens a segment again, with the flags, the credentials and the position of this file.
    pub fn open_alike(&self, segment: &Held) -> Result<Held> {
        const KEPT: u32 = c::O_ACCMODE
            | c::O_APPEND
            | c::O_NONBLOCK
            | c::O_SYNC
            | c::O_DIRECT
            | c::O_NOATIME
            | c::O_PATH;
        // SAFETY: The old file is referenced, and nobody else has the new one.
        unsafe {
            let flags = ((*self.raw()).f_flags & KEPT) | c::O_LARGEFILE;
            let new = PathRef::of(segment).open(flags, Some(self))?;
            (*new.raw()).f_pos = (*self.raw()).f_pos;
            Ok(new)
        }
    }
}

impl VfsInode {
    /// # Errors
    /// `EINVAL` unless it is the inode of a segment.
    pub fn as_segment(&self) -> Result<&Node> {
        let raw = self.raw();
        // SAFETY: It is referenced.
        unsafe { c::ssi_is_cluster_memory(raw).then(|| Node::from_raw(raw)) }.ok_or(EINVAL)
    }

    /// Until the result is dropped, the kernel fails instead of killing a process if it finds no memory for one of its pages.
    pub fn allow_failure(&self) -> impl Sized + '_ {
        // SAFETY: The inode is borrowed until the mask is restored.
        unsafe {
            let pages = self.mapping();
            let mask = c::mapping_gfp_mask(pages);
            c::mapping_set_gfp_mask(pages, mask | c::__GFP_RETRY_MAYFAIL | c::__GFP_NOWARN);
            ScopeGuard::new(move || c::mapping_set_gfp_mask(pages, mask))
        }
    }
}
