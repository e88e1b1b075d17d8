// SPDX-License-Identifier: GPL-2.0-only

//! The attributes of segments and directories.

use super::{fs, status};
use crate::dsm::wire::{Change, ROOT};
use crate::sys::c;
use crate::sys::mm::segment::Node;
use crate::sys::mm::PAGE64;
use crate::sys::prelude::*;
use kernel::error::{from_result, to_result};

pub(super) const OPERATIONS: &c::inode_operations = &c::inode_operations {
    permission: Some(permission),
    setattr: Some(setattr),
    getattr: Some(getattr),
    // SAFETY: Each operation may be missing.
    ..unsafe { core::mem::zeroed() }
};

pub(super) const XATTRS: &[Option<&c::xattr_handler>; 2] = &[
    Some(&c::xattr_handler {
        prefix: kernel::str::as_char_ptr_in_const_context(c""),
        get: Some(get_xattr),
        set: Some(set_xattr),
        // SAFETY: The rest may be missing.
        ..unsafe { core::mem::zeroed() }
    }),
    None,
];

impl Node {
    /// Checks that the caller may give it this size.
    ///
    /// # Errors
    /// `EFBIG`, with SIGXFSZ.
    pub fn check_size(&self, size: u64) -> Result {
        // SAFETY: The inode is valid.
        to_result(unsafe { c::inode_newsize_ok(self.raw(), size as i64) })
    }
}

/// A path that begins at a working directory or a descriptor reaches an inode without a lookup of its name.
///
/// # Safety
/// The kernel calls it for an inode of this file system.
pub(super) unsafe extern "C" fn permission(
    map: *mut c::mnt_idmap,
    inode: *mut c::inode,
    mask: c_int,
) -> c_int {
    if mask as u32 & c::MAY_NOT_BLOCK != 0 {
        return ECHILD.to_errno();
    }
    // SAFETY: The kernel holds the inode.
    from_result(|| unsafe {
        fs().refresh(Node::from_raw(inode))?;
        Ok(c::generic_permission(map, inode, mask))
    })
}

/// # Safety
/// The kernel calls it for a positive dentry of this file system.
pub(in crate::sys) unsafe extern "C" fn setattr(
    map: *mut c::mnt_idmap,
    dentry: *mut c::dentry,
    a: *mut c::iattr,
) -> c_int {
    // SAFETY: The caller holds the dentry. Only the valid fields are read: the others are not initialised.
    status(|| unsafe {
        let node = Node::from_raw((*dentry).d_inode);
        // Each node has a top directory of its own, and all are equal.
        if node.id() == ROOT {
            return Err(EPERM);
        }
        fs().refresh(node)?;
        to_result(c::setattr_prepare(map, dentry, a))?;
        let mut change = Change::default();
        let mut take = |valid: u32, what: u32, set: &dyn Fn(&mut Change)| {
            if (*a).ia_valid & valid != 0 {
                change.what |= what;
                set(&mut change);
            }
        };
        take(c::ATTR_MODE, Change::MODE, &|to| {
            to.mode.set((*a).ia_mode.into())
        });
        take(c::ATTR_UID, Change::UID, &|to| {
            to.uid.set((*a).__bindgen_anon_1.ia_uid.val)
        });
        take(c::ATTR_GID, Change::GID, &|to| {
            to.gid.set((*a).__bindgen_anon_2.ia_gid.val)
        });
        take(c::ATTR_ATIME, Change::ATIME, &|to| {
            to.atime_ns.set(c::timespec64_to_ns(&(*a).ia_atime))
        });
        take(c::ATTR_MTIME, Change::MTIME, &|to| {
            to.mtime_ns.set(c::timespec64_to_ns(&(*a).ia_mtime))
        });
        take(c::ATTR_SIZE, Change::RESIZE, &|to| {
            to.end.set((*a).ia_size as u64)
        });
        fs().change(node, change)
    })
}

/// A node does not know which pages the others have. Programs such as tar(1) would not read a file without blocks.
///
/// # Safety
/// The kernel calls it for a path in this file system.
pub(in crate::sys) unsafe extern "C" fn getattr(
    _: *mut c::mnt_idmap,
    path: *const c::path,
    stat: *mut c::kstat,
    wanted: u32,
    _: u32,
) -> c_int {
    // SAFETY: The caller holds the path, and has room for the result.
    unsafe {
        let inode = (*(*path).dentry).d_inode;
        c::generic_fillattr(&raw mut c::nop_mnt_idmap, wanted, inode, stat);
        (*stat).blocks = ((*stat).size as u64)
            .div_ceil(PAGE64)
            .saturating_mul(PAGE64 / 512);
    }
    0
}

/// # Safety
/// The kernel calls it for an inode of this file system.
unsafe extern "C" fn get_xattr(
    _: *const c::xattr_handler,
    _: *mut c::dentry,
    inode: *mut c::inode,
    name: *const u8,
    to: *mut c_void,
    room: usize,
) -> c_int {
    // SAFETY: The kernel holds the inode, ends the name with a zero, and has that room.
    from_result(|| unsafe {
        let value = fs().get_xattr(
            Node::from_raw(inode),
            CStr::from_char_ptr(name).to_bytes(),
            room,
        )?;
        match room {
            0 => {}
            _ if room < value.len() => return Err(ERANGE),
            _ => to.copy_from_nonoverlapping(value.as_ptr().cast(), value.len()),
        }
        Ok(value.len() as c_int)
    })
}

/// # Safety
/// The kernel calls it for an inode of this file system.
unsafe extern "C" fn set_xattr(
    _: *const c::xattr_handler,
    _: *mut c::mnt_idmap,
    _: *mut c::dentry,
    inode: *mut c::inode,
    name: *const u8,
    value: *const c_void,
    bytes: usize,
    _: c_int,
) -> c_int {
    // SAFETY: The kernel holds the inode, and ends the name with a zero. The value is null, or has this length.
    status(|| unsafe {
        let value = core::ptr::slice_from_raw_parts(value.cast::<u8>(), bytes).as_ref();
        fs().set_xattr(
            Node::from_raw(inode),
            CStr::from_char_ptr(name).to_bytes(),
            value.unwrap_or_default(),
        )
    })
}
