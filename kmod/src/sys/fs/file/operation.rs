// SPDX-License-Identifier: GPL-2.0-only

//! Operations on files of this node for processes of other nodes.

use super::{length, zero_ended, Held};
use crate::proto::file::{Op, Property};
use crate::sys::c;
use crate::sys::compat::FileAttributes;
use crate::sys::prelude::*;
use core::ptr::null_mut;
use kernel::error::to_result;
use kernel::page::PAGE_SIZE;

const _: () = assert!(size_of::<c::kstatfs>() == size_of::<c::statfs>());

/// Size of a `struct termios2`.
pub const TERMIOS2_BYTES: usize = size_of::<c::termios2>();

fn give(to: &mut [u8], value: &[u8]) -> Result<usize> {
    let room = to.get_mut(..value.len()).ok_or(ERANGE)?;
    room.copy_from_slice(value);
    Ok(value.len())
}

impl Held {
    fn with_position<R>(&self, is_used: bool, f: impl FnOnce() -> R) -> R {
        if !is_used || !self.has_mode(c::FMODE_ATOMIC_POS) {
            return f();
        }
        // SAFETY: The file is referenced, and has the lock because of that mode.
        unsafe {
            let lock = c::ssi_file_position_lock(self.raw());
            c::mutex_lock(lock);
            let r = f();
            c::mutex_unlock(lock);
            r
        }
    }

    /// A request at `pos`; a negative one means the file's own position.
    fn request(&self, pos: i64, how: u16) -> c::kiocb {
        let mut k = c::kiocb::default();
        // SAFETY: The file is referenced.
        unsafe {
            c::init_sync_kiocb(&mut k, self.raw());
            k.ki_pos = match pos {
                ..0 if !self.has_mode(c::FMODE_STREAM) => (*self.raw()).f_pos,
                _ => pos.max(0),
            };
        }
        let flag = |bits: u16, flag: u32| if how & bits != 0 { flag as c_int } else { 0 };
        k.ki_flags |= flag(Op::APPEND, c::IOCB_APPEND) | flag(Op::SYNC, c::IOCB_SYNC);
        k.ki_flags |= flag(Op::DSYNC | Op::SYNC, c::IOCB_DSYNC);
        k
    }

    /// # Safety
    /// The request is for this file, and the memory of the iterator is valid.
    unsafe fn submit(&self, k: &mut c::kiocb, iter: &mut c::iov_iter) -> Result<usize> {
        // SAFETY: The caller guarantees this.
        length(unsafe {
            match self.format() {
                _ if !iter.data_source => c::vfs_iocb_iter_read(self.raw(), k, iter),
                // This keeps the file system from freezing, which a writer that waits for a named pipe must not do.
                c::S_IFREG => c::vfs_iocb_iter_write(self.raw(), k, iter),
                _ => c::vfs_iter_write(self.raw(), iter, &mut k.ki_pos, 0),
            }
        })
    }

    /// `O_DIRECT` needs whole pages.
    ///
    /// # Safety
    /// As for [`Self::transfer`], and the request is for this file.
    unsafe fn through_pages(&self, k: &mut c::kiocb, way: u32, data: *mut [u8]) -> Result<usize> {
        let (n, mut iter) = (data.len(), c::iov_iter::default());
        let mut copy = VVec::from_elem(0u8, n.next_multiple_of(PAGE_SIZE), GFP_KERNEL)?;
        let mut pages = KVVec::from_elem(c::bio_vec::default(), n.div_ceil(PAGE_SIZE), GFP_KERNEL)?;
        let at = copy.as_mut_ptr();
        // SAFETY: The copy consists of that many pages of vmalloc(). Both it and `data` have `n` bytes.
        unsafe {
            for (index, page) in pages.iter_mut().enumerate() {
                page.bv_page = c::vmalloc_to_page(at.cast::<[u8; PAGE_SIZE]>().add(index).cast());
                page.bv_len = PAGE_SIZE as u32;
            }
            c::iov_iter_bvec(&mut iter, way, pages.as_ptr(), pages.len(), n);
            if way == c::ITER_SOURCE {
                at.copy_from_nonoverlapping(data.cast(), n);
                return self.submit(k, &mut iter);
            }
            let got = self.submit(k, &mut iter)?;
            at.copy_to_nonoverlapping(data.cast(), got.min(n));
            Ok(got)
        }
    }

    /// # Safety
    /// `data` can be read, and written if `way` is `ITER_DEST`.
    unsafe fn transfer(&self, way: u32, data: *mut [u8], pos: i64, how: u16) -> Result<usize> {
        let has_position = !self.has_mode(c::FMODE_STREAM);
        let (iov_base, iov_len) = (data.cast(), data.len());
        let (vector, mut iter) = (c::kvec { iov_base, iov_len }, c::iov_iter::default());
        // SAFETY: The file is referenced; the caller vouches for the data.
        self.with_position(has_position && pos < 0, || unsafe {
            let mut k = self.request(pos, how);
            if how & Op::NO_APPEND != 0 {
                if (*(*self.raw()).f_inode).i_flags & c::S_APPEND != 0 {
                    return Err(EPERM);
                }
                k.ki_flags &= !(c::IOCB_APPEND as c_int);
            }
            c::iov_iter_kvec(&mut iter, way, &vector, 1, iov_len);
            let done = match has_position && iov_len != 0 && k.ki_flags as u32 & c::IOCB_DIRECT != 0
            {
                true => self.through_pages(&mut k, way, data)?,
                false => self.submit(&mut k, &mut iter)?,
            };
            if has_position && pos < 0 {
                (*self.raw()).f_pos = k.ki_pos;
            }
            Ok(done)
        })
    }

    /// Reads at `pos`, or at the file's own position if `pos` is negative.
    pub fn read(&self, to: &mut [u8], pos: i64) -> Result<usize> {
        // SAFETY: The buffer can be written.
        unsafe { self.transfer(c::ITER_DEST, to, pos, 0) }
    }

    /// Reads to an address in the caller's memory. Some files can be read only so.
    pub fn read_to(&self, to: u64, n: usize) -> Result<usize> {
        let read = self.operations().read.ok_or(EINVAL)?;
        // SAFETY: The file is referenced; its own code checks the address.
        length(unsafe { read(self.raw(), to as *mut u8, n, &mut 0) })
    }

    /// Writes at `pos`, or at the file's own position if `pos` is negative.
    pub fn write(&self, from: &[u8], pos: i64, how: u16) -> Result<usize> {
        // SAFETY: The buffer is only read.
        unsafe { self.transfer(c::ITER_SOURCE, (&raw const *from).cast_mut(), pos, how) }
    }

    /// Copies to another regular file, like sendfile(2).
    pub fn send_to(&self, mut from: i64, output: &Self, mut to: i64, n: usize) -> Result<usize> {
        let (input, output) = (self.raw(), output.raw());
        // SAFETY: The files are referenced; the kernel checks the numbers.
        unsafe {
            to_result(c::rw_verify_area(c::READ as i32, input, &from, n))?;
            to_result(c::rw_verify_area(c::WRITE as i32, output, &to, n))?;
            let sent = c::do_splice_direct(input, &mut from, output, &mut to, n, 0);
            if sent > 0 {
                c::fsnotify_modify(output);
            }
            length(sent)
        }
    }

    /// Changes it as a local file system does for a write whose data cannot be read.
    pub fn touch(&self, pos: i64, how: u16) -> Result {
        let (f, mut k, mut iter) = (self.raw(), self.request(pos, 0), c::iov_iter::default());
        // SAFETY: The file is referenced. A buffered write to ext4 or tmpfs only tries to copy from the iterator.
        unsafe {
            if !self.has_mode(c::FMODE_WRITE) || c::ssi_file_is_on_nfs(f) {
                return Ok(());
            }
            let inode = (*f).f_inode;
            let extends = [c::EXT4_SUPER_MAGIC as usize, c::TMPFS_MAGIC as usize]
                .contains(&(*(*inode).i_sb).s_magic);
            let is_buffered = k.ki_flags as u32 & c::IOCB_DIRECT | (*inode).i_flags & c::S_DAX == 0;
            // These also extend the file to the position. Other ways of writing may pin pages, and this thread may have no memory.
            if extends && is_buffered && how & Op::APPEND == 0 {
                c::ssi_iter_unreadable(&mut iter);
                let error = self.submit(&mut k, &mut iter).err();
                return error.filter(|e| *e != EFAULT).map_or(Ok(()), Err);
            }
            c::file_start_write(f);
            c::inode_lock(inode);
            let r = c::file_modified(f);
            c::inode_unlock(inode);
            c::file_end_write(f);
            to_result(r)
        }
    }

    /// Whether splice(2) takes it as the output, or as the input.
    pub fn splices(&self, is_output: bool) -> bool {
        match is_output {
            true => self.operations().splice_write.is_some(),
            false => self.operations().splice_read.is_some(),
        }
    }

    /// Sets its position.
    pub fn seek(&self, offset: i64, whence: i32) -> Result<i64> {
        if whence as u32 > c::SEEK_MAX {
            return Err(EINVAL);
        }
        // SAFETY: The file is referenced.
        let seek = || unsafe { c::vfs_llseek(self.raw(), offset, whence) };
        Ok(length(self.with_position(true, seek) as isize)? as i64)
    }

    pub(in crate::sys) fn is_in_proc(&self) -> bool {
        // SAFETY: The file is referenced, and holds its inode and superblock.
        unsafe { (*(*(*self.raw()).f_inode).i_sb).s_magic == c::PROC_SUPER_MAGIC as usize }
    }

    /// Gives a file that has arrived its old position. In `/proc`, a seek would keep the text of the half-built process
    /// for the next read.
    pub fn resume_at(&self, pos: i64) -> Result {
        if !self.is_in_proc() {
            return self.seek(pos, 0).map(drop);
        }
        // SAFETY: The file is referenced, and its position is locked.
        self.with_position(true, || unsafe { (*self.raw()).f_pos = pos });
        Ok(())
    }

    /// Writes the file's data to its storage.
    pub fn fsync(&self, start: i64, end: i64, datasync: bool) -> Result {
        if start < 0 || end < start {
            return Err(EINVAL);
        }
        // SAFETY: The file is referenced.
        to_result(unsafe { c::vfs_fsync_range(self.raw(), start, end, datasync.into()) })
    }

    /// Has the file system do what it does at close(2). The file stays open, and keeps its locks, because no owner is named.
    pub fn flush(&self) -> Result {
        let flush = self.operations().flush;
        // SAFETY: The file is referenced.
        to_result(flush.map_or(0, |flush| unsafe { flush(self.raw(), null_mut()) }))
    }

    /// See fallocate(2).
    pub fn fallocate(&self, mode: i32, offset: i64, len: i64) -> Result {
        // SAFETY: The file is referenced; the kernel checks the numbers.
        to_result(unsafe { c::vfs_fallocate(self.raw(), mode, offset, len) })
    }

    /// Gets a property, and returns its size. `name` is that of an extended attribute.
    #[inline(never)]
    pub fn property(&self, which: Property, name: &[u8], to: &mut [u8]) -> Result<usize> {
        let (f, dentry, room) = (self.raw(), self.vfs_path().dentry, to.len());
        let at = if room == 0 {
            null_mut()
        } else {
            to.as_mut_ptr()
        };
        // SAFETY: The file is referenced; the name ends in a zero; each buffer has the size that its function needs or is told.
        length(unsafe {
            match which {
                Property::FileSystem => {
                    let mut statfs = [0u64; size_of::<c::kstatfs>() / 8];
                    to_result(c::vfs_statfs(self.vfs_path(), statfs.as_mut_ptr().cast()))?;
                    return give(to, zerocopy::IntoBytes::as_bytes(&statfs));
                }
                Property::Flags => {
                    let mut attr = FileAttributes::default();
                    attr.set_flags_valid(true);
                    to_result(c::vfs_fileattr_get(dentry, &mut attr))?;
                    return give(to, &attr.flags.to_ne_bytes());
                }
                Property::Seals if !c::shmem_mapping((*f).f_mapping) => return Err(EINVAL),
                Property::Seals => c::ssi_file_seals(f) as isize,
                Property::Content => c::ssi_pipe_content(f, at, room, false),
                Property::Take => c::ssi_pipe_content(f, at, room, true),
                Property::Allocated => c::inode_get_bytes(self.raw_inode()) as isize,
                Property::Room => c::ssi_pipe_room(f),
                Property::List => c::vfs_listxattr(dentry, at, room),
                _ => {
                    let name = zero_ended(name)?;
                    c::vfs_getxattr(c::file_mnt_idmap(f), dentry, name.as_ptr(), at.cast(), room)
                }
            }
        })
    }

    /// Sets or removes an extended attribute.
    pub fn set_xattr(&self, name: &[u8], value: Option<&[u8]>, flags: u32) -> Result {
        let (name, dentry) = (zero_ended(name)?, self.vfs_path().dentry);
        let (name, flags) = (name.as_ptr(), flags as c_int);
        // SAFETY: The file is referenced; the name ends in a zero; the value has the length given.
        self.changing(|idmap| unsafe {
            match value {
                Some(v) => c::vfs_setxattr(idmap, dentry, name, v.as_ptr().cast(), v.len(), flags),
                None => c::vfs_removexattr(idmap, dentry, name),
            }
        })
    }

    /// An ioctl whose argument is a number, or an address in the caller's memory.
    pub fn ioctl(&self, cmd: u32, arg: u64) -> Result<i64> {
        let ioctl = self.operations().unlocked_ioctl.ok_or(ENOTTY)?;
        // SAFETY: The file is referenced; the file's own code checks the address.
        match length(unsafe { ioctl(self.raw(), cmd, arg as usize) }) {
            Err(e) if e == ENOIOCTLCMD => Err(ENOTTY),
            result => Ok(result? as i64),
        }
    }

    /// A terminal's settings as TCGETS2 returns them. TCGETS returns the beginning of them.
    pub fn termios(&self) -> Result<[u8; TERMIOS2_BYTES]> {
        let mut t = [0; TERMIOS2_BYTES];
        // SAFETY: The file is referenced, and the function checks that it is a terminal; `t` is a struct termios2.
        to_result(unsafe { c::ssi_tty_termios(self.raw(), t.as_mut_ptr().cast()) })?;
        Ok(t)
    }

    /// How many bytes wait in a terminal of this node. Fails with `ENOTTY` for other files, and in canonical mode.
    pub fn unread(&self) -> Result<u32> {
        // SAFETY: The file is referenced, and the function checks that it is a terminal.
        Ok(length(unsafe { c::ssi_terminal_unread(self.raw()) } as isize)? as u32)
    }

    /// A terminal's size as TIOCGWINSZ returns it.
    pub fn winsize(&self) -> Result<[u8; 8]> {
        let mut t = [0; 8];
        // SAFETY: As in termios(); `t` is a struct winsize.
        to_result(unsafe { c::ssi_tty_winsize(self.raw(), t.as_mut_ptr().cast()) })?;
        Ok(t)
    }

    /// Number of bytes in a pipe.
    pub fn pipe_bytes(&self) -> Result<u32> {
        // SAFETY: The file is referenced.
        Ok(length(unsafe { c::ssi_pipe_bytes(self.raw()) } as isize)? as u32)
    }

    /// The capacity of a pipe.
    pub fn pipe_size(&self) -> Result<u32> {
        // SAFETY: The file is referenced.
        Ok(length(unsafe { c::ssi_pipe_size(self.raw()) })? as u32)
    }

    /// The events that are ready.
    pub fn poll(&self) -> u32 {
        // SAFETY: The file is referenced.
        unsafe { c::vfs_poll(self.raw(), null_mut()) }
    }

    /// Sleeps until one of these events may be ready. Fails with `ERESTARTSYS` when the caller has a signal.
    pub fn wait_for(&self, events: u32) -> Result {
        self.wait_at_most(events, u32::MAX)
    }

    /// Like [`Self::wait_for`], but also returns after this time.
    pub fn wait_at_most(&self, events: u32, ms: u32) -> Result {
        // SAFETY: The file is referenced.
        to_result(unsafe { c::ssi_file_await(self.raw(), events, ms) })
    }

    /// Runs `f` with the credentials with which the file was opened.
    pub fn as_opener<R>(&self, f: impl FnOnce() -> R) -> R {
        // SAFETY: The file keeps its credentials, and `self` keeps the file, until the old ones are restored.
        let old = unsafe { c::override_creds((*self.raw()).f_cred) };
        let r = f();
        // SAFETY: These are the credentials that the same task had before.
        unsafe { c::revert_creds(old) };
        r
    }
}

/// Removes the pending signal `sig` that the caller has sent to itself. Returns whether there was one.
pub fn take_signal(sig: i32) -> bool {
    // SAFETY: The number is one of ours.
    unsafe { c::ssi_take_signal(sig) != 0 }
}
