// SPDX-License-Identifier: GPL-2.0-only

//! System calls that had done a part of their work when the module stopped their thread.
//!
//! The kernel ends such a call as after a signal, and the program would get a short count that nothing explains. So the thread
//! does the rest as task work, before it returns to user mode, and adds that to the result. Its registers always show the call
//! with the count so far. So a real signal ends the call as usual, and another move finds all that it needs there.
//!
//! While the number of the call has the bit [`UNFINISHED_CALL`], the thread has exactly one such job.

use crate::files::forward::guest::Proxy;
use crate::files::forward::splice;
use crate::files::forward::typed::{Typed, PIECE_BYTES};
use crate::image::{CONTROL_ROOM, UNFINISHED_CALL};
use crate::linux::{MSG_FASTOPEN, MSG_PEEK};
use crate::sys::fs::file::{user_read, Held};
use crate::sys::mm::caller::Caller;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::sync::wait::{has_work, signal_pending};
use crate::sys::task::transfer::{Buffers, Channel, Descriptor, FileAt, Returning};
use crate::sys::task::{self, TaskRef, When};
use kernel::sync::atomic::{Atomic, Relaxed};
use kernel::sync::Arc;
use zerocopy::IntoBytes;

/// No call transfers more: `MAX_RW_COUNT`.
const MAX_BYTES: u64 = 0x7fff_f000;
/// sendmmsg(2) sends no more: `UIO_MAXIOV`.
const MAX_MESSAGES: u64 = 1024;
/// Size of a `struct mmsghdr`, and the offset of its `msg_len`.
const MESSAGE_BYTES: u64 = 64;
const LENGTH_AT: u64 = 56;
/// `/dev/zero`, `/dev/full`, `/dev/random` and `/dev/urandom`, which fill each buffer completely.
const ENDLESS: [u32; 4] = [0x105, 0x107, 0x108, 0x109];
const S_IFMT: u32 = 0o170_000;
const S_IFIFO: u32 = 0o10_000;
const S_IFCHR: u32 = 0o20_000;
const S_IFREG: u32 = 0o100_000;
const O_NONBLOCK: u32 = 0o4000;
const RWF_NOWAIT: u64 = 8;
const RWF_NOSIGNAL: u64 = 0x100;
const NS: u64 = 1_000_000_000;
const SOCK_STREAM: u32 = 1;
const AF_UNIX: u32 = 1;
const SPLICE_F_NONBLOCK: u64 = 2;
const ROOM_SHIFT: u32 = CONTROL_ROOM.trailing_zeros();
const MSG_OOB: u32 = 1;
const MSG_CTRUNC: u64 = 8;
const MSG_DONTWAIT: u32 = 0x40;
const MSG_WAITALL: u32 = 0x100;
const MSG_ERRQUEUE: u32 = 0x2000;
const MSG_NOSIGNAL: u32 = 0x4000;
const MSG_WAITFORONE: u32 = 0x1_0000;

/// What a call has to do next.
enum Rest {
    /// Transfer the buffers from the byte `done` to `end`. With `length_at`, the count is stored there, and is not the result.
    Bytes {
        channel: Channel,
        buffers: Buffers,
        done: u64,
        end: u64,
        length_at: Option<u64>,
    },
    /// Transfer the `struct mmsghdr` at this address.
    Message(Channel, u64),
    /// Copy so many bytes from one file to another.
    Files(FileAt, FileAt, u64),
    /// Splice up to so many bytes, as long as the pipe has some.
    Splice(u64),
    /// Splice from a unix socket or a device into a pipe, until the call has at most `end` bytes.
    Piped { from: u32, to: u32, end: u64 },
    /// Read on if the device is a terminal that waits for more. Its home may have to be asked, which a stop does not wait for.
    Typed(Channel, Buffers),
    /// Put so many random bytes at this address.
    Random(u64, u64),
}

/// The module is about to interrupt this thread. If it is in recvmsg(2), the kernel will overwrite `msg_controllen`.
pub fn prepare(thread: &TaskRef) {
    let Some(seen @ (header, room)) = thread.control_room() else {
        return;
    };
    let Ok(is_confirmed) = Arc::new(Atomic::new(false), GFP_KERNEL) else {
        return;
    };
    let confirmed = is_confirmed.clone();
    let job = move || {
        let Ok(me) = Caller::new() else {
            return;
        };
        let is_that = |c: Returning| c.number == nr::RECVMSG && c.arguments[1] == header;
        if is_confirmed.load(Relaxed) && me.returning().is_some_and(is_that) {
            note_with(&me, room.min(CONTROL_ROOM >> ROOM_SHIFT));
        }
    };
    // The job runs before the thread makes another call. So what is seen until then belongs to this one.
    if thread.work(When::OnReturn, job).is_ok() {
        confirmed.store(thread.control_room() == Some(seen), Relaxed);
    }
}

/// The module has interrupted the caller. If that has cut a system call short, it continues when the caller does.
pub fn note(me: &Caller) {
    note_with(me, 0);
}

fn note_with(me: &Caller, control_room: u64) {
    let Some(mut call) = me.returning().filter(|c| c.number & UNFINISHED_CALL == 0) else {
        return;
    };
    call.control_room = control_room;
    if call.number == nr::RECVMMSG {
        me.clear_socket_interrupt(call.arguments[0] as u32);
    }
    if rest_of(me, &call).is_some() {
        queue(me, call, false);
    }
}

/// The caller has got the registers of an image. If they have an unfinished call, it continues.
pub fn take_over() {
    if let Some((me, call)) = unfinished() {
        queue(&me, call, false);
    }
}

fn unfinished() -> Option<(Caller, Returning)> {
    let me = Caller::new().ok()?;
    let mut call = me.returning().filter(|c| c.number & UNFINISHED_CALL != 0)?;
    call.control_room = (call.number & CONTROL_ROOM) >> ROOM_SHIFT;
    call.number &= !(UNFINISHED_CALL | CONTROL_ROOM);
    Some((me, call))
}

/// Without memory for the job, the call returns its count so far.
fn queue(me: &Caller, mut call: Returning, may_wait: bool) {
    let thread = TaskRef::find(task::tid()).ok_or(ESRCH);
    let queued = thread.and_then(|t| t.work(When::OnReturn, move || go_on(may_wait)));
    if queued.is_ok() {
        call.number |= UNFINISHED_CALL | call.control_room << ROOM_SHIFT;
    }
    me.set_returning(&call);
}

fn go_on(may_wait: bool) {
    // The thread may be a deputy by now, or may be ending.
    let Some((me, mut call)) = unfinished() else {
        return;
    };
    if me.has_signal() {
        return me.set_returning(&call);
    }
    // Task work runs in batches, the newest job first. Only the oldest one of a batch can wait without holding up others.
    if !may_wait || has_work() {
        me.clear_interrupt();
        return queue(&me, call, !has_work());
    }
    while let Some(rest) = rest_of(&me, &call) {
        let has_more = carry_out(&me, rest, &mut call);
        if signal_pending() {
            return queue(&me, call, false);
        }
        if has_more != Ok(true) {
            break;
        }
    }
    me.set_returning(&call);
}

/// Returns whether the call goes on after this. If it fails, its result is the count so far, as in the kernel.
fn carry_out(me: &Caller, rest: Rest, call: &mut Returning) -> Result<bool> {
    let store = |at: u64, length: u64| task::user_write(at, &(length as u32).to_ne_bytes());
    match rest {
        Rest::Bytes {
            channel,
            buffers,
            done,
            end,
            length_at,
        } => {
            let done = done.saturating_add(me.transfer(channel, &buffers, done, end)?);
            match length_at {
                Some(at) => store(at, done)?,
                None => call.result = call.result.max(done),
            }
            let file = me.descriptor(channel.fd);
            if done == end
                && !channel.is_write
                && file.socket_type != 0
                && !has_ended(&file, &buffers)
            {
                take_what_is_there(me, channel, &buffers, call)?;
            }
            Ok(done == end)
        }
        Rest::Message(channel, at) => {
            let (since_ns, timeout) = (task::now_ns(), call.arguments[4]);
            store(
                at.wrapping_add(LENGTH_AT),
                me.transfer_message(channel, at)?,
            )?;
            call.add(1);
            if !channel.is_write && timeout != 0 {
                let left =
                    timeout_at(timeout)?.saturating_sub(task::now_ns().saturating_sub(since_ns));
                task::user_write(timeout, [left / NS, left % NS].as_bytes())?;
            }
            Ok(true)
        }
        Rest::Files(from, to, bytes) => {
            call.add(me.transfer_files(from, to, bytes, call.number != nr::SENDFILE)?);
            Ok(false)
        }
        Rest::Splice(bytes) => {
            let [from, _, to, to_at, _, flags] = call.arguments;
            let flags = flags | SPLICE_F_NONBLOCK;
            let pipe = Held::of_caller(from as u32).ok_or(EBADF)?;
            let done = match pipe.forwarded::<Proxy>() {
                Some(_) => splice::call(nr::SPLICE, [from, 0, to, to_at, bytes, flags])? as u64,
                None => me.transfer_pipe(from as u32, (to as u32, to_at), bytes, flags as u32)?,
            };
            call.add(done);
            Ok(done != 0)
        }
        Rest::Piped { from, to, end } => fill_pipe(me, from, to, end, call).map(|()| false),
        Rest::Typed(from, to) => {
            let read = |done, end| me.transfer(from, &to, done, end);
            read_typed(from.fd, me.bytes_of(&to)?, call, read).map(|()| false)
        }
        Rest::Random(at, bytes) => {
            call.add(me.transfer_random(at, bytes)?);
            Ok(true)
        }
    }
}

/// Reads until the call has its `VMIN` bytes, and once more for those that have come with them.
fn read_typed(
    fd: u32,
    room: u64,
    call: &mut Returning,
    read: impl Fn(u64, u64) -> Result<u64>,
) -> Result {
    let terminal = Typed::of(fd)?;
    let mut goes_on = terminal.waits_after(call.result);
    while goes_on && call.result < room {
        let done = call.result;
        let end = done.saturating_add(terminal.next_bytes(done)?);
        call.add(read(done, end.min(room))?);
        goes_on = call.result > done && terminal.waits_after(done);
    }
    Ok(())
}

/// Splices as much as one read of the input would have got.
fn fill_pipe(me: &Caller, from: u32, to: u32, end: u64, call: &mut Returning) -> Result {
    let input = me.descriptor(from);
    let pour = |done: u64, end: u64, waits| match end.saturating_sub(done) {
        0 => Ok(0),
        bytes => splice::go_on(from, to, bytes, waits),
    };
    if input.socket_type == 0 && !ENDLESS.contains(&input.device) {
        return read_typed(from, end, call, |done, end| pour(done, end, true));
    }
    call.add(pour(call.result, end.min(input.least.into()), true)?);
    call.add(pour(call.result, end, false)?);
    Ok(())
}

/// What is left of a call that splices up to `end` bytes into a pipe. TCP takes what is there, and never waits for more.
fn rest_for_pipe(me: &Caller, [from, to, end, flags]: [u64; 4], done: u64) -> Option<Rest> {
    let (from, to, end) = (from as u32, to as u32, end.min(MAX_BYTES));
    let (input, pipe) = (me.descriptor(from), me.descriptor(to));
    let wanted = match (input.socket_family, input.socket_type) {
        (AF_UNIX, SOCK_STREAM) if blocks(&pipe, 0) && flags & SPLICE_F_NONBLOCK == 0 => {
            input.least.into()
        }
        _ if input.mode & S_IFMT != S_IFCHR => 0,
        _ if ENDLESS.contains(&input.device) => end,
        _ => PIECE_BYTES,
    };
    let goes_on = pipe.mode & S_IFMT == S_IFIFO && blocks(&input, 0) && done < wanted.min(end);
    goes_on.then_some(Rest::Piped { from, to, end })
}

/// Whether a recvmsg(2) has ended by itself. A unix socket gives control messages only then.
fn has_ended(socket: &Descriptor, to: &Buffers) -> bool {
    socket.socket_family == AF_UNIX
        && to.header != 0
        && Header::at(to.header).is_none_or(|h| h.got_control)
}

/// A read of a socket that has its `SO_RCVLOWAT` bytes also gets those that have come with them.
fn take_what_is_there(
    me: &Caller,
    mut from: Channel,
    to: &Buffers,
    call: &mut Returning,
) -> Result {
    if call.result < me.bytes_of(to)? {
        from.flags |= MSG_DONTWAIT;
        let done = if from.flags & MSG_PEEK == 0 {
            call.result
        } else {
            0
        };
        call.result = call
            .result
            .max(done.saturating_add(me.transfer(from, to, done, MAX_BYTES)?));
    }
    Ok(())
}

/// What is left of a call that returns early only after a signal, an error or a timeout. Those on regular files never do.
fn rest_of(me: &Caller, call: &Returning) -> Option<Rest> {
    let (a, done) = (call.arguments, call.result);
    if !(1..MAX_BYTES).contains(&done) {
        return None;
    }
    let left = |all: u64| all.min(MAX_BYTES).checked_sub(done).filter(|n| *n != 0);
    let fd = a[0] as u32;
    let channel = |is_write, flags: u64| Channel {
        fd,
        is_write,
        flags: flags as u32,
    };
    let plain = |is_vector| Buffers {
        at: a[1],
        count: a[2],
        is_vector,
        ..Buffers::default()
    };
    let (channel, buffers) = match call.number {
        nr::WRITE => (channel(true, 0), plain(false)),
        nr::PREADV2 | nr::PWRITEV2 if a[5] & RWF_NOWAIT != 0 => return None,
        nr::PWRITEV2 if a[5] & RWF_NOSIGNAL != 0 => {
            (channel(true, MSG_NOSIGNAL.into()), plain(true))
        }
        nr::WRITEV | nr::PWRITEV2 => (channel(true, 0), plain(true)),
        nr::READ | nr::PREAD64 => (channel(false, 0), plain(false)),
        nr::READV | nr::PREADV | nr::PREADV2 => (channel(false, 0), plain(true)),
        nr::SENDTO => (channel(true, a[3]), plain(false)),
        nr::RECVFROM => (channel(false, a[3]), plain(false)),
        nr::SENDMSG => (channel(true, a[2]), Header::at(a[1])?.buffers),
        nr::RECVMSG => {
            // Control messages would be lost if the room for them is not known.
            let mut header =
                Header::at(a[1]).filter(|h| !h.has_control || call.control_room != 0)?;
            header.buffers.control_room = call.control_room;
            (channel(false, a[2]), header.buffers)
        }
        nr::SENDMMSG => return rest_of_messages(me, channel(true, a[3]), call),
        nr::RECVMMSG if a[4] == 0 || timeout_at(a[4]).ok()? != 0 => {
            return rest_of_messages(me, channel(false, a[3]), call)
        }
        nr::SENDFILE if takes_all(&me.descriptor(fd)) => {
            return Some(Rest::Files((a[1] as u32, a[2]), (fd, 0), left(a[3])?))
        }
        nr::SPLICE if takes_all(&me.descriptor(a[2] as u32)) => {
            return left(a[4]).map(Rest::Splice)
        }
        nr::SENDFILE => return rest_for_pipe(me, [a[1], a[0], a[3], 0], done),
        nr::SPLICE => return rest_for_pipe(me, [a[0], a[2], a[4], a[5]], done),
        nr::COPY_FILE_RANGE => {
            return Some(Rest::Files((fd, a[1]), (a[2] as u32, a[3]), left(a[4])?))
        }
        nr::GETRANDOM => return Some(Rest::Random(a[0].checked_add(done)?, left(a[1])?)),
        _ => return None,
    };
    rest_of_bytes(me, channel, buffers, done, None)
}

/// What is left of the timeout of recvmmsg(2), ns. The kernel stores it there, and looks at it only after each message.
fn timeout_at(address: u64) -> Result<u64> {
    let mut time = [0u64; 2];
    user_read(time.as_mut_bytes(), address)?;
    Ok(time[0].saturating_mul(NS).saturating_add(time[1]))
}

/// Whether sendfile(2) and splice(2) wait until this file has taken all. A pipe takes only what it has room for.
fn takes_all(file: &Descriptor) -> bool {
    let kind = file.mode & S_IFMT;
    kind == S_IFREG || kind != S_IFIFO && blocks(file, 0)
}

fn blocks(file: &Descriptor, flags: u32) -> bool {
    file.flags & O_NONBLOCK == 0 && flags & (MSG_DONTWAIT | MSG_WAITFORONE) == 0
}

fn rest_of_bytes(
    me: &Caller,
    mut channel: Channel,
    buffers: Buffers,
    mut done: u64,
    length_at: Option<u64>,
) -> Option<Rest> {
    let file = me.descriptor(channel.fd);
    let wants_all = match file.mode & S_IFMT {
        S_IFCHR => channel.is_write || ENDLESS.contains(&file.device),
        S_IFIFO => channel.is_write,
        _ if file.socket_type != SOCK_STREAM => false,
        _ => channel.is_write || channel.flags & MSG_WAITALL != 0,
    };
    let is_typed = !wants_all && file.mode & S_IFMT == S_IFCHR;
    let wanted = match file.socket_type {
        _ if wants_all => MAX_BYTES,
        _ if is_typed => PIECE_BYTES,
        SOCK_STREAM => file.least.into(),
        _ => 0,
    };
    let end = wanted.min(me.bytes_of(&buffers).ok()?);
    if !blocks(&file, channel.flags) || done >= end {
        return None;
    }
    if is_typed {
        return Some(Rest::Typed(channel, buffers));
    }
    if !channel.is_write
        && (channel.flags & (MSG_OOB | MSG_ERRQUEUE) != 0 || has_ended(&file, &buffers))
    {
        return None;
    }
    if channel.is_write && file.socket_type != 0 {
        // It is connected, and has sent something.
        channel.flags = (channel.flags & !MSG_FASTOPEN) | MSG_NOSIGNAL;
    } else if channel.flags & MSG_PEEK != 0 {
        done = 0;
    }
    Some(Rest::Bytes {
        channel,
        buffers,
        done,
        end,
        length_at,
    })
}

fn rest_of_messages(me: &Caller, channel: Channel, call: &Returning) -> Option<Rest> {
    let [_, first, count, ..] = call.arguments;
    let mut count = u64::from(count as u32);
    let next = first.checked_add(call.result.checked_mul(MESSAGE_BYTES)?)?;
    if channel.is_write {
        count = count.min(MAX_MESSAGES);
        // A message counts as soon as a part of it is sent.
        let last = next.checked_sub(MESSAGE_BYTES)?;
        let (buffers, at) = (Header::at(last)?.buffers, last.checked_add(LENGTH_AT)?);
        let mut sent = 0u32;
        user_read(sent.as_mut_bytes(), at).ok()?;
        if let Some(rest) = rest_of_bytes(me, channel, buffers, sent.into(), Some(at)) {
            return Some(rest);
        }
    }
    let has_more = call.result < count && blocks(&me.descriptor(channel.fd), channel.flags);
    has_more.then_some(Rest::Message(channel, next))
}

/// What matters of a `struct msghdr`.
struct Header {
    buffers: Buffers,
    has_control: bool,
    /// After recvmsg(2): whether there were control messages.
    got_control: bool,
}

impl Header {
    fn at(address: u64) -> Option<Self> {
        let mut words = [0u64; 7];
        user_read(words.as_mut_bytes(), address).ok()?;
        let [_, _, at, count, control, control_bytes, flags] = words;
        Some(Self {
            buffers: Buffers {
                at,
                count,
                is_vector: true,
                header: address,
                control_room: 0,
            },
            has_control: control != 0,
            got_control: control_bytes != 0 || flags & MSG_CTRUNC != 0,
        })
    }
}
