// SPDX-License-Identifier: GPL-2.0-only

//! Directories that were deleted. The target creates one as the user, opens it and deletes it.

use super::equal::name_in;
use super::{only, state_in, Creator, Ends, Kind};
use crate::base::bytes::joined;
use crate::proto::file::{flag, MAX_PATH_BYTES};
use crate::puppet::{Puppet, Syscall};
use crate::sys::fs::file::Held;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::sync::work::random_nonzero;
use kernel::str::CString;
use kernel::sync::Arc;
use zerocopy::IntoBytes;

pub(super) struct Deleted;

/// The state of such a directory.
///
/// # Errors
/// `ENAMETOOLONG`, `ENOMEM`.
pub fn deleted_state(directory: &Held) -> Result<KVec<u8>> {
    let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
    let (facts, n) = directory.look(None, &mut path)?;
    path.truncate(n);
    let name = path.strip_suffix(b" (deleted)").unwrap_or(&path);
    joined(&[[facts.flags & flag::CARRIED, facts.mode].as_bytes(), name])
}

/// The path of the directory above; empty for the root.
fn parent(path: &[u8]) -> &[u8] {
    path.rsplitn(2, |b| *b == b'/').nth(1).unwrap_or_default()
}

/// Creates a directory with those above it that are missing, opens it, and deletes all that it has created.
fn create_at(puppet: &Puppet, path: &[u8], [flags, mode]: [u32; 2]) -> Result<Held> {
    let s = puppet.scratch();
    let call = |number, path: &[u8], mode: u32| {
        puppet.call(Syscall::new(number, &[s, mode.into()]).with(s, joined(&[path, b"\0"])?))
    };
    // The last one of the first `missing` is created next.
    let (mut missing, mut made) = (1, 0);
    let upwards =
        || core::iter::successors(Some(path), |p| Some(parent(p)).filter(|p| !p.is_empty()));
    let mut open = || {
        while missing > 0 {
            let mode = if missing == 1 {
                mode & 0o1777 | 0o400
            } else {
                0o700
            };
            match call(nr::MKDIR, upwards().nth(missing - 1).ok_or(ENOENT)?, mode) {
                Ok(_) => (missing, made) = (missing - 1, made + 1),
                Err(e) if e == ENOENT && made == 0 => missing += 1,
                Err(e) => return Err(e),
            }
        }
        let path: KVec<u8> = joined(&[path])?;
        puppet.ask(move || Held::open(&path, flags & flag::CARRIED | flag::DIRECTORY))
    };
    let opened = open();
    for one in upwards().skip(missing).take(made) {
        call(nr::RMDIR, one, 0)?;
    }
    // Somebody may have put another one in its place.
    opened.and_then(|d| d.is_deleted_directory().then_some(d).ok_or(ESTALE))
}

impl Kind for Deleted {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        deleted_state(end.ok_or(EINVAL)?)
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let (how, path) = (state_in(state)?, name_in(state));
        if !path.starts_with(b"/") || path.len() > MAX_PATH_BYTES || path.contains(&0) {
            return Err(EBADMSG);
        }
        let unused = CString::try_from_fmt(fmt!("/.unum-{}", random_nonzero()))?;
        let at = |parts: &[&[u8]]| {
            let path: KVec<u8> = joined(parts)?;
            create_at(by.puppet, &path, how)
        };
        let mask = by.puppet.call(Syscall::new(nr::UMASK, &[0]))?;
        // Its name may be in use again. Where the user may not write, `..` must at least lead to no other directory.
        let made = by.as_user(|| {
            at(&[path])
                .or_else(|_| at(&[parent(path), unused.to_bytes()]))
                .or_else(|_| at(&[b"/tmp", unused.to_bytes(), path]))
        });
        by.puppet.call(Syscall::new(nr::UMASK, &[mask]))?;
        only(made?)
    }
}
