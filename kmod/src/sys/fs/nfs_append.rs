// SPDX-License-Identifier: GPL-2.0-only

//! Appends to files on NFS that bypass the cache of this client, and the file handles by which another client finds such a file.

use super::file::{count, length, Held, Iter};
use crate::proto::file::NfsHandle;
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use core::ptr::null_mut;
use core::sync::atomic::{AtomicPtr, Ordering::Relaxed};
use kernel::error::{from_err_ptr, to_result};
use kernel::sync::Arc;

/// Has another node append the next bytes, and consumes those. Returns their number and the offset after them, or `None` if this
/// node has to append them itself.
pub type Forward = fn(&Held, &mut Iter<'_>) -> Result<Option<(usize, i64)>>;

static FORWARD: AtomicPtr<Forward> = AtomicPtr::new(null_mut());

/// Longest wait for the other appends of this node to the same file, ms.
const TURN_MS: u32 = 60_000;

table! {
    /// The files to which an append is under way, by the addresses of their inodes.
    appending: ()
}

/// Sets who forwards appends, once and before any process moves.
pub fn init(forward: &'static Forward) {
    appending::init();
    FORWARD.store(core::ptr::from_ref(forward).cast_mut(), Relaxed);
}

/// # Safety
/// Only as `write_iter` of a regular file of NFS.
unsafe extern "C" fn append_through(call: *mut c::kiocb, from: *mut c::iov_iter) -> isize {
    // SAFETY: This is `write_iter` of a regular file of NFS, whose inode has the original. `FORWARD` is null or static.
    unsafe {
        let file = Held::lent((*call).ki_filp);
        let original = (*(*file.raw_inode()).__bindgen_anon_3.i_fop).write_iter;
        let write_here = move || length(original.ok_or(EINVAL)?(call, from));
        let appends = (*call).ki_flags as u32 & c::IOCB_APPEND != 0;
        let Some(forward) = FORWARD.load(Relaxed).as_ref().filter(|_| appends) else {
            return count(write_here());
        };
        // The programs of a convoy are detached one by one. Meanwhile some append through their home, and others through this client.
        let turn = Arc::new((), GFP_KERNEL)
            .map_err(Error::from)
            .and_then(|holder| appending::lock(file.raw_inode() as u64, holder, TURN_MS));
        if turn.as_ref().is_err_and(|e| *e == EINTR) {
            return count(Err(EINTR));
        }
        // The other node does not know the caller's limit of file sizes.
        if c::rlimit(c::RLIMIT_FSIZE) != usize::MAX {
            file.refresh_end(file.cached_size());
        }
        if let refused @ ..=0 = c::generic_write_checks(call, from) {
            return refused;
        }
        let mut total = 0usize;
        let rest = loop {
            match forward(&file, &mut Iter::from_raw(from)) {
                Ok(Some((bytes, end))) => {
                    total = total.saturating_add(bytes);
                    (*call).ki_pos = end;
                }
                Ok(None) => {
                    file.refresh_end(file.cached_size());
                    (*call).ki_flags |= c::IOCB_DSYNC as c_int;
                    break write_here();
                }
                Err(e) => break Err(e),
            }
            if c::iov_iter_count(from) == 0 {
                break Ok(0);
            }
        };
        match total {
            0 => count(rest),
            _ => count(Ok(total.saturating_add(rest.unwrap_or(0)))),
        }
    }
}

impl Held {
    /// Lets this client of NFS see what others have appended since the file had this size.
    pub fn refresh_end(&self, size: u64) {
        // The client would keep its last page, and send all of it with zeros in place of what others have appended.
        let last = size as usize / crate::sys::mm::PAGE;
        // SAFETY: The file is referenced.
        unsafe { c::invalidate_inode_pages2_range((*self.raw()).f_mapping, last, usize::MAX) };
        // A delegation vouches only for the size: the client keeps stale pages when it gets one, and dirty ones when that is recalled.
        if !self.has_delegation() {
            // A write reports errors.
            self.size_and_times(c::STATX_SIZE, c::AT_STATX_FORCE_SYNC);
        }
    }

    /// The handle of a file on NFS.
    pub fn export(&self) -> Option<NfsHandle> {
        let (mut words, mut n) = ([0u32; NfsHandle::WORDS], NfsHandle::WORDS as c_int);
        let to = words.as_mut_ptr().cast();
        // SAFETY: The file keeps its inode, and the buffer has so many words.
        let kind =
            unsafe { c::exportfs_encode_inode_fh(self.raw_inode(), to, &mut n, null_mut(), 0) };
        // NFS gives a handle its length as the type.
        (self.is_on_nfs() && kind == n).then(|| NfsHandle {
            len: n.unsigned_abs().into(),
            words: words.map(Into::into),
        })
    }

    /// Opens a regular file of the NFS mount that has this directory for appending, if the caller may.
    ///
    /// # Errors
    /// `ESTALE` if there is no such file; the errors of open(2).
    #[inline(never)]
    pub fn open_to_append(&self, handle: &NfsHandle) -> Result<Self> {
        if !self.is_on_nfs() || !handle.is_valid() {
            return Err(ESTALE);
        }
        let (mut words, n) = (handle.words.map(u32::from), handle.len.get() as c_int);
        // SAFETY: The directory keeps its mount, and the handle has so many words. The dentry keeps its inode until it is released.
        unsafe {
            let mnt = self.vfs_path().mnt;
            let found =
                c::exportfs_decode_fh(mnt, words.as_mut_ptr().cast(), n, n, None, null_mut());
            let inode = (*from_err_ptr(found)?).d_inode;
            // A dentry of its own: NFS 4 would take the open as a proof that a cached name still leads to this file.
            let dentry = c::d_make_root(c::igrab(inode));
            c::dput(found);
            if dentry.is_null() {
                return Err(ENOMEM);
            }
            let open = || {
                if u32::from((*inode).i_mode) & c::S_IFMT != c::S_IFREG {
                    return Err(ESTALE);
                }
                let (idmap, wanted) = (c::file_mnt_idmap(self.raw()), c::MAY_WRITE as c_int);
                to_result(c::inode_permission(idmap, inode, wanted))?;
                // Without `O_DSYNC`, the client sends whole pages, which may be stale.
                let flags = (c::O_WRONLY | c::O_APPEND | c::O_DSYNC | c::O_LARGEFILE) as c_int;
                let (path, creds) = (c::path { mnt, dentry }, (*c::get_current()).cred);
                let file = Self::from_result(c::dentry_open(&path, flags, creds))?;
                // A watcher would take each close for the end of the log. Not all kernels export dentry_open_nonotify().
                c::ssi_file_mute(file.raw());
                Ok(file)
            };
            let file = open();
            c::dput(dentry);
            file
        }
    }

    /// If this new file is on NFS, its appends are forwarded, or else go to the server at once. Such a file keeps the module
    /// loaded. Does not sleep.
    #[inline(never)]
    pub fn append_through(&self) {
        /// NFS 4 has operations of its own.
        static mut TABLES: [c::file_operations; 2] = pin_init::zeroed();
        // SAFETY: It is a regular file of NFS that nobody uses yet. While a file uses one of the tables, that only gets the same
        // contents again. The mount keeps the module of NFS.
        unsafe {
            let (owner, old) = (&raw mut c::__this_module, (*self.raw()).f_op);
            if self.is_on_nfs() && self.is_written() && c::try_module_get(owner) {
                let table = match self.is_on_nfs4() {
                    true => &raw mut TABLES[1],
                    false => &raw mut TABLES[0],
                };
                table.write_volatile(c::file_operations {
                    owner,
                    write_iter: Some(append_through),
                    ..*old
                });
                (*self.raw()).f_op = table;
                c::module_put((*old).owner);
            }
        }
    }
}
