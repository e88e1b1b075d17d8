// SPDX-License-Identifier: GPL-2.0-only

//! Where a [`Source`](super::source::Source) reads pages.

use crate::proto::pages::PageKind;
use crate::sys::fs::file::Held;
use crate::sys::mm::entry::Size;
use crate::sys::mm::vma::MmapGuard;
use crate::sys::mm::weak::WeakMemory;
use crate::sys::mm::{Content, DataPage, Memory};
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

impl Range {
    /// What a hole in it stands for.
    pub(super) fn hole(&self) -> PageKind {
        match self.file_known {
            true => PageKind::File,
            false => PageKind::Zero,
        }
    }
}

/// What has the pages.
pub enum Origin {
    /// The memory of a process.
    Process(Memory),
    /// That of a process which runs. It is freed when that ends, and then counts as lost.
    Running(WeakMemory),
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
            Self::Running(weak) => weak
                .with(|memory| memory.read(addr, to, file_is_known, nowait))
                .ok_or(EFAULT)?,
            Self::File(file) => file.read_page(addr, to, nowait),
        }
    }

    /// Like [`MmapGuard::resident`], with the errors of [`Memory::read`].
    pub(super) fn resident(
        &self,
        addr: u64,
        pages: &mut [Option<DataPage>],
        nowait: bool,
    ) -> Result<Size> {
        match self {
            Self::File(_) => Ok(Size::Small(0)),
            _ => self.look(nowait, |locked| locked.resident(addr, pages)),
        }
    }

    /// The first address from `addr` on that may have data, or the end of its range.
    pub(super) fn next_used(&self, addr: u64, range: &Range, nowait: bool) -> Result<u64> {
        let used = match self {
            Self::File(file) => file.vfs_inode().next_page(addr).unwrap_or(range.end),
            _ => self.look(nowait, |locked| locked.next_used(addr, range.file_known))?,
        };
        Ok(used.min(range.end))
    }

    fn look<T>(&self, nowait: bool, f: impl FnOnce(&MmapGuard<'_>) -> T) -> Result<T> {
        let look = |memory: &Memory| {
            let found = f(&match nowait {
                true => memory.try_lock_read().ok_or(EAGAIN)?,
                false => memory.lock_read(),
            });
            // The holes of the OOM reaper are lost pages.
            (!memory.is_unstable()).then_some(found).ok_or(EFAULT)
        };
        match self {
            Self::Process(memory) => look(memory),
            Self::Running(weak) => weak.with(look).ok_or(EFAULT)?,
            Self::File(_) => Err(EINVAL),
        }
    }
}
