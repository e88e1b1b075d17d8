// SPDX-License-Identifier: GPL-2.0-only

//! Files that processes only read, and the copies that a target makes of them.

use super::file::Held;
use crate::sys::c;
use crate::sys::mm::Memory;
use crate::sys::prelude::*;
use core::ffi::CStr;
use core::ptr::NonNull;
use kernel::error::{from_err_ptr, to_result};
use zerocopy::IntoBytes;

impl Held {
    /// A file in memory that is marked as a copy. Without `has_name`, `/proc` shows it as deleted.
    ///
    /// # Errors
    /// Those of [`Held::in_memory`].
    pub fn new_copy(path: &[u8], bytes: u64, has_name: bool) -> Result<Self> {
        let file = Self::in_memory(path, bytes)?;
        file.mark_as_copy();
        if has_name {
            // SAFETY: Nobody else has the file yet.
            to_result(unsafe { c::ssi_copy_name(file.raw()) })?;
        }
        Ok(file)
    }

    /// Its POSIX ACL; empty if it has none. A file server may no longer know that of a deleted file.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn acl(&self) -> Result<KVec<u8>> {
        // SAFETY: The file keeps its inode.
        let acl = match from_err_ptr(unsafe {
            c::get_inode_acl(self.raw_inode(), c::ACL_TYPE_ACCESS as c_int)
        }) {
            Ok(acl) if !acl.is_null() => acl,
            Err(e) if e == ENOMEM => return Err(e),
            _ => return Ok(KVec::new()),
        };
        let mut bytes = 0;
        // SAFETY: The reference to the ACL is ours. So is the value, which is from kmalloc() and has that many bytes.
        unsafe {
            let value = c::ssi_acl_to_xattr(acl, &mut bytes);
            c::posix_acl_release(acl);
            let value = NonNull::new(value).ok_or(ENOMEM)?;
            Ok(KVec::from_raw_parts(value.as_ptr().cast(), bytes, bytes))
        }
    }

    /// Gives a copy such an ACL.
    ///
    /// # Errors
    /// `EINVAL`, `ENOMEM`.
    pub fn set_acl(&self, acl: &[u8]) -> Result {
        let users = &raw mut c::init_user_ns;
        // SAFETY: The buffer has this length.
        let acl = from_err_ptr(unsafe {
            c::posix_acl_from_xattr(users, acl.as_ptr().cast(), acl.len())
        })?;
        if acl.is_null() {
            return Ok(());
        }
        // SAFETY: The reference to the ACL is ours, and the inode takes its own.
        unsafe {
            let mut valid = to_result(c::posix_acl_valid(users, acl));
            if valid.is_ok() && !self.is_in_memory() {
                let (map, name) = (c::file_mnt_idmap(self.raw()), c"system.posix_acl_access");
                valid = to_result(c::vfs_set_acl(
                    map,
                    self.vfs_path().dentry,
                    name.as_char_ptr(),
                    acl,
                ));
            } else if valid.is_ok() {
                c::set_cached_acl(self.raw_inode(), c::ACL_TYPE_ACCESS as c_int, acl);
            }
            c::posix_acl_release(acl);
            valid
        }
    }

    /// Notes that a new file in memory, or a new socket, replaces one of another node. Writing does not change its times.
    /// Nothing else gives this flag to those.
    pub fn mark_as_copy(&self) {
        // SAFETY: The file is referenced.
        unsafe { c::inode_set_flags(self.raw_inode(), c::S_NOCMTIME, c::S_NOCMTIME) }
    }

    /// Whether its inode has that mark.
    pub fn is_copy(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_is_copy(self.raw()) }
    }

    /// Whether its mount is read-only, or its inode is immutable.
    pub fn is_protected(&self) -> bool {
        // SAFETY: The file keeps its mount and its inode.
        let (mount, inode) = unsafe {
            (
                (*self.vfs_path().mnt).mnt_flags,
                (*self.raw_inode()).i_flags,
            )
        };
        mount as u32 & c::MNT_READONLY != 0 || inode & c::S_IMMUTABLE != 0
    }

    /// Makes the inode of a copy immutable.
    pub fn protect(&self) {
        // SAFETY: The file is referenced.
        unsafe { c::inode_set_flags(self.raw_inode(), c::S_IMMUTABLE, c::S_IMMUTABLE) }
    }

    /// Its length, without a question to a file server.
    pub fn cached_size(&self) -> u64 {
        // SAFETY: The file is referenced.
        unsafe { c::i_size_read(self.raw_inode()) as u64 }
    }

    /// Reads what lies behind the end of a file in memory, in its last page. `tail` has that length, and contains zeros.
    ///
    /// # Errors
    /// `ENOMEM`, `EIO`.
    pub fn read_tail(&self, tail: &mut [u8]) -> Result {
        // SAFETY: The file is referenced, and the buffer has this length.
        to_result(unsafe { c::ssi_file_tail(self.raw(), tail.as_mut_ptr(), tail.len(), false) })
    }

    /// Writes there. The file keeps its size.
    ///
    /// # Errors
    /// `ENOMEM`, `ENOSPC`.
    pub fn write_tail(&self, tail: &[u8]) -> Result {
        // SAFETY: As above. The buffer is only read.
        to_result(unsafe {
            c::ssi_file_tail(self.raw(), tail.as_ptr().cast_mut(), tail.len(), true)
        })
    }

    /// Whether anybody on this node has its inode open for writing.
    pub fn has_writer(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::inode_is_open_for_write(self.raw_inode()) }
    }

    /// Whether a program of some user answers for it.
    pub fn is_on_fuse(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_is_on_fuse(self.raw()) }
    }

    /// Whether this is a unix socket of this node that was connected to `path`.
    #[inline(never)]
    pub fn has_peer(&self, path: &CStr) -> bool {
        let mut name = [0u16; 64];
        // SAFETY: The file keeps its socket. The buffer has the size of any address.
        let is_connected = unsafe {
            let s = c::sock_from_file(self.raw());
            !s.is_null()
                && self.object().is_none()
                && (*(*s).ops).family == c::AF_UNIX as c_int
                && c::kernel_getpeername(s, name.as_mut_ptr().cast()) > 0
        };
        let [_family, name @ ..] = &name;
        is_connected && name.as_bytes().starts_with(path.to_bytes_with_nul())
    }
}

impl Memory {
    /// The file of the program.
    pub fn program(&self) -> Option<Held> {
        let _rcu = kernel::sync::rcu::read_lock();
        // SAFETY: The memory is referenced, and that lock is held.
        let f = unsafe { c::get_file_rcu(&raw mut (*self.raw()).__bindgen_anon_1.exe_file) };
        let f = NonNull::new(f)?;
        // SAFETY: The reference is ours.
        Some(unsafe { Held::from_raw(f) })
    }
}
