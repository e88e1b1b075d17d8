// SPDX-License-Identifier: GPL-2.0-only

//! The inodes of segments, and their pages in the page cache. [`crate::sys::fs::segment`] has the operations of their file system.

mod folio;
pub(in crate::sys) mod room;

pub use folio::{Folio, Locked};
pub use room::{free_pages, limit_pages};

use crate::dsm::wire::{Attributes, ID_BITS, MAX_BYTES};
use crate::sys::c;
use crate::sys::compat::Ino;
use crate::sys::fs::file::Held;
use crate::sys::fs::inode::VfsInode;
use crate::sys::numbers::slot;
use crate::sys::prelude::*;
use crate::sys::sync::single::{Claim, Single};
use core::ptr::NonNull;
use kernel::sync::aref::ARef;
use kernel::sync::Arc;

/// The bits above the ID in the key of a futex. The kernel numbers other inodes from 1 on.
pub const FUTEX_MARK: u64 = 0xf7 << ID_BITS.count_ones();
/// From this bit on, the mode of a segment has what it keeps of the memory that it has replaced: its seals.
pub const ORIGIN_SHIFT: u32 = 16;
/// The same on all nodes, so that a file keeps it in a move. The kernel would give it to the millionth mount.
pub(in crate::sys) const DEVICE: u32 = c::MINORMASK;

/// What `s_fs_info` of the superblock points to: the operations of segments, and those of directories.
pub(in crate::sys) type Tables = [(&'static c::inode_operations, &'static c::file_operations); 2];

/// How a program needs a page.
#[derive(Clone, Copy, Default)]
pub struct Need {
    /// Whether it writes.
    pub writes: bool,
    /// Whether the page may lie behind the end, because the segment is about to grow.
    pub may_extend: bool,
    /// Whether the caller does without pages that no node has touched.
    pub skips_holes: bool,
}

impl Need {
    /// To write to it.
    pub const WRITE: Self = Self {
        writes: true,
        may_extend: false,
        skips_holes: false,
    };
}

/// Keeps the superblock: an unmount waits until all clones of this are dropped. Each [`Inode`] has one.
#[derive(Clone)]
pub struct Mounted {
    raw: *mut c::super_block,
    _claim: Arc<Claim>,
}

// SAFETY: Any task may use a superblock.
unsafe impl Send for Mounted {}
// SAFETY: As above.
unsafe impl Sync for Mounted {}

static SUPERBLOCK: Single = Single::new();

impl Mounted {
    /// # Safety
    /// The superblock is that of segments, and stays until [`Mounted::wait_for_all`] has returned.
    pub(in crate::sys) unsafe fn new(raw: *mut c::super_block) -> Result<Self> {
        let _claim = Arc::new(SUPERBLOCK.claim()?, GFP_KERNEL)?;
        Ok(Self { raw, _claim })
    }

    /// Waits until all are dropped.
    pub(in crate::sys) fn wait_for_all() {
        while SUPERBLOCK.claim().is_err() {
            crate::sys::sync::work::sleep(10);
        }
    }
}

/// The inode of a segment on this node.
#[repr(transparent)]
pub struct Node(VfsInode);

impl core::ops::Deref for Node {
    type Target = VfsInode;

    fn deref(&self) -> &VfsInode {
        &self.0
    }
}

impl Node {
    /// # Safety
    /// This is the inode of a segment or directory, and stays for `'a`.
    pub(in crate::sys) unsafe fn from_raw<'a>(raw: *mut c::inode) -> &'a Self {
        // SAFETY: The caller guarantees this.
        unsafe { &*raw.cast() }
    }

    /// The ID of the segment.
    pub fn id(&self) -> u64 {
        self.number()
    }

    /// Whether it is a directory.
    pub fn is_directory(&self) -> bool {
        // SAFETY: The inode is valid.
        !unsafe { c::ssi_is_cluster_memory(self.raw()) }
    }

    /// The bits of its mode from [`ORIGIN_SHIFT`] on. They are known on all nodes that have the segment open.
    pub fn origin(&self) -> u32 {
        // SAFETY: The inode is valid.
        unsafe { (&raw const (*self.raw()).i_generation).read_volatile() }
    }

    /// Whether its contents were last changed in the present second.
    pub fn is_just_modified(&self) -> bool {
        // SAFETY: The inode is valid.
        unsafe { c::inode_get_mtime_sec(self.raw()) == c::ktime_get_real_seconds() }
    }

    /// Shows these attributes to programs, unless it has later ones. It keeps their serial in place of a pointer.
    pub fn update(&self, a: &Attributes) {
        let mode = match self.is_directory() {
            true => c::S_IFDIR | a.mode.get() & c::S_IALLUGO,
            // A program of one node must not gain rights on the others.
            false => c::S_IFREG | a.mode.get() & c::S_IALLUGO & !(c::S_ISUID | c::S_ISGID),
        };
        let inode = self.raw();
        // SAFETY: The inode is valid, and its lock orders those who write these fields.
        self.locked(|| unsafe {
            if a.serial.get() < (*inode).i_private as u64 {
                return;
            }
            (*inode).i_private = a.serial.get() as *mut c_void;
            (&raw mut (*inode).i_mode).write_volatile(mode as u16);
            (&raw mut (*inode).i_generation).write_volatile(a.mode.get() >> ORIGIN_SHIFT);
            c::i_uid_write(inode, a.uid.get());
            c::i_gid_write(inode, a.gid.get());
            c::i_size_write(inode, a.size.get().min(MAX_BYTES) as i64);
            c::set_nlink(inode, a.links.get());
            c::inode_set_atime_to_ts(inode, c::ns_to_timespec64(a.atime_ns.get()));
            c::inode_set_mtime_to_ts(inode, c::ns_to_timespec64(a.mtime_ns.get()));
            c::inode_set_ctime_to_ts(inode, c::ns_to_timespec64(a.ctime_ns.get()));
        });
    }
}

/// The inode with these attributes, with a reference.
///
/// # Safety
/// `sb` is the superblock of segments.
pub(in crate::sys) unsafe fn iget(
    sb: *mut c::super_block,
    a: &Attributes,
) -> Result<*mut c::inode> {
    // SAFETY: That superblock has the tables. Nobody else uses a new inode until it is unlocked.
    unsafe {
        let inode = c::iget_locked(sb, a.id.get() as Ino);
        if inode.is_null() {
            return Err(ENOMEM);
        }
        let is_new = c::inode_state_read_once(inode) & c::I_NEW != 0;
        if is_new {
            let (of_inode, of_file) =
                *slot(&*(*sb).s_fs_info.cast::<Tables>(), a.is_directory().into());
            // The kernel leaves the mode of the last inode in this memory.
            (*inode).i_mode = c::S_IFDIR as u16;
            (*inode).i_op = of_inode;
            *c::ssi_inode_fops(inode) = of_file;
            (*inode).i_flags |= c::S_NOCMTIME;
        }
        if is_new && !a.is_directory() {
            (*inode).i_mode = c::S_IFREG as u16;
            (*(*inode).i_mapping).a_ops = folio::OPERATIONS;
            c::mapping_set_gfp_mask((*inode).i_mapping, c::GFP_HIGHUSER);
            c::mapping_set_unevictable((*inode).i_mapping);
            // The kernel puts this into the keys of futexes.
            (*inode).i_sequence.counter = (FUTEX_MARK | a.id.get()) as i64;
        }
        Node::from_raw(inode).update(a);
        if is_new {
            c::unlock_new_inode(inode);
        }
        Ok(inode)
    }
}

/// A reference to a [`Node`], which is released before the superblock.
pub struct Inode {
    inode: ARef<VfsInode>,
    _mounted: Mounted,
}

impl Inode {
    /// The inode with these attributes.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn get(mounted: &Mounted, attributes: &Attributes) -> Result<Self> {
        let _mounted = mounted.clone();
        // SAFETY: `mounted` keeps the superblock.
        let raw = unsafe { iget(mounted.raw, attributes) }?;
        // SAFETY: That is an inode, whose reference is ours.
        let inode = unsafe { ARef::from_raw(NonNull::new_unchecked(raw).cast()) };
        Ok(Self { inode, _mounted })
    }
}

impl core::ops::Deref for Inode {
    type Target = Node;

    fn deref(&self) -> &Node {
        // SAFETY: The inode is referenced.
        unsafe { Node::from_raw(self.inode.raw()) }
    }
}

impl Held {
    /// The ID of the segment whose pages this file has; 0 if there is none.
    pub fn segment(&self) -> u64 {
        // SAFETY: The file is referenced, and keeps that inode.
        unsafe { c::ssi_segment_behind(self.raw()).cast::<Node>().as_ref() }.map_or(0, Node::id)
    }
}

/// Whether files of this device are segments.
pub fn is_device(device: (u32, u32)) -> bool {
    device == (0, DEVICE)
}

/// The calling thread, and the address at which its program has entered the kernel.
pub fn instruction() -> (u32, u64) {
    // SAFETY: The registers are the caller's own.
    let address = unsafe { (*crate::sys::probe::syscall::registers()).ip as u64 };
    (crate::sys::task::tid(), address)
}

/// The time of day, ns since 1970.
pub fn real_time_ns() -> i64 {
    // SAFETY: No requirements.
    unsafe { c::ktime_get_real_ns() as i64 }
}
