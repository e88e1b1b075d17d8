// SPDX-License-Identifier: GPL-2.0-only

//! The memory of user tasks: their mappings and pages.

pub mod aio;
pub mod alias;
pub mod area;
pub mod caller;
pub mod charge;
pub mod conversion;
pub mod device;
pub mod entry;
pub mod fault;
pub mod gate;
pub mod hook;
pub mod insert;
mod map;
pub mod missing;
pub mod oom;
pub mod pinned;
mod policy;
pub mod segment;
pub mod shmem;
pub mod tmpfs;
pub mod vm_flags;
pub mod vma;
pub mod weak;

use crate::image::MAX_MAPPINGS;
use crate::sys::c;
use crate::sys::compat;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use core::ptr::NonNull;
use kernel::error::{from_err_ptr, to_result};

/// Size of a page.
pub const PAGE: usize = 4096;
/// The same number, for addresses.
pub const PAGE64: u64 = PAGE as u64;

/// The addresses of so many pages from `start` on.
///
/// # Errors
/// `EFAULT` when they would pass the last address.
pub fn pages_at(start: u64, count: usize) -> Result<core::ops::Range<u64>> {
    let bytes = PAGE64.checked_mul(count as u64).ok_or(EFAULT)?;
    Ok(start..start.checked_add(bytes).ok_or(EFAULT)?)
}

/// One mapping.
#[repr(C)]
#[derive(Clone, Copy, Default, Debug)]
#[allow(missing_docs)]
pub struct Vma {
    pub start: u64,
    pub end: u64,
    /// The page of its file at which it begins. The offset of its end, in bytes, fits into an `i64`.
    pub pgoff: u64,
    pub flags: u64,
    pub ino: u64,
    pub major: u32,
    pub minor: u32,
    pub has_anon: u32,
    pub special: u32,
    pub path_offset: u32,
    pub path_len: u32,
    /// Only to distinguish files.
    pub file_key: u64,
    /// References to the file, 0 if it has a name.
    pub file_refs: u32,
    /// Those from mappings of this memory.
    pub file_vmas: u32,
    /// How many mappings may write to the file, here and elsewhere.
    pub writers: u32,
    /// How often the file is open for writing.
    pub writing_files: u32,
}

impl Vma {
    /// In [`Vma::special`]: no other kernel can map it again.
    const IMMOVABLE: u32 = 3;

    /// Its path, in the text that [`Memory::vmas`] has returned with it.
    pub fn path<'a>(&self, paths: &'a [u8]) -> &'a [u8] {
        let rest = paths.get(self.path_offset as usize..).unwrap_or_default();
        rest.get(..self.path_len as usize).unwrap_or_default()
    }

    /// With mremap(2), a program can give a mapping any offset, also one that mmap(2) refuses for regular files.
    fn check_offset(&mut self, paths: &[u8]) {
        let offset = self.pgoff.saturating_mul(PAGE64);
        if offset.saturating_add(self.end.saturating_sub(self.start)) > i64::MAX as u64 {
            self.pgoff = 0;
            // The offset of private anonymous memory means nothing.
            if !matches!(self.path(paths), b"" | b"/dev/zero") {
                self.special = Self::IMMOVABLE;
            }
        }
    }
}

pub use crate::proto::uapi::FileMark;

type RawMm = c::mm_struct;

/// A reference to the memory of a process. Its pages stay even when its last task ends.
pub struct Memory(NonNull<RawMm>);

// SAFETY: Any task may use a memory and release references to it.
unsafe impl Send for Memory {}
// SAFETY: All functions take the locks of the memory.
unsafe impl Sync for Memory {}

impl Drop for Memory {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::mmput(self.0.as_ptr()) }
    }
}

impl Memory {
    /// The memory of another task, if it still has one.
    pub fn of(t: &super::task::TaskRef) -> Option<Self> {
        // SAFETY: The task is referenced.
        NonNull::new(unsafe { c::get_task_mm(t.as_ptr()) }).map(Self)
    }

    pub(super) fn raw(&self) -> *mut RawMm {
        self.0.as_ptr()
    }

    /// The number of its mappings.
    pub fn mappings(&self) -> usize {
        // SAFETY: The memory is referenced.
        unsafe { (&raw const (*self.raw()).__bindgen_anon_1.map_count).read_volatile() as usize }
    }

    /// All mappings except park areas, and the text to which their paths refer.
    ///
    /// # Errors
    /// `E2BIG` when there are more than a migration carries; `ETIMEDOUT`, `ENOMEM`.
    pub fn vmas(&self) -> Result<(KVVec<Vma>, KVVec<u8>)> {
        // Ranges of guard pages have records, too, and no setting limits them.
        let most = self
            .mappings()
            .saturating_mul(2)
            .clamp(65_536, MAX_MAPPINGS);
        let mut max = self.mappings().clamp(64, most);
        loop {
            match self.vmas_up_to(max) {
                Err(e) if e == E2BIG && max < most => max = max.saturating_mul(4).min(most),
                r => return r,
            }
        }
    }

    fn vmas_up_to(&self, max: usize) -> Result<(KVVec<Vma>, KVVec<u8>)> {
        let mut v = KVVec::from_elem(Vma::default(), max, GFP_KERNEL)?;
        let mut paths = KVVec::of_zeros(max.saturating_mul(128))?;
        let mut patience_ms = vma::LOCK_MS;
        // SAFETY: The memory is referenced.
        let lock = unsafe { vma::MmapGuard::<false>::within(self.raw(), &mut patience_ms) };
        let _lock = lock.ok_or(ETIMEDOUT)?;
        // SAFETY: The memory is locked, and the buffers have the sizes given.
        let n = unsafe {
            c::ssi_vmas(
                self.0.as_ptr(),
                &area::OF_MAPPING.0,
                v.as_mut_ptr(),
                max as c_int,
                paths.as_mut_ptr(),
                paths.len() as u32,
            )
        };
        v.truncate(usize::try_from(n).map_err(|_| Error::from_errno(n))?);
        v.iter_mut().for_each(|one| one.check_offset(&paths));
        Ok((v, paths))
    }

    /// The file that is mapped at an address.
    pub fn file_at(&self, addr: u64) -> Option<Held> {
        self.lock_read().lookup(addr)?.with_file(Held::clone)
    }

    /// Path and identity (major, minor, inode) of the program's file.
    pub fn exe(&self) -> Result<(KVec<u8>, (u32, u32, u64))> {
        let (mut room, mut path) = (KVec::<u8>::of_zeros(PAGE)?, KVec::new());
        let file = self.program().ok_or(ENOENT)?;
        // SAFETY: The file keeps its path and its inode. The buffer has this size, and the text in it ends with a zero.
        unsafe {
            let (shown, inode) = (
                c::file_user_path(file.raw()),
                c::file_user_inode(file.raw()),
            );
            let text = from_err_ptr(c::d_path(shown, room.as_mut_ptr(), PAGE as c_int));
            let text = CStr::from_char_ptr(text.map_err(|_| ENOENT)?);
            path.extend_from_slice(text.to_bytes(), GFP_KERNEL)?;
            let (major, minor) = split_device((*(*inode).i_sb).s_dev);
            Ok((path, (major, minor, compat::number_of(inode))))
        }
    }

    /// Reads a page, and appends it to `to` if it contains data. With `file_is_known`, unchanged pages of a mapped file
    /// are not copied. With `nowait`, this sleeps neither for the page nor for the lock of the memory.
    ///
    /// # Errors
    /// `EAGAIN`: try again. `EFAULT`: this page is lost, or another one is, so that this memory cannot be trusted any
    /// more.
    pub fn read(
        &self,
        addr: u64,
        to: &mut KVVec<u8>,
        file_is_known: bool,
        nowait: bool,
    ) -> Result<Content> {
        to.reserve(PAGE, GFP_KERNEL)?;
        let spare = to.spare_capacity_mut().as_mut_ptr();
        // SAFETY: There is room for a page.
        let n = unsafe {
            c::ssi_page_read(
                self.0.as_ptr(),
                addr,
                spare.cast(),
                file_is_known.into(),
                nowait.into(),
            )
        };
        if self.is_unstable() {
            return Err(EFAULT);
        }
        // SAFETY: The result is 1 only if a page was written there.
        unsafe { appended(to, n, file_is_known) }
    }

    /// Whether it has lost pages to the OOM reaper, or is that of a fork that has failed.
    pub fn is_unstable(&self) -> bool {
        // SAFETY: It is referenced.
        unsafe { c::ssi_mm_unstable(self.raw()) != 0 }
    }
}

/// What a page contains, by the `result` of reading it. Data becomes a part of `to`.
///
/// # Safety
/// If `result` is 1, a page was written to the spare capacity of `to`.
pub(super) unsafe fn appended(
    to: &mut KVVec<u8>,
    result: c_int,
    file_is_known: bool,
) -> Result<Content> {
    let spare = to.spare_capacity_mut().as_mut_ptr();
    match result {
        0 => Ok(Content::Zero),
        // Zeros in the mapping of a known file stay data, because a missing page there stands for the page of the
        // file.
        // SAFETY: A page was written there.
        1 if !file_is_known && unsafe { c::memchr_inv(spare.cast(), 0, PAGE) }.is_null() => {
            Ok(Content::Zero)
        }
        1 => {
            // SAFETY: The capacity has room for a page, and one was written there.
            unsafe { to.inc_len(PAGE) };
            Ok(Content::Data)
        }
        2 => Ok(Content::File),
        e => Err(Error::from_errno(e)),
    }
}

/// Whether these bytes are all 0.
pub fn is_zero(data: &[u8]) -> bool {
    // SAFETY: It has this length.
    unsafe { c::memchr_inv(data.as_ptr().cast(), 0, data.len()) }.is_null()
}

/// Appends one page of data.
///
/// # Errors
/// `EINVAL` for less; `ENOMEM`.
pub fn append_page(to: &mut KVVec<u8>, data: &[u8]) -> Result {
    let from = data.get(..PAGE).ok_or(EINVAL)?.as_ptr().cast_mut();
    to.reserve(PAGE, GFP_KERNEL)?;
    // SAFETY: Both have room for a page.
    unsafe {
        c::copy_page(to.spare_capacity_mut().as_mut_ptr().cast(), from.cast());
        to.inc_len(PAGE);
    }
    Ok(())
}

/// A page of data. Clones share it. Its contents never change: mappings get it read-only, or get a
/// copy.
#[derive(PartialEq, Eq)]
pub struct DataPage(pub(super) NonNull<c::page>);

// SAFETY: Any task may use a page and release references to it.
unsafe impl Send for DataPage {}
// SAFETY: As above.
unsafe impl Sync for DataPage {}

impl DataPage {
    /// A page with a copy of `data`. Uses `old` again if nothing else uses that page: the kernel would have to zero a new one.
    pub fn new(old: Option<Self>, data: &[u8]) -> Result<Self> {
        if data.len() != PAGE {
            return Err(EINVAL);
        }
        // SAFETY: The page is referenced.
        let old = old.filter(|page| unsafe { c::page_count(page.0.as_ptr()) } == 1);
        let new = || Self::allocate(c::GFP_HIGHUSER | c::__GFP_NOWARN);
        let page = old.or_else(new).ok_or(ENOMEM)?;
        // SAFETY: There is a page of data, and nobody else has this one.
        unsafe { c::copy_page(page.address(), data.as_ptr().cast_mut().cast()) };
        Ok(page)
    }

    /// A new page, which must be cleared by these flags or be passed to [`Self::new`].
    fn allocate(flags: c::gfp_t) -> Option<Self> {
        // SAFETY: No requirements. The reference is ours.
        NonNull::new(unsafe { c::alloc_pages(flags, 0) }).map(Self)
    }

    /// Takes another reference.
    ///
    /// # Safety
    /// `page` is null or referenced, and does not change while the result lives.
    unsafe fn share(page: *mut c::page) -> Option<Self> {
        NonNull::new(page).map(|page| Self::clone(&core::mem::ManuallyDrop::new(Self(page))))
    }

    fn address(&self) -> *mut c_void {
        // SAFETY: The page is referenced.
        unsafe { c::lowmem_page_address(self.0.as_ptr()) }
    }

    /// Its contents.
    pub fn bytes(&self) -> &[u8] {
        // SAFETY: The page is referenced, and does not change.
        unsafe { core::slice::from_raw_parts(self.address().cast(), PAGE) }
    }

    /// The raw page, together with the reference.
    pub(super) fn into_raw(self) -> *mut c::page {
        core::mem::ManuallyDrop::new(self).0.as_ptr()
    }
}

impl Clone for DataPage {
    fn clone(&self) -> Self {
        // SAFETY: We own a reference.
        unsafe { c::get_page(self.0.as_ptr()) };
        Self(self.0)
    }
}

impl Drop for DataPage {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::put_page(self.0.as_ptr()) }
    }
}

/// What a page contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Content {
    /// Zeros.
    Zero,
    /// Data that is in no mapped file.
    Data,
    /// The contents of the mapped file.
    File,
}

/// What a task does after a fault on a park page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Parked {
    /// Return, so that signals are handled, and fault again.
    Retry,
    /// Continue in user mode.
    Run,
    /// The module does not know this task.
    Stray,
}

/// The first address that user space cannot have.
pub fn task_size() -> u64 {
    // SAFETY: No preconditions.
    unsafe { c::ssi_task_size() as u64 }
}

fn split_device(device: u32) -> (u32, u32) {
    (device >> c::MINORBITS, device & c::MINORMASK)
}

impl Held {
    /// Opens `path` for reading, with the caller's credentials. Does not wait, even if it has become a pipe or is
    /// leased.
    pub fn open_to_map(path: &[u8]) -> Result<Self> {
        Self::open(path, c::O_NONBLOCK)
    }

    /// Identifies the file and its last change, with the values of stat(2).
    #[inline(never)]
    pub fn mark(&self) -> Result<FileMark> {
        let (mut s, how) = (c::kstat::default(), c::AT_STATX_SYNC_AS_STAT);
        // SAFETY: The file keeps its path.
        to_result(unsafe { c::vfs_getattr(self.vfs_path(), &mut s, c::STATX_BASIC_STATS, how) })?;
        // The caller may see the number of another node: process/devices.rs.
        let (major, minor) = split_device(if self.is_on_nfs() {
            self.inode().dev
        } else {
            s.dev
        });
        Ok(FileMark {
            major,
            minor,
            ino: s.ino,
            size_bytes: s.size as u64,
            // SAFETY: No requirements.
            changed_ns: unsafe { c::timespec64_to_ns(&s.ctime) } as u64,
        })
    }
}

/// How a range is mapped.
#[derive(Clone, Copy, Default, Debug)]
#[allow(missing_docs)]
pub struct How {
    /// `PROT_` bits.
    pub prot: u32,
    pub shared: bool,
    pub growsdown: bool,
    pub noreserve: bool,
    pub droppable: bool,
    /// It is not merged with the mapping before it.
    pub apart: bool,
    /// Pages stay in memory once they are there.
    pub locked: bool,
    /// As after `MLOCK_ONFAULT`.
    pub on_fault: bool,
    /// The last three are flags of [`Mapping`](crate::image::Mapping).
    pub accounted: bool,
    pub never_exec: bool,
    pub view: bool,
}

/// Whether a descriptor of the caller is a file `smaps` or `pagemap` of `/proc`.
pub fn shows_pages(fd: u32) -> bool {
    // SAFETY: No requirements.
    unsafe { c::ssi_fd_shows_pages(fd) }
}

/// The memory of this machine.
pub fn total_bytes() -> u64 {
    // SAFETY: No requirements.
    PAGE64.saturating_mul(unsafe { c::totalram_pages() } as u64)
}

/// Whether the flags are those of a mapping of huge pages.
pub fn is_hugetlb(flags: u64) -> bool {
    flags & c::VM_HUGETLB as u64 != 0
}
