// SPDX-License-Identifier: GPL-2.0-only

//! Contexts for asynchronous I/O. They move when no request is under way, with the events that were not read yet.

use super::flags::{VM_MAYSHARE, VM_SHARED};
use super::refusal::{Judged, Refusal};
use crate::base::mailbox::mailbox;
use crate::image::{AioContext, MAX_AIO_CONTEXTS, MAX_RECORD_BYTES};
use crate::proto::uapi::Reason;
use crate::puppet::{Next, Puppet};
use crate::sys::fs::file::user_read;
use crate::sys::mm::{Memory, Vma};
use crate::sys::prelude::*;
use crate::sys::task::{self, TaskRef};
use zerocopy::IntoBytes;

/// How long processes stand still for their requests to end, and the pause between two looks.
const END_IN_NS: u64 = 1_000_000_000;
const PAUSE_MS: u32 = 2;
/// The protection of a ring, and all bits of a protection.
const READ_WRITE: u64 = 3;
const PROTECTION: u64 = 7;

/// Checks that the contexts of these processes can move. If they `stand_still`, waits for their requests, which use their files.
///
/// # Errors
/// [`Reason::AsyncIo`].
#[inline(never)]
pub fn settle(processes: &[(u32, &TaskRef)], stand_still: bool) -> Judged<()> {
    let end_ns = task::now_ns().saturating_add(END_IN_NS);
    for (pid, t) in processes {
        let Some(memory) = Memory::of(t) else {
            continue;
        };
        let no = |why: &[u8]| Err(Refusal::named(Reason::AsyncIo, 0, why).of_member(*pid));
        for (k, one) in memory.aio_contexts().enumerate() {
            if k >= MAX_AIO_CONTEXTS || one.state.unread_bytes() >= MAX_RECORD_BYTES {
                return no(b"more than 256 AIO contexts, or 32,767 unread events in one");
            }
            if one.waits {
                return no(b"AIO request that polls a file");
            }
        }
        while stand_still && memory.aio_contexts().any(|one| one.is_busy) {
            if task::now_ns() > end_ns {
                return no(b"AIO requests that do not end");
            }
            task::sleep_ms(PAUSE_MS);
        }
    }
    Ok(())
}

/// Turns the rings among `vmas` into empty private memory, which keeps their places free at the target. A ring that the program has
/// cut or protected stays what it is, and is refused.
pub(super) fn blank_rings(memory: &Memory, vmas: &mut [Vma]) {
    for one in memory.aio_contexts().take(MAX_AIO_CONTEXTS) {
        let place = vmas.binary_search_by_key(&one.state.address, |v| v.start);
        let Some(v) = place.ok().and_then(|k| vmas.get_mut(k)) else {
            continue;
        };
        let shape = (
            v.file_key,
            v.end.saturating_sub(v.start),
            v.flags & PROTECTION,
        );
        if shape == (one.file_key, one.state.bytes(), READ_WRITE) {
            *v = Vma {
                start: v.start,
                end: v.end,
                flags: v.flags & !(VM_SHARED | VM_MAYSHARE),
                ..Vma::default()
            };
        }
    }
}

/// Runs in a thread of the process.
fn unread_events(context: &AioContext) -> Result<KVVec<u8>> {
    let [first, second] = context.unread();
    let mut events = KVVec::of_zeros(context.unread_bytes())?;
    let (older, newer) = events.split_at_mut(first.1);
    user_read(older, first.0)?;
    user_read(newer, second.0)?;
    Ok(events)
}

/// Passes the parts of a record for each context to `record`. No call can reach a context whose ring is not mapped.
#[inline(never)]
pub(super) fn write(
    memory: &Memory,
    thread: &Puppet,
    mut record: impl FnMut(&[&[u8]]) -> Result,
) -> Result {
    for one in memory.aio_contexts() {
        let state = one.state;
        if memory.file_at(state.address).map(|f| f.own().key) == Some(one.file_key) {
            let events = mailbox()?;
            let out = events.clone();
            thread.act_stopped(move |_| {
                out.set(unread_events(&state)?);
                Ok(Next::Stay)
            })?;
            record(&[state.as_bytes(), &events.get().ok_or(EIO)?])?;
        }
    }
    Ok(())
}
