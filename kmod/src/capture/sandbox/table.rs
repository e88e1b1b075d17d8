// SPDX-License-Identifier: GPL-2.0-only

//! Reads `/proc/PID/mountinfo`. Paths keep their escapes, and have no slash at their end: that of the root is empty.

use crate::sys::prelude::*;

const MAX_MOUNTS: usize = 1024;
/// Flags of mount_setattr(2).
pub(super) const READ_ONLY: u64 = 1;
const RESTRICTIONS: [(&[u8], u64); 5] = [
    (b"ro", READ_ONLY),
    (b"nosuid", 2),
    (b"nodev", 4),
    (b"noexec", 8),
    (b"nosymfollow", 0x20_0000),
];

pub(super) struct Mount<'a> {
    pub(super) id: &'a [u8],
    pub(super) parent: &'a [u8],
    pub(super) device: &'a [u8],
    /// The part of its file system that it shows.
    pub(super) root: &'a [u8],
    pub(super) path: &'a [u8],
    pub(super) restrictions: u64,
    /// Its flags for access times.
    pub(super) times: u64,
    /// Whether it gets later mounts of another one.
    pub(super) is_slave: bool,
    /// Whether it is shared or unbindable.
    pub(super) is_special: bool,
    pub(super) kind: &'a [u8],
    pub(super) source: &'a [u8],
    pub(super) options: &'a [u8],
}

fn parse_line(line: &[u8]) -> Option<Mount<'_>> {
    let mut fields = line.split(|b| *b == b' ');
    let [id, parent, device, root, path, flags] =
        core::array::from_fn(|_| fields.next().unwrap_or_default());
    let (mut is_slave, mut is_special) = (false, false);
    for tag in fields.by_ref().take_while(|tag| *tag != b"-") {
        is_slave |= tag.starts_with(b"master:");
        is_special |= tag.starts_with(b"shared:") || tag == b"unbindable";
    }
    let (kind, source, options) = (fields.next()?, fields.next()?, fields.next()?);
    // NFS shows it only there.
    let root = if matches!(kind, b"nfs" | b"nfs4") {
        source
    } else {
        root
    };
    let [root, path] = [root, path].map(|p| p.strip_suffix(b"/").unwrap_or(p));
    let has = |word: &[u8]| flags.split(|b| *b == b',').any(|one| one == word);
    let restrictions = RESTRICTIONS.iter().filter(|r| has(r.0)).map(|r| r.1).sum();
    let times = match (has(b"relatime"), has(b"noatime")) {
        (true, _) => 0,
        (_, true) => 0x10,
        _ => 0x20,
    };
    let times = times | if has(b"nodiratime") { 0x80 } else { 0 };
    Some(Mount {
        id,
        parent,
        device,
        root,
        path,
        restrictions,
        times,
        is_slave,
        is_special,
        kind,
        source,
        options,
    })
}

#[inline(never)]
pub(super) fn parse(text: &[u8]) -> Result<KVVec<Mount<'_>>> {
    let mut all = KVVec::new();
    for line in text.split(|b| *b == b'\n').filter(|line| !line.is_empty()) {
        all.push(parse_line(line).ok_or(EINVAL)?, GFP_KERNEL)?;
    }
    (all.len() <= MAX_MOUNTS).then_some(all).ok_or(E2BIG)
}

/// What is left of a path that is at or below `top`.
pub(super) fn below<'a>(path: &'a [u8], top: &[u8]) -> Option<&'a [u8]> {
    path.strip_prefix(top)
        .filter(|rest| matches!(rest, [] | [b'/', ..]))
}

/// A path as system calls take it.
pub(super) fn plain(path: &[u8]) -> Result<KVec<u8>> {
    let (mut all, mut rest) = (KVec::new(), if path.is_empty() { b"/" } else { path });
    loop {
        let byte;
        (byte, rest) = match rest {
            [b'\\', a, b, c, more @ ..] => (((a & 3) << 6) | ((b & 7) << 3) | (c & 7), more),
            [one, more @ ..] => (*one, more),
            [] => return Ok(all),
        };
        all.push(byte, GFP_KERNEL)?;
    }
}
