// SPDX-License-Identifier: GPL-2.0-only

//! Directories that were deleted. The target creates one as the user, opens it and deletes it.

use super::{only, Creator, Ends, Kind};
use crate::base::bytes::joined;
use crate::proto::file::{flag, Attr, SetAttr, MAX_PATH_BYTES};
use crate::puppet::{Puppet, Syscall};
use crate::sys::fs::file::Held;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::sync::work::random_nonzero;
use crate::sys::task;
use kernel::str::CString;
use kernel::sync::Arc;
use zerocopy::{FromBytes, FromZeros, IntoBytes};

const RESOLVE_NO_SYMLINKS: u64 = 4;
const AT_REMOVEDIR: u32 = 0x200;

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
    // A file server has forgotten them.
    let attr = directory.getattr().unwrap_or_else(|_| Attr::new_zeroed());
    let how = [facts.flags & flag::CARRIED, facts.mode];
    joined(&[how.as_bytes(), attr.as_bytes(), name])
}

/// The flags and the mode, the attributes, and the path in a state.
fn parts(state: &[u8]) -> Option<([u32; 2], Attr, &[u8])> {
    let (how, rest) = <[u32; 2]>::read_from_prefix(state).ok()?;
    let (attr, path) = Attr::read_from_prefix(rest).ok()?;
    Some((how, attr, path))
}

pub(super) fn name_in(state: &[u8]) -> &[u8] {
    parts(state).map_or(&[], |parts| parts.2)
}

/// The path of the directory above; empty for the root.
fn parent(path: &[u8]) -> &[u8] {
    path.rsplitn(2, |b| *b == b'/').nth(1).unwrap_or_default()
}

/// Calls mkdirat(2) or unlinkat(2). It follows no link, with which another user could choose the place.
#[inline(never)]
fn change(puppet: &Puppet, number: u64, path: &[u8], argument: u32) -> Result {
    let (s, above) = (puppet.scratch(), parent(path));
    let name = joined(&[
        path.get(above.len().saturating_add(1)..).ok_or(EBADMSG)?,
        b"\0",
    ])?;
    let how = [
        u64::from(flag::PATH | flag::DIRECTORY),
        0,
        RESOLVE_NO_SYMLINKS,
    ];
    let bytes = size_of_val(&how) as u64;
    let open = Syscall::new(nr::OPENAT2, &[0, puppet.scratch_at(bytes), s, bytes]);
    let fd = puppet.call(open.with(s, joined(&[how.as_bytes(), above, b"/\0"])?))?;
    let done = puppet.call(Syscall::new(number, &[fd, s, argument.into()]).with(s, name));
    puppet.ask(move || Held::remove(fd as u32).map(drop))?;
    done.map(drop)
}

/// Gives a directory that nobody finds any more its owner, mode and times, unless its file server has forgotten it.
#[inline(never)]
fn restore(directory: &Held, a: &Attr) {
    let wanted = SetAttr {
        valid: (SetAttr::MODE | SetAttr::UID | SetAttr::GID).into(),
        mode: a.mode,
        uid: a.uid,
        gid: a.gid,
        ..SetAttr::default()
    };
    if a.mode.get() != 0 && directory.setattr(&wanted).is_ok() {
        directory.set_times(a);
    }
}

/// Creates a directory with those above it that are missing, opens it, and deletes all that it has created.
fn create_at(puppet: &Puppet, path: &[u8], [flags, mode]: [u32; 2]) -> Result<Held> {
    let call = |number, path: &[u8], argument| change(puppet, number, path, argument);
    // The last one of the first `missing` is created next.
    let (mut missing, mut made) = (1usize, 0usize);
    let upwards =
        || core::iter::successors(Some(path), |p| Some(parent(p)).filter(|p| !p.is_empty()));
    let mut open = || {
        while let Some(below) = missing.checked_sub(1) {
            // Nobody else may put something into it, which would keep it there.
            let mode = if missing == 1 {
                mode & 0o1755 | 0o400
            } else {
                0o700
            };
            match call(nr::MKDIRAT, upwards().nth(below).ok_or(ENOENT)?, mode) {
                Ok(()) => (missing, made) = (below, made.saturating_add(1)),
                Err(e) if e == ENOENT && made == 0 => missing = missing.saturating_add(1),
                Err(e) => return Err(e),
            }
        }
        let path: KVec<u8> = joined(&[path])?;
        puppet.ask(move || Held::open(&path, flags & flag::CARRIED | flag::DIRECTORY))
    };
    let opened = open();
    for one in upwards().skip(missing).take(made) {
        call(nr::UNLINKAT, one, AT_REMOVEDIR)?;
    }
    // Somebody may have put another one in its place.
    opened.and_then(|d| d.is_deleted_directory().then_some(d).ok_or(ESTALE))
}

impl Kind for Deleted {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        deleted_state(end.ok_or(EINVAL)?)
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let (how, attr, path) = parts(state).ok_or(EBADMSG)?;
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
        let made = made?;
        let (own, _) = by.puppet.ask(task::creds)?;
        // Only the one that was created here.
        if made.own().owner == by.creds.unwrap_or(own).fsuid {
            restore(&made, &attr);
        }
        only(made)
    }
}
