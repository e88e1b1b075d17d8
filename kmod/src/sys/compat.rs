// SPDX-License-Identifier: GPL-2.0-only

//! All that differs between the supported kernels and that `compat.h` cannot hide: types, and the prototypes of callbacks.
//! kmod/bindings/features.c defines the `HAS_*`.

#![allow(
    clippy::unnecessary_cast,
    reason = "types of constants differ between kernels"
)]

use super::c;
use super::prelude::*;
use kernel::error::from_result;

type Dentry = *mut c::dentry;
type Inode = *mut c::inode;

#[cfg(HAS_file_kattr)]
pub(super) type FileAttributes = c::file_kattr;
#[cfg(not(HAS_file_kattr))]
pub(super) type FileAttributes = c::fileattr;

#[cfg(HAS_sockaddr_unsized)]
pub(super) type SocketAddress = c::sockaddr_unsized;
#[cfg(not(HAS_sockaddr_unsized))]
pub(super) type SocketAddress = c::sockaddr;

/// The number of an inode. It has 64 bits in any case.
#[cfg(HAS_wide_ino)]
pub(super) type Ino = u64;
#[cfg(not(HAS_wide_ino))]
pub(super) type Ino = usize;

/// # Safety
/// The inode is referenced.
pub(super) unsafe fn number_of(inode: *const c::inode) -> u64 {
    // SAFETY: The caller guarantees this.
    unsafe { (*inode).i_ino as u64 }
}

/// A time in a restart block.
#[cfg(HAS_signed_deadlines)]
pub(super) type Deadline = i64;
#[cfg(not(HAS_signed_deadlines))]
pub(super) type Deadline = u64;

pub(super) fn nanoseconds(time: Deadline) -> i64 {
    time as i64
}

/// What the handlers of an fprobe get. Both begin like `pt_regs`.
#[cfg(HAS_fprobe_ftrace_regs)]
pub(super) type ProbeRegisters = c::ftrace_regs;
#[cfg(not(HAS_fprobe_ftrace_regs))]
pub(super) type ProbeRegisters = c::pt_regs;

pub(super) const LOOKUP_RCU: u32 = c::LOOKUP_RCU as u32;
pub(super) const LOOKUP_PARENT: u32 = c::LOOKUP_PARENT as u32;
pub(super) const LOOKUP_DIRECTORY: u32 = c::LOOKUP_DIRECTORY as u32;
pub(super) const DCACHE_NFSFS_RENAMED: u32 = c::DCACHE_NFSFS_RENAMED as u32;

/// Whether the caller of `get_dump_page()` says in a second argument if it has locked the memory. Otherwise it has not.
pub(super) const DUMPS_TELL_LOCK: bool = cfg!(HAS_dump_page_locked);

/// Prepares an fprobe that watches returns. Older kernels have a pool for that, and skip both handlers while it is empty.
pub(super) fn reserve_returns(_probe: &mut c::fprobe) {
    #[cfg(HAS_fprobe_nr_maxactive)]
    {
        _probe.nr_maxactive = 4096;
    }
}

/// The operations of a directory whose prototypes differ. The kernel has locked it, except for `is_valid`.
pub(super) trait Names {
    /// Makes a file or a directory, as `mode` says.
    ///
    /// # Safety
    /// The kernel keeps both.
    unsafe fn create(directory: Inode, new: Dentry, mode: u32) -> Result;

    /// What `d_revalidate` returns. It may sleep.
    ///
    /// # Safety
    /// The kernel keeps all three.
    unsafe fn is_valid(directory: Inode, name: *const c::qstr, dentry: Dentry, flags: u32)
        -> c_int;
}

/// # Safety
/// Only as this operation of a directory.
pub(super) unsafe extern "C" fn create<N: Names>(
    _: *mut c::mnt_idmap,
    directory: Inode,
    new: Dentry,
    mode: u16,
    #[cfg(not(HAS_create_without_excl))] _is_exclusive: bool,
) -> c_int {
    // SAFETY: The kernel keeps both.
    from_result(|| unsafe { N::create(directory, new, u32::from(mode) | c::S_IFREG).map(|()| 0) })
}

#[cfg(HAS_mkdir_returns_dentry)]
type Made = Dentry;
#[cfg(not(HAS_mkdir_returns_dentry))]
type Made = c_int;

/// # Safety
/// Only as this operation of a directory.
pub(super) unsafe extern "C" fn mkdir<N: Names>(
    _: *mut c::mnt_idmap,
    directory: Inode,
    new: Dentry,
    mode: u16,
) -> Made {
    // SAFETY: The kernel keeps both.
    let made = unsafe { N::create(directory, new, u32::from(mode) | c::S_IFDIR) };
    made.map_or_else(Error::to_errno, |()| 0) as isize as Made
}

/// # Safety
/// Only as this operation of a dentry.
pub(super) unsafe extern "C" fn revalidate<N: Names>(
    #[cfg(HAS_revalidate_with_name)] directory: Inode,
    #[cfg(HAS_revalidate_with_name)] name: *const c::qstr,
    dentry: Dentry,
    flags: u32,
) -> c_int {
    if flags & LOOKUP_RCU != 0 {
        return ECHILD.to_errno();
    }
    #[cfg(HAS_revalidate_with_name)]
    // SAFETY: Outside of RCU, the kernel holds all three.
    return unsafe { N::is_valid(directory, name, dentry, flags) };
    #[cfg(not(HAS_revalidate_with_name))]
    // SAFETY: The parent is referenced, and a rename does not change the copy of the name.
    unsafe {
        let (parent, mut copy) = (c::dget_parent(dentry), core::mem::zeroed());
        c::take_dentry_name_snapshot(&mut copy, dentry);
        let is_valid = N::is_valid((*parent).d_inode, &copy.name, dentry, flags);
        c::release_dentry_name_snapshot(&mut copy);
        c::dput(parent);
        is_valid
    }
}

#[cfg(HAS_file_operations_mmap_prepare)]
type Area = c::vm_area_desc;
#[cfg(not(HAS_file_operations_mmap_prepare))]
type Area = c::vm_area_struct;

/// A mapping that is being made, as the operation of a tmpfs gets it: `mmap_prepare`, or else `mmap`.
pub(super) struct NewMapping {
    /// The file whose operation is called.
    pub(super) file: *mut c::file,
    area: *mut Area,
}

/// Such an operation.
pub(super) trait Maps {
    /// # Safety
    /// The kernel keeps the mapping and its files.
    unsafe fn map(new: NewMapping) -> Result<c_int>;
}

impl NewMapping {
    /// The file that the mapping will have. It differs from the other for System V memory.
    pub(super) fn own_file(&self) -> *mut c::file {
        // SAFETY: The kernel keeps the mapping during the operation.
        unsafe { (*self.area).vm_file }
    }

    pub(super) fn is_shared_maywrite(&self) -> bool {
        // SAFETY: As above.
        unsafe { c::ssi_is_shared_maywrite(self.area) }
    }

    /// # Safety
    /// The operations can use these private data.
    pub(super) unsafe fn set(self, ops: &'static c::vm_operations_struct, private: *mut c_void) {
        // SAFETY: The kernel keeps the mapping, which nobody else has yet.
        let area = unsafe { &mut *self.area };
        area.vm_ops = ops;
        #[cfg(HAS_file_operations_mmap_prepare)]
        let field = &mut area.private_data;
        #[cfg(not(HAS_file_operations_mmap_prepare))]
        let field = &mut area.vm_private_data;
        *field = private;
    }

    /// Calls the same operation of another table.
    ///
    /// # Safety
    /// The table suits the file.
    pub(super) unsafe fn pass_to(self, ops: &c::file_operations) -> Result<c_int> {
        // SAFETY: These are the arguments that the kernel has given.
        unsafe {
            #[cfg(HAS_file_operations_mmap_prepare)]
            return Ok(ops.mmap_prepare.ok_or(ENODEV)?(self.area));
            #[cfg(not(HAS_file_operations_mmap_prepare))]
            Ok(ops.mmap.ok_or(ENODEV)?(self.file, self.area))
        }
    }

    /// Whether a table has that operation.
    pub(super) fn is_handled_by(ops: &c::file_operations) -> bool {
        #[cfg(HAS_file_operations_mmap_prepare)]
        return ops.mmap_prepare.is_some();
        #[cfg(not(HAS_file_operations_mmap_prepare))]
        ops.mmap.is_some()
    }

    /// A table with `M` as that operation.
    pub(super) const fn handled_by<M: Maps>(mut ops: c::file_operations) -> c::file_operations {
        #[cfg(HAS_file_operations_mmap_prepare)]
        let field = &mut ops.mmap_prepare;
        #[cfg(not(HAS_file_operations_mmap_prepare))]
        let field = &mut ops.mmap;
        *field = Some(map::<M>);
        ops
    }
}

/// # Safety
/// Only as that operation.
unsafe extern "C" fn map<M: Maps>(
    #[cfg(not(HAS_file_operations_mmap_prepare))] file: *mut c::file,
    area: *mut Area,
) -> c_int {
    // SAFETY: The kernel keeps the mapping and its files.
    from_result(|| unsafe {
        #[cfg(HAS_file_operations_mmap_prepare)]
        let file = (*area).file;
        M::map(NewMapping { file, area })
    })
}
