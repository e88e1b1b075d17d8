// SPDX-License-Identifier: GPL-2.0-only

//! TCP and UDP sockets that move with their addresses and ports. They are created here, and get their states together, from
//! the records [`Kind::Network`](crate::image::Kind::Network).

use super::{bytes_of, only, state_in, Creator, Ends, Kind};
use crate::puppet::Puppet;
use crate::sys::fs::file::Held;
use crate::sys::net::network::Inet as Socket;
use crate::sys::prelude::*;
use crate::sys::task;
use kernel::sync::Arc;

pub(super) struct Inet;

impl Kind for Inet {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        bytes_of(&Socket::of(end.ok_or(EINVAL)?)?.kind())
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let (like, creds) = (state_in(state)?, by.creds);
        // The kernel notes its owner. That must not be root, to whom a new task still belongs.
        only(by.puppet.ask(move || match creds {
            Some(c) => task::acting_as(&c, &[], || Socket::create(like))?,
            None => Socket::create(like),
        })?)
    }
}
