// SPDX-License-Identifier: GPL-2.0-only

//! The TCP and UDP sockets of a program that has an address of its own.

use super::ends::Stage::{Connected, Connecting, Ending};
use super::gate::Gate;
use super::inet::save_all;
pub use super::inet::Inet;
pub use super::namespace::Network;
use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use kernel::error::to_result;

impl Network {
    /// Checks that each file is one of its IP sockets.
    fn check(&self, sockets: &[Held]) -> Result {
        let is_ours = |file| Inet::of(file).is_ok() && self.has(file);
        sockets.iter().all(is_ours).then_some(()).ok_or(EINVAL)
    }

    pub(super) fn restore(&self, sockets: &[Held], states: &[u8]) -> Result {
        self.check(sockets)?;
        let (net, files, count) = (self.raw(), sockets.as_ptr().cast(), sockets.len() as u32);
        // SAFETY: The files are referenced IP sockets; the states have the length given.
        to_result(unsafe { c::ssi_inet_restore(net, files, count, states.as_ptr(), states.len()) })
    }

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

    /// The states of these sockets, and of the connections that have no file, in at most `max` bytes.
    ///
    /// # Errors
    /// `EOPNOTSUPP` when one of them cannot move; `E2BIG`; `ENOMEM`.
    pub fn save(&self, sockets: &[Held], max: usize) -> Result<KVVec<u8>> {
        self.network.check(sockets)?;
        let stages = sockets.iter().flat_map(Inet::of).map(|s| s.stage());
        let moving = stages.filter(|s| matches!(s, Connecting | Connected | Ending));
        let full = !(c::TCPF_CLOSE | c::TCPF_TIME_WAIT | c::TCPF_NEW_SYN_RECV);
        let open = self.network.connections(full)?.filter(|one| {
            // SAFETY: It is referenced, and a full socket. The field may be read without the lock.
            !unsafe { (&raw const (*one.0.as_ptr()).sk_socket).read_volatile() }.is_null()
        });
        // Others were passed to processes that stay, and would end with the move.
        if open.count() > moving.count() {
            return Err(EOPNOTSUPP);
        }
        save_all(sockets, &|_| true, self.network.orphans()?.into_iter(), max)
    }

    /// Gives new sockets the states from [`Stopped::save`], and creates the connections that have no file.
    ///
    /// # Errors
    /// `EBADMSG` when the states are invalid; the errors of bind(2) and connect(2); `ENOMEM`.
    pub fn restore(&self, sockets: &[Held], states: &[u8]) -> Result {
        self.network.restore(sockets, states)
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
        // Otherwise each connection would go on only when a timer rings.
        if let Ok(all) = self.network.connections(c::TCPF_ESTABLISHED) {
            all.for_each(|one| one.resume());
        }
    }
}
