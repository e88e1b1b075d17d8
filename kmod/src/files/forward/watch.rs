// SPDX-License-Identifier: GPL-2.0-only

//! Watches of inotify(7), which a process on another node adds and removes. Only a system call can do that, so its deputy makes
//! one.

use super::guest::Proxy;
use super::request::OnSignal;
use crate::base::bytes::joined;
use crate::process::processes;
use crate::proto::file::request::{Caller, Request, Watch};
use crate::proto::file::{FileKind, Op};
use crate::proto::id::NodeId;
use crate::puppet::Syscall;
use crate::sys::fs::file::Held;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task;

/// Adds a watch for `path`, or removes one if that is empty. Returns the number of the watch, or 0.
///
/// # Errors
/// `ESRCH` when the caller has no deputy here; `EACCES` when the deputy has more rights than the caller; the errors of the system
/// calls.
pub fn change(peer: NodeId, o: &Op, file: &Held, path: &[u8]) -> Result<i64> {
    let (pid, r) = (u64::from(o.pid.get()), Watch::read(o));
    let process = processes::get(pid);
    let process = process.filter(|p| p.may_run_on(peer)).ok_or(ESRCH)?;
    let puppet = process.leader().ok_or(ESRCH)?;
    if !path.is_empty() {
        // The process may have given up rights since it left its deputy.
        let (has, _) = puppet.ask(task::creds)?;
        let more = has.cap_effective & !r.caller.capabilities != 0;
        if more || has.fsuid != r.caller.uid && r.caller.uid != 0 {
            return Err(EACCES);
        }
    }
    let s = puppet.scratch();
    let done = puppet.lend(file.clone(), |fd| {
        let call = if path.is_empty() {
            Syscall::new(nr::INOTIFY_RM_WATCH, &[fd.into(), r.mask_or_watch])
        } else {
            let text = joined(&[path, b"\0"])?;
            let add = Syscall::new(nr::INOTIFY_ADD_WATCH, &[fd.into(), s, r.mask_or_watch]);
            add.with(s, text)
        };
        puppet.call(call)
    });
    done.map(|watch| watch as i64)
}

/// If this file has the watches of inotify(7) at another node: adds one for `path` with the mask `arg`, or removes the watch `arg` if
/// there is no path.
///
/// # Errors
/// `EINVAL` for another file; the errors of the system calls.
pub fn watch(file: &Held, arg: u32, path: &[u8]) -> Result<i64> {
    let proxy = file.forwarded::<Proxy>();
    let proxy = proxy.filter(|p| p.kind.number() == FileKind::Watches);
    let proxy = proxy.ok_or(EINVAL)?;
    let (mine, _) = task::creds()?;
    let request = Watch {
        caller: Caller::user(mine.fsuid, mine.cap_effective),
        mask_or_watch: arg.into(),
    };
    Ok(proxy.request(&request, OnSignal::Wait, path)?.result)
}
