// SPDX-License-Identifier: GPL-2.0-only

//! The sockets of arriving processes in this node's own network. They get only ports that their user could bind himself.

use super::root::Root;
use crate::image::Creds;
use crate::sys::errno::EADDRINUSE;
use crate::sys::fs::file::Held;
use crate::sys::net::ends::{Connections, Stage};
use crate::sys::net::ports::{Ports, Saved};
use crate::sys::prelude::*;
use crate::sys::task;
use kernel::str::CString;

/// Connections share their ports with listeners, and with each other.
fn has_own_port(socket: &Saved) -> bool {
    matches!(
        socket.stage(),
        Stage::Listening | Stage::Datagrams | Stage::Unconnected
    )
}

/// The connections among these states, and those of the first `files` sockets whose ports may be refused.
#[inline(never)]
fn read(mut states: &[u8], mut files: usize) -> Result<(Connections, KVVec<Saved>)> {
    let (mut connections, mut bound, mut queued) = (Connections::new(), KVVec::new(), 0);
    while !states.is_empty() {
        let one = Saved::take(&mut states)?;
        let ends = one.ends();
        // With `IP_FREEBIND`, bind(2) would accept the address of another machine.
        if !ends.are_here() {
            return Err(EBADMSG);
        }
        if !has_own_port(&one) {
            ends.add_to(&mut connections)?;
        }
        if queued > 0 {
            queued -= 1;
        } else if files > 0 {
            (files, queued) = (files - 1, one.queued());
            if ends.is_privileged() || ends.local_port != 0 && has_own_port(&one) {
                bound.push(one, GFP_KERNEL)?;
            }
        }
    }
    Ok((connections, bound))
}

/// Gives new sockets their states. `creds` are those of their user, if `root` does not have them yet.
///
/// # Errors
/// `EADDRINUSE` when they cannot have one of their ports; the errors of [`Ports::restore`].
#[inline(never)]
pub(super) fn restore(
    sockets: KVVec<Held>,
    states: &[u8],
    root: &Root,
    creds: Option<Creds>,
) -> Result<KBox<Ports>> {
    let (connections, bound) = read(states, sockets.len())?;
    if !bound.is_empty() {
        let first_refused = move || {
            let refused = bound.iter().find(|s| s.try_port(has_own_port(s)).is_err());
            refused.map(|s| (s.stage(), s.ends().local_port))
        };
        let refused = root.puppet.ask(move || match creds {
            Some(c) => task::acting_as(&c, &[], first_refused),
            None => Ok(first_refused()),
        })?;
        if let Some((stage, port)) = refused {
            let protocol = if stage == Stage::Datagrams {
                "UDP"
            } else {
                "TCP"
            };
            root.progress
                .blame(CString::try_from_fmt(fmt!("{protocol} port {port}"))?.to_bytes());
            return Err(EADDRINUSE);
        }
    }
    let ports = Ports::stop(sockets, connections, false)?;
    ports.restore(states)?;
    Ok(ports)
}
