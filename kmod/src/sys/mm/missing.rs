// SPDX-License-Identifier: GPL-2.0-only

//! Anonymous mappings whose holes may be pages that are still on another node.
//!
//! They have the flag of userfaultfd for missing pages, but no userfaultfd. So the kernel treats them as anonymous memory in all
//! respects, but never fills a hole by itself. It calls `handle_userfault()`, which is diverted, and otherwise answers SIGBUS.

use super::fault::{Fault, Outcome};
use super::vm_flags::{VM_MAYSHARE, VM_MAYWRITE, VM_SPECIAL, VM_UFFD_MISSING};
use super::vma::{AreaMut, MmapGuard, VmArea};
use super::weak::{current_key, WeakMemory};
use super::{PAGE, PAGE64};
use crate::sys::c;
use crate::sys::compat;
use crate::sys::prelude::*;
use crate::sys::probe::function::{Entry, Handler, OnDemand, Probe, Switch, User, Users};
use crate::sys::probe::trace;
use crate::sys::sync::work::Hold;
use core::ptr;
use core::sync::atomic::{AtomicU64, Ordering::SeqCst};

/// Has the pages. Its functions may sleep.
pub trait Provider {
    /// Handles a fault in a hole.
    fn fault(fault: Fault<'_>) -> Outcome;
    /// Puts a page in its place for a core dump, unless it has only zeros.
    fn dumps(area: Missing<'_>, addr: u64);
    /// Whether it has pages of any shared file. Does not sleep.
    fn fills_files() -> bool;
    /// Waits until this advice on the caller's memory may be followed. Fails if the caller is killed.
    fn advises(start: u64, bytes: u64, advice: u32) -> Result;
    /// Whether it has pages of the memory with this key. Does not sleep.
    fn serves(memory: u64) -> bool;
    /// That memory is locked for writing, and about to be copied.
    fn forks(memory: u64, child: WeakMemory);
}

/// The flags of a fault that only has the kernel prepare for a page. It never combines them in this way.
const KNOCK: u32 = c::FAULT_FLAG_REMOTE | c::FAULT_FLAG_RETRY_NOWAIT;
/// The result of such a fault if the kernel would have mapped a huge page.
pub(super) const WOULD_BE_HUGE: u32 = c::VM_FAULT_HWPOISON_LARGE;

/// How often a task has changed its cgroup.
pub(super) static CGROUP_CHANGES: AtomicU64 = AtomicU64::new(0);

/// Such a mapping, whose whole memory is locked.
#[derive(Clone, Copy)]
pub struct Missing<'a>(&'a VmArea);

impl core::ops::Deref for Missing<'_> {
    type Target = VmArea;

    fn deref(&self) -> &VmArea {
        self.0
    }
}

impl VmArea {
    /// Whether it is such a mapping.
    pub fn lacks_pages(&self) -> bool {
        // SAFETY: It is locked.
        let has_context = unsafe { !(*self.raw()).vm_userfaultfd_ctx.ctx.is_null() };
        self.has(VM_UFFD_MISSING) && !has_context && self.ops().is_null()
    }

    /// The address that a page of anonymous memory had before any mremap(2) since [`Missing::prepare`].
    pub fn origin(&self, addr: u64) -> u64 {
        let offset = addr.wrapping_sub(self.start());
        self.pgoff().wrapping_mul(PAGE64).wrapping_add(offset)
    }

    /// The key of its memory.
    pub fn memory_key(&self) -> u64 {
        self.mm() as u64
    }
}

impl AreaMut<'_> {
    /// Makes a new anonymous mapping such a one.
    ///
    /// # Errors
    /// `EINVAL` when it is something else.
    pub fn expect_pages(&mut self) -> Result {
        let is_anonymous = self.raw_file().is_null() && self.ops().is_null();
        let is_plain = self.has(VM_MAYWRITE) && !self.has(VM_SPECIAL | VM_MAYSHARE);
        // SAFETY: It is locked.
        let has_context = unsafe { !(*self.raw()).vm_userfaultfd_ctx.ctx.is_null() };
        if !is_anonymous || !is_plain || has_context || self.has_own_pages() {
            return Err(EINVAL);
        }
        self.switch(VM_UFFD_MISSING, true);
        // SAFETY: Anonymous memory has no use for this field.
        unsafe { (*self.raw()).vm_private_data = ptr::null_mut() };
        Ok(())
    }

    /// Makes it an ordinary one again, if it is such a one.
    pub fn expect_no_pages(&mut self) {
        if self.lacks_pages() {
            self.switch(VM_UFFD_MISSING, false);
        }
    }
}

impl<const WRITES: bool> MmapGuard<'_, WRITES> {
    /// Those mappings that end behind `from`, and begin before `to`.
    pub fn missing(&self, from: u64, to: u64) -> impl Iterator<Item = Missing<'_>> {
        let areas = self.areas(from).take_while(move |area| area.start() < to);
        areas.filter(|area| area.lacks_pages()).map(Missing)
    }
}

impl MmapGuard<'_, true> {
    /// Prepares all such mappings with the reverse map of `donor`, as if they came from it by a fork. Then they can share pages.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn relate_to(&self, donor: Missing<'_>, _probes: &ForkProbes) -> Result {
        donor.prepare()?;
        for area in self.missing(0, u64::MAX) {
            // SAFETY: The donor's lock keeps it in the tree of its root. Only `finding_map` reads the field, under our lock.
            unsafe {
                let root = (*(*donor.raw()).anon_vma.cast::<c::anon_vma>()).root;
                (*area.raw()).vm_private_data = root.cast();
                let prepared = area.prepare();
                (*area.raw()).vm_private_data = ptr::null_mut();
                prepared?;
            }
        }
        Ok(())
    }
}

impl Fault<'_> {
    /// Its mapping, unless only that is locked, and not the whole memory.
    pub fn missing(&self) -> Option<Missing<'_>> {
        let is_meant = !self.has_all(c::FAULT_FLAG_VMA_LOCK) && self.area().lacks_pages();
        is_meant.then(|| Missing(self.area()))
    }
}

impl Missing<'_> {
    /// Has the kernel do all for a fault but to map a page.
    ///
    /// # Safety
    /// `area` is such a mapping or a copy of a prepared one, and has this address.
    pub(super) unsafe fn knock(area: *mut c::vm_area_struct, addr: u64, writes: bool) -> u32 {
        let flags = KNOCK | if writes { c::FAULT_FLAG_WRITE } else { 0 };
        // SAFETY: The memory is locked, and stays so with these flags.
        unsafe { c::handle_mm_fault(area, addr as usize, flags, ptr::null_mut()) }
    }

    /// Gives it a reverse map, as its first page would.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn prepare(&self) -> Result {
        // For a huge page a read is enough, and clears none.
        for writes in [false, true] {
            if !self.has_own_pages() {
                // SAFETY: It is such a mapping.
                unsafe { Self::knock(self.raw(), self.start(), writes) };
            }
        }
        self.has_own_pages().then_some(()).ok_or(ENOMEM)
    }

    /// Whether it has no page at this address.
    pub fn is_hole(&self, addr: u64) -> bool {
        let at = addr as usize;
        self.holds(addr, PAGE64)
            // SAFETY: The memory is locked, and the address is in this mapping.
            && unsafe { c::ssi_skip_hole(self.mm(), at, at.saturating_add(PAGE), false) } != at
    }

    /// Whether a page of this size can be at `addr` in it.
    pub fn holds(&self, addr: u64, bytes: u64) -> bool {
        addr & bytes.wrapping_sub(1) == 0
            && self.start() <= addr
            && addr.saturating_add(bytes) <= self.end()
    }
}

/// The probes that are always on. Among other programs, only those reach them that use userfaultfd, dump core, or change cgroups.
pub struct FaultProbes {
    _functions: Probe,
    _cgroups: trace::Probe,
}

impl FaultProbes {
    /// # Errors
    /// `ENOENT` when this kernel lacks a function; `ENOMEM`.
    pub fn new<P: Provider>() -> Result<Self> {
        extern "C" fn attached(_data: *mut c_void) {
            CGROUP_CHANGES.fetch_add(1, SeqCst);
        }
        let functions: [(_, Handler); 2] = [
            (c"handle_userfault", faulting::<P>),
            (c"get_dump_page", dumping::<P>),
        ];
        // SAFETY: Each handler suits its function.
        unsafe {
            Ok(Self {
                _functions: Probe::new(&functions, None)?,
                _cgroups: trace::Probe::on(c"cgroup_attach_task", attached as *const ())?,
            })
        }
    }
}

/// # Safety
/// Only as the handler of `handle_userfault()`.
unsafe fn faulting<P: Provider>(call: &mut Entry) {
    /// # Safety
    /// Only in place of that function.
    unsafe extern "C" fn instead<P: Provider>(raw: *mut c::vm_fault, _reason: c_ulong) -> u32 {
        // SAFETY: This is the handler of the fault.
        let (fault, is_huge) = unsafe { (Fault::from_raw(raw), (*raw).pte.is_null()) };
        match fault.has_all(KNOCK) && !fault.may_retry() {
            true if is_huge => WOULD_BE_HUGE,
            true => c::VM_FAULT_SIGBUS,
            false => Hold::new().map_or(c::VM_FAULT_SIGBUS, |_hold| P::fault(fault).0),
        }
    }
    // SAFETY: The mapping is locked. The module stays until a task sleeps, and `instead` holds it before that.
    unsafe {
        if Fault::from_raw(call.pointer(0)).area().lacks_pages() {
            call.divert(instead::<P> as *const ());
        }
    }
}

/// # Safety
/// Only as the handler of `get_dump_page()`, which makes no fault in a hole.
unsafe fn dumping<P: Provider>(call: &mut Entry) {
    /// # Safety
    /// Only in place of that function.
    unsafe extern "C" fn instead<P: Provider>(addr: usize, locked: *mut c_int) -> *mut c::page {
        let (mut page, flags) = (ptr::null_mut(), c::FOLL_FORCE | c::FOLL_DUMP);
        let Ok(_hold) = Hold::new() else { return page };
        // SAFETY: The caller's memory is locked: by the caller if it passes `locked`, and else here.
        unsafe {
            let mm = (*c::get_current()).mm;
            if locked.is_null() && c::mmap_read_lock_killable(mm) != 0 {
                return page;
            }
            if let Some(area) = missing_at(addr) {
                P::dumps(area, addr as u64);
            }
            c::get_user_pages_remote(mm, addr, 1, flags, &mut page, locked);
            if locked.is_null() {
                c::mmap_read_unlock(mm);
            }
        }
        page
    }
    /// # Safety
    /// The caller's memory is locked as long as the result is used.
    unsafe fn missing_at<'a>(addr: usize) -> Option<Missing<'a>> {
        // SAFETY: The caller guarantees this.
        unsafe {
            let area = ptr::NonNull::new(c::vma_lookup((*c::get_current()).mm, addr))?;
            Some(Missing(VmArea::from_raw(area.as_ptr()))).filter(|area| area.lacks_pages())
        }
    }
    // SAFETY: A second argument says whether the caller's memory is locked. The rest is as in `faulting`.
    unsafe {
        let is_meant = match compat::DUMPS_TELL_LOCK {
            true => *call.pointer::<c_int>(1) != 0 && missing_at(call.argument(0)).is_some(),
            false => {
                call.set_argument(1, 0);
                P::serves(current_key())
            }
        };
        if is_meant {
            call.divert(instead::<P> as *const ());
        }
    }
}

static FORKS: OnDemand = OnDemand::new();
/// Removes the probes, which must stay while there are [`FORK_USERS`].
pub static FORK_SWITCH: &dyn Switch = &FORKS;
/// All [`ForkProbes`].
pub static FORK_USERS: Users = Users::none();

/// While this exists, [`Provider::forks`] and [`Provider::advises`] are called, and [`MmapGuard::relate_to`] works.
pub struct ForkProbes {
    _counted: User,
}

impl ForkProbes {
    /// # Errors
    /// `ENOENT` when this kernel lacks a function; `ENOMEM`.
    pub fn new<P: Provider>() -> Result<Self> {
        let functions: [(_, Handler); 3] = [
            (c"io_madvise", advising::<P>),
            (c"uprobe_dup_mmap", forking::<P>),
            (c"find_mergeable_anon_vma", finding_map),
        ];
        let _counted = FORK_USERS.join();
        // SAFETY: Each handler suits its function.
        FORKS.open(|| unsafe { Probe::new(&functions, None) })?;
        Ok(Self { _counted })
    }
}

/// # Safety
/// Only as the handler of `uprobe_dup_mmap()`, the first function that a fork calls with the old memory locked.
unsafe fn forking<P: Provider>(call: &mut Entry) {
    /// # Safety
    /// Only in place of that function.
    unsafe extern "C" fn instead<P: Provider>(old: *mut c::mm_struct, new: *mut c::mm_struct) {
        // SAFETY: The caller keeps both.
        unsafe {
            if c::mm_flags_test(c::MMF_HAS_UPROBES as c_int, old) {
                c::mm_flags_set(c::MMF_HAS_UPROBES as c_int, new);
                c::mm_flags_set(c::MMF_RECALC_UPROBES as c_int, new);
            }
            if let Ok(_hold) = Hold::new() {
                P::forks(old as u64, WeakMemory::of_raw(new));
            }
        }
    }
    if P::serves(call.argument(0) as u64) {
        // SAFETY: As in `faulting`.
        unsafe { call.divert(instead::<P> as *const ()) };
    }
}

/// # Safety
/// Only as the handler of `find_mergeable_anon_vma()`.
unsafe fn finding_map(call: &mut Entry) {
    extern "C" fn instead(area: &VmArea) -> *mut c_void {
        area.private()
    }
    // SAFETY: The memory is locked. The module stays until a task sleeps.
    unsafe {
        let area = VmArea::from_raw(call.pointer(0));
        if area.lacks_pages() && !area.private().is_null() {
            call.divert(instead as *const ());
        }
    }
}

/// # Safety
/// Only as the handler of `io_madvise()`, which a worker of io_uring runs without a system call.
unsafe fn advising<P: Provider>(call: &mut Entry) {
    /// A flag that io_uring does not have. The probe sees the call of the original, too.
    const HAS_WAITED: u32 = 1 << 30;
    /// # Safety
    /// Only in place of that function, which is the `original`.
    unsafe extern "C" fn instead<P: Provider>(
        request: *mut c::io_madvise,
        flags: u32,
        original: unsafe extern "C" fn(*mut c::io_madvise, u32) -> c_int,
    ) -> c_int {
        let Ok(_hold) = Hold::new() else {
            return EINTR.to_errno();
        };
        // SAFETY: A request begins with the data of its kind, and the caller keeps it. The kernel calls the original by a pointer, too.
        unsafe {
            match P::advises((*request).addr, (*request).len, (*request).advice) {
                Ok(()) => original(request, flags | HAS_WAITED),
                Err(e) => e.to_errno(),
            }
        }
    }
    if call.argument(1) as u32 & HAS_WAITED == 0 && (P::serves(current_key()) || P::fills_files()) {
        // SAFETY: As in `faulting`. The function has no third argument.
        unsafe {
            call.set_argument(2, call.function());
            call.divert(instead::<P> as *const ());
        }
    }
}
