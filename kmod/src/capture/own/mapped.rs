// SPDX-License-Identifier: GPL-2.0-only

//! Mappings that only show a file. If the file can still change, the target has to map the file itself and no copy.

use super::super::flags::VM_MAYSHARE;
use super::areas::Shared;
use super::copies::Record;
use super::{add, Open, OwnFiles, Together};
use crate::image::{Kind, OwnData, OwnKind};
use crate::sys::fs::file::Held;
use crate::sys::mm::segment;
use crate::sys::mm::{Memory, Vma, PAGE, PAGE64};
use crate::sys::prelude::*;
use kernel::rbtree::RBTree;
use zerocopy::IntoBytes;

/// Maximum size of those private mappings of such files whose own pages are in the images of a family.
const MAX_PAGES: u64 = 1024;

/// What is known of the private mappings of files that can change.
#[derive(Default)]
pub(super) struct Mapped {
    /// By [`Vma::file_key`]: the references to a file that is open for writing, without the mappings of these processes.
    other_uses: RBTree<u64, u32>,
    /// By device and inode: how many of these have no further references, so that nobody can write through them.
    idle: RBTree<Shared, u32>,
    pages: u64,
}

impl Mapped {
    /// Whether an inode has such a mapping.
    pub(super) fn has(&self, inode: Shared) -> bool {
        self.idle.get(&inode).is_some()
    }

    /// Notes a mapping. Returns its file if the target should open that, too.
    pub(super) fn note(
        &mut self,
        v: &Vma,
        memory: &Memory,
        together: &Together<'_>,
    ) -> Result<Option<Held>> {
        let device = (v.major, v.minor);
        let is_segment = segment::is_device(device);
        if v.flags & VM_MAYSHARE != 0 || v.special != 0 || v.writing_files == 0 && !is_segment {
            return Ok(None);
        }
        let inode = Shared::Inode(device, v.ino);
        add(&mut self.idle, inode, 0)?;
        if let Some(uses) = self.other_uses.get_mut(&v.file_key) {
            let was_used = *uses != 0;
            *uses = uses.saturating_sub(v.file_vmas);
            add(&mut self.idle, inode, u32::from(was_used && *uses == 0))?;
            return Ok(None);
        }
        let Some(file) = memory.file_at(v.start) else {
            return Ok(None);
        };
        if file.is_written() {
            // This function has a reference, too.
            let known = v.file_vmas.saturating_add(1);
            let uses = file.own().uses.saturating_sub(known);
            add(&mut self.idle, inode, u32::from(uses == 0))?;
            self.other_uses
                .try_create_and_insert(v.file_key, uses, GFP_KERNEL)?;
        }
        Ok(
            (v.file_refs == 0 && (together.is_common(device) || together.carries(&file)))
                .then_some(file),
        )
    }
}

impl OwnFiles {
    /// The number of the file that a mapping shows, as far as the process has not written to it, if the target gets that file.
    pub(crate) fn shown_in(&self, v: &Vma) -> Option<u32> {
        if v.file_key == 0 {
            return None;
        }
        let memory = self
            .places
            .first(&self.open, Shared::of(v))
            .filter(|o| o.kind == OwnKind::Memory);
        let is_private = |o: &&Open| {
            matches!(o.kind, OwnKind::Path | OwnKind::ClusterMemory) && v.flags & VM_MAYSHARE == 0
        };
        memory
            .or(self.with_key(v.file_key).filter(is_private))
            .map(|o| o.number)
    }

    /// Whether somebody can write to the file of such a mapping without opening it first, and the process would not see that.
    pub(crate) fn would_miss_writes(&self, v: &Vma) -> bool {
        let inode = Shared::Inode((v.major, v.minor), v.ino);
        let idle = self.mapped.idle.get(&inode).copied().unwrap_or(0);
        let may_change =
            v.writing_files > idle || v.writers != 0 || segment::is_device((v.major, v.minor));
        may_change && self.shown_in(v).is_none()
    }

    /// Whether the private pages of a mapping go into the image because its file may be truncated, which has to discard them.
    pub(crate) fn takes_pages_of(&mut self, v: &Vma) -> bool {
        let more = v.end.saturating_sub(v.start) / PAGE64;
        let pages = self.mapped.pages.saturating_add(more);
        let takes = pages <= MAX_PAGES && self.shown_in(v).is_some();
        if takes {
            self.mapped.pages = pages;
        }
        takes
    }

    /// Writes what shared mappings have stored behind the ends of files in memory, in their last pages.
    ///
    /// # Errors
    /// `E2BIG`, `ENOMEM`.
    #[inline(never)]
    pub(crate) fn write_tails(&self, record: Record<'_>) -> Result {
        let is_mapped =
            |o: &&Open| o.kind == OwnKind::Memory && self.areas.number_of(o.shared).is_some();
        for o in self.open.iter().filter(is_mapped).filter(|o| !o.is_large()) {
            let mut tail: KVec<u8> = KVec::of_zeros((o.own.bytes as usize).wrapping_neg() % PAGE)?;
            o.file.read_tail(&mut tail)?;
            if tail.iter().any(|b| *b != 0) {
                let head = OwnData {
                    number: o.number,
                    follows: OwnData::BEHIND_END,
                    offset: o.own.bytes,
                };
                record(Kind::OwnData, &[head.as_bytes(), &tail])?;
            }
        }
        Ok(())
    }
}
