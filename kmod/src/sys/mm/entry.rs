// SPDX-License-Identifier: GPL-2.0-only

//! What the page tables of a memory have at an address.

use super::vm_flags::VM_SPECIAL;
use super::vma::{MmapGuard, VmArea};
use super::{is_hugetlb, DataPage, Memory, PAGE, PAGE64};
use crate::proto::runs::HUGE_BYTES;
use crate::sys::c;
use core::ops::Range;

/// An entry whose lock is held.
pub(super) enum Entry {
    /// There is no page table for small pages.
    Empty(*mut c::pmd_t),
    Huge(c::pmd_t),
    /// The further entries of its table follow.
    Small(*mut c::pte_t),
    Other,
}

/// Runs `f`, which must not sleep, on the entry for `addr`.
///
/// # Safety
/// The address is in this mapping, which is not one of hugetlbfs, and whose memory is locked.
pub(super) unsafe fn with_entry<T>(area: &VmArea, addr: u64, f: impl FnOnce(Entry) -> T) -> T {
    // SAFETY: The mapping keeps the upper tables. The lowest is freed only under both locks.
    unsafe {
        let pmd = c::ssi_pmd_at(area.mm(), addr as usize, &mut false, &mut 0);
        if pmd.is_null() {
            return f(Entry::Other);
        }
        let outer = c::pmd_lock(area.mm(), pmd);
        let value = pmd.read_volatile();
        let result = if c::pmd_none(value) != 0 {
            f(Entry::Empty(pmd))
        } else if c::pmd_present(value) == 0 {
            f(Entry::Other)
        } else if c::pmd_leaf(value) {
            f(Entry::Huge(value))
        } else {
            let inner = c::pte_lockptr(area.mm(), pmd);
            c::spin_lock(inner);
            let result = f(Entry::Small(c::pte_offset_kernel(pmd, addr as usize)));
            c::spin_unlock(inner);
            result
        };
        c::spin_unlock(outer);
        result
    }
}

/// The anonymous page with this number.
///
/// # Safety
/// An ordinary entry for it is locked.
unsafe fn anonymous(pfn: usize) -> Option<DataPage> {
    // SAFETY: The entry keeps the page.
    unsafe {
        let page = c::ssi_pfn_page(pfn);
        c::PageAnon(page).then(|| DataPage::share(page))?
    }
}

/// The result of [`MmapGuard::resident`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Size {
    /// So many small pages were looked at.
    Small(usize),
    /// The first page is the start of the huge one around the address.
    Huge,
}

impl MmapGuard<'_> {
    fn ordinary(&self, addr: u64) -> Option<&VmArea> {
        let area = self.lookup(addr);
        area.filter(|area| !area.has(VM_SPECIAL) && !is_hugetlb(area.flags()))
    }

    /// Finds the anonymous pages that are in RAM from `addr` on, within one page table. They change if their process runs.
    pub fn resident(&self, addr: u64, pages: &mut [Option<DataPage>]) -> Size {
        pages.fill(None);
        let Some(area) = self.ordinary(addr).filter(|_| !pages.is_empty()) else {
            return Size::Small(0);
        };
        let in_table = (HUGE_BYTES.saturating_sub(addr % HUGE_BYTES) / PAGE64) as usize;
        let count = pages.len().min(in_table).min(area.pages_from(addr));
        // SAFETY: The memory is locked, and the entries are in one table and one mapping.
        unsafe {
            with_entry(area, addr, |entry| match entry {
                Entry::Huge(value) => match (pages.first_mut(), anonymous(c::pmd_pfn(value))) {
                    (Some(first), page @ Some(_)) => {
                        *first = page;
                        Size::Huge
                    }
                    _ => Size::Small(count),
                },
                Entry::Small(first) => {
                    for (k, page) in pages.iter_mut().take(count).enumerate() {
                        let value = first.add(k).read_volatile();
                        if c::pte_present(value) != 0 && c::pte_special(value) == 0 {
                            *page = anonymous(c::pte_pfn(value));
                        }
                    }
                    Size::Small(count)
                }
                Entry::Empty(_) | Entry::Other => Size::Small(count),
            })
        }
    }

    /// A bit for each of these pages that is mapped at its place from `addr` on, within one page table. They have this `size`.
    pub fn maps(&self, addr: u64, pages: &[Option<DataPage>], size: Size) -> u32 {
        let Some(area) = self.ordinary(addr) else {
            return 0;
        };
        let in_table = (addr % HUGE_BYTES / PAGE64) as usize..(HUGE_BYTES / PAGE64) as usize;
        let places = pages.iter().zip(in_table).take(area.pages_from(addr));
        // SAFETY: The memory is locked, and the entries are in one table and one mapping.
        unsafe {
            with_entry(area, addr, |entry| {
                let mut bits = 0;
                for (k, (page, index)) in (0..u32::BITS).zip(places) {
                    let pfn = match entry {
                        Entry::Huge(value) => c::pmd_pfn(value).wrapping_add(index),
                        Entry::Small(first) if size != Size::Huge => {
                            match first.add(k as usize).read_volatile() {
                                value if c::pte_present(value) != 0 => c::pte_pfn(value),
                                _ => continue,
                            }
                        }
                        _ => break,
                    };
                    let is_it = |page: &DataPage| page.0.as_ptr() == c::ssi_pfn_page(pfn);
                    bits |= u32::from(page.as_ref().is_some_and(is_it)).wrapping_shl(k);
                }
                bits
            })
        }
    }

    /// The first address from `addr` on at which [`Memory::read`] may find data, or one behind the mapping. Takes time only for
    /// page tables that exist.
    pub fn next_used(&self, addr: u64, file_is_known: bool) -> u64 {
        let area = self.lookup(addr);
        let Some(area) = area.filter(|area| file_is_known || area.ops().is_null()) else {
            return addr;
        };
        let (mut at, end) = (addr, area.end());
        while at < end {
            let (from, to) = (at as usize, end as usize);
            // SAFETY: The memory is locked, and the range is in one of its mappings.
            let next = unsafe { c::ssi_skip_hole(area.mm(), from, to, !file_is_known) } as u64;
            if core::mem::replace(&mut at, next) == next {
                break;
            }
        }
        at
    }

    /// Frees the pages of all anonymous mappings.
    pub fn discard_all(&self) {
        for area in self.areas(0).filter(|area| area.ops().is_null()) {
            let bytes = area.end().saturating_sub(area.start());
            // SAFETY: The memory is locked, and that is the range of this mapping.
            unsafe { c::zap_vma_range(area.raw(), area.start() as usize, bytes as usize) };
        }
    }

    /// Frees the pages of a range in one anonymous mapping, unless that has the arguments or the environment of the program.
    pub fn discard(&self, range: Range<u64>) {
        let area = self.ordinary(range.start);
        let Some(area) = area.filter(|area| area.ops().is_null()) else {
            return;
        };
        let bytes = range.end.min(area.end()).saturating_sub(range.start);
        // SAFETY: The memory is locked, and the range is in this mapping.
        unsafe {
            let fields = &raw const (*area.mm()).__bindgen_anon_1;
            let has = |at: &usize| (area.start()..area.end()).contains(&(*at as u64));
            if bytes > 0 && ![(*fields).arg_start, (*fields).env_start].iter().any(has) {
                c::zap_vma_range(area.raw(), range.start as usize, bytes as usize);
            }
        }
    }
}

impl Memory {
    /// Unmaps all but its anonymous memory, as far as that is not sealed. Only a kernel thread can do that, to a memory without tasks.
    pub fn unmap_files(&self) {
        let next = |from| {
            let locked = self.lock_read();
            let area = locked.areas(from).find(|area| !area.ops().is_null())?;
            Some(area.start()..area.end())
        };
        // SAFETY: The caller is a kernel thread that uses no other memory, and this one is referenced.
        unsafe {
            let me = c::get_current();
            if (*me).flags & c::PF_KTHREAD == 0 || !(*me).mm.is_null() {
                return;
            }
            c::kthread_use_mm(self.raw());
            for range in core::iter::successors(next(0), |last| next(last.end)) {
                let bytes = range.end.saturating_sub(range.start);
                c::vm_munmap(range.start as usize, bytes as usize);
            }
            c::kthread_unuse_mm(self.raw());
        }
    }

    /// A number that a fork keeps, and an exec most likely changes; and the bytes of its anonymous pages in RAM.
    pub fn lineage(&self) -> (u64, u64) {
        // SAFETY: It is referenced.
        unsafe {
            let pages = c::get_mm_counter_sum(self.raw(), c::MM_ANONPAGES as i32);
            let stack = (*self.raw()).__bindgen_anon_1.start_stack;
            (stack as u64, (pages as u64).saturating_mul(PAGE64))
        }
    }
}

impl DataPage {
    /// Its NUMA node.
    pub fn node(&self) -> u32 {
        // SAFETY: It is referenced.
        unsafe { c::page_to_nid(self.0.as_ptr()) as u32 }
    }

    /// Whether another memory may map it too.
    pub fn may_be_shared(&self) -> bool {
        // SAFETY: It is referenced.
        unsafe { c::folio_maybe_mapped_shared(self.folio()) }
    }

    /// Whether it is a huge page of which some memory maps small parts.
    pub fn is_mapped_in_parts(&self) -> bool {
        let folio = self.folio();
        // SAFETY: The reference keeps the folio from being split.
        unsafe {
            c::folio_test_large(folio)
                && c::folio_large_mapcount(folio) > c::folio_entire_mapcount(folio)
        }
    }

    /// The page with this number in [`Self::folio_bytes`].
    pub fn part(&self, index: usize) -> Option<Self> {
        let index = (index < self.folio_bytes().len() / PAGE).then_some(index)?;
        // SAFETY: It is in the same folio.
        unsafe { Self::share(self.0.as_ptr().add(index)) }
    }

    /// Its contents, and those of the further pages of its folio if it is the first.
    pub fn folio_bytes(&self) -> &[u8] {
        if self.folio() != self.0.as_ptr().cast() {
            return self.bytes();
        }
        // SAFETY: The reference keeps the folio from being split.
        unsafe { core::slice::from_raw_parts(self.address().cast(), c::folio_size(self.folio())) }
    }

    pub(super) fn folio(&self) -> *mut c::folio {
        // SAFETY: It is referenced.
        unsafe { c::_compound_head(self.0.as_ptr()) as *mut c::folio }
    }
}
