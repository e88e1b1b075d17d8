// SPDX-License-Identifier: GPL-2.0-only

//! The TCP and UDP sockets of a program that has an address of its own.

use super::ends::Stage;
use super::gate::Gate;
use super::inet::save_all;
pub use super::inet::Inet;
pub use super::namespace::Network;
use crate::sys::c;
use crate::sys::fs::file::{Held, RawFile};
use crate::sys::prelude::*;
use kernel::error::to_result;

impl Network {
    /// Stops its traffic. `is_here` says whether the address belongs to this node.
    ///
    /// # Errors
    /// `EBUSY` when a handshake cannot end because the queue of its listener is full; `ENOMEM`.
    pub fn stop(self, is_here: bool) -> Result<Stopped> {
        // SAFETY: The namespace is referenced. The gate gets the new reference.
        unsafe { c::get_net(self.raw()) };
        Ok(Stopped {
            gate: Some(Gate::close(Self(self.0), None)?),
            network: self,
            is_here,
        })
    }
}

/// A namespace that no packet enters or leaves. When this is dropped, its connections go on if the address belongs to this node.
/// Otherwise they end, and no peer hears of that.
pub struct Stopped {
    gate: Option<Gate>,
    network: Network,
    is_here: bool,
}

impl Stopped {
    /// From now on, and until this is dropped, neighbours that ask for the address get no answer from here.
    pub fn fall_silent(&self) {
        // SAFETY: The namespace is referenced.
        unsafe { c::ssi_network_answer(self.network.raw(), false) }
    }

    /// Ends the stop. `is_here` says whether the address belongs to this node now.
    pub fn end(mut self, is_here: bool) {
        self.is_here = is_here;
    }

    /// The namespace, and the pointers and the number of files, each of which must be one of its IP sockets.
    fn raw(&self, sockets: &[Held]) -> Result<(*mut c::net, *const *mut RawFile, u32)> {
        let is_ours = |file| Inet::of(file).is_ok() && self.network.has(file);
        if !sockets.iter().all(is_ours) {
            return Err(EINVAL);
        }
        let count = sockets.len() as u32;
        Ok((self.network.raw(), sockets.as_ptr().cast(), count))
    }

    /// The states of these sockets, and of the connections that have no file, in at most `max` bytes.
    ///
    /// # Errors
    /// `EOPNOTSUPP` when one of them cannot move; `E2BIG`; `ENOMEM`.
    pub fn save(&self, sockets: &[Held], max: usize) -> Result<KVVec<u8>> {
        let (net, ..) = self.raw(sockets)?;
        let is_connection = |s: &Inet<'_>| {
            matches!(
                s.stage(),
                Stage::Connecting | Stage::Connected | Stage::Ending
            )
        };
        let connections = sockets
            .iter()
            .flat_map(Inet::of)
            .filter(is_connection)
            .count();
        // Others were passed to processes that stay, and would end with the move.
        // SAFETY: The namespace is referenced.
        if unsafe { c::ssi_network_open_connections(net) } as usize > connections {
            return Err(EOPNOTSUPP);
        }
        save_all(sockets, &|_| true, self.network.orphans()?.into_iter(), max)
    }

    /// Gives new sockets the states from [`Stopped::save`], and creates the connections that have no file.
    ///
    /// # Errors
    /// `EBADMSG` when the states are invalid; the errors of bind(2) and connect(2); `ENOMEM`.
    pub fn restore(&self, sockets: &[Held], states: &[u8]) -> Result {
        let (net, files, count) = self.raw(sockets)?;
        // SAFETY: The files are referenced IP sockets; the states have the length given.
        to_result(unsafe { c::ssi_inet_restore(net, files, count, states.as_ptr(), states.len()) })
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        if !self.is_here {
            return self.network.clear();
        }
        // In this order: a packet that is sent while ARP is off leaves a wrong neighbour, which ARP never corrects.
        // SAFETY: The namespace is referenced.
        unsafe { c::ssi_network_answer(self.network.raw(), true) };
        self.gate = None;
        let _ = self.network.resume();
    }
}
