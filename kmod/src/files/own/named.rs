// SPDX-License-Identifier: GPL-2.0-only

//! Unix sockets with names, other than listeners that can be found and connections: those for datagrams, those that are only bound,
//! and those whose files were deleted. Unread datagrams go along, and keep the names of their senders.

use super::{only, state_in, Creator, Ends, Kind, Part, MAX_BYTES};
use crate::base::bytes::joined;
use crate::image::{fixed, NamedState, SocketEnd, SocketName};
use crate::puppet::Puppet;
use crate::sys::fs::file::Held;
use crate::sys::fs::own::Socket;
use crate::sys::net::named::Unix;
use crate::sys::prelude::*;
use crate::sys::task;
use kernel::sync::Arc;
use zerocopy::IntoBytes;

pub(super) struct Named;

fn names_in(state: &[u8]) -> Result<NamedState> {
    state_in(state.get(size_of::<SocketEnd>()..).ok_or(EBADMSG)?)
}

impl Kind for Named {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let file = end.ok_or(EINVAL)?;
        let names = Unix::of(file)?.state().ok_or(EOPNOTSUPP)?;
        joined(&[Socket::of(file)?.state().as_bytes(), names.as_bytes()])
    }

    fn contents(&self, end: &Held, _bytes: u64, part: Part<'_>) -> Result {
        let mut senders = Unix::of(end)?.senders()?.into_iter();
        Socket::of(end)?.messages(MAX_BYTES, |data| match senders.next() {
            Some(sender) => {
                let record: KVVec<u8> = joined(&[sender.as_bytes(), data])?;
                part(0, &record)
            }
            // An outsider has sent it after the processes have stopped.
            None => Ok(()),
        })
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let kind = state_in::<SocketEnd>(state)?.kind;
        let names = KBox::new(names_in(state)?, GFP_KERNEL)?;
        let mut groups = KVec::new();
        groups.extend_from_slice(by.groups, GFP_KERNEL)?;
        let (creds, follows_links) = (by.creds, by.follows_links);
        only(by.puppet.ask(move || {
            let create = || Unix::create(kind, &names, follows_links);
            let created = match creds {
                Some(c) => task::acting_as(&c, &groups, create)?,
                None => create(),
            };
            // By this error the source knows that the processes could move without the socket.
            created.map_err(|e| if e == EBADMSG { e } else { EADDRNOTAVAIL })
        })?)
    }

    fn fill(&self, end: &Held, _other: Option<&Held>, _offset: u64, data: &[u8]) -> Result {
        let (sender, data) = fixed::<SocketName>(data).map_err(|_| EBADMSG)?;
        Unix::of(end)?.enqueue(&sender, data)
    }

    fn complete(&self, ends: &[Held], state: &[u8]) -> Result {
        let (file, name) = (ends.first().ok_or(EBADMSG)?, names_in(state)?.peer);
        match ends.get(1) {
            Some(peer) => Unix::of(file)?.connect(&Unix::of(peer)?)?,
            None if name.is_unconnected != 0 => {}
            None => {
                let closed = Unix::stand_in(&name)?;
                Unix::of(file)?.connect(&Unix::of(&closed)?)?;
                closed.put_now();
            }
        }
        Socket::of(file)?.set_state(&state_in(state)?)
    }
}
