// SPDX-License-Identifier: GPL-2.0-only

//! The flags of mappings in this kernel.

#![allow(missing_docs)]

use crate::sys::c;

pub const VM_WRITE: u64 = c::VM_WRITE as u64;
pub const VM_MAYEXEC: u64 = c::VM_MAYEXEC as u64;
pub const VM_LOCKONFAULT: u64 = c::VM_LOCKONFAULT as u64;
pub const VM_ACCOUNT: u64 = c::VM_ACCOUNT as u64;
pub const VM_MAYWRITE: u64 = c::VM_MAYWRITE as u64;
pub const VM_SHARED: u64 = c::VM_SHARED as u64;
/// Also set for a shared mapping of a file that was opened for reading.
pub const VM_MAYSHARE: u64 = c::VM_MAYSHARE as u64;
pub const VM_GROWSDOWN: u64 = c::VM_GROWSDOWN as u64;
pub const VM_PFNMAP: u64 = c::VM_PFNMAP as u64;
pub const VM_IO: u64 = c::VM_IO as u64;
pub const VM_NORESERVE: u64 = c::VM_NORESERVE as u64;
pub const VM_MIXEDMAP: u64 = c::VM_MIXEDMAP as u64;
pub const VM_LOCKED: u64 = c::VM_LOCKED as u64;
/// Set only for ranges that consist of guard pages; see `ssi_vmas()`.
pub const VM_MAYBE_GUARD: u64 = c::VM_MAYBE_GUARD as u64;
pub const VM_DONTCOPY: u64 = c::VM_DONTCOPY as u64;
pub const VM_WIPEONFORK: u64 = c::VM_WIPEONFORK as u64;
pub const VM_DONTDUMP: u64 = c::VM_DONTDUMP as u64;
pub const VM_DROPPABLE: u64 = c::VM_DROPPABLE as u64;
pub const VM_SEQ_READ: u64 = c::VM_SEQ_READ as u64;
pub const VM_RAND_READ: u64 = c::VM_RAND_READ as u64;
pub const VM_HUGEPAGE: u64 = c::VM_HUGEPAGE as u64;
pub const VM_NOHUGEPAGE: u64 = c::VM_NOHUGEPAGE as u64;
pub const VM_MERGEABLE: u64 = c::VM_MERGEABLE as u64;
pub const VM_UFFD_MISSING: u64 = c::VM_UFFD_MISSING as u64;
pub const VM_SEALED: u64 = c::VM_SEALED as u64;
pub const VM_SPECIAL: u64 = VM_IO | VM_PFNMAP | VM_MIXEDMAP | c::VM_DONTEXPAND as u64;
pub const VM_UFFD_MINOR: u64 = c::VM_UFFD_MINOR as u64;
