// SPDX-License-Identifier: GPL-2.0-only

//! System V semaphores and message queues that arrive with the processes. These create them, when they have their credentials.

use super::names::Findable;
use super::parse::bad;
use super::root::Root;
use crate::base::bytes::joined;
use crate::files::own::{memory_in, path_in, Object};
use crate::image::ipc::{first_message, room_for, IpcKind, IpcObject, Semaphore, MAX_OBJECTS};
use crate::image::{fixed, Kind, Records};
use crate::puppet::{Puppet, Syscall, SCRATCH_BYTES};
use crate::sys::prelude::*;
use crate::sys::spare::Meter;
use crate::sys::{ipc, nr};
use kernel::str::CString;
use kernel::sync::Arc;
use zerocopy::IntoBytes;

const NO_WAIT: i16 = 0o4000;
const UNDO: i16 = 0x1000;
/// Number of messages for which the system calls are in one order.
const CALLS: usize = 256;
/// A semaphore or a short message takes about so many times more in the kernel than in an image.
const GROWTH: usize = 8;

/// Creates those of the images, and adds them to `names`. `puppet_of` finds a thread of a process.
///
/// # Errors
/// `EEXIST` when this node has another one with the same key or ID; `EBADMSG`; the errors of the system calls.
pub fn create_ipc(
    images: &[u8],
    root: &Root,
    names: &mut Findable,
    puppet_of: impl Fn(u32) -> Option<Arc<Puppet>>,
) -> Result {
    let mut records = Records::new(images);
    let mut room = 0..MAX_OBJECTS;
    let mut meter = Meter::default();
    let mut last = None;
    // The limit that the current queue needs for all its messages so far. They may span several records.
    let mut needed: u64 = 0;
    while let Some((kind, body)) = records.next_record().map_err(bad)? {
        if kind != Kind::Ipc {
            continue;
        }
        let (o, rest) = fixed::<IpcObject>(body).map_err(bad)?;
        meter.count(GROWTH.saturating_mul(body.len()))?;
        let kind = IpcKind::from_u32(o.kind).ok_or(EBADMSG)?;
        let object = Object::from((kind, o.id));
        if o.continues == 0 {
            room.next().ok_or(EBADMSG)?;
            needed = 0;
            object
                .create(&root.puppet, o.key, o.count.into())
                .inspect_err(|e| {
                    if *e == EEXIST {
                        blame(root, object);
                    }
                })?;
            names.add_object(object, false, root)?;
            // Any program of a convoy may know the ID, so none may move on without the others.
            for &pid in root.expected.companions.iter() {
                note_asker(&*puppet_of(pid).ok_or(EBADMSG)?, o.kind, o.id)?;
            }
        } else if kind != IpcKind::Queue || last != Some((kind, o.id)) {
            return Err(EBADMSG);
        }
        last = Some((kind, o.id));
        let mut values = KVVec::new();
        match kind {
            IpcKind::Set => {
                let [now, adjustments] = o.semaphores(rest).map_err(bad)?;
                values.extend_from_slice(now, GFP_KERNEL)?;
                for one in adjustments {
                    adjust(&*puppet_of(one.pid).ok_or(EBADMSG)?, o.id, one)?;
                }
            }
            IpcKind::Queue => {
                needed = needed.saturating_add(room_for(rest).map_err(bad)?);
                // While the queue is refilled, make it writable and large enough. Its own mode and limit are restored below.
                let roomy = IpcObject {
                    mode: 0o600,
                    room: o.room.max(needed),
                    ..o
                };
                root.puppet.ask(move || ipc::restore(&roomy, &[]))?;
                send(&root.puppet, o.id, rest)?;
            }
        }
        root.puppet.ask(move || ipc::restore(&o, &values))?;
    }
    Ok(())
}

/// Has the puppet's process count as a user of an object.
#[inline(never)]
fn note_asker(puppet: &Puppet, kind: u32, id: u32) -> Result {
    puppet
        .ask(move || Ok(ipc::askers::note_caller(kind, id)))
        .map(drop)
}

/// Tells the user which file of this kind and state could not be created.
#[inline(never)]
pub(super) fn blame_file(root: &Root, kind: u32, state: &[u8], e: Error) {
    match memory_in(kind, state).filter(|_| e == EEXIST) {
        Some(object) => blame(root, object),
        None => root.progress.blame(path_in(kind, state)),
    }
}

/// Tells the user which ID is taken here.
fn blame(root: &Root, object: Object) {
    let (what, id) = match object {
        Object::Segment(id) => ("shared memory", id),
        Object::Set(id) => ("semaphores", id),
        Object::Queue(id) => ("a message queue", id),
    };
    if let Ok(text) = CString::try_from_fmt(fmt!("{what} with the key or the ID of {id}")) {
        root.progress.blame(text.to_bytes());
    }
}

/// Has the end of the puppet's process adjust a semaphore, whose value is 0 before and after this.
fn adjust(puppet: &Puppet, id: u32, by: &Semaphore) -> Result {
    let (index, amount) = (by.index as i16, by.value.unsigned_abs());
    // The kernel notes the opposite of an operation with `SEM_UNDO`.
    let [up, down] = if by.value < 0 { [UNDO, 0] } else { [0, UNDO] };
    // An adjustment can be -32768, but no semaphore can be raised by that much at once.
    let operations = [amount / 2, amount.div_ceil(2)].map(|half| {
        [
            [index, half as i16, up | NO_WAIT],
            [index, (half as i16).wrapping_neg(), down | NO_WAIT],
        ]
    });
    let s = puppet.scratch();
    let call = Syscall::new(nr::SEMOP, &[id.into(), s, 4]);
    puppet
        .call(call.with(s, joined(&[operations.as_bytes()])?))
        .map(drop)
}

/// Has the puppet send the messages of a record to a queue. The kernel refuses those that are larger than this node allows.
fn send(puppet: &Puppet, id: u32, messages: &[u8]) -> Result {
    const READ_WRITE: u64 = 3;
    const PRIVATE_ANONYMOUS: u64 = 0x22;
    let bytes = messages.len() as u64;
    if bytes <= SCRATCH_BYTES {
        return send_from(puppet, puppet.scratch(), id, messages);
    }
    let args = [0, bytes, READ_WRITE, PRIVATE_ANONYMOUS, u64::MAX, 0];
    let at = puppet.call(Syscall::new(nr::MMAP, &args))?;
    let sent = send_from(puppet, at, id, messages);
    puppet.call(Syscall::new(nr::MUNMAP, &[at, bytes]))?;
    sent
}

/// The same, with room for a message at the address `at`.
fn send_from(puppet: &Puppet, at: u64, id: u32, mut messages: &[u8]) -> Result {
    while !messages.is_empty() {
        let mut calls = KVec::new();
        while !messages.is_empty() && calls.len() < CALLS {
            let (message, rest) = first_message(messages).map_err(bad)?;
            messages = rest;
            let bytes = fixed::<i64>(message).map_err(bad)?.1.len() as u64;
            let call = Syscall::new(nr::MSGSND, &[id.into(), at, bytes, NO_WAIT as u64]);
            calls.push(call.with(at, joined(&[message])?), GFP_KERNEL)?;
        }
        puppet.calls(calls)?;
    }
    Ok(())
}
