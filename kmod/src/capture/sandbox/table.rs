// SPDX-License-Identifier: GPL-2.0-only

//! The mounts of a task.

use crate::procfs::mountinfo::{parse_line, unescaped, Mount};
use crate::sys::fs::mount_facts::MountFacts;
use crate::sys::prelude::*;

pub(super) const MAX_MOUNTS: usize = 1024;

#[inline(never)]
pub(super) fn parse(text: &[u8]) -> Result<KVVec<Mount<'_>>> {
    let mut all = KVVec::new();
    for line in text.split(|b| *b == b'\n').filter(|line| !line.is_empty()) {
        all.push(parse_line(line).ok_or(EINVAL)?, GFP_KERNEL)?;
    }
    (all.len() <= MAX_MOUNTS).then_some(all).ok_or(E2BIG)
}

/// `None` if the mount has just been removed.
pub(super) fn facts_of(m: &Mount<'_>, all: &[MountFacts]) -> Option<MountFacts> {
    let id: u32 = core::str::from_utf8(m.id).ok()?.parse().ok()?;
    all.iter().find(|one| one.id == id).copied()
}

/// A path as system calls take it.
pub(super) fn plain(path: &[u8]) -> Result<KVec<u8>> {
    let mut all = KVec::new();
    unescaped(path).try_for_each(|byte| all.push(byte, GFP_KERNEL))?;
    Ok(all)
}
