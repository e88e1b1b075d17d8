// SPDX-License-Identifier: GPL-2.0-only

//! The inode of an alias. Whoever opens it gets a file of the segment, and calls with its path concern the segment, too.

use super::{attachment, Learned, Operations, TMPFS_FOPS};
use crate::sys::c;
use crate::sys::fs::file::{replace_fops, Held};
use crate::sys::fs::inode::{PathRef, VfsInode};
use crate::sys::fs::segment;
use crate::sys::prelude::*;
use core::ptr::{self, swap};
use kernel::error::from_result;
use kernel::sync::atomic::{atomic_store, Release};

static TMPFS_IOPS: Learned<&c::inode_operations> = Learned::new();
static ALIAS_IOPS: Learned<c::inode_operations> = Learned::new();
const NO_IDMAP: *mut c::mnt_idmap = &raw mut c::nop_mnt_idmap;

/// # Safety
/// The kernel calls it for a gated inode.
unsafe extern "C" fn open<A: Operations>(inode: *mut c::inode, f: *mut c::file) -> c_int {
    // SAFETY: The kernel keeps both, and no other task has the file yet, or the one that is opened here.
    from_result(|| unsafe {
        let Some(path) = A::segment_when_decided(VfsInode::from_raw(inode))? else {
            // Another try may have begun, which has counted this file, and will fail.
            replace_fops(f, TMPFS_FOPS.get()?);
            return Ok((*(*f).f_op).open.map_or(0, |open| open(inode, f)));
        };
        let file = Held::lent(f);
        // An overlay insists on the inode that it has opened. And the mount of the segment would allow writing.
        if (*f).f_mode & c::FMODE_BACKING != 0 || c::__mnt_is_readonly(PathRef::of(&file).0.mnt) {
            return Err(EOPNOTSUPP);
        }
        let opened = path.open((*f).f_flags & (c::O_ACCMODE | c::O_LARGEFILE), Some(&file));
        let segment = opened.map_err(|e| if e == ESTALE { ENOENT } else { e })?;
        let s = segment.raw();
        (*f).f_mode |= (*s).f_mode & c::FMODE_CAN_ODIRECT;
        // They change places. Both have the same access mode, so each gives back later what the other has taken.
        swap(c::ssi_file_path(f), c::ssi_file_path(s));
        swap(&raw mut (*f).f_inode, &raw mut (*s).f_inode);
        swap(&raw mut (*f).f_mapping, &raw mut (*s).f_mapping);
        swap(&raw mut (*f).f_op, &raw mut (*s).f_op);
        swap(&raw mut (*f).private_data, &raw mut (*s).private_data);
        Ok(0)
    })
}

/// The permissions of the segment may have changed on any node.
///
/// # Safety
/// The kernel calls it for a gated inode.
unsafe extern "C" fn permission<A: Operations>(
    idmap: *mut c::mnt_idmap,
    inode: *mut c::inode,
    mask: c_int,
) -> c_int {
    if mask as u32 & c::MAY_NOT_BLOCK != 0 {
        return ECHILD.to_errno();
    }
    // SAFETY: Outside an RCU walk, the kernel keeps the arguments.
    unsafe {
        match A::segment_now(VfsInode::from_raw(inode)) {
            Ok(Some(to)) => c::generic_permission(NO_IDMAP, to.inode().raw(), mask),
            // A lost segment is no error for access(2), which rm(1) asks first.
            Err(e) if e != ENOENT || mask as u32 & c::MAY_ACCESS == 0 => e.to_errno(),
            _ => c::generic_permission(idmap, inode, mask),
        }
    }
}

/// # Safety
/// The kernel calls it for a gated inode.
unsafe extern "C" fn getattr<A: Operations>(
    idmap: *mut c::mnt_idmap,
    path: *const c::path,
    stat: *mut c::kstat,
    wanted: u32,
    flags: c_uint,
) -> c_int {
    // SAFETY: The kernel keeps the arguments. Each file system gets a path of its own.
    from_result(|| unsafe {
        let of_tmpfs = TMPFS_IOPS.get()?.getattr;
        match A::segment_now(VfsInode::from_raw((*(*path).dentry).d_inode)) {
            Ok(Some(to)) => Ok(segment::getattr(NO_IDMAP, &to.0, stat, wanted, flags)),
            Err(e) if e != ENOENT => Err(e),
            // If the segment is lost, the alias shows as an empty file, so that rm(1) can remove it.
            _ => Ok(of_tmpfs.ok_or(EINVAL)?(idmap, path, stat, wanted, flags)),
        }
    })
}

/// # Safety
/// The kernel calls it for a gated inode.
unsafe extern "C" fn setattr<A: Operations>(
    idmap: *mut c::mnt_idmap,
    dentry: *mut c::dentry,
    new: *mut c::iattr,
) -> c_int {
    // SAFETY: The kernel keeps the arguments. Each file system gets a dentry of its own.
    from_result(|| unsafe {
        match A::segment_when_decided(VfsInode::from_raw((*dentry).d_inode))? {
            Some(to) => A::refresh(&to).map(|()| segment::setattr(NO_IDMAP, to.0.dentry, new)),
            None => Ok(TMPFS_IOPS.get()?.setattr.ok_or(EINVAL)?(idmap, dentry, new)),
        }
    })
}

/// From now on, whoever opens or attaches this memory asks `A`. Callers take turns. Does not sleep.
///
/// # Errors
/// `EBUSY`: it has other operations than those of a tmpfs, as while its pages are still arriving.
pub fn gate<A: Operations>(file: &Held) -> Result {
    let inode = file.vfs_inode().raw();
    // SAFETY: The file keeps its inode. The tables of tmpfs are static, and zeros are a valid table.
    unsafe {
        let (fops, iops) = (*c::ssi_inode_fops(inode), (*inode).i_op);
        if !c::shmem_mapping((*inode).i_mapping)
            || (*fops).owner == &raw mut c::__this_module
            || !ptr::eq(fops, *TMPFS_FOPS.get_or(|| &*fops)?)
            || !ptr::eq(iops, *TMPFS_IOPS.get_or(|| &*iops)?)
        {
            return Err(EBUSY);
        }
        let alias_fops: &'static c::file_operations = &const {
            c::file_operations {
                owner: &raw mut c::__this_module,
                open: Some(open::<A>),
                ..core::mem::zeroed()
            }
        };
        let alias_iops = || c::inode_operations {
            permission: Some(permission::<A>),
            getattr: Some(getattr::<A>),
            setattr: Some(setattr::<A>),
            set_acl: None,
            ..*iops
        };
        let iops = match attachment::gate::<A>(file)? {
            true => &*iops,
            false => ALIAS_IOPS.get_or(alias_iops)?,
        };
        atomic_store(c::ssi_inode_fops(inode), alias_fops, Release);
        atomic_store(&raw mut (*inode).i_op, iops, Release);
    }
    Ok(())
}

/// Gives an inode its own operations back, after [`gate`]. Does not sleep.
pub fn ungate(inode: &VfsInode) {
    if let (Ok(fops), Ok(iops)) = (TMPFS_FOPS.get(), TMPFS_IOPS.get()) {
        // SAFETY: It is referenced, and gate() has found these operations in it.
        unsafe {
            atomic_store(c::ssi_inode_fops(inode.raw()), *fops, Release);
            atomic_store(&raw mut (*inode.raw()).i_op, *iops, Release);
        }
    }
}

/// Leaves all checks of permissions to the segment.
pub fn delegate_permissions(inode: &VfsInode) {
    // SAFETY: It is referenced and locked.
    inode.locked(|| unsafe {
        // The kernel remembers that the inode had no function of its own to check permissions.
        (*inode.raw()).i_opflags &= !c::IOP_FASTPERM as u16;
        // To clear these bits, truncate(2) would give this mode to the segment.
        (*inode.raw()).i_mode &= !(c::S_ISUID | c::S_ISGID) as u16;
    });
}
