// SPDX-License-Identifier: GPL-2.0-only

//! Operations for a file of a tmpfs that wait before they look at its contents.

use super::tmpfs::Tmpfs;
use crate::sys::c;
use crate::sys::compat::{Maps, NewMapping};
use crate::sys::fs::file::{replace_fops, Held};
use crate::sys::prelude::*;
use crate::sys::sync::turn::TimedLock;
use crate::sys::sync::wait::Until;
use crate::sys::sync::work::Hold;
use core::ptr;
use kernel::sync::SetOnce;

/// Waits until the inode with this identity may be used. With `true` it fails instead of sleeping.
pub type Wait = fn(u64, bool) -> Result;

/// The operations of all files of a tmpfs, and copies in which some wait first.
pub struct Gate {
    file: &'static c::file_operations,
    inode: &'static c::inode_operations,
    gated_file: c::file_operations,
    gated_inode: c::inode_operations,
    wait: Wait,
}

// SAFETY: The tables never change.
unsafe impl Send for Gate {}
// SAFETY: As above.
unsafe impl Sync for Gate {}

/// The kernel does not export its tables, so they are taken from the first file.
static GATE: SetOnce<Gate> = SetOnce::new();
static LEARNING: TimedLock = TimedLock::new();
const LEARNING_MS: u32 = 10_000;

/// An operation that evaluates `$first`, and then calls the plain one of the same name.
macro_rules! gated {
    ($table:ident.$name:ident($($argument:ident: $type:ty),*) -> $result:ty, |$gate:ident| $first:expr) => {{
        /// # Safety
        /// Only as this operation of a file of a tmpfs.
        #[allow(clippy::cast_lossless, reason = "`isize` has no `From<i32>`")]
        unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            // The call may last longer than all else that keeps the module loaded.
            let _hold = Hold::new();
            // SAFETY: The kernel passes the arguments of this operation, for a file of a tmpfs.
            let result = GATE.as_ref().ok_or(ENODEV).and_then(|$gate| unsafe {
                $first?;
                Ok($gate.$table.$name.ok_or(EOPNOTSUPP)?($($argument),*))
            });
            result.unwrap_or_else(|e| e.to_errno() as $result)
        }
        Some($name)
    }};
}

impl Maps for Gate {
    unsafe fn map(new: NewMapping) -> Result<c_int> {
        let (_hold, gate) = (Hold::new(), GATE.as_ref().ok_or(ENODEV)?);
        // SAFETY: The kernel keeps the file, which is of a tmpfs.
        unsafe {
            gate.pass((*new.file).f_inode, true)?;
            new.pass_to(gate.file)
        }
    }
}

impl Gate {
    fn new(
        file: &'static c::file_operations,
        inode: &'static c::inode_operations,
        wait: Wait,
    ) -> Self {
        type File = *mut c::file;
        let gated_file = c::file_operations {
            owner: &raw mut c::__this_module,
            open: gated!(file.open(inode: *mut c::inode, f: File) -> c_int,
                |gate| gate.pass(inode, true).map(|()| replace_fops(f, gate.file))),
            get_unmapped_area: gated!(file.get_unmapped_area(f: File, at: usize, len: usize, page: usize, flags: usize) -> usize,
                |gate| gate.pass((*f).f_inode, true)),
            llseek: gated!(file.llseek(f: File, offset: i64, whence: c_int) -> i64,
                |gate| gate.pass((*f).f_inode, matches!(whence as u32, c::SEEK_DATA | c::SEEK_HOLE))),
            read_iter: gated!(file.read_iter(call: *mut c::kiocb, to: *mut c::iov_iter) -> isize,
                |gate| gate.pass_io((*(*call).ki_filp).f_inode, (*call).ki_flags)),
            // splice(2) to the file comes here, too.
            write_iter: gated!(file.write_iter(call: *mut c::kiocb, from: *mut c::iov_iter) -> isize,
                |gate| gate.pass_io((*(*call).ki_filp).f_inode, (*call).ki_flags)),
            splice_read: gated!(file.splice_read(f: File, at: *mut i64, to: *mut c::pipe_inode_info, len: usize, flags: u32) -> isize,
                |gate| gate.pass((*f).f_inode, true)),
            // MADV_REMOVE comes here, too.
            fallocate: gated!(file.fallocate(f: File, mode: c_int, offset: i64, len: i64) -> isize,
                |gate| gate.pass((*f).f_inode, true)),
            ..*file
        };
        let gated_inode = c::inode_operations {
            setattr: gated!(inode.setattr(map: *mut c::mnt_idmap, name: *mut c::dentry, new: *mut c::iattr) -> c_int,
                |gate| gate.pass((*name).d_inode, (*new).ia_valid & c::ATTR_SIZE != 0)),
            ..*inode
        };
        Self {
            file,
            inode,
            gated_file: NewMapping::handled_by::<Self>(gated_file),
            gated_inode,
            wait,
        }
    }

    fn pass(&self, inode: *mut c::inode, sees_contents: bool) -> Result {
        match sees_contents {
            true => (self.wait)(inode as u64, false),
            false => Ok(()),
        }
    }

    fn pass_io(&self, inode: *mut c::inode, flags: c_int) -> Result {
        (self.wait)(inode as u64, flags as u32 & c::IOCB_NOWAIT != 0)
    }

    /// The gate for these open files, if they are alike, have one inode, and have no operation that would pass by it. All callers give
    /// the same `wait`.
    #[inline(never)]
    pub fn of(files: &[Held], wait: Wait) -> Option<&'static Self> {
        let first = files.first()?;
        let raw = first.tmpfs()?.raw();
        // SAFETY: The files are referenced.
        let kind = |f: &Held| unsafe { ((*f.raw()).f_inode, (*f.raw()).f_op) };
        // SAFETY: The inode is kept. Its tables are statics of the kernel or of this module.
        let (file, inode) = unsafe { (&**c::ssi_inode_fops(raw), &*(*raw).i_op) };
        let is_known = file.open.is_some()
            && NewMapping::is_handled_by(file)
            && file.read_iter.is_some()
            && file.read.is_none()
            && file.write.is_none()
            && file.unlocked_ioctl.is_none()
            && file.copy_file_range.is_none()
            && file.remap_file_range.is_none()
            && file.splice_write.map(|f| f as *const ())
                == Some(c::iter_file_splice_write as *const ());
        if !is_known || files.iter().any(|f| kind(f) != kind(first)) {
            return None;
        }
        if GATE.as_ref().is_none() {
            let _turn = LEARNING.lock(Until::Kill, LEARNING_MS).ok()?;
            GATE.populate(Self::new(file, inode, wait));
        }
        GATE.as_ref()
            .filter(|gate| ptr::eq(gate.file, file) && ptr::eq(gate.inode, inode))
    }

    /// Gives an inode and these open files of it the operations that wait, or their own. The files take no reference to the module,
    /// so they must have their own again before they are closed.
    pub fn set(&'static self, inode: &Tmpfs, files: &[Held], waits: bool) {
        let (of_file, of_inode) = match waits {
            true => (&self.gated_file, &self.gated_inode),
            false => (self.file, self.inode),
        };
        // SAFETY: All are referenced, and both tables suit them at any moment.
        unsafe {
            c::ssi_inode_fops(inode.raw()).write_volatile(of_file);
            (&raw mut (*inode.raw()).i_op).write_volatile(of_inode);
            // Whoever has seen the old operations is counted among the inode's files from here on.
            core::sync::atomic::fence(core::sync::atomic::Ordering::SeqCst);
            for file in files {
                (&raw mut (*file.raw()).f_op).write_volatile(of_file);
            }
        }
    }
}
