// SPDX-License-Identifier: GPL-2.0-only

//! The operations of an open segment.

use super::{faults, free, opened, status, Open, Write, SEAL_WRITE};
use crate::dsm::wire::MAX_BYTES;
use crate::sys::c;
use crate::sys::fs::file::Iter;
use crate::sys::mm::segment::Node;
use crate::sys::prelude::*;
use kernel::error::{from_result, to_result};
use kernel::mm::virt::VmaRef;

pub(super) const OPERATIONS: &c::file_operations = &c::file_operations {
    open: Some(open),
    release: Some(release),
    mmap: Some(mmap),
    read_iter: Some(read),
    write_iter: Some(write),
    splice_read: Some(c::copy_splice_read),
    splice_write: Some(c::iter_file_splice_write),
    llseek: Some(seek),
    fallocate: Some(fallocate),
    fsync: Some(sync),
    lock: Some(no_lock),
    flock: Some(no_lock),
    setlease: Some(no_lease),
    // SAFETY: Each operation may be missing.
    ..unsafe { core::mem::zeroed() }
};

/// # Safety
/// The kernel calls it for a segment and a new file.
unsafe extern "C" fn open(inode: *mut c::inode, file: *mut c::file) -> c_int {
    // SAFETY: Nobody else has the file yet.
    status(|| unsafe {
        (*file).f_mode |= c::FMODE_CAN_ODIRECT;
        to_result(c::generic_file_open(inode, file))?;
        (*file).private_data = super::open(inode)?;
        Ok(())
    })
}

/// # Safety
/// The kernel calls it for an open segment that ends.
unsafe extern "C" fn release(_: *mut c::inode, file: *mut c::file) -> c_int {
    // SAFETY: `open` has set it, and this is the last call.
    unsafe { free::<Open>((*file).private_data) };
    0
}

/// # Safety
/// The kernel calls it for an open segment and a mapping that is locked for writing.
unsafe extern "C" fn mmap(file: *mut c::file, vma: *mut c::vm_area_struct) -> c_int {
    // SAFETY: The mapping is being set up, under the lock of its memory.
    unsafe {
        (*vma).vm_ops = faults::OPERATIONS;
        let flags = VmaRef::from_raw(vma).flags();
        if Node::from_raw((*file).f_inode).origin() & SEAL_WRITE != 0 && flags & c::VM_SHARED != 0 {
            if flags & c::VM_WRITE != 0 {
                return EPERM.to_errno();
            }
            // Nor may mprotect(2) make it writable.
            c::vm_flags_clear(vma, c::VM_MAYWRITE);
        }
    }
    0
}

/// # Safety
/// The kernel calls it for an open segment.
unsafe extern "C" fn read(call: *mut c::kiocb, to: *mut c::iov_iter) -> isize {
    // SAFETY: Only this call uses its arguments. The position is not negative.
    from_result(|| unsafe {
        let position = &mut *(&raw mut (*call).ki_pos).cast::<u64>();
        Ok(opened((*call).ki_filp).read(position, &mut Iter::from_raw(to))? as isize)
    })
}

/// # Safety
/// The kernel calls it for an open segment.
unsafe extern "C" fn write(call: *mut c::kiocb, from: *mut c::iov_iter) -> isize {
    // SAFETY: Only this call uses its arguments.
    from_result(|| unsafe {
        let (file, appends) = (
            (*call).ki_filp,
            (*call).ki_flags as u32 & c::IOCB_APPEND != 0,
        );
        let mut write = Write {
            raw: (call, from),
            from: Iter::from_raw(from),
            position: (*call).ki_pos as u64,
            appends,
            syncs: c::iocb_is_dsync(call),
        };
        if appends {
            to_result(c::down_write_killable(&raw mut (*(*file).f_inode).i_rwsem))?;
        }
        let written = opened(file).write(&mut write);
        if appends {
            c::inode_unlock((*file).f_inode);
        }
        (*call).ki_pos = write.position as i64;
        Ok(written? as isize)
    })
}

/// # Safety
/// The kernel calls it for an open segment.
unsafe extern "C" fn seek(file: *mut c::file, offset: i64, whence: c_int) -> i64 {
    let is_hole = whence as u32 == c::SEEK_HOLE;
    // SAFETY: The kernel holds the file.
    from_result(|| unsafe {
        if !is_hole && whence as u32 != c::SEEK_DATA {
            return Ok(c::generic_file_llseek(file, offset, whence));
        }
        let size = Node::from_raw((*file).f_inode).size();
        let found = ((offset as u64) < size).then(|| opened(file).seek(offset as u64, is_hole));
        let found = found
            .filter(|found| is_hole || *found < size)
            .ok_or(ENXIO)?;
        Ok(c::vfs_setpos(file, found as i64, MAX_BYTES as i64))
    })
}

/// The kernel has checked that the range is not empty, and ends below [`MAX_BYTES`].
///
/// # Safety
/// The kernel calls it for an open segment.
unsafe extern "C" fn fallocate(file: *mut c::file, mode: c_int, start: i64, bytes: i64) -> isize {
    const PUNCH: u32 = c::FALLOC_FL_PUNCH_HOLE | c::FALLOC_FL_KEEP_SIZE;
    // SAFETY: The kernel holds the file.
    let (open, end) = (unsafe { opened(file) }, start.saturating_add(bytes) as u64);
    status(|| match mode as u32 {
        PUNCH => open.punch(start as u64, end),
        0 | c::FALLOC_FL_KEEP_SIZE => open.allocate(start as u64, end, mode == 0),
        _ => Err(EOPNOTSUPP),
    }) as isize
}

/// Also for msync(2). All pages are saved together, so the range does not matter.
///
/// # Safety
/// The kernel calls it for an open segment.
unsafe extern "C" fn sync(file: *mut c::file, _: i64, _: i64, _: c_int) -> c_int {
    // SAFETY: The kernel holds the file.
    status(|| unsafe { opened(file) }.sync())
}

/// Locks would hold on one node only, and programs would not notice.
///
/// # Safety
/// The kernel calls it for an open segment.
unsafe extern "C" fn no_lock(_: *mut c::file, _: c_int, lock: *mut c::file_lock) -> c_int {
    status(|| {
        // SAFETY: The kernel passes a valid lock.
        unsafe { c::lock_is_unlock(lock.cast()) }
            .then_some(())
            .ok_or(ENOLCK)
    })
}

/// Without this operation, Linux 6.12 would grant a lease that no other node breaks.
extern "C" fn no_lease(
    _: *mut c::file,
    _: c_int,
    _: *mut *mut c::file_lease,
    _: *mut *mut c_void,
) -> c_int {
    EINVAL.to_errno()
}
