// SPDX-License-Identifier: GPL-2.0-only

//! The pseudo file system of the module, which contains park areas and forwarded files.

use crate::sys::c;
use crate::sys::compat::Ino;
use crate::sys::prelude::*;
use core::ptr::{null_mut, NonNull};
use kernel::error::{from_err_ptr, to_result};

const MAGIC: usize = 0x7373_695f;

/// It has no owner, because its mount would keep the module loaded for ever.
static mut TYPE: c::file_system_type = c::file_system_type {
    name: kernel::str::as_char_ptr_in_const_context(c"ssi"),
    init_fs_context: Some(init_context),
    kill_sb: Some(c::kill_anon_super),
    ..pin_init::zeroed()
};
static mut OF_SUPER: c::super_operations = c::super_operations {
    evict_inode: Some(evict),
    ..pin_init::zeroed()
};
static OF_DENTRY: c::dentry_operations = c::dentry_operations {
    d_dname: Some(show_name),
    ..pin_init::zeroed()
};
static mut MOUNT: *mut c::vfsmount = null_mut();

extern "C" fn init_context(context: *mut c::fs_context) -> c_int {
    // SAFETY: The kernel passes a new context.
    unsafe {
        let Some(pseudo) = c::init_pseudo(context.cast(), MAGIC).as_mut() else {
            return ENOMEM.to_errno();
        };
        (pseudo.dops, pseudo.ops) = (&OF_DENTRY, &raw const OF_SUPER);
        // The park area is executable, and terminals of other nodes can be opened by the names of their descriptors.
        (*context.cast::<c::fs_context>()).s_iflags &= !(c::SB_I_NOEXEC | c::SB_I_NODEV);
    }
    0
}

extern "C" fn evict(inode: *mut c::inode) {
    // SAFETY: The kernel passes an unused inode. All but the root have a reference to the module.
    unsafe {
        c::truncate_inode_pages_final(&raw mut (*inode).i_data);
        c::clear_inode(inode);
        if u32::from((*inode).i_mode) & c::S_IFMT != c::S_IFDIR {
            c::module_put(&raw mut c::__this_module);
        }
    }
}

extern "C" fn show_name(dentry: *mut c::dentry, to: *mut c_char, room: c_int) -> *mut c_char {
    // SAFETY: The name never changes, and the buffer has this room.
    unsafe {
        let name = CStr::from_char_ptr(c::ssi_dentry_name(dentry)).to_bytes_with_nul();
        let Some(at) = (room.max(0) as usize).checked_sub(name.len()) else {
            return ENAMETOOLONG.to_ptr();
        };
        to.add(at).copy_from(name.as_ptr(), name.len());
        to.add(at)
    }
}

/// Mounts the file system, with what answers for its forwarded files.
///
/// # Safety
/// It is not mounted. The list of handlers ends with null.
pub(in crate::sys) unsafe fn open(
    statfs: unsafe extern "C" fn(*mut c::dentry, *mut c::kstatfs) -> c_int,
    xattrs: &'static [*const c::xattr_handler],
) -> Result {
    // SAFETY: Nobody else uses the statics yet. The kernel's bindings only have another name for struct kstatfs.
    unsafe {
        (&raw mut OF_SUPER.statfs)
            .cast::<*const ()>()
            .write(statfs as *const ());
        to_result(c::register_filesystem(&raw mut TYPE))?;
        MOUNT = from_err_ptr(c::kern_mount(&raw mut TYPE))
            .inspect_err(|_| _ = c::unregister_filesystem(&raw mut TYPE))?;
        (*(*MOUNT).mnt_sb).s_xattr = xattrs.as_ptr().cast();
    }
    Ok(())
}

/// # Safety
/// It is mounted, and nobody creates files any more.
pub(in crate::sys) unsafe fn close() {
    // SAFETY: The caller guarantees this.
    unsafe {
        c::kern_unmount(MOUNT);
        c::unregister_filesystem(&raw mut TYPE);
    }
}

/// A new inode. It keeps the module loaded, because it may outlive its file: a descriptor with `O_PATH` refers only to the inode.
///
/// # Safety
/// The file system is mounted.
pub(in crate::sys) unsafe fn inode(mode: u16) -> Result<NonNull<c::inode>> {
    // SAFETY: The caller guarantees this, and the inode is new.
    unsafe {
        let new = NonNull::new(c::new_inode((*MOUNT).mnt_sb)).ok_or(ENOMEM)?;
        c::__module_get(&raw mut c::__this_module);
        ((*new.as_ptr()).i_ino, (*new.as_ptr()).i_mode) = (c::get_next_ino() as Ino, mode);
        c::simple_inode_init_ts(new.as_ptr());
        Ok(new)
    }
}

/// A new file, which takes the inode over. If this fails, the inode is released.
///
/// # Safety
/// That is from [`inode`]. The name ends with a zero, and the operations are a static of this module.
pub(in crate::sys) unsafe fn file(
    inode: *mut c::inode,
    name: *const c_char,
    flags: c_int,
    operations: *const c::file_operations,
) -> Result<*mut c::file> {
    // SAFETY: The caller guarantees this.
    unsafe {
        let new = from_err_ptr(c::alloc_file_pseudo(inode, MOUNT, name, flags, operations));
        // That takes no reference to the module, but the last fput() drops one.
        new.inspect(|_| c::__module_get(&raw mut c::__this_module))
            .inspect_err(|_| c::iput(inode))
    }
}
