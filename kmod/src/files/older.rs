// SPDX-License-Identifier: GPL-2.0-only

//! Files that a module of protocol 6 must not be given.

use super::forward::guest::Proxy;
use super::relay;
use crate::link::Target;
use crate::proto::file::{flag, MAX_PATH_BYTES};
use crate::proto::wire::since;
use crate::sys::fs::file::{Held, OpenFd};
use crate::sys::prelude::*;

const SET_IDS: u32 = 0o6000;
const O_WRONLY: u32 = 1;
const O_DIRECT: u32 = 0o40_000;

/// The descriptor of a file that `target` would forward wrongly, and what is special about it.
#[inline(never)]
pub(super) fn obstacle(
    open: &[OpenFd],
    target: &Target,
    own: &dyn Fn(&Held) -> Option<u32>,
) -> Result<Option<(u32, &'static [u8])>> {
    let is_lost = |d: &&OpenFd| !target.has(since::KEPT_TERMINALS) && relay::is_kept(&d.file);
    if let Some(d) = open.iter().find(is_lost) {
        return Ok(Some((d.fd, b"a kept terminal")));
    }
    let has_filter = |d: &&OpenFd| {
        d.file
            .as_socket()
            .is_some_and(|s| s.filter(&mut []) != Ok(0))
    };
    if let Some(d) = open
        .iter()
        .find(|d| !target.has(since::FILTERS) && has_filter(d))
    {
        return Ok(Some((d.fd, b"a socket with a filter")));
    }
    if target.has(since::FILE_EFFECTS) {
        return Ok(None);
    }
    let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
    let (mut has_input, mut has_output) = (false, false);
    for d in open.iter().filter(|d| d.file.is_regular()) {
        let returns = d
            .file
            .forwarded::<Proxy>()
            .is_some_and(|p| Some(p.home) == target.node);
        if returns || own(&d.file).is_some() {
            continue;
        }
        let (facts, _) = d.file.look(None, &mut path)?;
        has_input |= facts.flags & flag::ACCMODE == 0;
        has_output |= facts.flags & (flag::ACCMODE | flag::APPEND) == O_WRONLY;
        let what: &[u8] = if facts.mode & SET_IDS != 0 {
            // Its ftruncate(2) and fchown(2) hit a BUG() in a home that is as old.
            b"a forwarded setuid or setgid file"
        } else if facts.path_only != 0 {
            b"a forwarded file with O_PATH"
        } else if facts.flags & O_DIRECT != 0 {
            b"a forwarded file with O_DIRECT"
        } else if has_input && has_output {
            // copy_file_range(2) between them returns 0, which cp takes for the end.
            b"forwarded files for input and output"
        } else {
            continue;
        };
        return Ok(Some((d.fd, what)));
    }
    Ok(None)
}
