// SPDX-License-Identifier: GPL-2.0-only

//! The flags of mappings, in the kernel and in an image.

use crate::image::{Mapping, Way};
pub(super) use crate::sys::mm::vm_flags::*;
use crate::sys::mm::Vma;

/// Flags of protection keys, seals and userfaultfd, which a migration does not carry.
pub(super) const VM_NOT_CARRIED: u64 =
    0x1f << 32 | VM_SEALED | 1 << 9 | 1 << 12 | VM_UFFD_MINOR | 1 << 43;

/// Flags of a mapping in the kernel, and the same flags in an image.
const FLAGS: [(u64, u32); 13] = [
    (VM_GROWSDOWN, Mapping::GROWSDOWN),
    (VM_NORESERVE, Mapping::NORESERVE),
    (VM_DROPPABLE, Mapping::DROPPABLE),
    (VM_WIPEONFORK, Mapping::WIPEONFORK),
    (VM_DONTCOPY, Mapping::DONTFORK),
    (VM_DONTDUMP, Mapping::DONTDUMP),
    (VM_LOCKED, Mapping::LOCKED),
    (VM_MAYBE_GUARD, Mapping::GUARD),
    (VM_SEQ_READ, Mapping::SEQUENTIAL),
    (VM_RAND_READ, Mapping::RANDOM),
    (VM_HUGEPAGE, Mapping::HUGE),
    (VM_NOHUGEPAGE, Mapping::NOT_HUGE),
    (VM_MERGEABLE, Mapping::MERGEABLE),
];

/// The flags that a mapping has in an image.
pub(super) fn flags_of(v: &Vma, way: Way) -> u32 {
    let mut flags = 0;
    if v.flags & VM_MAYSHARE != 0 && way == Way::Eager {
        flags |= Mapping::SHARED;
    }
    for (here, there) in FLAGS {
        if v.flags & here != 0 && way != Way::Kernel {
            flags |= there;
        }
    }
    flags
}

/// The further flags for a target that knows them.
pub(super) fn later_flags_of(v: &Vma, way: Way) -> u32 {
    // Each stands for a mapping that has the first flags and lacks the second.
    const FLAGS: [(u64, u64, u32); 3] = [
        (VM_LOCKED, VM_LOCKONFAULT, Mapping::POPULATED),
        (VM_ACCOUNT, VM_WRITE, Mapping::ACCOUNTED),
        (0, VM_MAYEXEC, Mapping::NEVER_EXEC),
    ];
    let fits = |f: &&(u64, u64, u32)| way != Way::Kernel && v.flags & (f.0 | f.1) == f.0;
    FLAGS.iter().filter(fits).fold(0, |all, f| all | f.2)
}
