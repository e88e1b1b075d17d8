// SPDX-License-Identifier: GPL-2.0-only

//! POSIX message queues. They move with their messages and their names.

use super::{created, only, Creator, Ends, Kind};
use crate::base::bytes::joined;
use crate::image::QueueState;
use crate::proto::file::{flag, MAX_PATH_BYTES};
use crate::puppet::{Puppet, Syscall, SCRATCH_BYTES};
use crate::sys::fs::file::Held;
use crate::sys::fs::queue::MAX_MESSAGE_BYTES;
use crate::sys::mm::caller::Caller;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::sync::work::random_nonzero;
use crate::sys::task;
use kernel::str::CString;
use kernel::sync::Arc;
use zerocopy::{FromBytes, IntoBytes};

const RLIMIT_MSGQUEUE: u32 = 12;
const USUAL_LIMIT: u64 = 819_200;
const _: () = assert!(MAX_MESSAGE_BYTES as u64 <= SCRATCH_BYTES);

pub(super) struct Queue;

/// The state of a queue.
///
/// # Errors
/// `EOPNOTSUPP` when it cannot move; `ENOMEM`.
pub fn queue_state(file: &Held) -> Result<KVec<u8>> {
    let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
    let (facts, n) = file.look(None, &mut path)?;
    let mark = (facts.unlinked as usize).saturating_mul(b" (deleted)".len());
    path.truncate(n.saturating_sub(mark));
    let name = path.rsplit(|b| *b == b'/').next().unwrap_or_default();
    let head = QueueState {
        flags: facts.flags & flag::CARRIED,
        mode: facts.mode,
        is_deleted: facts.unlinked,
        name_bytes: name.len() as u32,
        ..file.queue_limits().ok_or(EOPNOTSUPP)?
    };
    joined(&[head.as_bytes(), name, &file.queue_messages()?])
}

/// The head, the name and the messages in a state.
pub(super) fn parts(state: &[u8]) -> Option<(QueueState, &[u8], &[u8])> {
    let (head, rest) = QueueState::read_from_prefix(state).ok()?;
    let (name, messages) = rest.split_at_checked(head.name_bytes as usize)?;
    (name.len() <= MAX_PATH_BYTES).then_some((head, name, messages))
}

/// Creates an empty queue, which only its owner may open so far.
fn open(puppet: &Arc<Puppet>, head: &QueueState, name: &[u8]) -> Result<Held> {
    let limits = [0, head.capacity, head.message_bytes, 0, 0, 0, 0, 0].map(u64::from);
    let (s, flags) = (
        puppet.scratch(),
        flag::NEW | flag::READ_WRITE | flag::NONBLOCK,
    );
    let arguments = [
        puppet.scratch_at(size_of_val(&limits) as u64),
        flags.into(),
        (head.mode & 0o600).into(),
        s,
    ];
    let data = joined(&[limits.as_bytes(), name, b"\0"])?;
    // A process may have lowered its limit since it created the queue.
    let limit = puppet.ask(|| {
        const PLACE: usize = RLIMIT_MSGQUEUE as usize;
        let limit = Caller::new()?.process_state().rlim[PLACE];
        task::set_rlimit(RLIMIT_MSGQUEUE, limit.map(|bytes| bytes.max(USUAL_LIMIT)));
        Ok(limit)
    })?;
    let file = created(puppet, Syscall::new(nr::MQ_OPEN, &arguments).with(s, data));
    let user = puppet.ask(move || {
        task::set_rlimit(RLIMIT_MSGQUEUE, limit);
        Ok(task::creds()?.0.fsuid)
    })?;
    let file = file?;
    // The tracer of a deputy may have put another file in its place.
    (file.queue_limits().is_some() && file.own().owner == user)
        .then_some(file)
        .ok_or(EPERM)
}

fn send(puppet: &Puppet, fd: u32, mut messages: &[u8]) -> Result {
    let s = puppet.scratch();
    while let Ok(([bytes, priority], rest)) = <[u64; 2]>::read_from_prefix(messages) {
        let fitting = rest
            .split_at_checked(bytes as usize)
            .filter(|_| bytes <= SCRATCH_BYTES);
        let (data, later) = fitting.ok_or(EBADMSG)?;
        let call = Syscall::new(nr::MQ_TIMEDSEND, &[fd.into(), s, bytes, priority]);
        puppet.call(call.with(s, joined(&[data])?))?;
        messages = later;
    }
    Ok(())
}

impl Kind for Queue {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        queue_state(end.ok_or(EINVAL)?)
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let (head, name, messages) = parts(state).ok_or(EBADMSG)?;
        let (puppet, is_deleted, mut new) = (by.puppet, head.is_deleted != 0, None);
        let filled = by.as_user(|| {
            let file = match open(puppet, &head, name) {
                Err(e) if e == EEXIST && is_deleted => {
                    let unused = CString::try_from_fmt(fmt!(".unum-{}", random_nonzero()))?;
                    open(puppet, &head, unused.to_bytes())?
                }
                opened => opened?,
            };
            new = Some(file.clone());
            puppet.lend(file.clone(), |fd| send(puppet, fd, messages))?;
            only(puppet.ask(move || file.again(head.flags & flag::CARRIED))?)
        });
        if let Some(file) = new {
            if is_deleted || filled.is_err() {
                file.delete_queue();
            }
            file.put_now();
        }
        filled
    }
}
