// SPDX-License-Identifier: GPL-2.0-only

//! Listening unix sockets, such as that of tmux, of processes that leave a node for good. The target binds them again under
//! their names. Connections that were not accepted yet are reset.

use super::{bytes_of, only, state_in, Creator, Ends, Kind};
use crate::image::{ListenerState, SocketEnd};
use crate::puppet::Puppet;
use crate::sys::fs::file::Held;
use crate::sys::fs::own::Socket;
use crate::sys::prelude::*;
use crate::sys::task;
use kernel::sync::Arc;
use zerocopy::IntoBytes;

pub(super) struct Listener;

/// The path in the state of such a socket. It is empty for an abstract name.
pub(super) fn name_in(state: &[u8]) -> &[u8] {
    let at = const { size_of::<SocketEnd>() + core::mem::offset_of!(ListenerState, name) };
    let name = state.get(at..).unwrap_or_default();
    name.split(|b| *b == 0).next().unwrap_or_default()
}

impl Kind for Listener {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let file = end.ok_or(EINVAL)?;
        // Its file may just have been deleted.
        let listener = file.listener().ok_or(EOPNOTSUPP)?;
        let mut v = bytes_of(&Socket::of(file)?.state())?;
        v.extend_from_slice(listener.as_bytes(), GFP_KERNEL)?;
        Ok(v)
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let options: SocketEnd = state_in(state)?;
        let listener: ListenerState =
            state_in(state.get(size_of::<SocketEnd>()..).ok_or(EBADMSG)?)?;
        let mut groups = KVec::new();
        groups.extend_from_slice(by.groups, GFP_KERNEL)?;
        let creds = by.creds;
        let follows_links = by.follows_links;
        only(by.puppet.ask(move || {
            let listen = || Held::listen(options.kind, &listener, follows_links);
            let listens = match creds {
                Some(c) => task::acting_as(&c, &groups, listen)?,
                None => listen(),
            };
            // By this error the source knows that the processes could move without the socket.
            let file = listens.map_err(|e| if e == EBADMSG { e } else { EADDRNOTAVAIL })?;
            Socket::of(&file)?.set_state(&options)?;
            Ok(file)
        })?)
    }
}
