// SPDX-License-Identifier: GPL-2.0-only

//! The sockets of arriving processes in this node's own network. They get only ports that their user could bind himself.

use super::root::Root;
use crate::image::Creds;
use crate::link::gate;
use crate::link::tape::{playing, Tape};
use crate::sys::fs::file::Held;
use crate::sys::net::ends::{Connection, Connections, Stage};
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

/// Whether a socket has a TCP connection whose other end is not among `inside`, and belongs to another machine or program.
fn is_outside(socket: &Saved, inside: &Connections) -> bool {
    let (ends, stage) = (socket.ends(), socket.stage());
    let has_peer = match stage {
        Stage::Connected => true,
        Stage::Ending if Connection::find(ends.reversed()).is_some_and(|c| !c.is_over()) => true,
        _ => ends.lead_out() || gate::holds(&ends),
    };
    stage != Stage::Datagrams && has_peer && inside.get(&ends.reversed()).is_none()
}

/// Resets the outside connections of a stored image, unless they have waited behind the gate for this arrival. Returns
/// the new states, and the connections that go on.
#[inline(never)]
fn settle_outside(states: &[u8], tape: &Tape) -> Result<(KVVec<u8>, Connections)> {
    let (mut rest, mut inside) = (states, Connections::new());
    while !rest.is_empty() {
        inside.try_create_and_insert(Saved::take(&mut rest)?.ends(), (), GFP_KERNEL)?;
    }
    let (mut rest, mut new, mut kept) = (states, KVVec::new(), Connections::new());
    while let whole @ [_, ..] = rest {
        let one = Saved::take(&mut rest)?;
        let ends = one.ends();
        if is_outside(&one, &inside) {
            let is_free = || Connection::find(ends).is_none_or(|other| other.is_over());
            if !(tape.is_same_machine && gate::holds(&ends) && ends.begin_here() && is_free()) {
                one.write_reset(&mut new)?;
                continue;
            }
            kept.try_create_and_insert(ends, (), GFP_KERNEL)?;
        }
        let taken = whole.get(..whole.len().saturating_sub(rest.len()));
        new.extend_from_slice(taken.ok_or(EBADMSG)?, GFP_KERNEL)?;
    }
    Ok((new, kept))
}

/// The connections among these states, and those of the first `files` sockets whose ports may be refused.
#[inline(never)]
fn read(
    mut states: &[u8],
    files: usize,
    outside: &Connections,
) -> Result<(Connections, KVVec<Saved>)> {
    let (mut connections, mut bound) = (Connections::new(), KVVec::new());
    let (mut files, mut queued) = (0..files, 0..0);
    while !states.is_empty() {
        let one = Saved::take(&mut states)?;
        let ends = one.ends();
        // With `IP_FREEBIND`, bind(2) would accept the address of another machine.
        if !ends.are_here() && outside.get(&ends).is_none() {
            return Err(EADDRNOTAVAIL);
        }
        if !has_own_port(&one) {
            ends.add_to(&mut connections)?;
        }
        if queued.next().is_none() && files.next().is_some() {
            queued = 0..one.queued();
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
    let tape = playing::get(root.expected.token);
    let (settled, outside) = match tape {
        Some(tape) => settle_outside(states, &tape).map(|(new, kept)| (Some(new), kept))?,
        None => (None, Connections::new()),
    };
    let states = settled.as_deref().unwrap_or(states);
    let (connections, bound) = read(states, sockets.len(), &outside).inspect_err(|e| {
        if *e == EADDRNOTAVAIL {
            root.progress.blame(b"an address that this machine lacks");
        }
    })?;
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
    let ports = Ports::stop(sockets, connections, outside, false)?;
    ports.restore(states)?;
    Ok(ports)
}
