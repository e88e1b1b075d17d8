// SPDX-License-Identifier: GPL-2.0-only

//! The capacity of a pipe that is open on another node. Only a system call can change it, so the deputy makes that one.

use super::guest::Proxy;
use super::request::OnSignal;
use crate::linux::{F_GETPIPE_SZ, F_SETPIPE_SZ};
use crate::process::{processes, with_deputy};
use crate::proto::file::request::{Caller, PipeSize, Request};
use crate::proto::file::{Op, What};
use crate::proto::id::NodeId;
use crate::puppet::Syscall;
use crate::sys::fs::file::{self, Held};
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task;

/// `CAP_SYS_ADMIN` and `CAP_SYS_RESOURCE`, which lift the limits for pipes.
const UNLIMITED: u64 = (1 << 21) | (1 << 24);

/// Returns the capacity of a pipe, after the deputy of the caller has changed it if that is wanted.
///
/// # Errors
/// `EPERM` when the caller has no deputy here, or one with more rights than its own; the errors of fcntl(2).
pub(super) fn change(peer: NodeId, o: &Op, pipe: &Held) -> Result<i64> {
    let request = PipeSize::read(o);
    match request.command {
        F_GETPIPE_SZ => return pipe.pipe_size().map(i64::from),
        F_SETPIPE_SZ => {}
        _ => return Err(EINVAL),
    }
    let process = processes::get(o.pid.get().into()).filter(|p| p.may_run_on(peer));
    let puppet = process.and_then(|p| p.leader()).ok_or(EPERM)?;
    // The process may have given up rights since it left its deputy.
    let (has, _) = puppet.ask(task::creds)?;
    if has.cap_effective & UNLIMITED & !request.caller.capabilities != 0 {
        return Err(EPERM);
    }
    let done = puppet.lend(pipe.clone(), |fd| {
        let args = [fd.into(), F_SETPIPE_SZ, request.bytes.into()];
        puppet.call(Syscall::new(nr::FCNTL, &args))
    });
    done.map(|bytes| bytes as i64)
}

/// Asks the home of a pipe to do that. `command` and `bytes` are the arguments of fcntl(2).
///
/// # Errors
/// Those of [`change`].
pub(super) fn ask(proxy: &Proxy, command: u32, bytes: u32) -> Result<i64> {
    let (mine, _) = task::creds()?;
    // A process that was born here has no deputy of its own.
    let pid = with_deputy(file::tgid()).map_or(file::tgid(), |(pid, _)| pid);
    let request = PipeSize {
        caller: Caller::user(mine.euid, mine.cap_effective & UNLIMITED),
        command: command.into(),
        bytes,
    };
    let fill = |o: &mut Op| {
        o.pid.set(pid);
        request.write(o);
    };
    let answer = proxy.ask(None, OnSignal::Wait, fill, &[], What::PipeSize)?;
    Ok(answer.result)
}
