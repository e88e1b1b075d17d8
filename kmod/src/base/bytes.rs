// SPDX-License-Identifier: GPL-2.0-only

//! Buffers of bytes.

use crate::sys::prelude::*;
use kernel::alloc::Allocator;

/// A buffer with these parts, one after the other.
///
/// # Errors
/// `ENOMEM`.
pub fn joined<A: Allocator>(parts: &[&[u8]]) -> Result<Vec<u8, A>> {
    let mut all = Vec::with_capacity(parts.iter().map(|p| p.len()).sum(), GFP_KERNEL)?;
    for part in parts {
        all.extend_from_slice(part, GFP_KERNEL)?;
    }
    Ok(all)
}
