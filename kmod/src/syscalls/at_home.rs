// SPDX-License-Identifier: GPL-2.0-only

//! System calls of a process that runs here, which its home must carry out. New sockets are created there, so that they have the
//! addresses of that node, and reach what listens there. The files that the process watched when it came are there, too.

use crate::files;
use crate::link;
use crate::process::{untied, with_deputy};
use crate::proto::file::MAX_PATH_BYTES;
use crate::sys::fs::file::{user_text, Held};
use crate::sys::net::socket::has_other_network;
use crate::sys::prelude::*;
use crate::sys::probe::remote::{self, Named};
use crate::sys::probe::syscall;
use crate::sys::task;

/// The families of sockets that another node can have: `AF_UNIX`, `AF_INET`, `AF_INET6` and `AF_NETLINK`.
const FAMILIES_AT_HOME: [u64; 4] = [1, 2, 10, 16];
/// `SOCK_DGRAM`.
const DATAGRAMS: u64 = 2;
/// `IPPROTO_ICMP` and `IPPROTO_ICMPV6`.
const ICMP: [u64; 2] = [1, 58];
const CLOEXEC: u64 = 0o2_000_000;
const NONBLOCK: u64 = 0o4000;

/// Whether this process has a home that may carry out such calls. Does not sleep, so it cannot look at the version of the link.
pub(super) fn is_asked(pid: u32) -> bool {
    with_deputy(pid).is_some()
}

/// Whether this node has refused a ping socket. Each node has its own `net.ipv4.ping_group_range`, and that of the home counts.
fn is_refused_ping(kind: u64, protocol: u64) -> bool {
    let is_ping = kind & 15 == DATAGRAMS && ICMP.contains(&protocol);
    // The refusal of a security module holds.
    is_ping && syscall::result() == i64::from(EACCES.to_errno()) && remote::caller().confined == 0
}

/// The caller has created a socket of this node: replaces it by one of its home.
pub(super) fn new_socket(pid: u32, [family, kind, protocol, _]: [u64; 4]) {
    let here = u32::try_from(syscall::result()).ok();
    let is_wanted = here.is_some() || is_refused_ping(kind, protocol);
    let Some((owner, home)) = with_deputy(pid).filter(|_| is_wanted) else {
        return;
    };
    if !FAMILIES_AT_HOME.contains(&family) || link::version(home) == 0 {
        return;
    }
    if has_other_network() {
        // It has left that of its home, and must not reach it any more.
        return;
    }
    if !untied::note_socket(owner) {
        return;
    }
    let (kind, flags) = (kind & 15, kind & !15);
    let made = files::new_socket(home, owner, family as u32, kind as u32, protocol as u32);
    let installed = made.and_then(|new| {
        if flags & NONBLOCK != 0 {
            new.set_flags(NONBLOCK as u32, NONBLOCK as u32);
        }
        // The descriptor is free for a moment, and then most likely the same.
        drop(here.map(Held::remove).transpose()?);
        new.install(flags & CLOEXEC != 0)
    });
    match installed {
        Ok(fd) => syscall::set_result(fd.into()),
        Err(e) => {
            drop(here.map(Held::remove));
            syscall::set_result(e.to_errno().into());
        }
    }
}

/// The caller has failed to add or to remove a watch of inotify(7), because the file is at its home: does that there.
pub(super) fn watch(call: Named, [fd, second, mask, _]: [u64; 4]) {
    if syscall::result() != i64::from(EINVAL.to_errno()) {
        return;
    }
    let Some(file) = Held::of_caller(fd as u32) else {
        return;
    };
    let watched = match call {
        Named::OwnWatch => path_at(second).and_then(|path| files::watch(&file, mask as u32, &path)),
        _ => files::watch(&file, second as u32, &[]),
    };
    syscall::set_result(watched.unwrap_or_else(|e| e.to_errno().into()));
}

/// The path at an address of the caller, from the root: the deputy has another working directory.
fn path_at(from: u64) -> Result<KVec<u8>> {
    let path = user_text(from, MAX_PATH_BYTES)?;
    match path.first() {
        None => return Err(ENOENT),
        Some(b'/') => return Ok(path),
        Some(_) => {}
    }
    let mut whole = task::cwd()?;
    whole.push(b'/', GFP_KERNEL)?;
    whole.extend_from_slice(&path, GFP_KERNEL)?;
    if whole.len() > MAX_PATH_BYTES {
        return Err(ENAMETOOLONG);
    }
    Ok(whole)
}
