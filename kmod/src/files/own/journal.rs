// SPDX-License-Identifier: GPL-2.0-only

//! The standard output that systemd gives to services. Processes that leave a node for good go on in the journal of the target.

use super::{only, Creator, Kind};
use crate::base::bytes::joined;
use crate::sys::fs::file::Held;
use crate::sys::net::socket::Sock;
use crate::sys::prelude::*;
use crate::sys::task;

/// Where journald takes such streams.
pub const JOURNAL_SOCKET: &CStr = c"/run/systemd/journal/stdout";
/// The lines with which a stream begins. Only journald knows those of the old one, so these have systemd's defaults: no
/// identifier, no unit, the priority `info`, which a line may change, and no copies to syslog, kmsg or the console.
const HEADER: &[u8] = b"\n\n6\n1\n0\n0\n0\n";
const AF_UNIX: u16 = 1;
const SOCK_STREAM: u32 = 1;
const SHUT_RD: u32 = 0;

pub(super) struct Journal;

fn connect() -> Result<Held> {
    let file = Sock::create(AF_UNIX.into(), SOCK_STREAM, 0)?;
    let socket = file.as_socket().ok_or(EINVAL)?;
    let name: KVec<u8> = joined(&[&AF_UNIX.to_ne_bytes(), JOURNAL_SOCKET.to_bytes_with_nul()])?;
    socket.connect(&name)?;
    socket.shutdown(SHUT_RD)?;
    socket.send(&[], &mut [], HEADER, 0)?;
    Ok(file)
}

impl Kind for Journal {
    fn create(&self, by: &Creator<'_>, _bytes: u64, _state: &[u8]) -> Result<KVec<Held>> {
        // journald believes the credentials of the connection.
        let creds = by.creds;
        let file = by.puppet.ask(move || match creds {
            Some(c) => task::acting_as(&c, &[], connect)?,
            None => connect(),
        });
        // By this error the source knows that the processes could move without the socket.
        only(file.map_err(|_| EADDRNOTAVAIL)?)
    }
}
