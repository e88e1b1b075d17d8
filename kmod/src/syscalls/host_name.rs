// SPDX-License-Identifier: GPL-2.0-only

//! The host name of a program that has moved. Programs look it up and bind to the result, so it is that of the node which has their
//! sockets.

use super::ask::ask;
use crate::process::{has_come_here, with_deputy};
use crate::proto::remote::{Call, Op};
use crate::sys::probe::syscall;
use crate::sys::sync::work::random_nonzero;
use crate::sys::task::host_name::{is_private, NAME_BYTES};
use crate::sys::task::user_write;

/// The caller has got the answer of uname(2) at `to`. The host name is its second field.
pub(super) fn finish(pid: u32, to: u64) {
    if !syscall::is_returning() || syscall::result() != 0 || is_private() || !has_come_here(pid) {
        return;
    }
    let Some((owner, home)) = with_deputy(pid) else {
        return;
    };
    // The call cannot fail, so the name of this node remains if the home is silent.
    if let Ok((_, answer)) = ask(home, &Call::new(random_nonzero(), Op::HostName, owner), &[]) {
        let name = answer.get(..NAME_BYTES).unwrap_or_default();
        let _ = user_write(to.wrapping_add(NAME_BYTES as u64), name);
    }
}
