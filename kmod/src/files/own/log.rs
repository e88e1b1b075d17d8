// SPDX-License-Identifier: GPL-2.0-only

//! The sockets through which sudo and su have written to the system log and to the audit log. They get new ones, so that they do not
//! need the node that they have left. syslog(3) connects again when it finds that it cannot send.

use super::{only, Creator, Kind};
use crate::linux::POLLIN;
use crate::sys::fs::file::Held;
use crate::sys::net::socket::Sock;
use crate::sys::prelude::*;
use crate::sys::task::identity::effective;
use crate::sys::task::{self, TaskRef};

/// Family, type and protocol: `AF_UNIX` with `SOCK_DGRAM`, and `AF_NETLINK` with `NETLINK_AUDIT`.
const SOCKETS: [[u32; 3]; 2] = [[1, 2, 0], [16, 3, 9]];

/// Which of these sockets a file is.
pub fn log_of(file: &Held) -> Option<u32> {
    let s = file.as_socket()?;
    let index = SOCKETS
        .iter()
        .position(|one| *one == [s.family(), s.kind(), s.protocol()]);
    index.map(|index| index as u32)
}

/// Whether a file that `t` has opened itself is such a socket, and no answer waits in it.
pub fn is_idle_log(file: &Held, t: &TaskRef) -> bool {
    let names: [&[u8]; 3] = [b"sudo\0", b"su\0", b"runuser\0"];
    log_of(file).is_some()
        && names.iter().any(|name| t.comm().starts_with(name))
        && t.acting(effective).uid == 0
        && file.poll() & POLLIN == 0
}

pub(super) struct Log;

impl Kind for Log {
    fn create(&self, by: &Creator<'_>, index: u64, _state: &[u8]) -> Result<KVec<Held>> {
        let [family, kind, protocol] = *SOCKETS.get(index as usize).ok_or(EBADMSG)?;
        let (creds, create) = (by.creds, move || Sock::create(family, kind, protocol));
        only(by.puppet.ask(move || match creds {
            Some(c) => task::acting_as(&c, &[], create)?,
            None => create(),
        })?)
    }
}
