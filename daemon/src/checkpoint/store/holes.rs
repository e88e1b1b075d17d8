// SPDX-License-Identifier: MIT OR Apache-2.0

//! Gives back the room of the pages that were written ahead of a park, and have changed before its pause. Blocks.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use rustix::fs::{FallocateFlags, fallocate};
use ssi::proto::pages::PAGE_BYTES;

use super::{PAGES, Store, index_name};
use crate::checkpoint::error::Result;
use crate::checkpoint::frames::slots_of;
use crate::checkpoint::reader::each_entry;
use crate::transport::messages::checkpoint::Head;

/// A shorter run of unused slots is not worth an extent of the file system.
const LEAST_SLOTS: usize = 16;

/// Frees the blocks of the slots that an image does not use. It must get no further version.
pub(in crate::checkpoint) fn punch_unused(store: &Arc<Store>, head: &Head) -> Result<()> {
    let path = |name: &str| store.settings.directory.join(&head.id).join(name);
    let pages = File::options().write(true).open(path(PAGES))?;
    let file = pages.metadata()?;
    // A park that is still under way has a link to the file, and may give that to another image.
    if file.nlink() != 1 {
        return Ok(());
    }
    let mut used = vec![false; usize::try_from(file.len()).unwrap_or(0) / PAGE_BYTES];
    let index = File::open(path(&index_name(head.serial)))?;
    each_entry(index, head, |_, entry| {
        for slot in slots_of(&entry)? {
            if let Some(is_used) = used.get_mut(slot.number.get() as usize) {
                *is_used = true;
            }
        }
        Ok(())
    })?;
    let (mut offset, mut hole_bytes) = (0, 0);
    for run in used.chunk_by(bool::eq) {
        let bytes = (run.len() * PAGE_BYTES) as u64;
        let how = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        if !run[0] && run.len() >= LEAST_SLOTS && fallocate(&pages, how, offset, bytes).is_ok() {
            hole_bytes += bytes;
        }
        offset += bytes;
    }
    if hole_bytes > head.hole_bytes {
        store.claim(&head.id, head.uid, false)?.amend(|head| {
            let freed = hole_bytes.saturating_sub(head.hole_bytes);
            head.written_bytes = head.written_bytes.saturating_sub(freed);
            head.hole_bytes = hole_bytes;
        })?;
    }
    Ok(())
}
