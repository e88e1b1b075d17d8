// SPDX-License-Identifier: GPL-2.0-only

//! The pages of segments.
//!
//! A page stays in the page cache while its node is a member, also if its contents are outdated: futexes need that. Only
//! `segments::pages` knows what programs may do with it. Whoever maps, reads or writes it holds its lock from that question on. To
//! take access away needs the lock, too. Nobody holds it while waiting for another node.
//!
//! Two flags of a page remember the answer until access is taken away. `uptodate`: it may be mapped for reading, which the kernel
//! does for the neighbours of a fault. `checked`: it may be mapped for writing. `owner_2` says that it was mapped for writing, so
//! that whoever holds a reference may still write to it. Its `private` counts the faults that hold one while they wait.

use super::room::uncharge;
use super::Node;
use crate::dsm::wire::{MAX_BYTES, PAGE_BYTES};
use crate::sys::c;
use crate::sys::mm::charge::Payer;
use crate::sys::mm::PAGE64;
use crate::sys::numbers::slot;
use crate::sys::prelude::*;
use crate::sys::sync::work;
use core::ptr::NonNull;
use core::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use kernel::error::{from_err_ptr, to_result};

pub(super) const OPERATIONS: &c::address_space_operations = &c::address_space_operations {
    dirty_folio: Some(c::noop_dirty_folio),
    free_folio: Some(free_folio),
    // SAFETY: Each operation may be missing.
    ..unsafe { core::mem::zeroed() }
};

extern "C" fn free_folio(_: *mut c::folio) {
    uncharge(1);
}

/// Has all CPUs give up the references with which they move pages between the kernel's lists: at once, or within 100 ms.
fn drain_cpus(at_once: bool) {
    static ARE_DUE: [AtomicBool; 2] = [const { AtomicBool::new(false) }; 2];
    let is_due = slot(&ARE_DUE, at_once.into());
    let drain = move || {
        if !at_once {
            work::sleep(100);
        }
        // SAFETY: A job may sleep.
        unsafe { c::ssi_drain_cpus() };
        is_due.store(false, SeqCst);
    };
    // Whoever finds a page still held asks again.
    if !is_due.swap(true, SeqCst) && work::spawn(drain).is_err() {
        is_due.store(false, SeqCst);
    }
}

impl Node {
    /// A page, if this node has memory for it. Otherwise it contains zeros.
    pub fn page(&self, index: u64) -> Option<Folio<'_>> {
        // SAFETY: The mapping lives as long as the inode.
        let found = from_err_ptr(unsafe { c::filemap_get_folio(self.mapping(), index as usize) });
        Some(Folio(NonNull::new(found.ok()?)?, self))
    }

    /// A conversion changes this for a while.
    fn gfp(&self) -> c::gfp_t {
        // SAFETY: The mapping lives as long as the inode.
        unsafe { c::mapping_gfp_mask(self.mapping()) }
    }

    fn new_folio(&self, gfp: c::gfp_t) -> Result<Folio<'_>> {
        // SAFETY: No requirements.
        let new = NonNull::new(unsafe { c::ssi_segment_new_folio(gfp) });
        Ok(Folio(new.ok_or(ENOMEM)?, self))
    }

    fn find_or_add(&self, index: u64, gfp: c::gfp_t, of_charge: c::gfp_t) -> Result<Folio<'_>> {
        let add = || {
            let new = self.new_folio(self.gfp() | c::__GFP_ZERO | gfp)?;
            // SAFETY: Nobody else has the folio, and it is locked once it is added.
            unsafe {
                to_result(c::filemap_add_folio(
                    self.mapping(),
                    new.raw(),
                    index as usize,
                    of_charge,
                ))?;
                // The kernel would drop a clean page.
                c::folio_mark_dirty(new.raw());
                c::folio_unlock(new.raw());
            }
            Ok(new)
        };
        loop {
            if let Some(folio) = self.page(index) {
                return Ok(folio);
            }
            if !self.charge() {
                return Err(ENOSPC);
            }
            match add().inspect_err(|_: &Error| uncharge(1)) {
                Err(e) if e == EEXIST => {}
                result => return result,
            }
        }
    }

    /// A page, which gets memory of the caller's cgroup if it has none.
    ///
    /// # Errors
    /// `ENOSPC` at the size limit of this node; `ENOMEM`.
    pub fn allocate(&self, index: u64) -> Result<Folio<'_>> {
        self.find_or_add(index, 0, self.gfp())
    }

    /// The same at the cost of `payer`, without waiting for that cgroup, even beyond its limit.
    ///
    /// # Errors
    /// `ENOSPC`, `ENOMEM`.
    pub fn allocate_for(&self, payer: &Payer, index: u64) -> Result<Folio<'_>> {
        payer.pay_for(|| self.find_or_add(index, 0, c::GFP_NOWAIT | c::__GFP_HIGH))
    }

    /// How many of the pages from `first` to `last` have memory.
    pub fn count_pages(&self, first: u64, last: u64) -> u64 {
        let next = |index: u64| Some(self.next_page(index.checked_mul(PAGE64)?)? / PAGE64);
        let pages = core::iter::successors(next(first), |index| next(index.checked_add(1)?));
        let pages = pages.take_while(|index| *index <= last);
        pages.inspect(|_| work::cond_resched()).count() as u64
    }

    /// Removes all pages from all mappings. The caller has made sure that no fault succeeds any more. One that has succeeded just
    /// before holds the lock of its page until it has mapped that.
    pub fn unmap(&self) {
        // SAFETY: The folio is referenced.
        self.any_folio(|folio| unsafe {
            c::folio_lock(folio);
            c::folio_clear_checked(folio);
            c::folio_clear_uptodate(folio);
            c::folio_unlock(folio);
            false
        });
        self.0.unmap();
    }

    /// Frees the pages from `first` up to `end`, and private copies behind a new end. Waits for page faults that are under way.
    pub fn cut(&self, first: u64, end: u64) {
        const MOST: u64 = MAX_BYTES / PAGE_BYTES as u64;
        let [from, to] = [first, end].map(|page| page.min(MOST).saturating_mul(PAGE64) as i64);
        if from >= to {
            return;
        }
        // SAFETY: The mapping lives as long as the inode.
        unsafe {
            if end > MOST {
                self.unreserve(first);
                c::unmap_mapping_range(self.mapping(), from, 0, 1);
            }
            c::ssi_truncate_pages(self.mapping(), from, to);
        }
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
    pub fn allocate(&self, inode: &Node, pages: &[u64], spare: u32) -> bool {
        const MAY_FAIL: c::gfp_t = c::__GFP_RETRY_MAYFAIL | c::__GFP_NOWARN;
        // SAFETY: The cgroup is referenced.
        let is_tight = !unsafe {
            c::ssi_segment_payer_has(
                self.0,
                u64::from(spare).saturating_add(pages.len() as u64),
                false,
            )
        };
        let attempt = || {
            // Only an attempt shows how much of what the cgroup has can be reclaimed.
            let mut spared = KVVec::new();
            while is_tight && spared.len() < spare as usize {
                spared.push(
                    inode.new_folio(c::GFP_KERNEL_ACCOUNT | MAY_FAIL)?,
                    GFP_KERNEL,
                )?;
            }
            pages.iter().try_for_each(|index| {
                inode
                    .find_or_add(*index, MAY_FAIL, c::GFP_KERNEL | MAY_FAIL)
                    .map(drop)
            })
        };
        self.pay_for(attempt).is_ok()
    }
}

/// A page of a segment.
///
/// # Invariants
///
/// The pointer is valid and a reference is owned.
pub struct Folio<'a>(NonNull<c::folio>, &'a Node);

impl<'a> Folio<'a> {
    pub(in crate::sys) fn raw(&self) -> *mut c::folio {
        self.0.as_ptr()
    }

    /// Locks it. Returns nothing if it was freed meanwhile.
    pub fn lock(self) -> Option<Locked<'a>> {
        // SAFETY: The folio is referenced.
        unsafe {
            c::folio_lock(self.raw());
            Some(Locked(self)).filter(|locked| !c::ssi_segment_is_cut(locked.raw()))
        }
    }

    /// Copies its bytes from `offset` on, as far as it has any.
    pub fn read(&self, offset: usize, to: &mut [u8]) {
        let offset = offset.min(PAGE_BYTES);
        // SAFETY: These bytes lie in the folio, and no Rust reference points into it.
        unsafe {
            self.address().add(offset).copy_to_nonoverlapping(
                to.as_mut_ptr(),
                to.len().min(PAGE_BYTES.saturating_sub(offset)),
            )
        }
    }

    /// Overwrites its bytes from `offset` up to `end` with these, and then with zeros.
    pub fn write(&self, offset: usize, end: usize, data: &[u8]) {
        let room = end.min(PAGE_BYTES).saturating_sub(offset);
        let (to, n) = (self.address().wrapping_add(offset), data.len().min(room));
        // SAFETY: These bytes lie in the folio, and no Rust reference points into it.
        unsafe {
            to.copy_from_nonoverlapping(data.as_ptr(), n);
            to.add(n).write_bytes(0, room.saturating_sub(n));
        }
    }

    fn address(&self) -> *mut u8 {
        // SAFETY: The folio is referenced.
        unsafe { c::folio_address(self.raw()).cast() }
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
        self.write(0, PAGE_BYTES, data);
    }

    /// Lets page faults nearby map it for reading, until [`Folio::restrict`] or [`Node::unmap`] takes that right away.
    pub fn offer(&self) {
        // SAFETY: The folio is referenced.
        unsafe { c::folio_mark_uptodate(self.raw()) }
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
        let (folio, pages) = (self.raw(), self.1.mapping());
        // SAFETY: The folio is referenced and locked, and belongs to these pages unless it is cut.
        unsafe {
            if !c::folio_trylock(folio) {
                return false;
            }
            let (was_mlocked, index) = (c::folio_test_mlocked(folio), c::ssi_segment_index(folio));
            c::folio_clear_checked(folio);
            if !may_read {
                c::folio_clear_uptodate(folio);
            }
            match may_read {
                _ if c::ssi_segment_is_cut(folio) => {}
                // Also if it counts as unmapped: another thread may have cleared an entry, and not flushed the TLBs yet.
                false => c::unmap_mapping_pages(pages, index as usize, 1, false),
                // The entries must become clean, too: mprotect(2) makes dirty ones writable without a fault.
                true => _ = c::folio_mkclean(folio),
            }
            let is_pinned = c::folio_maybe_dma_pinned(folio);
            let is_done =
                !(is_pinned || c::folio_test_owner_2(folio) && c::ssi_segment_is_held(folio));
            if is_done {
                c::folio_clear_owner_2(folio);
            } else if !is_pinned {
                drain_cpus(was_mlocked);
            }
            c::folio_unlock(folio);
            is_done || !minds_pins
        }
    }
}

impl Drop for Folio<'_> {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::folio_put(self.raw()) }
    }
}

/// A page whose lock is held.
pub struct Locked<'a>(Folio<'a>);

impl<'a> core::ops::Deref for Locked<'a> {
    type Target = Folio<'a>;

    fn deref(&self) -> &Folio<'a> {
        &self.0
    }
}

impl Drop for Locked<'_> {
    fn drop(&mut self) {
        // SAFETY: The lock is ours.
        unsafe { c::folio_unlock(self.raw()) }
    }
}
