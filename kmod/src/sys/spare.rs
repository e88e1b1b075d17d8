// SPDX-License-Identifier: GPL-2.0-only

//! Leaves memory for others. The kernel does not fail an allocation of ours: it kills processes, and panics when none is left.
//!
//! `__GFP_RETRY_MAYFAIL` is no remedy. It takes the last page too, and the next page fault of any program starts the killing.

use crate::sys::c;
use core::alloc::Layout;
use core::ptr::NonNull;
use core::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use kernel::alloc::allocator::KVmalloc;
use kernel::alloc::{AllocError, Allocator, Flags, NumaNode, Vec};
use kernel::page::PAGE_SIZE;

/// So much is always granted. A node that is short of memory must still get rid of ordinary processes.
const SMALL_BYTES: usize = 4 << 20;
/// So much must remain available.
const SPARE_BYTES: usize = 16 << 20;

/// The sum of all claims, bytes.
static CLAIMED: AtomicUsize = AtomicUsize::new(0);

/// The sum with another claim, if there is memory for that.
fn with_more(claimed: usize, bytes: usize) -> Option<usize> {
    // SAFETY: No preconditions.
    let pages = usize::try_from(unsafe { c::si_mem_available() }).ok()?;
    let room = pages.saturating_mul(PAGE_SIZE).checked_sub(SPARE_BYTES)?;
    claimed.checked_add(bytes).filter(|sum| *sum <= room)
}

/// Runs `allocate`, which takes so much memory. Meanwhile, no other move counts on the same.
///
/// # Errors
/// When too little would remain.
pub fn claiming<T>(bytes: usize, allocate: impl FnOnce() -> T) -> Result<T, AllocError> {
    let is_large = bytes > SMALL_BYTES;
    if is_large && with_more(CLAIMED.fetch_add(bytes, Relaxed), bytes).is_none() {
        CLAIMED.fetch_sub(bytes, Relaxed);
        return Err(AllocError);
    }
    let done = allocate();
    if is_large {
        CLAIMED.fetch_sub(bytes, Relaxed);
    }
    Ok(done)
}

/// Counts memory that is taken in many small steps.
#[derive(Default)]
pub struct Meter(usize);

impl Meter {
    /// Counts a step of about this size. Each one sees what the earlier ones, and other moves, have really taken.
    ///
    /// # Errors
    /// When too little would remain.
    #[inline(never)]
    pub fn count(&mut self, bytes: usize) -> Result<(), AllocError> {
        self.0 = self.0.saturating_add(bytes);
        let fits = self.0 <= SMALL_BYTES || with_more(CLAIMED.load(Relaxed), bytes).is_some();
        fits.then_some(()).ok_or(AllocError)
    }
}

/// [`KVmalloc`] within [`claiming`].
pub struct Sparing;

/// A vector that may be large. It fails to grow if too little memory would remain.
pub type KVVec<T> = Vec<T, Sparing>;

// SAFETY: All memory is that of `KVmalloc`. A refusal leaves the old allocation as it is.
unsafe impl Allocator for Sparing {
    const MIN_ALIGN: usize = KVmalloc::MIN_ALIGN;

    #[inline(never)]
    unsafe fn realloc(
        old: Option<NonNull<u8>>,
        layout: Layout,
        old_layout: Layout,
        flags: Flags,
        node: NumaNode,
    ) -> Result<NonNull<[u8]>, AllocError> {
        // SAFETY: The requirements are the same.
        let allocate = || unsafe { KVmalloc::realloc(old, layout, old_layout, flags, node) };
        claiming(layout.size(), allocate)?
    }
}
