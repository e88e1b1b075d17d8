// SPDX-License-Identifier: GPL-2.0-only

//! Puts pages into the holes of a [`Missing`] mapping.
//!
//! The kernel does that as for a driver that brings pages back from its device. It is shown a *shadow*: a copy of the mapping
//! with other flags, to which it keeps no pointer.

use super::charge::Payer;
use super::entry::{with_entry, Entry};
use super::fault::Outcome;
use super::missing::{Missing, CGROUP_CHANGES, WOULD_BE_HUGE};
use super::vm_flags::{VM_NOHUGEPAGE, VM_UFFD_MISSING, VM_WRITE};
use super::{DataPage, PAGE, PAGE64};
use crate::proto::runs::HUGE_BYTES;
use crate::sys::c;
use crate::sys::prelude::*;
use core::mem::MaybeUninit;
use core::ptr::{self, NonNull};
use core::sync::atomic::{fence, AtomicU64, Ordering::SeqCst};

const _: () = assert!(c::HPAGE_PMD_SIZE as u64 == HUGE_BYTES);

/// Whether the kernel takes huge pages in this way.
pub const INSERTS_HUGE: bool = c::MIGRATE_PFN_COMPOUND != 0;

/// The NUMA node of this machine that stands for one of the source.
fn local_node(node: Option<u32>) -> c_int {
    // SAFETY: The numbers are below the kernel's limit.
    unsafe {
        let all = (0..c::nr_node_ids as c_int).filter(|n| c::ssi_node_has_memory(*n));
        let like = |node: u32| {
            let same = all.clone().find(|n| *n as u32 == node);
            same.or_else(|| all.clone().cycle().nth(node as usize))
        };
        node.and_then(like).unwrap_or_else(|| c::numa_node_id())
    }
}

/// How a page lay in the memory of the source.
#[derive(Clone, Copy)]
pub struct Placement {
    /// Its NUMA node.
    pub node: Option<u32>,
    /// Whether it was a part of a huge page.
    pub was_huge: bool,
}

/// A small or a huge page that is to become anonymous memory.
pub struct NewPage {
    page: DataPage,
    /// Whether the kernel has got it once, and may have charged it.
    is_spent: bool,
}

impl NewPage {
    /// # Safety
    /// The folio is null, or new and cleared.
    unsafe fn of(folio: *mut c::folio) -> Option<Self> {
        let (page, is_spent) = (DataPage(NonNull::new(folio.cast())?), false);
        Some(Self { page, is_spent })
    }

    /// A huge page of zeros, if one can be had without much effort.
    pub fn huge(node: Option<u32>) -> Option<Self> {
        let flags = (c::GFP_TRANSHUGE | c::__GFP_NORETRY | c::__GFP_ZERO) & !c::__GFP_FS;
        let (order, node) = (c::HPAGE_PMD_ORDER, local_node(node));
        // SAFETY: The node exists.
        unsafe { Self::of(c::__folio_alloc_noprof(flags, order, node, ptr::null_mut())) }
    }

    /// Its contents.
    pub fn bytes(&self) -> &[u8] {
        self.page.folio_bytes()
    }

    /// Copies whole pages to the page `first` and those after it, as far as there is room.
    pub fn write(&mut self, first: usize, data: &[u8]) {
        let count = if self.is_spent {
            0
        } else {
            self.bytes().len() / PAGE
        };
        for (k, from) in (first..count).zip(data.chunks_exact(PAGE)) {
            let from = from.as_ptr().cast_mut().cast();
            // SAFETY: The folio has this page, and nobody else has the folio.
            unsafe { c::copy_page(self.page.address().cast::<[u8; PAGE]>().add(k).cast(), from) };
        }
    }
}

/// An anonymous page that is copied before any write, as after a fork. This reference keeps it so.
pub struct Frozen(DataPage);

/// A cgroup for which the kernel has allocated a huge page. Only then it has a list of those to split, which the way of drivers
/// does not create.
#[derive(Default)]
pub struct HugeCgroup(AtomicU64);

/// Fills holes of one mapping.
pub struct Inserter<'a> {
    area: Missing<'a>,
    shadow: KBox<MaybeUninit<c::vm_area_struct>>,
    /// Who may pay for a huge page, since [`Self::admits_huge`].
    payer: Option<Payer>,
}

impl<'a> Inserter<'a> {
    /// # Errors
    /// `ENOMEM`.
    pub fn new(area: Missing<'a>) -> Result<Self> {
        // The kernel would tie a new reverse map to the shadow.
        area.prepare()?;
        let mut shadow = KBox::<c::vm_area_struct>::new_uninit(GFP_KERNEL)?;
        // SAFETY: The lock of the memory keeps the mapping, and what it points to.
        unsafe { ptr::copy_nonoverlapping(area.raw(), shadow.as_mut_ptr(), 1) };
        Ok(Self {
            area,
            shadow,
            payer: None,
        })
    }

    /// The mapping.
    pub fn area(&self) -> Missing<'a> {
        self.area
    }

    /// The shadow. For a shared page it has the reverse map that leads to all relatives.
    fn shadow(&mut self, with: u64, without: u64, is_shared: bool) -> *mut c::vm_area_struct {
        let shadow = self.shadow.as_mut_ptr();
        // SAFETY: It is ours. The mapping is prepared.
        unsafe {
            *c::ssi_vma_flags(shadow) = ((self.area.flags() | with) & !without) as usize;
            let own = (*self.area.raw()).anon_vma.cast::<c::anon_vma>();
            (*shadow).anon_vma = if is_shared { (*own).root } else { own }.cast();
        }
        shadow
    }

    /// Has the kernel handle a fault as in any anonymous mapping.
    pub fn zeros(&mut self, addr: u64, writes: bool, may_be_huge: bool) -> Outcome {
        if !self.area.holds(addr, PAGE64) {
            return Outcome::SIGBUS;
        }
        let small = if may_be_huge { 0 } else { VM_NOHUGEPAGE };
        let shadow = self.shadow(small, VM_UFFD_MISSING, false);
        let flags = c::FAULT_FLAG_REMOTE | if writes { c::FAULT_FLAG_WRITE } else { 0 };
        // SAFETY: The memory is locked, and stays so with these flags.
        Outcome(unsafe { c::handle_mm_fault(shadow, addr as usize, flags, ptr::null_mut()) })
    }

    /// A small page of zeros for this address. The policy of the mapping comes before its old node, except for the parts of a huge
    /// page: if they were interleaved, all would be collapsed on the first node.
    pub fn small_page(&self, addr: u64, placement: Placement) -> Option<NewPage> {
        let Placement { node, was_huge } = placement;
        let (flags, area) = (
            c::GFP_HIGHUSER_MOVABLE | c::__GFP_ZERO | c::__GFP_NOWARN,
            self.area.raw(),
        );
        // SAFETY: The mapping is locked, and the node exists.
        unsafe {
            NewPage::of(match was_huge || (*area).vm_policy.is_null() {
                true => c::__folio_alloc_noprof(flags, 0, local_node(node), ptr::null_mut()),
                false => c::ssi_vma_alloc_page(flags, area, addr as usize),
            })
        }
    }

    /// Whether a fault would get a huge page here, by the settings of machine, process and mapping.
    pub fn admits_huge(&mut self, addr: u64, known: &HugeCgroup) -> bool {
        if !INSERTS_HUGE || !self.area.holds(addr, HUGE_BYTES) || !self.area.is_hole(addr) {
            return false;
        }
        // SAFETY: The memory is locked, the address is in the mapping, and each cgroup is referenced.
        unsafe {
            let now = || Payer(c::get_mem_cgroup_from_mm(self.area.mm()));
            let state = || (CGROUP_CHANGES.load(SeqCst), c::ssi_mm_owner(self.area.mm()));
            let (before, payer) = (state(), now());
            let serial = NonNull::new(payer.0).map_or(u64::MAX, |p| (*p.as_ptr()).css.serial_nr);
            let is_new = known.0.load(SeqCst) != serial;
            if Missing::knock(self.area.raw(), addr, is_new) != WOULD_BE_HUGE
                || is_new && (now().0 != payer.0 || state() != before)
            {
                return false;
            }
            known.0.store(serial, SeqCst);
            self.payer = Some(payer);
        }
        true
    }

    /// Maps a page. Fails if there is one already, or for lack of memory.
    pub fn insert(&mut self, addr: u64, new: &mut NewPage, is_shared: bool) -> bool {
        let bytes = new.bytes().len();
        let is_huge = bytes > PAGE;
        let is_admitted = self.area.holds(addr, bytes as u64) && (!is_huge || self.payer.is_some());
        if !is_admitted || core::mem::replace(&mut new.is_spent, true) {
            return false;
        }
        // After a failure the kernel marks an entry for each small page.
        let (mut one, mut all) = ([0], KVec::new());
        if is_huge && all.resize(bytes / PAGE, 0, GFP_KERNEL).is_err() {
            return false;
        }
        let from = if is_huge { &mut all[..] } else { &mut one[..] };
        let compound = if is_huge { c::MIGRATE_PFN_COMPOUND } else { 0 };
        if let Some(first) = from.first_mut() {
            *first = c::MIGRATE_PFN_MIGRATE | compound;
        }
        let without = VM_UFFD_MISSING | if is_shared { VM_WRITE } else { 0 };
        // SAFETY: The memory is locked, the range is in the mapping, and the folio is new. The kernel takes its own reference.
        unsafe {
            // A read-only entry is clean, and MADV_FREE in a child would take a clean page from its parent too.
            c::folio_set_dirty(new.page.folio());
            let mut to = c::ssi_migrate_entry(new.page.0.as_ptr()) | compound;
            c::migrate_vma_pages(&mut c::migrate_vma {
                vma: self.shadow(0, without, is_shared),
                src: from.as_mut_ptr(),
                dst: &mut to,
                npages: 1,
                start: addr as usize,
                end: (addr as usize).saturating_add(bytes),
                ..core::mem::zeroed()
            });
            let is_mapped = from
                .first()
                .is_some_and(|e| e & c::MIGRATE_PFN_MIGRATE != 0);
            if is_mapped && is_huge && !self.has_paid_for(&new.page) {
                // The process has just changed its cgroup. What it has written meanwhile stays in the page.
                c::zap_vma_range(self.area.raw(), addr as usize, bytes);
                return false;
            }
            is_mapped
        }
    }

    fn has_paid_for(&self, page: &DataPage) -> bool {
        let _guard = kernel::sync::rcu::read_lock();
        // SAFETY: The folio is referenced.
        self.payer.as_ref().map(|payer| payer.0) == Some(unsafe { c::folio_memcg(page.folio()) })
    }

    /// Takes a page that was inserted as a shared one, unless the process has changed or pinned it since.
    pub fn freeze(&self, addr: u64, new: NewPage, data: &[u8]) -> Option<Frozen> {
        if !self.area.holds(addr, PAGE64) {
            return None;
        }
        let (page, folio) = (new.page.0.as_ptr(), new.page.folio());
        // SAFETY: The memory is locked, and the address is in the mapping. The lock of the entry protects the page's flag.
        let is_frozen = unsafe {
            with_entry(&self.area, addr, |entry| {
                let (pfn, may_change) = match entry {
                    Entry::Huge(e) => (c::pmd_pfn(e), c::pmd_write(e) != 0 || c::pmd_dirty(e)),
                    Entry::Small(e) if new.bytes().len() == PAGE && c::pte_present(*e) != 0 => {
                        (c::pte_pfn(*e), c::pte_write(*e) != 0 || c::pte_dirty(*e))
                    }
                    _ => return false,
                };
                if c::ssi_pfn_page(pfn) != page || may_change || c::PageAnonExclusive(page) == 0 {
                    return false;
                }
                // Whoever pins a page without a lock looks at the flag afterwards.
                c::ClearPageAnonExclusive(page);
                fence(SeqCst);
                let is_pinned = c::folio_maybe_dma_pinned(folio);
                if is_pinned {
                    c::SetPageAnonExclusive(page);
                }
                !is_pinned
            })
        };
        // A debugger writes to read-only mappings without a trace in the entry.
        (is_frozen && (self.area.has(VM_WRITE) || new.bytes() == data)).then_some(Frozen(new.page))
    }

    /// Maps such a page here too. Fails unless this is a hole, and a relative still maps the whole page.
    pub fn share(&mut self, addr: u64, Frozen(page): &Frozen) -> bool {
        let (area, at, folio) = (self.area, addr as usize, page.folio());
        let bytes = page.folio_bytes().len();
        if !area.holds(addr, bytes as u64) {
            return false;
        }
        let new_table = || DataPage::allocate(c::GFP_PGTABLE_USER | c::__GFP_COMP);
        let payer = self.payer.as_ref().filter(|_| bytes > PAGE);
        let mut table = payer.and_then(|payer| payer.pay_for(new_table));
        // SAFETY: The memory is locked, and the range is in the mapping. The lock of the folio keeps reclaim and migration away.
        // While a relative maps it, its reverse map exists, so the comparison holds. The table's reference goes to the entry.
        unsafe {
            if bytes == PAGE && !with_entry(&area, addr, |entry| matches!(entry, Entry::Small(_))) {
                Missing::knock(self.shadow(VM_NOHUGEPAGE, 0, false), addr, false);
            }
            c::folio_lock(folio);
            let suits = c::ssi_folio_suits(folio, area.raw(), at)
                && c::PageAnonExclusive(page.0.as_ptr()) == 0;
            let is_shared = suits
                && with_entry(&area, addr, |entry| match entry {
                    Entry::Small(e) if bytes == PAGE && c::pte_none(*e) != 0 => {
                        c::ssi_share_pte(area.raw(), at, e, folio)
                    }
                    Entry::Empty(e) => {
                        let used = table
                            .take_if(|t| c::ssi_share_pmd(area.raw(), at, e, folio, t.0.as_ptr()));
                        used.map(DataPage::into_raw).is_some()
                    }
                    _ => false,
                });
            if is_shared {
                // The relative may have called MADV_FREE while it was alone.
                c::folio_mark_dirty(folio);
            }
            c::folio_unlock(folio);
            is_shared
        }
    }
}
