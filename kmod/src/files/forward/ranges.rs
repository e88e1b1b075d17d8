// SPDX-License-Identifier: GPL-2.0-only

//! Calls on ranges of a proxy file, for which the kernel would compute with its position and size. Both are at home.

use super::answer::Outcome;
use super::entry::{entries, release, Entry};
use super::guest::Proxy;
use super::property;
use super::request::OnSignal;
use crate::files::kinds::FIONREAD;
use crate::linux::{SEEK_CUR, SEEK_END};
use crate::proto::file::{ids, Attr, Lock, Op, Property, What, MAX_DATA_BYTES, MAX_PATH_BYTES};
use crate::proto::id::NodeId;
use crate::sys::fs::file::{user_read, Held, LockRange};
use crate::sys::prelude::*;
use crate::sys::probe::syscall;
use crate::sys::sync::wait::signal_pending;
use crate::sys::task;
use kernel::sync::atomic::Relaxed;
use kernel::sync::Arc;
use zerocopy::little_endian::I64;
use zerocopy::IntoBytes;

/// The most that one system call copies: `MAX_RW_COUNT`.
const MAX_COPY_BYTES: usize = 0x7fff_f000;
/// A signal ends a copy only after this much, which one machine copies between two ticks of a fast timer.
const UNBROKEN_BYTES: usize = 1 << 20;
const FIOQSIZE: u32 = 0x5460;
/// The ioctls with a `struct space_resv`, and the modes of fallocate(2) for which they stand.
const RESERVATIONS: [(u32, i32); 5] = [
    (0x4030_5828, KEEP_SIZE),
    (0x4030_5829, KEEP_SIZE | PUNCH_HOLE),
    (0x4030_582a, KEEP_SIZE),
    (0x4030_582b, KEEP_SIZE | PUNCH_HOLE),
    (0x4030_5839, KEEP_SIZE | ZERO_RANGE),
];
const KEEP_SIZE: i32 = 1;
const PUNCH_HOLE: i32 = 2;
const ZERO_RANGE: i32 = 0x10;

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

/// Whether this is an [`ioctl`].
pub(super) fn has_ioctl(file: &Held, cmd: u32) -> bool {
    let is_known = matches!(cmd, FIONREAD | FIOQSIZE) || RESERVATIONS.iter().any(|r| r.0 == cmd);
    is_known && file.is_regular_proxy()
}

/// An ioctl that the kernel answers itself for regular files.
#[inline(never)]
pub(super) fn ioctl(proxy: &Proxy, file: &Held, cmd: u32, arg: u64) -> Result {
    if cmd == FIOQSIZE {
        let bytes = match property::get(proxy, Property::Allocated, &mut []) {
            Err(e) if e == EOPNOTSUPP => file.getattr()?.blocks.get().wrapping_mul(512),
            bytes => bytes? as u64,
        };
        return task::user_write(arg, bytes.as_bytes());
    }
    let (pos, now) = (file.seek(0, SEEK_CUR)?, file.getattr()?);
    let size = now.size.get() as i64;
    let Some((_, mode)) = RESERVATIONS.iter().find(|r| r.0 == cmd) else {
        return task::user_write(arg, (size.wrapping_sub(pos) as i32).as_bytes());
    };
    let mut space = [0i64; 6];
    user_read(space.as_mut_bytes(), arg)?;
    let [type_and_whence, start, len, ..] = space;
    let whence = usize::from((type_and_whence >> 16) as u16);
    let base = *[0, pos, size].get(whence).ok_or(EINVAL)?;
    file.fallocate(*mode, start.wrapping_add(base), len)
}

/// Keeps the range of the caller's lock until its system call returns. Does not sleep; the caller holds the file.
pub(super) fn keep_lock_range(proxy: &Arc<Proxy>, range: LockRange) -> Result {
    let (tid, later) = (task::tid(), proxy.clone());
    syscall::on_return(move || later.lock_ranges.lock().retain(|kept| kept.0 != tid))?;
    Ok(proxy.lock_ranges.lock().push((tid, range), GFP_ATOMIC)?)
}

/// The range that is kept for the caller.
pub(super) fn kept_lock_range(proxy: &Proxy) -> Option<LockRange> {
    let all = proxy.lock_ranges.lock();
    Some(all.iter().find(|kept| kept.0 == task::tid())?.1)
}

/// Checks the arguments of fcntl(2), and sets the first and the last byte of `lock`.
///
/// # Errors
/// Those of fcntl(2).
pub(super) fn place_lock(file: &Held, (whence, start, len): LockRange, lock: &mut Lock) -> Result {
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
        1.. => (
            start,
            start.saturating_sub(1).checked_add(len).ok_or(EOVERFLOW)?,
        ),
        _ => (start.saturating_add(len), start.saturating_sub(1)),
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

/// Whether a file is on the kernel's own tmpfs, where no forwarded file is.
fn is_memfd(file: &Held) -> Result<bool> {
    let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
    let (facts, _) = file.look(None, &mut path)?;
    Ok(facts.internal != 0 && path.starts_with(b"/memfd:"))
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
        false => is_memfd(from.0)? || is_memfd(to.0)? || file_system(from.0)? != file_system(to.0)?,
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
    // Unlike a write, a copy is shortened at the largest offset.
    let bytes = match (i64::MAX as u64).saturating_sub(target) {
        0 if bytes != 0 => return Err(EFBIG),
        room => bytes.min(room),
    };
    if is_one_node && input.ino == output.ino && start.abs_diff(target) < bytes {
        return Err(EINVAL);
    }
    copy(from, to, bytes as usize)
}

/// sendfile(2). A home that has both files does that itself, so ranges that overlap end up as without a move.
///
/// # Errors
/// Those of sendfile(2).
#[inline(never)]
pub(super) fn send(from: Place<'_>, to: Place<'_>, bytes: usize) -> Result<usize> {
    let proxy = |file: &Held| {
        file.forwarded::<Proxy>()
            .filter(|p| !p.kind.is_stream() && !p.is_lost())
    };
    let both = proxy(from.0).zip(proxy(to.0));
    let Some((input, output)) = both.filter(|(a, b)| a.home == b.home) else {
        return copy(from, to, bytes);
    };
    output.written.store(true, Relaxed);
    let mut total = 0usize;
    while total < bytes && (total < UNBROKEN_BYTES || !signal_pending()) {
        let (start, target) = (at(from.1, total)?, at(to.1, total)?);
        let fill = |o: &mut Op| {
            o.arg.set(start as u64);
            o.offset.set(target);
            o.len
                .set(UNBROKEN_BYTES.min(bytes.saturating_sub(total)) as u32);
        };
        match output.ask(
            Some(to.0),
            OnSignal::Wait,
            fill,
            &input.id.to_le_bytes(),
            What::Copy,
        ) {
            Ok(a) if a.result > 0 => total = total.saturating_add(a.result as usize).min(bytes),
            Err(e) if total == 0 => return Err(e),
            _ => break,
        }
    }
    Ok(total)
}

/// Carries out a [`What::Copy`] to a file of this node.
///
/// # Errors
/// Those of sendfile(2).
#[inline(never)]
pub(super) fn answer(peer: NodeId, output: &Entry, o: &Op, data: &[u8]) -> Result<Outcome> {
    let input = entries::get(ids(data).first().ok_or(EINVAL)?.get()).ok_or(EBADF)?;
    let send = || {
        if input.host != peer || input.kind.is_stream() || output.kind.is_stream() {
            return Err(EBADF);
        }
        let (from, to) = (
            (&input.file, o.arg.get() as i64),
            (&output.file, o.offset.get()),
        );
        let (start, target) = (offset(from)?, offset(to)?);
        let most = UNBROKEN_BYTES.min(o.len.get() as usize);
        let bytes = from.0.send_to(start, to.0, target, most)?;
        for ((file, pos), began) in [(to, target), (from, start)] {
            if pos < 0 {
                file.seek(at(began, bytes)?, 0)?;
            }
        }
        Outcome::number(bytes as i64)
    };
    let sent = send();
    release(input);
    sent
}

/// Copies until the input ends, or the output takes no more. The position of the input moves only by what was written.
///
/// # Errors
/// Those of read(2) and write(2), if nothing was copied.
fn copy((input, from): Place<'_>, (output, to): Place<'_>, bytes: usize) -> Result<usize> {
    let bytes = bytes.min(MAX_COPY_BYTES);
    let mut buffer = KVVec::of_zeros(bytes.min(MAX_DATA_BYTES))?;
    let mut total = 0usize;
    let mut copy_pieces = || -> Result {
        while total < bytes && (total < UNBROKEN_BYTES || !signal_pending()) {
            buffer.truncate(bytes.saturating_sub(total));
            let got = input.read(&mut buffer, at(from, total)?)?;
            if got == 0 {
                break;
            }
            let written = output.write(buffer.get(..got).ok_or(EIO)?, at(to, total)?, 0);
            let taken = written.unwrap_or(0);
            total = total.saturating_add(taken);
            if taken < got && from < 0 {
                input.seek((taken as i64).saturating_sub_unsigned(got as u64), SEEK_CUR)?;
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
