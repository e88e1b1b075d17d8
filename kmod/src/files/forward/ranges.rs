// SPDX-License-Identifier: GPL-2.0-only

//! Calls on ranges of a proxy file, for which the kernel would compute with its position and size. Both are at home.

use super::guest::Proxy;
use crate::linux::{SEEK_CUR, SEEK_END};
use crate::proto::file::{Attr, Lock, Op, Property, MAX_DATA_BYTES};
use crate::sys::file::Held;
use crate::sys::prelude::*;
use crate::sys::wait::signal_pending;
use zerocopy::little_endian::I64;

/// The most that one system call copies: `MAX_RW_COUNT`.
const MAX_COPY_BYTES: usize = 0x7fff_f000;
/// A signal ends a copy only after this much, which one machine copies between two ticks of a fast timer.
const UNBROKEN_BYTES: usize = 1 << 20;

/// A file and an offset in it, which is negative for its own position.
type Place<'a> = (&'a Held, i64);

/// Where a read or a write that began at `pos` continues.
pub(super) fn at(pos: i64, done: usize) -> Result<i64> {
    if pos < 0 {
        return Ok(Op::CURRENT);
    }
    pos.checked_add(done as i64).ok_or(EOVERFLOW)
}

fn offset((file, pos): Place<'_>) -> Result<i64> {
    match pos {
        0.. => Ok(pos),
        _ => file.seek(0, SEEK_CUR),
    }
}

/// Checks the arguments of fcntl(2), and sets the first and the last byte of `lock`.
///
/// # Errors
/// Those of fcntl(2).
pub(super) fn place_lock(
    file: &Held,
    whence: i32,
    start: i64,
    len: i64,
    lock: &mut Lock,
) -> Result {
    let (kind, only_asks) = (lock.kind.get(), lock.cmd.get() == Lock::GET);
    if only_asks && kind >= Lock::UNLOCK && lock.owner.get() == Lock::OF_PROCESS {
        return Err(EINVAL);
    }
    let base = match whence {
        SEEK_END => file.getattr()?.size.get() as i64,
        SEEK_CUR => file.seek(0, SEEK_CUR)?,
        _ => 0,
    };
    let start = base.checked_add(start).ok_or(EOVERFLOW)?;
    let (first, last) = match len {
        _ if start < 0 => return Err(EINVAL),
        0 => (start, i64::MAX),
        1.. => (start, start.checked_add(len - 1).ok_or(EOVERFLOW)?),
        _ => (start + len, start - 1),
    };
    (lock.start, lock.end) = (I64::new(first), I64::new(last));
    if !lock.is_valid() {
        return Err(EINVAL);
    }
    match lock.pid.get() {
        0 => Ok(()),
        _ => Err(EINVAL),
    }
}

/// The type of a file's file system, with which its `struct statfs` begins.
fn file_system(file: &Held) -> Result<[u8; 4]> {
    let mut statfs = [0; 120];
    file.property(Property::FileSystem, b"", &mut statfs)?;
    statfs.first_chunk().copied().ok_or(EIO)
}

/// Copies between two regular files. File systems of different nodes count as one if they have the same type.
///
/// # Errors
/// Those of copy_file_range(2).
#[inline(never)]
pub(super) fn copy_range(from: Place<'_>, to: Place<'_>, bytes: usize) -> Result<usize> {
    let home = |file: &Held| file.forwarded::<Proxy>().map(|p| p.home);
    let device = |a: &Attr| (a.dev_major, a.dev_minor);
    let (input, output) = (from.0.getattr()?, to.0.getattr()?);
    let is_one_node = home(from.0) == home(to.0);
    let is_apart = match is_one_node {
        true => device(&input) != device(&output),
        false => file_system(from.0)? != file_system(to.0)?,
    };
    if is_apart {
        return Err(EXDEV);
    }
    let (start, target) = (offset(from)? as u64, offset(to)? as u64);
    start
        .max(target)
        .checked_add(bytes as u64)
        .ok_or(EOVERFLOW)?;
    let bytes = input.size.get().saturating_sub(start).min(bytes as u64);
    if is_one_node && input.ino == output.ino && start.abs_diff(target) < bytes {
        return Err(EINVAL);
    }
    copy(from, to, bytes as usize)
}

/// Copies until the input ends, or the output takes no more. The position of the input moves only by what was written.
///
/// # Errors
/// Those of read(2) and write(2), if nothing was copied.
pub(super) fn copy(
    (input, from): Place<'_>,
    (output, to): Place<'_>,
    bytes: usize,
) -> Result<usize> {
    let bytes = bytes.min(MAX_COPY_BYTES);
    let mut buffer = KVVec::of_zeros(bytes.min(MAX_DATA_BYTES))?;
    let mut total = 0;
    let mut copy_pieces = || -> Result {
        while total < bytes && (total < UNBROKEN_BYTES || !signal_pending()) {
            buffer.truncate(bytes - total);
            let got = input.read(&mut buffer, at(from, total)?)?;
            let written = output.write(buffer.get(..got).ok_or(EIO)?, at(to, total)?, 0);
            let taken = written.unwrap_or(0);
            total += taken;
            if taken < got && from < 0 {
                input.seek(taken as i64 - got as i64, SEEK_CUR)?;
            }
            if written? < buffer.len() {
                break;
            }
        }
        Ok(())
    };
    match copy_pieces() {
        Err(e) if total == 0 => Err(e),
        _ => Ok(total),
    }
}
