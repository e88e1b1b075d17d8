// SPDX-License-Identifier: GPL-2.0-only

//! The commands of fcntl(2) for which the kernel calls no operation of a file.

use super::guest::Proxy;
use super::request::OnSignal;
use super::{lease, owner, pipe_size, property};
use crate::linux::{F_GETPIPE_SZ, F_SETPIPE_SZ};
use crate::proto::file::{flag, FileKind, Lock, Op, Property, What};
use crate::puppet::puppets;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use crate::sys::probe::syscall;
use crate::sys::task;

const F_GETFL: u64 = 3;
const F_SETFL: u64 = 4;
const F_SETOWN: u64 = 8;
const F_GETSIG: u64 = 11;
const F_SETOWN_EX: u64 = 15;
const F_GETOWN_EX: u64 = 16;
const FIOSETOWN: u64 = 0x8901;
const SIOCSPGRP: u64 = 0x8902;
/// This ioctl counts as a command.
const FIONBIO: u64 = 0x5421;
const F_GETLEASE: u64 = 1025;
const F_ADD_SEALS: u64 = 1033;
const F_GET_SEALS: u64 = 1034;
const ALL_SEALS: u64 = 0x3f;

/// The caller begins a command on a proxy. Does not sleep.
pub(super) fn begins(file: &Held, command: u64, arg: u64) {
    if let F_GETFL | F_SETFL | F_SETOWN..=F_GETSIG | F_SETOWN_EX | F_GETOWN_EX = command {
        share_later(file, command, arg);
    }
}

/// The same for an ioctl.
pub(super) fn ioctl_begins(file: &Held, command: u64) {
    match command {
        FIONBIO => share_later(file, FIONBIO, 0),
        FIOSETOWN | SIOCSPGRP => share_later(file, F_SETOWN, 0),
        _ => {}
    }
}

/// This command uses only the fields of the open file. The home is asked when the system call returns, if there is memory.
fn share_later(file: &Held, command: u64, arg: u64) {
    if !syscall::is_from_user() {
        return;
    }
    let file = file.clone();
    let _ = syscall::on_return(move || {
        if let (Some(proxy), true) = (file.forwarded::<Proxy>(), syscall::is_returning()) {
            let result = call(&proxy, &file, command, arg, syscall::result());
            syscall::set_result(result.unwrap_or_else(|e| e.to_errno().into()));
        }
    });
}

/// Returns the result of a command on a proxy. `here` is that of this kernel, if it has carried out the command.
///
/// # Errors
/// Those of fcntl(2).
pub(super) fn call(proxy: &Proxy, file: &Held, command: u64, arg: u64, here: i64) -> Result<i64> {
    // Event loops set the flags of each new socket. These go along with its next call.
    let may_wait =
        !proxy.is_shared() && (command == F_GETFL || proxy.kind.number() == FileKind::Socket);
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
        // A puppet only gives the proxy what the file has.
        _ if proxy.is_lost() || puppets::get(task::tid().into()).is_some() => Ok(here),
        F_GETFL | F_SETFL | FIONBIO if here < 0 || may_wait => Ok(here),
        F_GETFL => share_flags(proxy, file, 0).map(|()| file.flags().into()),
        F_SETFL => share_flags(proxy, file, flag::ALL_SETTABLE).map(|()| here),
        FIONBIO => share_flags(proxy, file, flag::NONBLOCK).map(|()| here),
        _ => owner::call(proxy, file, command, arg, here),
    }
}

/// Sends the flags `changed` to the home, where other processes may use the open file, and gets the others from there.
pub(super) fn share_flags(proxy: &Proxy, file: &Held, changed: u32) -> Result {
    let fill = |o: &mut Op| {
        o.changed
            .set(o.changed.get() | changed & flag::ALL_SETTABLE)
    };
    proxy
        .ask(Some(file), OnSignal::Wait, fill, &[], What::Poll)
        .map(drop)
}

fn seals(proxy: &Proxy) -> Result<i64> {
    match property::get(proxy, Property::Seals, &mut []) {
        Err(e) if e == EOPNOTSUPP => Err(EINVAL),
        seals => Ok(seals? as i64),
    }
}
