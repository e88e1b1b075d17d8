// SPDX-License-Identifier: GPL-2.0-only

//! Named pipes, and anonymous ones that are open in other ways than once at each end. The target opens a named pipe by its path,
//! so that a later open(2) there finds the same pipe. One that was deleted becomes an anonymous pipe.
//!
//! This kind is the first open file of the pipe, and has its contents. The others are opened again from it. Its second end belongs
//! to no process: it reads and writes, so that no open waits.

use super::path::name_in;
use super::pipe::Pipe;
use super::{state_in, Creator, Ends, Kind, Opening, Part};
use crate::base::bytes::joined;
use crate::image::{OwnKind, PathState};
use crate::linux::F_SETPIPE_SZ;
use crate::proto::file::{flag, MAX_PATH_BYTES};
use crate::puppet::{Puppet, Syscall};
use crate::sys::fs::file::Held;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task;
use kernel::sync::Arc;
use zerocopy::IntoBytes;

const BOTH_WAYS: u32 = flag::READ_WRITE | flag::NONBLOCK;
/// Among the flags of its state: the pipe has had no writer since this file was opened.
const AWAITS_WRITER: u32 = 1 << 31;

pub(super) struct Fifo;

/// Has the puppet open a file with the rights of the process.
fn open_as_user(
    by: &Creator<'_>,
    open: impl FnOnce() -> Result<Held> + Send + 'static,
) -> Result<Held> {
    let mut groups = KVec::new();
    groups.extend_from_slice(by.groups, GFP_KERNEL)?;
    let creds = by.creds;
    by.puppet.ask(move || match creds {
        Some(c) => task::acting_as(&c, &groups, open)?,
        None => open(),
    })
}

/// A new pipe of this capacity, open in both ways.
fn anonymous(by: &Creator<'_>, bytes: u64) -> Result<Held> {
    let ends = Pipe.create(by, bytes, &[])?;
    let end = ends.first().ok_or(EIO)?.clone();
    let both = open_as_user(by, move || end.again(BOTH_WAYS));
    // At once: a reader would wait for this writer.
    ends.into_iter().for_each(Held::put_now);
    both
}

/// Opens a named pipe in both ways, unless it is in use: that would wake a process that waits in open(2).
fn open_unused(open: Opening, path: &[u8], ino: u64) -> Result<Held> {
    let found = open(path, flag::PATH | flag::NOFOLLOW)?;
    let unused = match found.inode().ino == ino {
        true => found.must_be_unused_fifo(),
        false => Err(ESTALE),
    };
    found.put_now();
    unused?;
    // By its path again, so that the kernel checks the permissions.
    open(path, BOTH_WAYS | flag::NOFOLLOW)
}

/// The named pipe with this path and inode number, open in both ways. It gets this capacity.
///
/// # Errors
/// `ESTALE` when the path leads to another file; `EBUSY` when a process of this node has the pipe open.
fn named(by: &Creator<'_>, name: &[u8], ino: u64, bytes: u64) -> Result<Held> {
    if name.first() != Some(&b'/') || name.len() > MAX_PATH_BYTES || name.contains(&0) {
        return Err(EBADMSG);
    }
    let path: KVec<u8> = joined(&[name])?;
    let opening = by.opening();
    let both = open_as_user(by, move || open_unused(opening, &path, ino))?;
    // It may have been replaced or opened since it was checked.
    let look = both.own();
    let prepared = if look.kind != OwnKind::Fifo as u32 || both.inode().ino != ino {
        Err(ESTALE)
    } else if look.files != 1 {
        Err(EBUSY)
    } else if look.bytes != bytes {
        resize(by.puppet, both.clone(), bytes)
    } else {
        Ok(())
    };
    if let Err(e) = prepared {
        both.put_now();
        return Err(e);
    }
    Ok(both)
}

fn resize(puppet: &Puppet, pipe: Held, bytes: u64) -> Result {
    let call = |fd: u32| Syscall::new(nr::FCNTL, &[fd.into(), F_SETPIPE_SZ, bytes]);
    puppet.lend(pipe, |fd| puppet.call(call(fd))).map(drop)
}

impl Kind for Fifo {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let file = end.ok_or(EINVAL)?;
        let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
        let n = match file.own().has_name {
            0 => 0,
            _ => file.look(None, &mut path)?.1,
        };
        let state = PathState {
            ino: file.inode().ino,
            flags: file.flags() & flag::CARRIED
                | AWAITS_WRITER.saturating_mul(file.awaits_first_writer().into()),
            ..PathState::default()
        };
        joined(&[state.as_bytes(), path.get(..n).ok_or(EINVAL)?])
    }

    fn contents(&self, end: &Held, bytes: u64, part: Part<'_>) -> Result {
        Pipe.contents(end, bytes, part)
    }

    fn create(&self, by: &Creator<'_>, bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let file: PathState = state_in(state)?;
        let mut ends = KVec::with_capacity(2, GFP_KERNEL)?;
        let both = match name_in(state) {
            [] => anonymous(by, bytes)?,
            name => named(by, name, file.ino, bytes)?,
        };
        let (other, flags) = (both.clone(), file.flags & (flag::ACCMODE | flag::LARGE));
        let end = open_as_user(by, move || other.again(flags))?;
        if file.flags & AWAITS_WRITER != 0 {
            end.forget_writers();
        }
        ends.push(end, GFP_KERNEL)?;
        ends.push(both, GFP_KERNEL)?;
        Ok(ends)
    }

    fn fill(&self, end: &Held, other: Option<&Held>, offset: u64, data: &[u8]) -> Result {
        Pipe.fill(end, other, offset, data)
    }
}
