// SPDX-License-Identifier: GPL-2.0-only

//! Job control for process groups that were started on a host. A terminal at home does not know them, so the host applies its rules.

use super::guest::Proxy;
use super::request::OnSignal;
use crate::linux::{SIGTTIN, SIGTTOU};
use crate::process::signals::members;
use crate::process::with_deputy;
use crate::proto::file::{Op, What};
use crate::sys::fs::file;
use crate::sys::prelude::*;
use crate::sys::probe::remote::{leader_of, parent_of};
use crate::sys::task::groups;

const TIOCGPGRP: u32 = 0x540f;
const TIOCSPGRP: u32 = 0x5410;

/// Stops the caller's group if it reads from the background.
///
/// # Errors
/// `ERESTARTSYS` then; `EIO` if it cannot be stopped.
pub(super) fn check_read(proxy: &Proxy) -> Result {
    match in_background(proxy)? {
        None => Ok(()),
        Some(group) if file::tty_signals() & Op::NO_TTIN != 0 || is_orphaned(group) => Err(EIO),
        Some(_) => Err(groups::interrupt(SIGTTIN)),
    }
}

/// The same for an ioctl that changes the terminal.
///
/// # Errors
/// Those of [`check_read`], or `ENOTTY`.
pub(super) fn check_ioctl(proxy: &Proxy, cmd: u32) -> Result {
    // TCSETS, TCSETA and TCSETS2 in three forms each; TCSBRK, TCXONC, TCFLSH, TCSBRKP, TIOCSBRK and TIOCCBRK.
    let sets = matches!(cmd, 0x5402..=0x5404 | 0x5406..=0x5408 | 0x402c_542b..=0x402c_542d);
    let controls = matches!(cmd, 0x5409..=0x540b | 0x5425 | 0x5427 | 0x5428 | TIOCSPGRP);
    if !(sets || controls) || file::tty_signals() & Op::NO_TTOU != 0 {
        return Ok(());
    }
    match in_background(proxy)? {
        None => Ok(()),
        Some(group) if !is_orphaned(group) => Err(groups::interrupt(SIGTTOU)),
        Some(_) if cmd == TIOCSPGRP => Err(ENOTTY),
        Some(_) => Err(EIO),
    }
}

/// The caller's group, if no deputy stands for it, this is the terminal of its session, and another group is in the foreground.
#[inline(never)]
fn in_background(proxy: &Proxy) -> Result<Option<u32>> {
    if !proxy.kind.has_job_control() || proxy.is_lost() {
        return Ok(None);
    }
    let pid = file::tgid();
    let Some((ancestor, _)) = with_deputy(pid).filter(|(_, home)| *home == proxy.home) else {
        return Ok(None);
    };
    let (session, group) = place(pid);
    // The group that has the number of the session stands for one at home.
    if group == session || !is_other_job(ancestor, pid) {
        return Ok(None);
    }
    let fill = |o: &mut Op| {
        (o.pid, o.tid) = (ancestor.into(), ancestor.into());
        o.arg.set(TIOCGPGRP.into());
        o.offset.set(group.into());
    };
    match proxy.ask(None, OnSignal::Restart, fill, &[], What::Ioctl) {
        Ok(a) => Ok((a.data() != group.to_ne_bytes()).then_some(group)),
        // It belongs to another session, or was hung up.
        Err(e) if e == ENOTTY || e == EIO => Ok(None),
        Err(e) => Err(e),
    }
}

/// The session and the group of a process.
fn place(pid: u32) -> (u32, u32) {
    let of = |session| leader_of(pid as i32, session).unwrap_or(0);
    (of(true), of(false))
}

fn is_other_job(one: u32, other: u32) -> bool {
    let (one, other) = (place(one), place(other));
    one.0 == other.0 && one.1 != other.1
}

/// Whether no parent could continue the group.
fn is_orphaned(group: u32) -> bool {
    !members(group, false).any(|pid| parent_of(pid).is_some_and(|parent| is_other_job(parent, pid)))
}
