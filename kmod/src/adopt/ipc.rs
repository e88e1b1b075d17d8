// SPDX-License-Identifier: GPL-2.0-only

//! System V semaphores and message queues that arrive with the processes. These create them, when they have their credentials.

use super::names::Findable;
use super::parse::bad;
use super::root::Root;
use crate::base::bytes::joined;
use crate::files::own::{memory_in, path_in, Object};
use crate::image::ipc::{
    first_message, room_for, IpcId, IpcKind, IpcObject, Semaphore, MAX_OBJECTS,
};
use crate::image::ipc::{CONTINUES, IS_COPY};
use crate::image::{fixed, Kind, Records};
use crate::puppet::{Puppet, Syscall, SCRATCH_BYTES};
use crate::sys::prelude::*;
use crate::sys::spare::Meter;
use crate::sys::sync::table::table;
use crate::sys::sync::work::cond_resched;
use crate::sys::task::TaskRef;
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
/// Longest wait for another arrival that creates copies, ms.
const TURN_MS: u32 = 30_000;

table! {
    /// The users for whom an arrival creates copies. Other arrivals must not find one that is not whole yet.
    copying: ()
}

/// Creates those of the images, and adds them to `names`. `tids` has a thread of each process, and `puppet_of` finds one.
///
/// # Errors
/// `EEXIST` when this node has another one with the same key or ID; `EBADMSG`; the errors of the system calls.
pub fn create_ipc(
    images: &[u8],
    root: &Root,
    names: &mut Findable,
    tids: impl Iterator<Item = u32> + Clone,
    puppet_of: impl Fn(u32) -> Option<Arc<Puppet>>,
) -> Result {
    let (mut turn, mut unfinished) = (None, None);
    // A copy that is whole stays in any case, because the processes of another image may have found it.
    let begin = |o: &IpcObject, rest: &[u8], id: IpcId| {
        finish(&mut unfinished)?;
        if o.continues != IS_COPY {
            return create(o, id, root, names, tids.clone()).map(|()| true);
        }
        let creator = TaskRef::find(root.puppet.tid).ok_or(ESRCH)?;
        if turn.is_none() {
            let holder = Arc::new((), GFP_KERNEL)?;
            turn = Some(copying::lock(creator.uid().into(), holder, TURN_MS)?);
        }
        let is_new = create_copy(o, rest, id, root, &creator)?;
        unfinished = is_new.then_some(id);
        Ok(is_new)
    };
    let filled = fill_all(images, root, begin, &puppet_of);
    let filled = filled.and_then(|()| finish(&mut unfinished));
    if let Some(copy) = unfinished {
        let _ = root.puppet.call(Object::from(copy).removal());
    }
    filled
}

/// Lets other arrivals take a copy, which is whole by now.
fn finish(copy: &mut Option<IpcId>) -> Result {
    copy.map_or(Ok(()), |(kind, id)| ipc::askers::note_older(kind, id))?;
    *copy = None;
    Ok(())
}

/// Gives each object its contents, if `begin` says that it has created that.
fn fill_all(
    images: &[u8],
    root: &Root,
    mut begin: impl FnMut(&IpcObject, &[u8], IpcId) -> Result<bool>,
    puppet_of: impl Fn(u32) -> Option<Arc<Puppet>>,
) -> Result {
    let mut records = Records::new(images);
    let mut room = 0..MAX_OBJECTS;
    let mut meter = Meter::default();
    let (mut last, mut is_new) = (None, true);
    // The limit that the current queue needs for all its messages so far. They may span several records.
    let mut needed: u64 = 0;
    while let Some((kind, body)) = records.next_record().map_err(bad)? {
        if kind != Kind::Ipc {
            continue;
        }
        let (o, rest) = fixed::<IpcObject>(body).map_err(bad)?;
        meter.count(GROWTH.saturating_mul(body.len()))?;
        let kind = IpcKind::from_u32(o.kind).ok_or(EBADMSG)?;
        if o.continues != CONTINUES {
            room.next().ok_or(EBADMSG)?;
            needed = 0;
            is_new = begin(&o, rest, (kind, o.id))?;
        } else if kind != IpcKind::Queue || last != Some((kind, o.id)) {
            return Err(EBADMSG);
        }
        last = Some((kind, o.id));
        if !is_new {
            continue;
        }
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

/// Creates an empty object that the processes use.
#[inline(never)]
fn create(
    o: &IpcObject,
    id: IpcId,
    root: &Root,
    names: &mut Findable,
    tids: impl Iterator<Item = u32>,
) -> Result {
    let object = Object::from(id);
    match object.create(&root.puppet, o.key, o.count.into()) {
        Err(e) if e == EEXIST => {
            blame(root, object);
            return Err(e);
        }
        created => created?,
    }
    names.add_object(object, false, root)?;
    // An image does not say which of its processes know the ID, so none may move on without the others.
    for thread in tids.filter_map(TaskRef::find) {
        let _ = ipc::askers::note_arrival(o.kind, o.id, &thread);
        cond_resched();
    }
    Ok(())
}

/// Creates an empty copy, unless its ID or key is taken. Most copies are leftovers, which must not hold a program up.
///
/// # Errors
/// `EEXIST` when the user has another object with its ID, or an outdated copy, which the processes could take for theirs.
#[inline(never)]
fn create_copy(
    o: &IpcObject,
    contents: &[u8],
    id: IpcId,
    root: &Root,
    creator: &TaskRef,
) -> Result<bool> {
    let (object, kind) = (Object::from(id), id.0);
    // A semget(2) or msgget(2) would make the creator a user of the rival.
    let users = ipc::Users::new([creator].into_iter())?;
    let rival = users
        .uses(kind)
        .find(|one| one.id == o.id || o.key != 0 && one.key == o.key);
    // All private objects have the key 0, and each boot gives out the same IDs. The copy of an earlier image may be out of date.
    let is_same = |one: &ipc::Use| -> Result<bool> {
        let is_older = ipc::askers::noted_since(kind, o.id).is_some();
        if one.key != o.key || one.changed != o.changed && (o.key == 0 || !is_older) {
            return Ok(false);
        }
        // One that its real user has brought back is the later of two from the same second.
        let order = o.compare(contents, &users.describe(kind, o.id)?);
        Ok(order.map_or(!is_older, |order| order.is_le()))
    };
    let created = match rival {
        Some(one) if one.id != o.id || one.is_of_user == 0 => Err(EEXIST),
        // Their next image must have a copy, too, though it no longer shows that one of them was forked by an older process.
        Some(one) if is_same(&one)? => return ipc::askers::note_older(kind, o.id).map(|()| false),
        Some(_) => {
            blame(root, object);
            return Err(EEXIST);
        }
        None => object.create(&root.puppet, o.key, o.count.into()),
    };
    if created == Err(EEXIST) {
        pr_info!(
            "process {}: the place of {object:?} is taken\n",
            creator.tgid()
        );
        return Ok(false);
    }
    created?;
    ipc::askers::forget(o.kind, o.id);
    Ok(true)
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
