// SPDX-License-Identifier: GPL-2.0-only

//! Connections to the system log, and the sockets through which sudo and su have written to the audit log. The processes get new ones,
//! so that they do not need the node that they have left. syslog(3) connects again when it finds that it cannot send.

use super::{only, Creator, Kind};
use crate::image::SYSLOG_SOCKET;
use crate::linux::POLLIN;
use crate::sys::fs::file::Held;
use crate::sys::fs::own::Socket;
use crate::sys::net::socket::Sock;
use crate::sys::prelude::*;
use crate::sys::task::identity::effective;
use crate::sys::task::{self, TaskRef};

/// Family, type and protocol: `AF_UNIX` with `SOCK_DGRAM`, `AF_NETLINK` with `NETLINK_AUDIT`, and the first one again.
const SOCKETS: [[u32; 3]; 3] = [[1, 2, 0], [16, 3, 9], [1, 2, 0]];
/// The address of the system log.
const SYSLOG: &[u8] = b"\x01\0/dev/log\0";

/// Whether a file is a datagram socket that is connected to the system log, and has no timeout that a new one would lack.
pub fn is_to_syslog(file: &Held) -> bool {
    let names = [c"/dev/log", c"/run/systemd/journal/dev-log"];
    log_of(file, false) == Some(0)
        && names.iter().any(|name| file.has_peer(name))
        && Socket::of(file).is_ok_and(|s| s.state().sndtimeo_ms == i64::from(u32::MAX))
}

/// Which of these sockets a file is, for a target that `connects` or not.
pub fn log_of(file: &Held, connects: bool) -> Option<u32> {
    if connects && is_to_syslog(file) {
        return Some(SYSLOG_SOCKET);
    }
    let s = file.as_socket()?;
    let index = SOCKETS
        .iter()
        .position(|one| *one == [s.family(), s.kind(), s.protocol()]);
    index.map(|index| index as u32)
}

/// Whether a file that `t` has opened itself is such a socket, and no answer waits in it.
pub fn is_idle_log(file: &Held, t: &TaskRef) -> bool {
    let names: [&[u8]; 3] = [b"sudo\0", b"su\0", b"runuser\0"];
    log_of(file, false).is_some()
        && names.iter().any(|name| t.comm().starts_with(name))
        && t.acting(effective).uid == 0
        && file.poll() & POLLIN == 0
}

pub(super) struct Log;

impl Kind for Log {
    fn create(&self, by: &Creator<'_>, index: u64, _state: &[u8]) -> Result<KVec<Held>> {
        let [family, kind, protocol] = *SOCKETS.get(index as usize).ok_or(EBADMSG)?;
        let creds = by.creds;
        let create = move || {
            let file = Sock::create(family, kind, protocol)?;
            if index == u64::from(SYSLOG_SOCKET) {
                // Without a system log, sending fails, as it does when that has ended.
                let _ = file.as_socket().ok_or(EINVAL)?.connect(SYSLOG);
            }
            Ok(file)
        };
        only(by.puppet.ask(move || match creds {
            Some(c) => task::acting_as(&c, &[], create)?,
            None => create(),
        })?)
    }
}
