// SPDX-License-Identifier: GPL-2.0-only

//! System V semaphores and message queues that arrive with the processes. These create them, when they have their credentials.

use super::calls::bytes_of;
use super::names::Findable;
use super::parse::bad;
use super::root::Root;
use crate::files::own::Object;
use crate::image::ipc::{first_message, IpcKind, IpcObject, Semaphore, MAX_OBJECTS};
use crate::image::{fixed, Kind, Records};
use crate::puppet::{Puppet, Syscall};
use crate::sys::prelude::*;
use crate::sys::{ipc, nr};
use kernel::str::CString;
use kernel::sync::Arc;
use zerocopy::IntoBytes;

const NO_WAIT: i16 = 0o4000;
const UNDO: i16 = 0x1000;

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
    while let Some((kind, body)) = records.next_record().map_err(bad)? {
        if kind != Kind::Ipc {
            continue;
        }
        room.next().ok_or(EBADMSG)?;
        let (o, rest) = fixed::<IpcObject>(body).map_err(bad)?;
        let kind = IpcKind::from_u32(o.kind).ok_or(EBADMSG)?;
        let object = Object::from((kind, o.id));
        object
            .create(&root.puppet, o.key, o.count.into())
            .inspect_err(|e| {
                if *e == EEXIST {
                    blame(root, kind, o.id);
                }
            })?;
        names.add_object(object, false, root)?;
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
                // It may have more room than a new one. Its own mode may forbid what is needed here.
                let roomy = IpcObject { mode: 0o600, ..o };
                root.puppet.ask(move || ipc::restore(&roomy, &[]))?;
                send(&root.puppet, o.id, rest)?;
            }
        }
        root.puppet.ask(move || ipc::restore(&o, &values))?;
    }
    Ok(())
}

/// Tells the user which ID is taken here.
fn blame(root: &Root, kind: IpcKind, id: u32) {
    let what = match kind {
        IpcKind::Set => "semaphores",
        IpcKind::Queue => "a message queue",
    };
    if let Ok(text) = CString::try_from_fmt(fmt!("{what} with the key or the ID of {id}")) {
        root.progress.blame(text.to_bytes());
    }
}

/// Has the end of the puppet's process adjust a semaphore, whose value is 0 before and after this.
fn adjust(puppet: &Puppet, id: u32, by: &Semaphore) -> Result {
    let (index, amount) = (by.index as i16, by.value.unsigned_abs() as i16);
    // The kernel notes the opposite of an operation with `SEM_UNDO`.
    let [up, down] = if by.value < 0 { [UNDO, 0] } else { [0, UNDO] };
    let operations = [
        [index, amount, up | NO_WAIT],
        [index, -amount, down | NO_WAIT],
    ];
    let s = puppet.scratch();
    let call = Syscall::new(nr::SEMOP, &[id.into(), s, 2]);
    puppet
        .call(call.with(s, bytes_of(&[operations.as_bytes()])?))
        .map(drop)
}

/// Has the puppet send the messages of an image to a queue.
fn send(puppet: &Puppet, id: u32, mut messages: &[u8]) -> Result {
    let s = puppet.scratch();
    while !messages.is_empty() {
        let (message, rest) = first_message(messages).map_err(bad)?;
        messages = rest;
        let bytes = (message.len() - size_of::<i64>()) as u64;
        let call = Syscall::new(nr::MSGSND, &[id.into(), s, bytes, NO_WAIT as u64]);
        puppet.call(call.with(s, bytes_of(&[message])?))?;
    }
    Ok(())
}
