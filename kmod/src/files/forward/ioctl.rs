// SPDX-License-Identifier: GPL-2.0-only

//! ioctl(2) on a proxy. Most are those of terminals, which only a deputy can carry out.

use super::guest::Proxy;
use super::jobs;
use super::request::OnSignal;
use crate::process::with_deputy;
use crate::proto::file::{ioctl, Op, What, MAX_IOCTL_BYTES};
use crate::sys::fs::file::{self, Held};
use crate::sys::prelude::*;
use crate::sys::probe::remote::leader_of;
use crate::sys::task;

/// TIOCGPGRP, TIOCSPGRP and TIOCGSID, which work only on the terminal of the caller's session.
const OF_SESSION: [u32; 3] = [0x540f, 0x5410, 0x5429];
/// TIOCEXCL, TIOCNXCL and TIOCSWINSZ, which neither wait nor stop a job in the background.
const IMMEDIATE: [u32; 3] = [0x540c, 0x540d, 0x5414];

/// Has the home of a file carry out an ioctl.
///
/// # Errors
/// Those of ioctl(2).
pub(super) fn call(proxy: &Proxy, file: &Held, cmd: u32, arg: u64) -> Result<i64> {
    let i = ioctl(cmd).ok_or(ENOTTY)?;
    // A process that was born on a host uses the deputy of an ancestor.
    let pid = file::tgid();
    let ancestor = with_deputy(pid).filter(|&(other, home)| other != pid && home == proxy.home);
    let ancestor = ancestor.map(|(other, _)| other);
    let has_left = |session| {
        ancestor
            .is_some_and(|other| leader_of(other as i32, session) != leader_of(pid as i32, session))
    };
    if !proxy.kind.has_ioctl(cmd) || OF_SESSION.contains(&cmd) && has_left(true) {
        return Err(ENOTTY);
    }
    jobs::check_ioctl(proxy, cmd)?;
    let mut buf = [0u8; MAX_IOCTL_BYTES];
    let input = buf.get_mut(..i.input.into()).ok_or(EINVAL)?;
    if !input.is_empty() {
        file::user_read(input, arg)?;
    }
    let fill = |o: &mut Op| {
        o.arg.set(cmd.into());
        o.offset.set(if i.plain { arg as i64 } else { 0 });
        if let Some(other) = ancestor {
            (o.pid, o.tid) = (other.into(), other.into());
        }
        // The terminal would stop the ancestor's group in place of the caller's.
        if has_left(false) {
            o.how.set(o.how.get() | Op::NO_TTOU);
        }
    };
    let on = match i.output == 0 && !IMMEDIATE.contains(&cmd) {
        true => OnSignal::CancelLate,
        false => OnSignal::Restart,
    };
    let a = proxy.ask(Some(file), on, fill, input, What::Ioctl)?;
    if a.data().len() != usize::from(i.output) {
        return Err(EIO);
    }
    if i.output != 0 {
        task::user_write(arg, a.data())?;
    }
    Ok(a.result)
}
