// SPDX-License-Identifier: GPL-2.0-only

//! Copies of programs, libraries and other files that the target lacks. They are in memory, and nobody can change them.

use super::memory::{next_data, Memory};
use super::{only, state_in, Creator, Kind};
use crate::files::forward::guest::Proxy;
use crate::image::CopyState;
use crate::proto::file::{SetAttr, MAX_PATH_BYTES};
use crate::sys::fs::file::Held;
use crate::sys::mm::{pages_at, PAGE};
use crate::sys::prelude::*;
use zerocopy::little_endian::{I64, U32};

/// `F_SEAL_SEAL`, `F_SEAL_SHRINK`, `F_SEAL_GROW` and `F_SEAL_WRITE`.
const SEALS: u32 = 0xf;
/// A copy has no set-ID bits: they would count on a node that has never installed the program.
const PERMISSIONS: u32 = 0o777;

pub(super) struct SealedCopy;

impl Kind for SealedCopy {
    fn create(&self, _by: &Creator<'_>, bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let s: CopyState = state_in(state)?;
        let rest = state.get(size_of::<CopyState>()..).unwrap_or_default();
        let (acl, path) = rest.split_at_checked(s.acl_bytes as usize).ok_or(EBADMSG)?;
        if path.len() > MAX_PATH_BYTES || s.modified_ns >= 1_000_000_000 {
            return Err(EBADMSG);
        }
        let file = Held::new_copy(
            path.strip_prefix(b"/").unwrap_or(path),
            bytes,
            s.has_name != 0,
        )?;
        file.setattr(&SetAttr {
            valid: U32::new(SetAttr::UID | SetAttr::GID),
            uid: U32::new(s.uid),
            gid: U32::new(s.gid),
            ..SetAttr::default()
        })?;
        file.setattr(&SetAttr {
            valid: U32::new(SetAttr::MODE | SetAttr::MTIME | SetAttr::MTIME_SET),
            mode: U32::new(s.mode & PERMISSIONS),
            sec: [I64::new(s.modified_s); 2],
            nsec: [U32::new(s.modified_ns); 2],
            ..SetAttr::default()
        })?;
        if !acl.is_empty() {
            file.set_acl(acl)?;
        }
        only(file)
    }

    fn fill(&self, end: &Held, _other: Option<&Held>, offset: u64, data: &[u8]) -> Result {
        // Pages of zeros stay holes, which need no memory.
        for (k, page) in data.chunks(PAGE).enumerate() {
            if page.iter().any(|b| *b != 0) {
                Memory.fill(end, None, pages_at(offset, k)?.end, page)?;
            }
        }
        Ok(())
    }

    fn complete(&self, ends: &[Held], state: &[u8]) -> Result {
        let file = ends.first().ok_or(EBADMSG)?;
        file.seal(SEALS);
        file.only_read();
        if state_in::<CopyState>(state)?.mode & CopyState::PROTECTED != 0 {
            file.protect();
        }
        Ok(())
    }
}

/// Reads the next data of a file that is being copied, like [`next_data`].
///
/// # Errors
/// The errors of reading it.
pub fn next_to_copy(
    file: &Held,
    has_holes: bool,
    offset: u64,
    to: &mut [u8],
) -> Result<(u64, usize)> {
    const O_DIRECT: u32 = 0o40_000;
    let from = i64::try_from(offset).map_err(|_| EINVAL)?;
    let is_here = file.forwarded::<Proxy>().is_none();
    file.as_opener(|| {
        if is_here && (has_holes || file.flags() & O_DIRECT != 0) {
            // That opens it once more, which a file server may refuse.
            if let Ok(found) = next_data(file, offset, to) {
                return Ok(found);
            }
        }
        Ok((offset, file.read(to, from)?))
    })
}
