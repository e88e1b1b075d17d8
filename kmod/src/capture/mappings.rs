// SPDX-License-Identifier: GPL-2.0-only

//! Mappings: how each of them gets to another node, or why it cannot.

use super::flags::{
    VM_DROPPABLE, VM_GROWSDOWN, VM_IO, VM_MAYBE_GUARD, VM_MAYSHARE, VM_MAYWRITE, VM_MIXEDMAP,
    VM_NOT_CARRIED, VM_PFNMAP, VM_SHARED, VM_WIPEONFORK,
};
use super::own::{Original, OwnFiles};
use super::refusal::{Judged, Refusal};
use crate::base::bytes::joined;
use crate::image::{self, Way};
use crate::proto::uapi::Reason;
use crate::sys::fs::own::Inode;
use crate::sys::mm::{self, Content, Memory, Vma, PAGE};
use crate::sys::prelude::*;
use kernel::rbtree::RBTree;

/// The mappings of a memory, each with the number of mappings of the same file in the family, and the text of their paths.
pub(super) fn mappings(memory: &Memory, own: &OwnFiles) -> Judged<(KVVec<Vma>, KVVec<u8>)> {
    let (mut vmas, paths) = memory.vmas()?;
    super::aio::blank_rings(memory, &mut vmas);
    let mut files: RBTree<u64, u32> = RBTree::new();
    for v in vmas.iter().filter(|v| v.file_key != 0) {
        match files.get_mut(&v.file_key) {
            Some(n) => *n = n.saturating_add(v.file_vmas),
            None => {
                files.try_create_and_insert(v.file_key, 1, GFP_KERNEL)?;
            }
        }
    }
    for v in &mut vmas {
        let mine = files.get(&v.file_key).copied().unwrap_or(0);
        v.file_vmas = own.references(v).unwrap_or(mine);
        // A file in /dev/shm that the target opens by its path is no memory of the processes.
        if v.file_refs != 0 && v.writers == 0 && v.flags & VM_MAYSHARE != 0 && own.is_path(v) {
            v.file_refs = 0;
        }
    }
    Ok((vmas, paths))
}

/// Checks whether every mapping can get to another node. The files with the inodes `converted` count as segments.
pub(super) fn judge_memory(memory: &Memory, own: &OwnFiles, converted: &[Inode]) -> Judged<()> {
    let (vmas, paths) = mappings(memory, own)?;
    for v in &vmas {
        // Mappings whose pages are still on their way have special flags for a while.
        if v.flags & VM_MIXEDMAP != 0 && v.path(&paths) != b"anon_inode:[io_uring]" {
            continue;
        }
        let is_mapped = |i: &Inode| (i.device(), i.ino) == ((v.major, v.minor), v.ino);
        match way_of(v, v.path(&paths), own) {
            Err(r) if r.reason == Reason::SharedMapping && converted.iter().any(is_mapped) => {}
            Err(r) => return Err(r),
            Ok(Way::File | Way::FilePaged)
                if memory.file_at(v.start).is_some_and(|f| !f.is_regular()) =>
            {
                return Err(Refusal::named(
                    Reason::SpecialMapping,
                    v.start,
                    v.path(&paths),
                ));
            }
            Ok(_) => {}
        }
    }
    judge_stacks(memory, &vmas)
}

/// Whether a fork may be ordered. It could wait for a handler of userfaultfd, copy what a device has pinned, or need huge pages
/// that nobody has reserved.
///
/// # Errors
/// Those of [`Memory::vmas`].
pub fn suits_fork(memory: &Memory) -> Result<bool> {
    let is_unusual = |v: &Vma| {
        v.flags & (VM_PFNMAP | VM_IO | VM_NOT_CARRIED) != 0 && !matches!(v.special, 1 | 2)
            || mm::is_hugetlb(v.flags)
    };
    Ok(!memory.vmas()?.0.iter().any(is_unusual))
}

/// Whether a mapping is a stack whose pages follow the image. Those of a small one are needed at once.
pub(super) fn follows_as_stack(v: &Vma) -> bool {
    const SMALL_BYTES: u64 = 1 << 20;
    let kind = v.flags & (VM_GROWSDOWN | VM_WIPEONFORK | VM_MAYSHARE | VM_MAYBE_GUARD);
    kind == VM_GROWSDOWN && v.end.saturating_sub(v.start) > SMALL_BYTES
}

/// Checks that an image has room for so many pages that cannot follow it. The last one is of the mapping at `start`.
pub(super) fn judge_eager(pages: usize, start: u64) -> Judged<()> {
    if pages <= image::MAX_PAGES / 2 {
        return Ok(());
    }
    let why = b"more than 48 MiB of stack and other memory that cannot follow";
    Err(Refusal::named(Reason::TooLarge, start, why))
}

/// Counts the data in large stacks, and in memory that a fork wipes. Only the move itself waits for pages in swap, and looks
/// beyond the first 256 MiB.
#[inline(never)]
fn judge_stacks(memory: &Memory, vmas: &[Vma]) -> Judged<()> {
    const MAX_EXAMINED: usize = (256 << 20) / PAGE;
    let eager = vmas.iter().rev().filter(|v| {
        v.flags & (VM_GROWSDOWN | VM_WIPEONFORK) != 0
            && v.flags & (VM_DROPPABLE | VM_MIXEDMAP) == 0
            && !follows_as_stack(v)
    });
    let bytes: u64 = eager.clone().map(|v| v.end.saturating_sub(v.start)).sum();
    if judge_eager(bytes as usize / PAGE, 0).is_ok() {
        return Ok(());
    }
    let (mut page, mut pages) = (KVVec::new(), 0usize);
    let all = eager.flat_map(|v| (v.start..v.end).step_by(PAGE).map(move |at| (v.start, at)));
    for (start, at) in all.take(MAX_EXAMINED) {
        page.clear();
        let content = memory.read(at, &mut page, false, true);
        pages = pages.saturating_add(matches!(content, Ok(Content::Data)).into());
        judge_eager(pages, start)?;
    }
    Ok(())
}

/// How a mapping gets to another node, or why it cannot. A file stays a file: dropped pages must be read from it again.
pub(super) fn way_of(v: &Vma, path: &[u8], own: &OwnFiles) -> Judged<Way> {
    match v.special {
        0 if own.is_ring(v) => return Ok(Way::Eager),
        0 => {}
        1 | 2 => return Ok(Way::Kernel),
        _ => return Err(Refusal::about(Reason::SpecialMapping, v.start)),
    }
    let unknown = VM_PFNMAP | VM_IO | VM_MIXEDMAP | VM_NOT_CARRIED;
    if v.flags & unknown != 0 || mm::is_hugetlb(v.flags) {
        return Err(Refusal::named(Reason::SpecialMapping, v.start, path));
    }
    let file = !path.is_empty();
    if file && v.flags & VM_MAYBE_GUARD != 0 {
        return Err(Refusal::named(Reason::SpecialMapping, v.start, path));
    }
    if Original::of(v, path).is_cache {
        return Ok(Way::File);
    }
    // In a stored image, a file that nobody writes is mapped like a library, also if it is open.
    if v.flags & VM_MAYSHARE != 0 && own.is_path(v) && own.number_of(v).is_some() {
        return Ok(Way::Eager);
    }
    if v.flags & VM_SHARED != 0 {
        let nameless = v.file_refs != 0;
        if nameless && v.file_refs <= v.file_vmas && !own.is_written_by_others(v) {
            return Ok(Way::Eager);
        }
        if v.flags & VM_MAYWRITE != 0 || nameless {
            return Err(Refusal::named(Reason::SharedMapping, v.start, path));
        }
        return Ok(Way::File);
    }
    // A private mapping of that device is anonymous memory.
    let file = file && path != b"/dev/zero";
    if v.flags & VM_MAYSHARE != 0 && path.starts_with(b"/dev/shm/") {
        // Somebody may write to it, which the process would not see any more.
        return Err(Refusal::named(Reason::SharedMapping, v.start, path));
    }
    if file && own.would_miss_writes(v) {
        let why: KVec<u8> = joined(&[path, b", which stays here and may be written to"])?;
        return Err(Refusal::named(Reason::SharedMapping, v.start, &why));
    }
    Ok(match (file, v.has_anon != 0) {
        (true, false) => Way::File,
        (true, true) => Way::FilePaged,
        (false, _) if v.flags & VM_DROPPABLE != 0 => Way::Fresh,
        // Memory that a fork wipes is in the image: otherwise a child could get pages from the source instead of zeros.
        (false, _) if v.flags & (VM_GROWSDOWN | VM_WIPEONFORK) != 0 => Way::Eager,
        (false, false) => Way::Fresh,
        (false, true) => Way::Paged,
    })
}
