// SPDX-License-Identifier: GPL-2.0-only

//! Puppets fork others with chosen PIDs.

use crate::base::bytes::joined;
use crate::link;
use crate::linux::WALL;
use crate::proto::id::{NodeId, GUARD};
use crate::puppet::{Expect, Puppet, Syscall, ORDER_MS};
use crate::sys::mm::caller::Caller;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::probe::pids::Choice;
use crate::sys::task::{self, inner_pids};
use core::sync::atomic::{AtomicU32, Ordering};
use kernel::sync::Arc;
use zerocopy::IntoBytes;

/// A number for a temporary process, which the node does not give to others.
pub(super) fn temporary_pid(here: NodeId) -> u32 {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let place = COUNT.fetch_add(1, Ordering::Relaxed) % GUARD;
    here.end_pid().saturating_add(place)
}

/// Calls `f` with a child of a stub, of which nothing is left afterwards.
pub(super) fn with_temporary(stub: &Puppet, f: impl FnOnce(&Arc<Puppet>) -> Result) -> Result {
    let here = link::me().ok_or(ENOTCONN)?;
    let copy_area = |on| stub.ask(move || Caller::new().map(|me| me.set_areas_copied(on)));
    copy_area(true)?;
    let mut tries = (0..GUARD).map(|_| start_child(stub, temporary_pid(here), None, 0, None));
    let child = tries
        .find(|child| !matches!(child, Err(e) if *e == EEXIST))
        .ok_or(EEXIST)??;
    let done = copy_area(false).and_then(|()| f(&child));
    if !child.is_gone() {
        task::kill(child.tid);
    }
    let reaped = stub.call(Syscall::new(nr::WAIT4, &[child.tid.into(), 0, WALL, 0]));
    done.and(reaped.map(drop))
}

/// Has a puppet fork another one, which waits in a copy of its memory. `inner` is its PID in a sandbox.
pub(super) fn start_child(
    parent: &Puppet,
    pid: u32,
    inner: Option<u32>,
    exit_signal: u32,
    choice: Option<&Choice>,
) -> Result<Arc<Puppet>> {
    let (s, ids_at) = (parent.scratch(), parent.scratch_at(128));
    let (ids, levels) = inner.map_or(([pid, pid], 1), |inner| ([inner, pid], 2));
    let seen = if inner_pids::is_inside(parent.tid) {
        ids[0]
    } else {
        pid
    };
    let args: [u64; 11] = [0, 0, 0, 0, exit_signal.into(), 0, 0, 0, ids_at, levels, 0];
    let data = joined(&[args.as_bytes(), &[0; 40], ids.as_bytes()])?;
    let child = Puppet::unborn(pid)?;
    child.place(parent.base(), parent.slot());
    if let Some(c) = choice {
        c.allow(pid);
    }
    let call = Syscall::new(nr::CLONE3, &[s, 88])
        .with(s, data)
        .expecting(Expect::Exactly(seen.into()));
    let started = parent.call(call).and_then(|_| child.wait_parked(ORDER_MS));
    if let Err(e) = started {
        child.ended();
        return Err(e);
    }
    Ok(child)
}
