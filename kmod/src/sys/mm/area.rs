// SPDX-License-Identifier: GPL-2.0-only

//! Park areas of puppets: a code page that ends in `syscall`, the park page, the slots.

use super::caller::Caller;
use super::fault::{Fault, Outcome};
use super::vm_flags::VM_DONTCOPY;
use super::{DataPage, Parked, PAGE};
use crate::sys::c;
use crate::sys::fs::file::{Held, Table};
use crate::sys::fs::pseudo;
use crate::sys::prelude::*;
use crate::sys::sync::slot::Slot;
use core::ptr::NonNull;
use kernel::sync::Arc;

const INT3: u8 = 0xcc;
const SYSCALL: [u8; 2] = [0x0f, 0x05];

/// The code page, and the handler of faults on the park page.
static PAGES: Slot<(DataPage, fn() -> Parked)> = Slot::new();

/// Park areas work while this exists.
pub struct ParkAreas(());

impl ParkAreas {
    /// `park` handles a fault on a park page. No lock is held then.
    ///
    /// # Errors
    /// `EBUSY` when there is another one; `ENOMEM`.
    pub fn new(park: fn() -> Parked) -> Result<Self> {
        let mut code = KVec::from_elem(INT3, PAGE, GFP_KERNEL)?;
        *code.last_chunk_mut().ok_or(EINVAL)? = SYSCALL;
        PAGES.put(Arc::new((DataPage::new(None, &code)?, park), GFP_KERNEL)?)?;
        // SAFETY: The slot proves that the pseudo file system does not exist.
        unsafe { crate::sys::fs::file::mount_pseudo() }.inspect_err(|_| drop(PAGES.take()))?;
        Ok(Self(()))
    }
}

impl Drop for ParkAreas {
    fn drop(&mut self) {
        // SAFETY: It exists, and only this function removes it.
        unsafe { pseudo::close() };
        PAGES.take();
    }
}

/// # Safety
/// The kernel calls it for a park area.
unsafe extern "C" fn fault(raw: *mut c::vm_fault) -> c::vm_fault_t {
    const JUMP: u32 = c::FAULT_FLAG_USER | c::FAULT_FLAG_INSTRUCTION | c::FAULT_FLAG_ALLOW_RETRY;
    // SAFETY: This is its handler.
    let fault = unsafe { Fault::from_raw(raw) };
    let outcome = match (fault.pgoff(), PAGES.get().map(|pages| pages.1)) {
        (0, _) => PAGES
            .get()
            .map_or(Outcome::SIGBUS, |pages| fault.with_page(pages.0.clone())),
        (1, Some(park)) if fault.has_all(JUMP) && fault.is_in_own_memory() => {
            let mut parked = Parked::Retry;
            let retry = fault.retry_after(|| parked = park());
            match parked {
                Parked::Run => return c::VM_FAULT_NOPAGE | c::VM_FAULT_COMPLETED,
                // SAFETY: No requirements.
                Parked::Stray => unsafe { c::force_sig(c::SIGKILL as c_int) },
                Parked::Retry => {}
            }
            retry
        }
        (1, _) => Outcome::SIGBUS,
        _ => fault.with_new_page(),
    };
    outcome.0
}

/// # Safety
/// The kernel calls it for a park area.
unsafe extern "C" fn mmap(_file: *mut c::file, area: *mut c::vm_area_struct) -> c_int {
    // VM_IO keeps `/proc/PID/mem` and tracers away from the code and from the arguments of ordered calls.
    let flags = c::VM_IO | c::VM_DONTCOPY | c::VM_DONTDUMP | c::VM_DONTEXPAND | c::VM_MIXEDMAP;
    // SAFETY: The kernel passes a new mapping, and has locked its memory for writing.
    unsafe {
        (*area).vm_ops = &OF_MAPPING.0;
        c::vm_flags_set(area, flags);
    }
    0
}

pub(super) static OF_MAPPING: Table<c::vm_operations_struct> = Table(c::vm_operations_struct {
    fault: Some(fault),
    // SAFETY: All operations may be null.
    ..unsafe { core::mem::zeroed() }
});

static OF_FILE: Table<c::file_operations> = Table(c::file_operations {
    owner: &raw mut c::__this_module,
    mmap: Some(mmap),
    // SAFETY: All operations may be null.
    ..unsafe { core::mem::zeroed() }
});

impl Caller {
    /// Maps a park area at `at`, or at any address if `at` is 0. Returns its base address.
    pub fn map_area(&self, at: u64, slots_bytes: u64) -> Result<u64> {
        const SLOTS: u64 = 2 * PAGE as u64;
        let bytes = slots_bytes.checked_add(SLOTS).ok_or(ENOMEM)?;
        // SAFETY: The reference to the inode goes to the file, and that to the file is ours.
        let file = unsafe {
            let inode = pseudo::inode(c::S_IFREG as u16 | 0o600)?;
            let (name, flags) = (c"[ssi]".as_char_ptr(), c::O_RDWR as c_int);
            let file = pseudo::file(inode.as_ptr(), name, flags, &OF_FILE.0)?;
            Held::from_raw(NonNull::new_unchecked(file))
        };
        let map = |at: u64, offset: u64, prot: u32, flags: u32| {
            let (prot, flags) = (c::PROT_READ | prot, c::MAP_PRIVATE | flags);
            let rest = bytes.checked_sub(offset).ok_or(EINVAL)?;
            self.mmap(Some(&file), (at, rest), prot, flags, offset)
        };
        // The area does not count against the limit of locked memory, nor are its pages needed at once.
        // SAFETY: The caller has memory.
        let locks = unsafe { c::ssi_future_locks_set(0) };
        let fixed = if at == 0 { 0 } else { c::MAP_FIXED_NOREPLACE };
        let base = map(at, 0, c::PROT_EXEC, fixed).and_then(|base| {
            let slots = map(
                base.saturating_add(SLOTS),
                SLOTS,
                c::PROT_WRITE,
                c::MAP_FIXED,
            );
            if slots.is_err() {
                let _ = self.unmap(base, bytes);
            }
            slots.and(Ok(base))
        });
        self.set_future_locks(locks);
        base
    }

    /// Sets whether children of the process begin with a copy of its park areas. A puppet that another one forks needs one. A
    /// program must not inherit them: nobody would unmap them.
    pub fn set_areas_copied(&self, copied: bool) {
        for mut area in self.memory().lock_write().areas_mut(0) {
            if core::ptr::eq(area.ops(), &OF_MAPPING.0) {
                area.switch(VM_DONTCOPY, !copied);
            }
        }
    }
}
