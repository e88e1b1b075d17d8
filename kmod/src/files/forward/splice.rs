// SPDX-License-Identifier: GPL-2.0-only

//! splice(2), tee(2) and vmsplice(2) with a pipe of another node. The kernel knows only its own pipes, so the bytes are copied.
//!
//! No byte leaves the input that the output does not take. If the output is a pipe, no more is read than it has room for.
//! Otherwise the input is one, and its bytes are taken out after they were written.

use super::fcntl::share_flags;
use super::guest::Proxy;
use super::property;
use crate::linux::{POLLIN, POLLOUT, SIGPIPE};
use crate::proto::file::{can, flag, FileKind, Op, Property, MAX_DATA_BYTES, MAX_PATH_BYTES};
use crate::sys::fs::file::{self, Facts, Held};
use crate::sys::net::message::Returned;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::sync::wait::fatal_signal_pending;
use crate::sys::task;
use zerocopy::IntoBytes;

const TEE: u64 = 276;
const VMSPLICE: u64 = 278;
const SPLICE_F_NONBLOCK: u32 = 2;
const SPLICE_F_ALL: u32 = 15;
const UIO_MAXIOV: u64 = 1024;
/// How long a caller with a signal waits before it looks again for room that another writer has taken, ms.
const AGAIN_MS: u32 = 10;

/// The input or the output of a call.
struct End {
    file: Held,
    facts: Facts,
}

impl End {
    fn of(fd: u64) -> Result<Self> {
        let file = Held::of_caller(fd as u32).ok_or(EBADF)?;
        if let Some(proxy) = file.forwarded::<Proxy>().filter(|p| p.is_shared()) {
            share_flags(&proxy, &file, 0)?;
        }
        let (facts, _) = file.look(None, &mut KVec::of_zeros(MAX_PATH_BYTES + 1)?)?;
        Ok(Self { file, facts })
    }

    fn is_pipe(&self) -> bool {
        FileKind::Fifo.admits(self.facts.mode)
    }

    fn can(&self, what: u32) -> bool {
        self.facts.can & what != 0
    }

    fn is_same_pipe(&self, other: &Self) -> Result<bool> {
        let home = |end: &Self| end.file.forwarded::<Proxy>().map(|p| p.home);
        let inode = |end: &Self| {
            end.file
                .getattr()
                .map(|a| (a.dev_major, a.dev_minor, a.ino))
        };
        Ok(home(self) == home(other) && inode(self)? == inode(other)?)
    }

    /// Asks a pipe of any node until it is ready.
    fn ask(&self, which: Property, events: u32, to: &mut [u8], waits: bool) -> Result<usize> {
        loop {
            let got = match self.file.forwarded::<Proxy>() {
                Some(proxy) => property::get(&proxy, which, to),
                None => self.file.property(which, b"", to),
            };
            match got {
                Err(e) if e == EAGAIN && waits => self.file.wait_for(events)?,
                got => return got,
            }
        }
    }

    /// Fills `data` with the first bytes of the pipe, which stay there.
    fn peek(&self, data: &mut KVVec<u8>, waits: bool) -> Result {
        let bytes = self.ask(Property::Content, POLLIN, data, waits)?;
        data.truncate(bytes);
        Ok(())
    }

    fn room(&self, waits: bool) -> Result<usize> {
        let room = self.ask(Property::Room, POLLOUT, &mut [], waits);
        if room == Err(EPIPE) {
            file::raise(SIGPIPE);
        }
        room
    }

    /// Takes these bytes out of the pipe. Fails with `EIO` if another reader was faster.
    fn take(&self, data: &[u8]) -> Result<usize> {
        let mut taken = KVVec::of_zeros(data.len())?;
        let is_taken = data.is_empty()
            || self.ask(Property::Take, POLLIN, &mut taken, false) == Ok(data.len());
        (is_taken && *taken == *data)
            .then_some(data.len())
            .ok_or(EIO)
    }

    /// Reads once from a file that is no pipe, and puts that into one with room for `bytes`.
    fn pour(&self, pos: i64, to: &Self, bytes: usize, waits: bool) -> Result<usize> {
        let mut room = Returned::new(bytes, 0)?;
        let got = match self.file.as_socket() {
            // Of all inputs, only a unix socket heeds SPLICE_F_NONBLOCK.
            Some(s) if s.is_unix() && !waits => s.receive(&mut room, None, 0)?,
            _ => self.file.read(&mut room.data, pos)?,
        };
        to.put(room.data.get(..got).ok_or(EIO)?)
    }

    /// Writes bytes that have left their input. So it waits if another writer has taken the room.
    fn put(&self, data: &[u8]) -> Result<usize> {
        let mut done = 0usize;
        while let Some(rest @ [_, ..]) = data.get(done..) {
            match self.file.write(rest, Op::CURRENT, 0) {
                Err(e) if (e == EAGAIN || e == ERESTARTSYS) && !fatal_signal_pending() => {
                    if self.file.wait_for(POLLOUT).is_err() {
                        task::sleep_ms(AGAIN_MS);
                    }
                }
                written => done = done.saturating_add(written?),
            }
        }
        Ok(done)
    }
}

/// Continues a splice from a socket or a device into a pipe of any node, with one read of at most `bytes`. Never waits for room.
///
/// # Errors
/// Those of splice(2).
pub fn go_on(from: u32, to: u32, bytes: u64, waits: bool) -> Result<u64> {
    let (input, output) = (End::of(from.into())?, End::of(to.into())?);
    // The descriptors may lead to other files by now.
    if !input.can(can::READ) || !output.can(can::WRITE) || !input.file.splices(false) {
        return Err(EBADF);
    }
    let room = output.ask(Property::Room, POLLOUT, &mut [], false)?;
    Ok(input.pour(Op::CURRENT, &output, room.min(bytes as usize), waits)? as u64)
}

/// Carries out one of the three system calls, or sendfile(2) into a pipe.
///
/// # Errors
/// Those of that call.
pub fn call(number: u64, a: [u64; 6]) -> Result<usize> {
    let a = match number {
        nr::SENDFILE => [a[1], a[2], a[0], 0, a[3], 0],
        _ => a,
    };
    let (bytes, flags) = match number {
        TEE | VMSPLICE => (a[2], a[3] as u32),
        _ => (a[4], a[5] as u32),
    };
    if flags & !SPLICE_F_ALL != 0 {
        return Err(EINVAL);
    }
    if bytes == 0 {
        return Ok(0);
    }
    let (input, waits) = (End::of(a[0])?, flags & SPLICE_F_NONBLOCK == 0);
    let (output, from, to) = match number {
        VMSPLICE => return with_memory(&input, a[1], a[2], waits),
        TEE => (End::of(a[1])?, 0, 0),
        _ => (End::of(a[2])?, a[1], a[3]),
    };
    if input.is_pipe() && from != 0 || output.is_pipe() && to != 0 {
        return Err(ESPIPE);
    }
    if !input.can(can::READ) || !output.can(can::WRITE) {
        return Err(EBADF);
    }
    let blocks = |end: &End| !end.is_pipe() || end.facts.flags & flag::NONBLOCK == 0;
    let waits = waits && blocks(&input) && blocks(&output);
    let mut data = KVVec::of_zeros(MAX_DATA_BYTES.min(bytes as usize))?;
    match (input.is_pipe(), output.is_pipe()) {
        (true, true) if !input.is_same_pipe(&output)? => {
            input.ask(Property::Content, POLLIN, &mut [0], waits)?;
            data.truncate(output.room(waits)?);
            if number != TEE {
                let got = input.ask(Property::Take, POLLIN, &mut data, waits)?;
                return output.put(data.get(..got).ok_or(EIO)?);
            }
            input.peek(&mut data, waits)?;
            output.file.write(&data, Op::CURRENT, 0)
        }
        _ if number == TEE => Err(EINVAL),
        (true, false) if output.file.splices(true) && output.facts.flags & flag::APPEND == 0 => {
            with_offset(to, output.can(can::PWRITE), |pos| {
                input.peek(&mut data, waits)?;
                if !data.is_empty() {
                    let written = output.file.write(&data, pos, 0)?;
                    data.truncate(written);
                }
                input.take(&data)
            })
        }
        (false, true) if input.file.splices(false) => {
            with_offset(from, input.can(can::PREAD), |pos| {
                input.pour(pos, &output, data.len().min(output.room(waits)?), waits)
            })
        }
        _ => Err(EINVAL),
    }
}

/// Calls `copy` with the offset at an address of the caller, and advances it. Without an address, the file's position counts.
fn with_offset(
    at: u64,
    is_allowed: bool,
    copy: impl FnOnce(i64) -> Result<usize>,
) -> Result<usize> {
    if at == 0 {
        return copy(Op::CURRENT);
    }
    let mut offset = 0i64;
    file::user_read(offset.as_mut_bytes(), at)?;
    if !is_allowed || offset < 0 {
        return Err(EINVAL);
    }
    let bytes = copy(offset)?;
    task::user_write(at, offset.wrapping_add(bytes as i64).as_bytes())?;
    Ok(bytes)
}

/// vmsplice(2) with `count` of `struct iovec` at `at`.
#[inline(never)]
fn with_memory(pipe: &End, at: u64, count: u64, waits: bool) -> Result<usize> {
    if count > UIO_MAXIOV {
        return Err(EINVAL);
    }
    let mut parts = KVVec::from_elem([0u64; 2], count as usize, GFP_KERNEL)?;
    file::user_read(parts.as_mut_slice().as_mut_bytes(), at)?;
    if parts.iter().any(|part| (part[1] as i64) < 0) {
        return Err(EINVAL);
    }
    let mut total = 0usize;
    for &[address, bytes] in parts.iter().filter(|part| part[1] != 0) {
        let waits = waits && total == 0;
        let copy = || {
            let mut data = KVVec::of_zeros(MAX_DATA_BYTES.min(bytes as usize))?;
            if pipe.can(can::WRITE) {
                data.truncate(pipe.room(waits)?);
                file::user_read(&mut data, address)?;
                return pipe.file.write(&data, Op::CURRENT, 0);
            }
            pipe.peek(&mut data, waits)?;
            task::user_write(address, &data)?;
            pipe.take(&data)
        };
        match copy() {
            Ok(done) if done as u64 == bytes => total = total.saturating_add(done),
            Err(e) if total == 0 => return Err(e),
            done => return Ok(total.saturating_add(done.unwrap_or(0))),
        }
    }
    Ok(total)
}
