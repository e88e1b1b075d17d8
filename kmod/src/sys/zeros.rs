// SPDX-License-Identifier: GPL-2.0-only

//! Buffers of zeros. The kernel's `from_elem` and `resize` write one byte after the other, which takes many times as long.

use kernel::alloc::{AllocError, Allocator, Vec};
use kernel::prelude::{__GFP_ZERO, GFP_KERNEL};

/// A buffer of bytes that can be filled with zeros quickly.
pub trait Zeros: Sized {
    /// A buffer of this many zeros.
    ///
    /// # Errors
    /// When there is no memory.
    fn of_zeros(bytes: usize) -> Result<Self, AllocError>;

    /// Appends zeros until it has this length. A longer buffer stays as it is.
    ///
    /// # Errors
    /// When there is no memory.
    fn pad_to(&mut self, bytes: usize) -> Result<(), AllocError>;
}

impl<A: Allocator> Zeros for Vec<u8, A> {
    fn of_zeros(bytes: usize) -> Result<Self, AllocError> {
        // Debian's kernel clears all new memory anyway, so this costs nothing.
        let mut buffer = Self::with_capacity(bytes, GFP_KERNEL | __GFP_ZERO)?;
        // SAFETY: There is room for so many bytes, and the allocator has cleared them.
        unsafe { buffer.inc_len(bytes) };
        Ok(buffer)
    }

    fn pad_to(&mut self, bytes: usize) -> Result<(), AllocError> {
        let more = bytes.saturating_sub(self.len());
        self.reserve(more, GFP_KERNEL)?;
        // SAFETY: There is room for `more` bytes, and they are written before they count.
        unsafe {
            self.spare_capacity_mut().as_mut_ptr().write_bytes(0, more);
            self.inc_len(more);
        }
        Ok(())
    }
}
