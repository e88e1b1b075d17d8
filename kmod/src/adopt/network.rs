// SPDX-License-Identifier: GPL-2.0-only

//! The network of arriving processes that have an address of their own. ssid has created its namespace, in which the address does
//! not answer before the commit.

use super::parse::bad;
use super::root::Root;
use crate::image::{fixed, NetworkPart};
use crate::sys::fs::file::Held;
use crate::sys::net::network::{Network, Stopped};
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;

/// What the images say about it.
#[derive(Default)]
pub(super) struct Described {
    address: Option<u32>,
    states: KVVec<u8>,
    /// The new sockets, in the order of their records.
    pub(super) sockets: KVVec<Held>,
}

impl Described {
    /// Adds the body of a record.
    ///
    /// # Errors
    /// `EBADMSG`; `ENOMEM`.
    pub(super) fn add(&mut self, body: &[u8]) -> Result {
        let (head, states) = fixed::<NetworkPart>(body).map_err(bad)?;
        self.address = Some(head.address);
        Ok(self.states.extend_from_slice(states, GFP_KERNEL)?)
    }

    /// Gives the sockets their states. Returns the network, if there is one; its traffic is stopped.
    ///
    /// # Errors
    /// `ENXIO` when `root` has another address than the processes; the errors of [`Stopped::restore`].
    pub(super) fn restore(self, root: &Root) -> Result<Option<Stopped>> {
        let network = Network::of(&TaskRef::find(root.puppet.tid).ok_or(ESRCH)?);
        if network.as_ref().map(Network::address) != self.address {
            return Err(ENXIO);
        }
        let Some(network) = network else {
            return self.sockets.is_empty().then_some(None).ok_or(EBADMSG);
        };
        let stopped = network.stop(false)?;
        stopped.restore(&self.sockets, &self.states)?;
        Ok(Some(stopped))
    }
}
