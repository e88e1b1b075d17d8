// SPDX-License-Identifier: GPL-2.0-only

//! The commands of fcntl(2) for which the kernel calls no operation of a file.

use super::guest::Proxy;
use super::{lease, pipe_size, property};
use crate::linux::{F_GETPIPE_SZ, F_SETPIPE_SZ};
use crate::proto::file::{flag, FileKind, Lock, Property};
use crate::sys::file::Held;
use crate::sys::prelude::*;

const F_GETLEASE: u64 = 1025;
const F_ADD_SEALS: u64 = 1033;
const F_GET_SEALS: u64 = 1034;
const ALL_SEALS: u64 = 0x3f;

/// Returns the result of a command on a proxy. `here` is that of this kernel, if it has carried out the command.
///
/// # Errors
/// Those of fcntl(2).
pub(super) fn call(proxy: &Proxy, file: &Held, command: u64, arg: u64, here: i64) -> Result<i64> {
    match command {
        F_GETPIPE_SZ | F_SETPIPE_SZ if proxy.kind.number() != FileKind::Fifo => Err(EBADF),
        F_GETPIPE_SZ | F_SETPIPE_SZ => pipe_size::ask(proxy, command as u32, arg as u32),
        F_GETLEASE => {
            let mut lease = Lock::default();
            lease.cmd.set(Lock::GET);
            let asked = lease::ask(proxy, &mut lease);
            Ok(asked.map_or(Lock::UNLOCK, |()| lease.kind.get()).into())
        }
        F_GET_SEALS => seals(proxy),
        F_ADD_SEALS if file.flags() & flag::ACCMODE == 0 => Err(EPERM),
        F_ADD_SEALS if arg & !ALL_SEALS != 0 => Err(EINVAL),
        // Only files of memfd_create(2) take more, and these are never forwarded.
        F_ADD_SEALS => seals(proxy).and(Err(EPERM)),
        _ => Ok(here),
    }
}

fn seals(proxy: &Proxy) -> Result<i64> {
    match property::get(proxy, Property::Seals, &mut []) {
        Err(e) if e == EOPNOTSUPP => Err(EINVAL),
        seals => Ok(seals? as i64),
    }
}
