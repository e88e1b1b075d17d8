// SPDX-License-Identifier: GPL-2.0-only

//! Files and mounts of a mount namespace that a user has created.

use super::file::{length, zero_ended, Held};
use crate::proto::file::{Attr, MAX_PATH_BYTES};
use crate::sys::c;
use crate::sys::compat::Ino;
use crate::sys::prelude::*;
use core::ptr::{addr_eq, null_mut};
use kernel::error::{from_err_ptr, to_result};

#[repr(C)]
struct Listing {
    context: c::dir_context,
    names: KVVec<u8>,
    is_whole: bool,
}

/// # Safety
/// `context` is that of a [`Listing`], and the name has this length.
unsafe extern "C" fn note(
    context: *mut c::dir_context,
    name: *const c_char,
    bytes: c_int,
    _position: i64,
    _inode: u64,
    _kind: u32,
) -> bool {
    const MAX_BYTES: usize = 1 << 20;
    // SAFETY: The caller guarantees this.
    let (all, name) = unsafe {
        (
            &mut *context.cast::<Listing>(),
            core::slice::from_raw_parts(name, bytes as usize),
        )
    };
    all.is_whole = all.names.len() < MAX_BYTES
        && all.names.extend_from_slice(name, GFP_KERNEL).is_ok()
        && all.names.push(b'/', GFP_KERNEL).is_ok();
    all.is_whole
}

impl Held {
    /// Opens a place with `O_PATH`.
    ///
    /// # Safety
    /// The place is referenced.
    pub(in crate::sys) unsafe fn at(place: &c::path) -> Result<Self> {
        // SAFETY: See above. The new reference is ours.
        unsafe {
            Self::from_result(c::dentry_open(
                place,
                c::O_PATH as c_int,
                (*c::get_current()).cred,
            ))
        }
    }

    /// Opens a path with `O_PATH` and `O_NOFOLLOW`, as if this were the root directory.
    pub fn below(&self, path: &[u8]) -> Result<Self> {
        let (path, flags) = (zero_ended(path)?, (c::O_PATH | c::O_NOFOLLOW) as c_int);
        // SAFETY: The file keeps its place, and the path ends in a zero. The new reference is ours.
        unsafe { Self::from_result(c::file_open_root(self.vfs_path(), path.as_ptr(), flags, 0)) }
    }

    /// Its path in its mount namespace.
    pub fn full_path(&self) -> Result<KVec<u8>> {
        let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
        let (_, bytes) = self.look(None, &mut path)?;
        path.truncate(bytes);
        Ok(path)
    }

    /// Whether both are reached through one mount.
    pub fn has_mount_of(&self, other: &Self) -> bool {
        self.vfs_path().mnt == other.vfs_path().mnt
    }

    /// The key of its mount namespace, if a user has created that; or 0.
    pub fn mounts_key(&self) -> u32 {
        // SAFETY: The file keeps its mount.
        match unsafe { c::ssi_mount_key(self.vfs_path().mnt) } {
            u32::MAX => 0,
            key => key,
        }
    }

    /// Whether its mount is in no namespace any more. It may have been in a sandbox.
    pub fn is_unmounted(&self) -> bool {
        // SAFETY: The file keeps its mount.
        unsafe { c::ssi_mount_key(self.vfs_path().mnt) == u32::MAX }
    }

    /// What it has in common with the file that stands for it on another node.
    pub fn likeness(&self) -> [u64; 2] {
        // SAFETY: The file keeps its inode.
        let (mode, device, owner) = unsafe {
            let inode = self.raw_inode();
            ((*inode).i_mode, (*inode).i_rdev, (*inode).i_uid.val)
        };
        let number = if self.is_on_nfs() {
            self.inode().ino
        } else {
            (u64::from(owner) << 32) | u64::from(device)
        };
        [(u32::from(mode) & c::S_IFMT).into(), number]
    }

    /// Whether its file system was created in a user namespace.
    pub fn is_of_sandbox(&self) -> bool {
        // SAFETY: The file keeps its file system.
        let owner = unsafe { (*(*self.raw_inode()).i_sb).s_user_ns };
        !addr_eq(owner, &raw const c::init_user_ns)
    }

    /// Whether that is a tmpfs.
    pub fn is_in_private_tmpfs(&self) -> bool {
        self.is_of_sandbox() && self.magic() == c::TMPFS_MAGIC
    }

    /// The names in a directory of a tmpfs, each followed by a slash.
    pub fn listing(&self) -> Result<KVVec<u8>> {
        let open = self.again(c::O_DIRECTORY | c::O_NOATIME | c::O_LARGEFILE)?;
        let mut all = Listing {
            context: c::dir_context::default(),
            names: KVVec::new(),
            is_whole: true,
        };
        // SAFETY: This only sets fields.
        unsafe { c::ssi_dir_context_init(&mut all.context, Some(note)) };
        // SAFETY: The file is referenced, and the context is the first field.
        to_result(unsafe { c::iterate_dir(open.raw(), (&raw mut all).cast()) })?;
        open.put_now();
        all.is_whole.then_some(all.names).ok_or(E2BIG)
    }

    /// Opens a name of this directory with `O_PATH`, and not what is mounted on it.
    pub fn entry(&self, name: &[u8]) -> Result<Self> {
        if self.likeness()[0] != u64::from(c::S_IFDIR) {
            return Err(ENOTDIR);
        }
        let (ended, mut text) = (zero_ended(name)?, c::qstr::default());
        (text.name, text.__bindgen_anon_1.hash_len) = (ended.as_ptr(), (name.len() as u64) << 32);
        let c::path { mnt, dentry } = *self.vfs_path();
        // SAFETY: The file keeps its place, and the name has this length. The new reference is ours.
        unsafe {
            let dentry = from_err_ptr(c::lookup_noperm_positive_unlocked(&mut text, dentry))?;
            let found = Self::at(&c::path { mnt, dentry });
            c::dput(dentry);
            found
        }
    }

    /// The target of a symbolic link.
    pub fn link_target(&self) -> Result<KVec<u8>> {
        let mut release = c::delayed_call::default();
        // SAFETY: The file keeps its dentry. The text ends in a zero, and stays until it is released.
        unsafe {
            let text =
                from_err_ptr(c::vfs_get_link(self.vfs_path().dentry, &mut release).cast_mut())?;
            let mut copy = KVec::new();
            let copied = copy.extend_from_slice(CStr::from_char_ptr(text).to_bytes(), GFP_KERNEL);
            c::do_delayed_call(&mut release);
            Ok(copied.map(|()| copy)?)
        }
    }

    /// Whether it has extended attributes or an ACL.
    pub fn has_xattrs(&self) -> bool {
        // SAFETY: The file keeps its dentry. Nothing is written without a buffer.
        length(unsafe { c::vfs_listxattr(self.vfs_path().dentry, null_mut(), 0) }) != Ok(0)
    }

    /// Gives a file its inode number, permissions and times. Nobody uses its tmpfs yet.
    pub fn become_like(&self, a: &Attr) -> Result {
        if !self.is_in_private_tmpfs() {
            return Err(EINVAL);
        }
        // SAFETY: The file keeps its inode and its tmpfs, which looks nothing up by these numbers.
        unsafe {
            let inode = self.raw_inode();
            let all = (*(*inode).i_sb).s_fs_info.cast::<c::shmem_sb_info>();
            (*inode).i_ino = a.ino.get() as Ino;
            (*all).next_ino = (*all).next_ino.max(a.ino.get().saturating_add(1) as usize);
            (*inode).i_mode = (*inode).i_mode & !0o7777 | a.mode.get() as u16 & 0o7777;
        }
        self.set_times(a);
        Ok(())
    }

    /// Makes a directory the working directory of the calling puppet.
    pub fn enter(&self) {
        // SAFETY: The caller is a user task, and the file keeps its place.
        unsafe { c::ssi_cwd_enter(self.vfs_path()) }
    }

    /// Makes a directory the root directory of the calling stub, and returns the one before.
    pub fn swap_root(&self) -> Result<Self> {
        // SAFETY: A user task has directories, which this lock protects. Their references are exchanged.
        unsafe {
            let (own, mut old) = (
                (*c::get_current()).fs.cast::<c::fs_struct>(),
                c::path::default(),
            );
            c::get_fs_root(own, &mut old);
            let before = Self::at(&old);
            c::path_put(&old);
            let before = before?;
            c::path_get(self.vfs_path());
            c::ssi_fs_lock(own);
            let old = (&raw mut (*own).root).replace(*self.vfs_path());
            c::ssi_fs_unlock(own);
            c::path_put(&old);
            Ok(before)
        }
    }
}

/// Calls `f` in a stub, with this root directory if there is one.
pub fn with_root<T>(root: Option<&Held>, f: impl FnOnce() -> Result<T>) -> Result<T> {
    let before = root.map(Held::swap_root).transpose()?;
    let done = f();
    before.as_ref().map(Held::swap_root).transpose()?;
    done
}
