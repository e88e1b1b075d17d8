// SPDX-License-Identifier: GPL-2.0-only

//! Leases of fcntl(2) on a file that is open on another node. Only a system call can take one, so the deputy makes it. The deputy also
//! gets the signal when another process wants the file, and passes it on like any other.

use super::guest::Proxy;
use super::request::OnSignal;
use crate::process::processes;
use crate::proto::file::{Lock, Op, What};
use crate::proto::id::NodeId;
use crate::puppet::Syscall;
use crate::sys::fs::file::Held;
use crate::sys::nr;
use crate::sys::prelude::*;
use zerocopy::little_endian::{I64, U32, U64};

const SET_SIGNAL: u64 = 10;
const SET_LEASE: u64 = 1024;
const GET_LEASE: u64 = 1025;
const DUPLICATE: u64 = 1030;

/// Has the deputy of the caller take, change, end or look at the lease on a file. Returns the result of fcntl(2).
///
/// # Errors
/// `EINVAL` when the caller has no deputy here, as for a file system without leases; the errors of fcntl(2).
pub(super) fn change(peer: NodeId, o: &Op, file: &Held) -> Result<i64> {
    let command = o.arg.get();
    let process = processes::get(o.pid.get().into());
    let process =
        process.filter(|p| p.may_run_on(peer) && matches!(command, SET_LEASE | GET_LEASE));
    let puppet = process.and_then(|p| p.leader()).ok_or(EINVAL)?;
    let (signal, wanted) = (o.offset.get() as u64 >> 32, o.offset.get() as u32);
    let fcntl = |fd: u64, command, arg| puppet.call(Syscall::new(nr::FCNTL, &[fd, command, arg]));
    let file = file.clone();
    // It has no other way to name the file.
    let first = puppet.ask(move || file.install(true))?;
    // The signal names the descriptor with which the lease was taken. The deputy has most numbers free.
    let second = (first != wanted).then(|| fcntl(first.into(), DUPLICATE, wanted.into()).ok());
    let second = second.flatten();
    let fd = second.unwrap_or(first.into());
    let set = match signal {
        0 => Ok(0),
        _ => fcntl(fd, SET_SIGNAL, signal),
    };
    let done = set.and_then(|_| fcntl(fd, command, o.len.get().into()));
    puppet.ask(move || {
        drop(second.map(|fd| Held::remove(fd as u32)));
        Held::remove(first).map(drop)
    })?;
    done.map(|result| result as i64)
}

/// Asks the home of a file to do that.
///
/// # Errors
/// Those of [`change`].
pub(super) fn ask(proxy: &Proxy, lease: &mut Lock) -> Result {
    let is_question = lease.cmd.get() == Lock::GET;
    let fill = |o: &mut Op| {
        o.arg = U64::new(if is_question { GET_LEASE } else { SET_LEASE });
        o.len = lease.kind;
        o.offset = I64::new(lease.end.get() << 32 | lease.start.get());
    };
    let answer = proxy.ask(None, OnSignal::Wait, fill, &[], What::Lease)?;
    lease.kind = U32::new(answer.result as u32);
    Ok(())
}
