// SPDX-License-Identifier: GPL-2.0-only

//! Short reads and writes on TCP connections, which the receiving thread of the link carries out itself. A request to a
//! moved server takes one of each, and waking a thread of the pool would take as long as the call.
//!
//! All other traffic of the link waits meanwhile. So this is done only if nobody else can hold the lock of the socket, and
//! if no limit of memory can hold up the call.

use super::ahead::reads_stream;
use super::answer::answer_at_once;
use super::entry::{release_soon, Entry};
use super::request::BULK_BYTES;
use super::socket;
use crate::link;
use crate::proto::file::{flag, socket_call, Op, SocketCall, SocketOp};
use crate::proto::id::NodeId;
use crate::proto::wire::Class;
use kernel::sync::atomic::Relaxed;
use kernel::sync::Arc;
use zerocopy::little_endian::{U32, U64};

/// Maximum size of the data. With its heads, the answer stays below [`BULK_BYTES`].
const MAX_BYTES: usize = BULK_BYTES - 1024;

/// The call as it is carried out here, if it is a quick one.
fn quick(entry: &Entry, call: &SocketCall) -> Option<SocketCall> {
    let extras = [call.control_bytes, call.control_room, call.files_bytes];
    if extras.iter().any(|bytes| bytes.get() != 0) || call.piece.get() != 0 {
        return None;
    }
    let is_short_send =
        call.op.get() == SocketOp::Send as u32 && call.data_bytes.get() as usize <= MAX_BYTES;
    if !is_short_send && !reads_stream(call) {
        return None;
    }
    // Only this thread adds operations.
    if entry.operations.load(Relaxed) != 0 {
        return None;
    }
    // Last, because it locks the socket.
    let waiting = entry.file.waiting_if_unshared()?;
    if is_short_send {
        return Some(*call);
    }
    // It takes what is there now. What comes later is a new event for a reader that waits for edges.
    (1..=MAX_BYTES).contains(&waiting).then(|| SocketCall {
        data_room: U32::new(call.data_room.get().min(waiting as u32)),
        // It must not wait for data.
        option: U32::ZERO,
        next_pieces: [U64::ZERO; 2],
        ..*call
    })
}

/// Carries out and answers a call on a socket, if it is a quick one. Otherwise returns the entry.
#[inline(never)]
pub(super) fn try_call(
    peer: NodeId,
    head: &Op,
    data: &[u8],
    entry: Arc<Entry>,
) -> Option<Arc<Entry>> {
    let is_plain = head.arg.get() & Op::PERSONAL == 0 && head.changed.get() == 0;
    let found = socket_call(data)
        .ok()
        .filter(|_| is_plain && link::has_room(peer, Class::Control))
        .and_then(|(call, _, parts, _)| Some((quick(&entry, call)?, parts)));
    let Some((call, parts)) = found else {
        return Some(entry);
    };
    let file = &entry.file;
    let outcome = file.as_opener(|| socket::perform(peer, head, &entry, &call, parts, b"", None));
    let flags = file.flags() & flag::SETTABLE;
    answer_at_once(peer, head.req.get(), outcome, flags);
    release_soon(entry);
    None
}
