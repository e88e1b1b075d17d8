// SPDX-License-Identifier: GPL-2.0-only

//! The home's side of forwarded files: what other nodes ask for the files that they use.
//!
//! Each file is an [`Entry`]. Operations that need the credentials, the limits or the terminal of their process are
//! carried out by a deputy (see [`super::deputy`]). All others are carried out by a thread of the pool, with the
//! credentials with which the file was opened. When the caller cancels its request, the deputy or the thread is
//! interrupted, and the answer tells what was done until then; see [`super::op`].

use super::answer::{answer, Outcome};
use super::claim::Claims;
use super::deputy;
use super::entry::{add_claimed, close_soon, release_soon};
use super::op;
use super::pool::{self, Place};
use super::{append, lease, pipe_size, quick, socket, watch};
use crate::base::count::Counts;
use crate::base::stat::{self, Counter};
use crate::link;
use crate::process::count_forwarded;
use crate::proto::file::request::{NewSocket, Open, Request};
use crate::proto::file::{self as wire_file, flag, Cancel, Op, What};
use crate::proto::id::{NodeId, MAX_NODE};
use crate::proto::wire;
use crate::sys::prelude::*;
use zerocopy::little_endian::U64;

pub use super::entry::{drop_all, entries, init, release, retire, Entry};

/// Requests of each node that [`answer_soon`] has not answered yet.
static REQUESTS: Counts<{ MAX_NODE as usize + 1 }> = Counts::new(256);

/// Handles an operation of another node, which other threads then carry out unless it is [`quick`].
pub fn arrived(peer: NodeId, payload: KVVec<u8>) -> Result {
    let (head, what, data) = wire_file::op(&payload).map_err(|_| EBADMSG)?;
    let head = *head;
    let (req, id) = (head.req.get(), head.file.get());
    match what {
        What::Close => {
            close_soon(id, |e| e.host == peer);
            return Ok(());
        }
        What::Revoke => {
            for id in wire_file::ids(data) {
                close_soon(id.get(), |e| e.origin == peer);
            }
            return Ok(());
        }
        What::Grant => {
            answer_soon(peer, req, move || {
                let to = u16::try_from(head.arg.get()).ok().and_then(NodeId::new);
                let (_, _, data) = wire_file::op(&payload).map_err(|_| EBADMSG)?;
                grant(peer, wire_file::ids(data), to.ok_or(EINVAL)?)
            });
            return Ok(());
        }
        What::Append => {
            // The file server may be down. This is not counted for the process, which would never be detached then.
            pool::push(Place::Blocked(head.arg.get() as u32), move |thread| {
                answer(
                    peer,
                    req,
                    thread.and_then(|_| append::serve(&payload)),
                    0,
                    0,
                );
            });
            return Ok(());
        }
        What::NewSocket => {
            let request = NewSocket::read(&head);
            // The user may have frozen the deputy that does it.
            pool::push(Place::Blocked(request.caller.uid), move |thread| {
                let id = thread.and_then(|_| socket::create(peer, head.pid.get(), request));
                let outcome = id.and_then(|id| Outcome::with(0, &id.to_le_bytes()));
                answer(peer, req, outcome, 0, 0);
            });
            return Ok(());
        }
        _ => {}
    }
    let refuse = |e: Error| {
        answer(peer, req, Err(e), 0, 0);
        Ok(())
    };
    let Some(entry) = entries::get(id).filter(|e| e.host == peer) else {
        return refuse(EBADF);
    };
    let flags = entry.file.flags() & flag::ALL_SETTABLE;
    if head.how.get() & Op::SAME_MODE != 0 && (flags ^ head.flags.get()) & flag::NONBLOCK != 0 {
        release_soon(entry);
        answer(peer, req, Err(ERESTARTNOINTR), flags, 0);
        return Ok(());
    }
    if matches!(what, What::Watch | What::Lease | What::PipeSize) {
        // The user may have frozen the deputy that does it.
        pool::push(Place::Blocked(entry.user), move |thread| {
            let watched = thread.and_then(|_| {
                let (_, _, data) = wire_file::op(&payload).map_err(|_| EBADMSG)?;
                match what {
                    What::Lease => lease::change(peer, &head, &entry.file),
                    What::PipeSize => pipe_size::change(peer, &head, &entry.file),
                    _ => watch::change(peer, &head, &entry.file, data),
                }
            });
            release(entry);
            answer(peer, req, watched.and_then(Outcome::number), 0, 0);
        });
        return Ok(());
    }
    if what == What::Release {
        pool::push(Place::Brief(entry.user), move |thread| {
            let closed = thread.map(|_| retire(&entry));
            release(entry);
            answer(peer, req, closed.and_then(|()| Outcome::number(0)), 0, 0);
        });
        return Ok(());
    }
    if what == What::Open {
        pool::push(Place::Brief(entry.user), move |thread| {
            let opened = thread.and_then(|_| open_again(peer, &entry, Open::read(&head)));
            release(entry);
            answer(peer, req, opened, 0, 0);
        });
        return Ok(());
    }
    let left = match what {
        What::Socket => quick::try_call(peer, &head, data, entry),
        _ => Some(entry),
    };
    if let Some(entry) = left {
        match op::accept(peer, head, what, payload, entry) {
            Ok(op) => deputy::dispatch(&op),
            Err(e) => return refuse(e),
        }
    }
    stat::add(Counter::ForwardedOperations, 1);
    count_forwarded(head.pid.get());
    Ok(())
}

/// Cancels an operation.
pub fn cancel(peer: NodeId, payload: &[u8]) -> Result {
    let (c, _) = wire::split::<Cancel>(payload).map_err(|_| EBADMSG)?;
    op::cancel(peer, c.req.get());
    Ok(())
}

/// A node is dead: closes the files that it used.
pub fn peer_dead(peer: NodeId) {
    for (k, e) in entries::all() {
        release_soon(e);
        close_soon(k, |e| e.host == peer);
    }
    op::cancel_all(Some(peer));
}

/// Has a thread of the pool answer a request that needs no [`op::Operation`], with what `carry_out` returns there.
fn answer_soon(
    peer: NodeId,
    req: u64,
    carry_out: impl FnOnce() -> Result<Outcome> + Send + 'static,
) {
    match REQUESTS.add(peer.get().into()) {
        Ok(counted) => pool::push(Place::Uncounted, move |thread| {
            answer(peer, req, thread.and_then(|_| carry_out()), 0, 0);
            drop(counted);
        }),
        Err(e) => answer(peer, req, Err(e), 0, 0),
    }
}

/// Opens a file once more for a process on `peer`. Returns its ID.
fn open_again(peer: NodeId, entry: &Entry, Open { caller, flags }: Open) -> Result<Outcome> {
    let here = link::me().ok_or(ENOTCONN)?;
    let flags = flags & flag::CARRIED & !(flag::PATH | flag::NOFOLLOW);
    // A pipe whose other end nobody has open would hold up the thread.
    let open = || entry.file.reopen(flags | flag::NONBLOCK, caller.uid);
    let file = entry.file.as_opener(open)?;
    file.set_flags(flags, flag::NONBLOCK);
    let claims = Claims::new(None)?;
    let id = add_claimed(file, claims, entry.device, entry.kind, peer, peer, here)?;
    Outcome::with(0, &id.to_le_bytes())
}

/// Lets `to` use those files that `peer` uses with these IDs. Returns new IDs for that.
fn grant(peer: NodeId, ids: &[U64], to: NodeId) -> Result<Outcome> {
    let here = link::me().ok_or(ENOTCONN)?;
    let mut o = Outcome::number(0)?;
    let mut made = KVVec::<u64>::with_capacity(ids.len(), GFP_KERNEL)?;
    for id in ids {
        let e = entries::get(id.get()).filter(|e| e.host == peer);
        let n = e.ok_or(EBADF).and_then(|e| {
            let n = add_claimed(
                e.file.clone(),
                e.claims.clone(),
                e.device,
                e.kind,
                to,
                peer,
                here,
            );
            release(e);
            n
        });
        let n = n.and_then(|n| {
            made.push(n, GFP_KERNEL)?;
            o.frame.extend_from_slice(&n.to_le_bytes(), GFP_KERNEL)?;
            Ok(())
        });
        if let Err(e) = n {
            drop_all(&made);
            return Err(e);
        }
    }
    Ok(o)
}

/// Closes all files and cancels all operations, before the module is unloaded.
pub fn close() {
    op::cancel_all(None);
    while let Some((_, e)) = entries::next(None) {
        retire(&e);
        release(e);
    }
}
