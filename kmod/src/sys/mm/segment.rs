// SPDX-License-Identifier: GPL-2.0-only

//! The file system of segments, their pages in the page cache, and the threads that wait for futexes in them.

use crate::dsm::futex::FutexOrder;
use crate::dsm::wire::{Attributes, Change, Figures, Listed, Name, Op, PAGE_BYTES};
use crate::sys::c;
use crate::sys::fs::file::{zero_ended, Held};
use crate::sys::mm::charge::Payer;
use crate::sys::prelude::*;
use crate::sys::sync::single::{Claim, Single};
use core::ptr::NonNull;
use core::sync::atomic::AtomicU32;
use kernel::bindings;
use kernel::error::{from_err_ptr, to_result};
use kernel::sync::Arc;

/// How a program needs a page; see shim/segment.h.
#[derive(Clone, Copy)]
pub struct Need(pub(in crate::sys) u32);

impl Need {
    /// To write to it.
    pub const WRITE: Self = Self(c::SSI_NEED_WRITE);

    /// Whether it writes.
    pub fn writes(self) -> bool {
        self.0 & Self::WRITE.0 != 0
    }

    /// Whether the page may lie behind the end, because the segment is about to grow.
    pub fn may_extend(self) -> bool {
        self.0 & c::SSI_NEED_BEYOND_END != 0
    }

    /// Whether any signal ends a wait for it, and not only a fatal one.
    pub fn is_interruptible(self) -> bool {
        self.0 & c::SSI_NEED_INTERRUPTIBLE != 0
    }

    /// Whether the caller would read ahead if that is due.
    pub fn reads_ahead(self) -> bool {
        self.0 & c::SSI_NEED_AHEAD != 0
    }

    /// Whether the caller holds a lock that other threads may want, and so waits only for a moment.
    pub fn is_brief(self) -> bool {
        self.0 & c::SSI_NEED_BRIEFLY != 0
    }

    /// Whether the caller does without pages that no node has touched.
    pub fn skips_holes(self) -> bool {
        self.0 & c::SSI_NEED_NO_HOLES != 0
    }
}

/// An open segment.
pub trait OpenSegment: Send + Sync {
    /// Whether programs may use a page now, whose lock the caller holds. If not, it is requested, and the error is `EAGAIN`.
    /// `EINPROGRESS`: the caller shall release the lock, read ahead, and try again.
    fn try_page(&self, page: u64, need: Need) -> Result;
    /// Asks for the pages behind this one.
    fn read_ahead(&self, page: u64, need: Need);
    /// The first page from this one on that is a hole, or that is none. It may lie behind the end.
    fn seek(&self, page: u64, is_hole: bool) -> u64;
    /// Waits for a while, until it is worth trying again.
    fn wait(&self, page: u64, need: Need) -> Result;
    /// Waits until no other node appends. Returns whether the bytes must be reserved all the same.
    fn begin_append(&self) -> Result<bool>;
    /// Lets other nodes append.
    fn end_append(&self);
    /// Waits until what was written has its second copy, if the segment has two.
    fn sync(&self) -> Result;
}

/// The functions that handle calls from the file system. All but `wake_missed` may sleep.
#[allow(
    missing_docs,
    reason = "each is a function of the same name in `segments`"
)]
pub struct SegmentHandlers {
    pub mount: fn(Mounted) -> Result,
    pub unmount: fn(),
    pub lookup: fn(&Name) -> Result<Attributes>,
    pub list: fn(&Name, usize) -> Result<KVVec<Listed>>,
    pub create: fn(Option<&Name>, Attributes) -> Result<Attributes>,
    pub rename: fn(u64, Option<&Name>, Option<&Name>, u64, bool) -> Result,
    pub change: fn(u64, &Change) -> Result<u64>,
    pub refresh: fn(u64) -> Result,
    pub copies: fn(u64) -> Result<u16>,
    pub next_unnamed: fn(u64) -> Result<Attributes>,
    pub figures: fn(u64) -> Result<KVec<Figures>>,
    pub ask_all: fn(u64, Op) -> Result<u64>,
    pub open: fn(u64) -> Result<Arc<dyn OpenSegment>>,
    pub carry_out: fn(&FutexOrder, u32) -> u32,
    pub wake_others: fn(u64, u64),
    pub wake_missed: fn(),
}

/// The file system can be mounted while this exists.
pub struct Registration(());

impl Registration {
    /// Registers the file system.
    ///
    /// # Errors
    /// `EBUSY` when it is registered already.
    pub fn new() -> Result<Self> {
        // SAFETY: No preconditions.
        to_result(unsafe { c::ssi_segment_register() })?;
        Ok(Self(()))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // SAFETY: It is registered.
        unsafe { c::ssi_segment_unregister() }
    }
}

/// Keeps the superblock: an unmount waits until all clones of this are dropped. Each [`Inode`] has one.
#[derive(Clone)]
pub struct Mounted {
    _claim: Arc<Claim>,
}

static SUPERBLOCK: Single = Single::new();

impl Mounted {
    /// # Safety
    /// The superblock exists, and stays until [`Mounted::wait_for_all`] has returned.
    pub(in crate::sys) unsafe fn new() -> Result<Self> {
        let _claim = Arc::new(SUPERBLOCK.claim()?, GFP_KERNEL)?;
        Ok(Self { _claim })
    }

    /// Waits until all are dropped.
    pub(in crate::sys) fn wait_for_all() {
        while SUPERBLOCK.claim().is_err() {
            crate::sys::sync::work::sleep(10);
        }
    }
}

/// The inode of a segment on this node.
///
/// # Invariants
///
/// The pointer is valid and a reference is owned.
pub struct Inode {
    raw: NonNull<bindings::inode>,
    _mounted: Mounted,
}

// SAFETY: Any task may use an inode and release references to it.
unsafe impl Send for Inode {}
// SAFETY: As above.
unsafe impl Sync for Inode {}

impl Inode {
    /// The inode with these attributes.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn get(mounted: &Mounted, attributes: &Attributes) -> Result<Self> {
        // SAFETY: `mounted` keeps the superblock.
        let inode = from_err_ptr(unsafe { c::ssi_segment_iget(attributes) })?;
        Ok(Self {
            raw: NonNull::new(inode).ok_or(ENOMEM)?,
            _mounted: mounted.clone(),
        })
    }

    /// Shows these attributes to programs, unless it has later ones.
    pub fn update(&self, attributes: &Attributes) {
        // SAFETY: The inode is referenced.
        unsafe { c::ssi_segment_update(self.raw.as_ptr(), attributes) }
    }

    /// A page, if this node has memory for it. Otherwise it contains zeros.
    pub fn page(&self, index: u64) -> Option<Folio<'_>> {
        // SAFETY: The inode is referenced.
        NonNull::new(unsafe { c::ssi_segment_find_page(self.raw.as_ptr(), index) })
            .map(|f| Folio(f, self))
    }

    /// A page, which gets memory if it has none.
    ///
    /// # Errors
    /// `ENOSPC` at the size limit of this node; `ENOMEM`.
    pub fn allocate(&self, index: u64) -> Result<Folio<'_>> {
        // SAFETY: The inode is referenced.
        let folio = from_err_ptr(unsafe { c::ssi_segment_get_page(self.raw.as_ptr(), index) })?;
        Ok(Folio(NonNull::new(folio).ok_or(ENOMEM)?, self))
    }

    /// The same at the cost of `payer`, without waiting for that cgroup, even beyond its limit.
    ///
    /// # Errors
    /// `ENOSPC`, `ENOMEM`.
    pub fn allocate_for(&self, payer: &Payer, index: u64) -> Result<Folio<'_>> {
        // SAFETY: The inode is referenced.
        let folio =
            payer.pay_for(|| unsafe { c::ssi_segment_force_page(self.raw.as_ptr(), index) });
        Ok(Folio(
            NonNull::new(from_err_ptr(folio)?).ok_or(ENOMEM)?,
            self,
        ))
    }

    /// Number of its pages that have memory on this node, or for which room is reserved.
    pub fn room(&self) -> u64 {
        // SAFETY: The inode is referenced.
        unsafe { c::ssi_segment_room(self.raw.as_ptr()) }
    }

    /// Number of further pages for which room is reserved.
    pub fn reserved(&self) -> u64 {
        // SAFETY: The inode is referenced.
        unsafe { c::ssi_segment_reserved(self.raw.as_ptr()) }
    }

    /// Raises [`Inode::room`] to so many pages. Returns whether the limit of this node allows that.
    pub fn reserve(&self, pages: u64) -> bool {
        // SAFETY: The inode is referenced.
        unsafe { c::ssi_segment_reserve(self.raw.as_ptr(), pages) }
    }

    /// Gives the reserved room back.
    pub fn unreserve(&self) {
        // SAFETY: The inode is referenced.
        unsafe { c::ssi_segment_unreserve(self.raw.as_ptr(), 0) }
    }

    /// Removes all pages from all mappings. Waits for page faults that are under way.
    pub fn unmap(&self) {
        // SAFETY: The inode is referenced.
        unsafe { c::ssi_segment_unmap(self.raw.as_ptr()) }
    }

    /// Frees the pages from `first` up to `end`. Waits for page faults that are under way.
    pub fn cut(&self, first: u64, end: u64) {
        // SAFETY: The inode is referenced.
        unsafe { c::ssi_segment_cut(self.raw.as_ptr(), first, end) }
    }
}

impl Drop for Inode {
    fn drop(&mut self) {
        // SAFETY: The reference is ours, and the superblock is kept until afterwards.
        unsafe { bindings::iput(self.raw.as_ptr()) };
    }
}

impl Payer {
    /// Whether it can get so many pages, if need be in place of cached files. Reclaims nothing, and does not wait.
    pub fn has_room(&self, pages: u32) -> bool {
        // SAFETY: The cgroup is referenced.
        unsafe { c::ssi_segment_payer_has(self.0, pages.into(), true) }
    }

    /// Gives pages memory that counts towards it, if it can afford `spare` more. Returns whether all have some. No process is
    /// killed for that.
    pub fn allocate(&self, inode: &Inode, pages: &[u64], spare: u32) -> bool {
        // SAFETY: The cgroup and the inode are referenced, and the list has this length.
        unsafe {
            c::ssi_segment_allocate_for(
                self.0,
                inode.raw.as_ptr(),
                pages.as_ptr(),
                pages.len(),
                spare,
            )
        }
    }
}

/// A page of a segment.
///
/// # Invariants
///
/// The pointer is valid and a reference is owned.
pub struct Folio<'a>(NonNull<bindings::folio>, &'a Inode);

impl Folio<'_> {
    fn address(&self) -> *mut u8 {
        // SAFETY: The folio is referenced.
        unsafe { c::ssi_segment_page_address(self.0.as_ptr()).cast() }
    }

    /// Appends its contents to a buffer.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn append_to(&self, buffer: &mut KVVec<u8>) -> Result {
        buffer.reserve(PAGE_BYTES, GFP_KERNEL)?;
        // SAFETY: The folio has this size, and the buffer has room. Any bytes are valid.
        unsafe {
            let to = buffer.spare_capacity_mut().as_mut_ptr().cast::<u8>();
            to.copy_from_nonoverlapping(self.address(), PAGE_BYTES);
            buffer.inc_len(PAGE_BYTES);
        }
        Ok(())
    }

    /// Overwrites it with these bytes, and the rest with zeros.
    pub fn fill(&self, data: &[u8]) {
        let n = data.len().min(PAGE_BYTES);
        // SAFETY: The folio has this size, and no Rust reference points into it.
        unsafe {
            self.address().copy_from_nonoverlapping(data.as_ptr(), n);
            self.address().add(n).write_bytes(0, PAGE_BYTES - n);
        }
    }

    /// Lets page faults nearby map it for reading, until [`Folio::restrict`] or [`Inode::unmap`] takes that right away.
    pub fn offer(&self) {
        // SAFETY: The folio is referenced.
        unsafe { c::ssi_segment_offer_page(self.0.as_ptr()) }
    }

    /// The word at this offset in a segment.
    pub fn word(&self, offset: u64) -> &AtomicU32 {
        // SAFETY: The word is aligned, and lies in the folio, which the reference keeps.
        unsafe {
            AtomicU32::from_ptr(
                self.address()
                    .add((offset as usize % PAGE_BYTES) & !3)
                    .cast(),
            )
        }
    }

    /// Takes the right to write from programs, and that to read unless `may_read`. Returns false if the page is in use: if it
    /// is locked, or if `minds_pins` and a device may write to it.
    pub fn restrict(&self, may_read: bool, minds_pins: bool) -> bool {
        let (inode, folio) = (self.1.raw.as_ptr(), self.0.as_ptr());
        // SAFETY: Both are referenced.
        unsafe { c::ssi_segment_restrict(inode, folio, may_read.into(), minds_pins.into()) != 0 }
    }
}

impl Drop for Folio<'_> {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::ssi_segment_put_page(self.0.as_ptr()) }
    }
}

/// Opens a segment for a process that had it open on another node, as `name`. The file system is mounted on `top`.
///
/// # Errors
/// `ENODEV` when it is not mounted there; `ESTALE` when no node has the segment.
pub fn reopen(id: u64, name: &[u8], top: &str, flags: u32) -> Result<Held> {
    let (name, top) = (zero_ended(name)?, zero_ended(top.as_bytes())?);
    // SAFETY: Both texts end in a zero.
    let f = from_err_ptr(unsafe {
        c::ssi_segment_reopen(id, name.as_ptr(), top.as_ptr(), flags as c_int)
    })?;
    // SAFETY: The reference is ours.
    Ok(unsafe { Held::from_raw(NonNull::new(f).ok_or(ENOENT)?) })
}

/// Whether files of this device are segments.
pub fn is_device((major, minor): (u32, u32)) -> bool {
    // SAFETY: No requirements.
    unsafe { c::ssi_segment_is_device(major, minor) != 0 }
}

/// The limit of this node for the pages of all segments.
pub fn limit_pages() -> u64 {
    // SAFETY: No requirements.
    unsafe { c::ssi_segment_limit_bytes() / PAGE_BYTES as u64 }
}

/// For how many more pages of segments this node has room.
pub fn free_pages() -> u64 {
    // SAFETY: No requirements.
    unsafe { c::ssi_segment_free_pages() }
}

/// The number of copies for new segments: the mount option `copies`.
pub fn new_copies() -> u32 {
    // SAFETY: No requirements.
    unsafe { c::ssi_segment_new_copies() }
}

/// The calling thread, and the address at which its program has entered the kernel.
pub fn instruction() -> (u32, u64) {
    // SAFETY: No requirements.
    (crate::sys::task::tid(), unsafe {
        c::ssi_segment_instruction()
    })
}

/// The time of day, ns since 1970.
pub fn real_time_ns() -> i64 {
    // SAFETY: No requirements.
    unsafe { c::ssi_segment_now_ns() }
}

/// Carries out an order for the threads of this node. Returns their number.
pub fn order_futex(order: &FutexOrder) -> u32 {
    // SAFETY: The order is valid.
    unsafe { c::ssi_segment_futex_order(order) }
}

/// Wakes at most `count` threads of this node that wait for the futex at this offset.
pub fn wake_futex(segment: u64, offset: u64, count: u32, bitset: u32) {
    // SAFETY: No requirements.
    unsafe { c::ssi_segment_futex_wake(segment, offset, count, bitset) };
}

/// Has all threads of this node that wait for futexes in a segment read their words again.
pub fn recheck_futexes(segment: u64) {
    // SAFETY: No requirements.
    unsafe { c::ssi_segment_futex_recheck(segment) };
}

/// The lowest offset from `from` on of a robust mutex for which a thread of this node waits.
pub fn next_robust_mutex(segment: u64, from: u64) -> Option<u64> {
    // SAFETY: No requirements.
    Some(unsafe { c::ssi_segment_futex_next_robust(segment, from) })
        .filter(|offset| *offset != u64::MAX)
}
