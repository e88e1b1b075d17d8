// SPDX-License-Identifier: GPL-2.0-only

//! The network of arriving processes that have an address of their own. ssid has created its namespace, in which the address does
//! not answer before the commit.

use super::parse::bad;
use super::root::Root;
use crate::image::{fixed, Creds, NetworkPart};
use crate::sys::fs::file::Held;
use crate::sys::net::network::{Network, Stopped};
use crate::sys::net::ports::Ports;
use crate::sys::prelude::*;
use crate::sys::spare::claiming;
use crate::sys::task::TaskRef;

/// Their sockets, whose traffic is stopped. They end when this is dropped.
pub(super) enum Restored {
    /// With their own address.
    Own(Stopped),
    /// In the network of this node.
    OfNode(KBox<Ports>),
}

impl Restored {
    /// Lets the traffic go on.
    pub(super) fn keep(self) {
        match self {
            Self::Own(stopped) => stopped.end(true),
            Self::OfNode(mut ports) => ports.are_here = true,
        }
    }
}

/// What the images say about it.
#[derive(Default)]
pub(super) struct Described {
    address: Option<u32>,
    is_of_node: bool,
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
        self.is_of_node = head.of_node != 0;
        self.address = (!self.is_of_node).then_some(head.address);
        Ok(self.states.extend_from_slice(states, GFP_KERNEL)?)
    }

    /// Gives the sockets their states. `creds` are those of their user, if `root` does not have them yet.
    ///
    /// # Errors
    /// `ENXIO` when `root` has another address than the processes; the errors of [`Stopped::restore`].
    #[inline(never)]
    pub(super) fn restore(self, root: &Root, creds: Option<&Creds>) -> Result<Option<Restored>> {
        let network = Network::of(&TaskRef::find(root.puppet.tid).ok_or(ESRCH)?);
        if network.as_ref().map(Network::address) != self.address {
            return Err(ENXIO);
        }
        // The buffers of sockets are larger than their contents.
        let bytes = self.states.len().saturating_mul(2);
        if self.is_of_node {
            let ports = claiming(bytes, || {
                super::ports::restore(self.sockets, &self.states, root, creds.copied())
            })??;
            return Ok(Some(Restored::OfNode(ports)));
        }
        let Some(network) = network else {
            return self.sockets.is_empty().then_some(None).ok_or(EBADMSG);
        };
        let stopped = network.stop(false)?;
        claiming(bytes, || stopped.restore(&self.sockets, &self.states))??;
        Ok(Some(Restored::Own(stopped)))
    }
}
