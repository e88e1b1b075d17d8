// SPDX-License-Identifier: GPL-2.0-only

//! The seccomp filters of an arriving process. They are installed before any of its memory is there.

use super::parse::bad;
use crate::base::bytes::joined;
use crate::image::fixed;
use crate::puppet::{Expect, Puppet, Syscall};
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::probe::seccomp::pass_orders;
use crate::sys::task::seccomp::filters;
use zerocopy::IntoBytes;

const SET_MODE_FILTER: u64 = 1;
const TSYNC: u64 = 1;
const LOG: u64 = 2;
/// A process with restricted speculation does not move, so none must get that here.
const SPEC_ALLOW: u64 = 4;
/// The size of struct sock_fprog, and the kernel's limit for a program.
const HEAD_BYTES: u64 = 16;
const MAX_BYTES: u64 = 8 * 4096;

/// Gives all threads of the leader's process those of the `wanted` filters that they lack. Later threads inherit them.
///
/// # Errors
/// `EPERM` when a deputy has other ones, or may not install them; `EBADMSG`, `ENOMEM`.
#[inline(never)]
pub(super) fn restore(wanted: &[&[u8]], leader: &Puppet, at_home: bool) -> Result {
    const READ_WRITE: u64 = 3;
    const PRIVATE_ANONYMOUS: u64 = 0x22;
    let task = crate::sys::task::TaskRef::find(leader.tid).ok_or(ESRCH)?;
    if wanted.is_empty() && task.facts().seccomp == 0 {
        return Ok(());
    }
    pass_orders::<Puppet>()?;
    let bytes = HEAD_BYTES + MAX_BYTES;
    let at = leader.call(Syscall::new(
        nr::MMAP,
        &[0, bytes, READ_WRITE, PRIVATE_ANONYMOUS, u64::MAX, 0],
    ))?;
    let installed = missing(wanted, leader)
        .and_then(|all| all.iter().try_for_each(|one| install(one, leader, at)));
    leader.call(Syscall::new(nr::MUNMAP, &[at, bytes]))?;
    installed.map_err(|e| if e == EACCES { EPERM } else { e })?;
    // The programs, and the flags with which a child was forked, were in memory to which the user may have access.
    let is_right = missing(wanted, leader)?.is_empty() && (!at_home || task.facts().ns_other == 0);
    is_right.then_some(()).ok_or(EPERM)
}

/// The filters that follow those which the puppet has.
fn missing<'a>(wanted: &'a [&'a [u8]], puppet: &Puppet) -> Result<&'a [&'a [u8]]> {
    let present = puppet.ask(filters)?;
    let agree = present.iter().zip(wanted).all(|(a, b)| a[..] == **b);
    wanted.get(present.len()..).filter(|_| agree).ok_or(EPERM)
}

fn install(filter: &[u8], puppet: &Puppet, at: u64) -> Result {
    let (flags, program) = fixed::<u64>(filter).map_err(bad)?;
    let bytes = program.len() as u64;
    if flags & !LOG != 0 || bytes > MAX_BYTES {
        return Err(EBADMSG);
    }
    let head = [bytes / 8, at.wrapping_add(HEAD_BYTES)];
    let call = Syscall::new(
        nr::SECCOMP,
        &[SET_MODE_FILTER, flags | TSYNC | SPEC_ALLOW, at],
    );
    let call = call.with(at, joined(&[head.as_bytes(), program])?);
    puppet.call(call.expecting(Expect::Exactly(0))).map(drop)
}
