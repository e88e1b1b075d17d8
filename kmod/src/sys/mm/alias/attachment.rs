// SPDX-License-Identifier: GPL-2.0-only

//! Attachments of System V memory that is an alias. Their pages are those of the segment, of which each mapping has an open file as
//! its private data.
//!
//! shmat(2) gives each mapping operations of its own, which do not report the first write to a page that was read. So they are
//! replaced when the call returns, or before that if the mapping is touched or split. shmdt(2) no longer knows such a mapping.

use super::{Learned, Operations, TMPFS_FOPS};
use crate::sys::c;
use crate::sys::compat::{Maps, NewMapping};
use crate::sys::fs::file::{replace_fops, Held, Table};
use crate::sys::fs::segment;
use crate::sys::mm::vma::{self, VmArea};
use crate::sys::prelude::*;
use core::marker::PhantomData;
use core::mem::{zeroed, ManuallyDrop};
use core::ptr;
use kernel::error::from_result;
use kernel::page::PAGE_SHIFT;
use kernel::sync::atomic::{atomic_load, atomic_store, Atomic, Relaxed, Release};

type Vma = *mut c::vm_area_struct;

/// The operations that shmat(2) gives to all its files.
pub(super) static SHM_FOPS: Learned<&c::file_operations> = Learned::new();
/// Those that it gives to all its mappings.
static SHM_VM_OPS: Atomic<*const c::vm_operations_struct> = Atomic::new(ptr::null());
/// [`SHM_FOPS`] with [`map_again`].
static ALIAS_FOPS: Learned<c::file_operations> = Learned::new();

/// The operations of a mapping once it may have pages.
static IN_USE: Table<c::vm_operations_struct> = Table(c::vm_operations_struct {
    open: Some(open),
    close: Some(close),
    fault: Some(segment::fault),
    map_pages: Some(segment::map_pages),
    page_mkwrite: Some(segment::page_mkwrite),
    // SAFETY: All operations are optional.
    ..unsafe { zeroed() }
});

/// [`SHM_VM_OPS`] call these.
static INNER: Table<c::vm_operations_struct> = Table(c::vm_operations_struct {
    open: Some(get_segment),
    close: Some(put_segment),
    fault: Some(first_fault),
    may_split: Some(before_split),
    // SAFETY: All operations are optional.
    ..unsafe { zeroed() }
});

/// Replaces the operations of a mapping that has no pages yet. Several threads may do this at the same time.
///
/// # Safety
/// It is a locked attachment of an alias.
unsafe fn take_over(vma: Vma) {
    // SAFETY: The caller guarantees this.
    unsafe {
        let ops = atomic_load(&raw mut (*vma).vm_ops, Relaxed);
        if !ptr::eq(ops, &IN_USE.0) {
            SHM_VM_OPS.store(ops, Relaxed);
            c::ssi_vma_report_writes(vma);
            atomic_store(&raw mut (*vma).vm_ops, &IN_USE.0, Release);
        }
    }
}

/// # Safety
/// The kernel calls it through its table.
unsafe extern "C" fn open(vma: Vma) {
    // SAFETY: take_over() has stored the operations that the mapping had.
    unsafe { (*SHM_VM_OPS.load(Relaxed)).open.map_or((), |f| f(vma)) }
}

/// # Safety
/// The kernel calls it through its table.
unsafe extern "C" fn close(vma: Vma) {
    // SAFETY: As above.
    unsafe { (*SHM_VM_OPS.load(Relaxed)).close.map_or((), |f| f(vma)) }
}

/// # Safety
/// The kernel calls it through its table.
unsafe extern "C" fn get_segment(vma: Vma) {
    // SAFETY: The kernel has locked this attachment, and the one of which it is a copy keeps the file.
    unsafe {
        take_over(vma);
        c::get_file((*vma).vm_private_data.cast());
    }
}

/// # Safety
/// The kernel calls it through its table.
unsafe extern "C" fn put_segment(vma: Vma) {
    // SAFETY: The mapping ends, and has this reference.
    unsafe { c::fput((*vma).vm_private_data.cast()) }
}

/// # Safety
/// The kernel calls it through its table.
unsafe extern "C" fn first_fault(vmf: *mut c::vm_fault) -> c::vm_fault_t {
    // SAFETY: The kernel has locked this attachment.
    unsafe {
        take_over((*vmf).__bindgen_anon_1.vma);
        segment::fault(vmf)
    }
}

/// shmdt(2) must know all parts of an attachment, or none.
///
/// # Safety
/// The kernel calls it through its table.
unsafe extern "C" fn before_split(vma: Vma, _address: usize) -> c_int {
    // SAFETY: The kernel has locked this attachment.
    unsafe { take_over(vma) };
    0
}

/// Further mappings of the file of an attachment, such as the parts of one that has arrived from another node. The kernel would merge
/// neighbours whose operations differ.
///
/// # Safety
/// The kernel calls it through its table.
unsafe extern "C" fn map_again(attached: *mut c::file, vma: Vma) -> c_int {
    // SAFETY: This is the file's own operation. It makes an attachment of the mapping, which the kernel has locked.
    from_result(|| unsafe {
        let result = SHM_FOPS.get()?.mmap.ok_or(ENODEV)?(attached, vma);
        if result == 0 {
            take_over(vma);
        }
        Ok(result)
    })
}

/// From now on, a file has the pages of a segment. Returns the private data for its mapping.
///
/// # Safety
/// It is a referenced attachment of an alias of this segment.
unsafe fn lead_to(attached: *mut c::file, segment: Held) -> *mut c_void {
    let segment = ManuallyDrop::new(segment).raw();
    // SAFETY: The caller guarantees this. The alias keeps the segment and the module.
    unsafe {
        (*attached).f_mapping = (*segment).f_mapping;
        if let Ok(fops) = ALIAS_FOPS.get() {
            replace_fops(attached, fops);
        }
    }
    segment.cast()
}

/// Has an attachment show a segment.
///
/// # Safety
/// It is locked, has no pages, and is in no tree of mappings. Its memory is becoming an alias of this segment.
pub(in crate::sys) unsafe fn exchange(vma: Vma, segment: &Held) {
    // SAFETY: The caller guarantees this.
    unsafe {
        (*(*(*vma).vm_file).private_data.cast::<c::shm_file_data>()).vm_ops = &INNER.0;
        (*vma).vm_private_data = lead_to((*vma).vm_file, segment.clone());
        take_over(vma);
    }
}

/// shmat(2) has returned this address to the caller. Only a mapping that reports writes refuses pins for a long time.
pub fn attached(address: u64) {
    let (Ok(fops), Some(memory)) = (ALIAS_FOPS.get(), vma::lock_current()) else {
        return;
    };
    // SAFETY: The file is referenced.
    let is_alias = |file: &Held| ptr::eq(unsafe { (*file.raw()).f_op }, fops);
    let area = memory.lookup(address);
    if let Some(area) = area.filter(|a| a.with_file(is_alias) == Some(true)) {
        // SAFETY: The mapping is locked. Only attachments of aliases have these operations.
        unsafe { take_over(area.raw()) }
    }
}

/// Unmaps a part of what the caller has attached at `address`, and of which shmdt(2) does not know. The first call sets `attached`,
/// and later calls find only parts of the same attachment.
///
/// # Errors
/// `EINVAL` when there is none; those of munmap(2).
pub fn detach_part(address: u64, attached: &mut Option<Held>) -> Result {
    let is_part = |a: &&VmArea| {
        ptr::eq(a.ops(), &IN_USE.0)
            && a.start().wrapping_sub(address) == a.pgoff() << PAGE_SHIFT
            && attached.as_ref().is_none_or(|f| f.raw() == a.raw_file())
    };
    let memory = vma::lock_current().ok_or(EINTR)?;
    let part = memory.areas(address).find(is_part).ok_or(EINVAL)?;
    *attached = attached.take().or_else(|| part.with_file(Held::clone));
    let (start, bytes) = (part.start(), (part.start()..part.end()).length());
    drop(memory);
    // SAFETY: The caller has memory, which it has not locked.
    kernel::error::to_result(unsafe { c::vm_munmap(start as usize, bytes as usize) })
}

/// Opens the segment for a call that an attachment passes on to the kernel's file of the memory. `None`: that has stayed what it was.
fn open_segment<A: Operations>(memory: &Held, flags: u32) -> Result<Option<Held>> {
    let path = A::segment_when_decided(memory.vfs_inode())?;
    let opened = path
        .map(|path| path.open(flags | c::O_LARGEFILE, None))
        .transpose();
    opened.map_err(|e| if e == ESTALE { EIDRM } else { e })
}

/// Maps the kernel's file of the memory for a new attachment.
struct Attaching<A>(PhantomData<A>);

impl<A: Operations> Maps for Attaching<A> {
    unsafe fn map(new: NewMapping) -> Result<c_int> {
        let attached = new.own_file();
        // See destroy_if_unused() in sysv.c.
        if attached.is_null() {
            return Err(EINVAL);
        }
        // SAFETY: The kernel keeps both files.
        unsafe {
            let flags = (*attached).f_flags & c::O_ACCMODE;
            let Some(segment) = open_segment::<A>(&Held::lent(new.file), flags)? else {
                return new.pass_to(TMPFS_FOPS.get()?);
            };
            let (before, now) = ((*attached).f_mapping, (*segment.raw()).f_mapping);
            // mmap_region() has counted a writer, and takes it back from whatever pages the file has then.
            if before != now && new.is_shared_maywrite() {
                c::mapping_unmap_writable(before);
                c::mapping_allow_writable(now);
            }
            new.set(&INNER.0, lead_to(attached, segment));
        }
        Ok(0)
    }
}

/// For `MADV_REMOVE`.
///
/// # Safety
/// The kernel calls it through its table.
unsafe extern "C" fn allocate<A: Operations>(
    memory: *mut c::file,
    mode: c_int,
    start: i64,
    bytes: i64,
) -> isize {
    // SAFETY: The kernel keeps the file. Each file system gets a file of its own.
    from_result(|| unsafe {
        let segment = open_segment::<A>(&Held::lent(memory), c::O_RDWR)?;
        let (f, fops) = match &segment {
            Some(segment) => (segment.raw(), &*(*segment.raw()).f_op),
            None => (memory, *TMPFS_FOPS.get()?),
        };
        Ok(fops.fallocate.ok_or(EOPNOTSUPP)?(f, mode, start, bytes))
    })
}

/// For msync(2).
///
/// # Safety
/// The kernel calls it through its table.
unsafe extern "C" fn sync<A: Operations>(
    memory: *mut c::file,
    start: i64,
    end: i64,
    only_data: c_int,
) -> c_int {
    // SAFETY: The kernel keeps the file. The segment gets its own operation.
    from_result(|| unsafe {
        Ok(match open_segment::<A>(&Held::lent(memory), c::O_RDONLY)? {
            Some(f) => (*(*f.raw()).f_op).fsync.ok_or(EINVAL)?(f.raw(), start, end, only_data),
            None => 0,
        })
    })
}

/// The kernel's file of the memory, if this is an attachment that leads to no segment. The attachment keeps it.
pub(in crate::sys) fn memory_of(file: &Held) -> Option<*mut c::file> {
    let f = file.raw();
    // SAFETY: The file is referenced, and shmat(2) gives its files such private data. One that was opened through /proc has none.
    unsafe {
        let data = (*f).private_data.cast::<c::shm_file_data>();
        (!data.is_null() && c::ssi_is_attached(f)).then(|| (*data).file)
    }
}

/// Returns whether the file is an attachment. If so, new attachments of its memory ask `A` from now on.
pub(super) fn gate<A: Operations>(file: &Held) -> Result<bool> {
    let Some(memory) = memory_of(file) else {
        return Ok(false);
    };
    // It has each operation that an attachment calls in a tmpfs, because a caller may look at both tables in turn.
    let fops = &const {
        NewMapping::handled_by::<Attaching<A>>(c::file_operations {
            owner: &raw mut c::__this_module,
            get_unmapped_area: Some(c::ssi_get_unmapped_area),
            fallocate: Some(allocate::<A>),
            fsync: Some(sync::<A>),
            // SAFETY: All operations are optional.
            ..unsafe { zeroed() }
        })
    };
    // SAFETY: The file is referenced, and the table of shmat(2) is static.
    let shm = *SHM_FOPS.get_or(|| unsafe { &*(*file.raw()).f_op })?;
    ALIAS_FOPS.get_or(|| c::file_operations {
        owner: &raw mut c::__this_module,
        mmap: Some(map_again),
        ..*shm
    })?;
    // SAFETY: The attachment keeps the memory, and the alias the module.
    unsafe { replace_fops(memory, fops) };
    Ok(true)
}

/// The memory of this file has not become an alias: new attachments ask nobody.
pub fn ungate(file: &Held) {
    if let (Some(memory), Ok(fops)) = (memory_of(file), TMPFS_FOPS.get()) {
        // SAFETY: The attachment keeps the memory, which is a file of a tmpfs.
        unsafe { replace_fops(memory, fops) }
    }
}
