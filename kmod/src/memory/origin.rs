// SPDX-License-Identifier: GPL-2.0-only

//! Where a [`Source`](super::source::Source) reads pages.

use crate::sys::fs::file::Held;
use crate::sys::mm::{Content, Memory, PAGE64};
use crate::sys::prelude::*;

/// A range of a source's memory.
#[derive(Clone, Copy, Debug)]
pub struct Range {
    /// First address.
    pub start: u64,
    /// End address, exclusive.
    pub end: u64,
    /// Whether the target has the file that is mapped here.
    pub file_known: bool,
}

/// What has the pages.
pub enum Origin {
    /// The memory of a process.
    Process(Memory),
    /// A file in memory. Its offsets serve as addresses.
    File(Held),
}

impl Origin {
    /// Reads a page like [`Memory::read`].
    pub(super) fn read(
        &self,
        addr: u64,
        to: &mut KVVec<u8>,
        file_is_known: bool,
        nowait: bool,
    ) -> Result<Content> {
        match self {
            Self::Process(memory) => memory.read(addr, to, file_is_known, nowait),
            Self::File(file) => file.read_page(addr, to, nowait),
        }
    }

    /// The addresses of the pages in a range that may contain data.
    pub(super) fn used_in(&self, range: Range) -> impl Iterator<Item = u64> + '_ {
        let next = move |addr: u64| {
            let addr = Some(addr).filter(|addr| *addr < range.end)?;
            let used = match self {
                Self::Process(memory) => memory.next_used(addr, range.file_known),
                Self::File(file) => file.vfs_inode().next_page(addr)?,
            };
            Some(used).filter(|used| *used < range.end)
        };
        core::iter::successors(next(range.start), move |addr| next(addr + PAGE64))
    }
}
