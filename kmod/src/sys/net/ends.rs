// SPDX-License-Identifier: GPL-2.0-only

//! TCP and UDP sockets of the node's own network, by their addresses and ports.

use crate::sys::c;
use crate::sys::prelude::*;
use core::net::Ipv6Addr;
use core::ptr::NonNull;
use kernel::rbtree::RBTree;

/// The names of a socket and of its peer: struct ssi_ends of the C side. Addresses of IPv4 are mapped into IPv6.
#[repr(C)]
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ends {
    /// Its own port, or 0.
    pub local_port: u16,
    /// That of its peer, or 0.
    pub peer_port: u16,
    local: [u8; 16],
    peer: [u8; 16],
}
const _: () = assert!(size_of::<Ends>() == size_of::<c::ssi_ends>());

/// Some TCP connections.
pub type Connections = RBTree<Ends, ()>;

fn is_loopback(address: [u8; 16]) -> bool {
    Ipv6Addr::from(address).to_canonical().is_loopback()
}

fn is_wildcard(address: [u8; 16]) -> bool {
    Ipv6Addr::from(address).to_canonical().is_unspecified()
}

impl Ends {
    pub(super) fn raw(&mut self) -> *mut c::ssi_ends {
        core::ptr::from_mut(self).cast()
    }

    /// The same, as the peer sees it.
    pub fn reversed(self) -> Self {
        Self {
            local_port: self.peer_port,
            peer_port: self.local_port,
            local: self.peer,
            peer: self.local,
        }
    }

    /// Whether every node has these addresses.
    pub fn are_everywhere(&self) -> bool {
        (is_loopback(self.local) || is_wildcard(self.local))
            && (self.peer_port == 0 || is_loopback(self.peer))
    }

    /// Whether its peer is the socket that is bound to `other`.
    pub fn lead_to(&self, other: &Self) -> bool {
        self.peer_port == other.local_port && (self.peer == other.local || is_wildcard(other.local))
    }

    /// Whether it takes a capability to bind its port.
    pub fn is_privileged(&self) -> bool {
        // SAFETY: Any number will do.
        unsafe { c::ssi_port_is_privileged(self.local_port) }
    }

    /// Adds both directions to a set.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn add_to(self, all: &mut Connections) -> Result {
        all.try_create_and_insert(self, (), GFP_KERNEL)?;
        all.try_create_and_insert(self.reversed(), (), GFP_KERNEL)?;
        Ok(())
    }
}

/// What a socket does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// It is one of UDP.
    Datagrams,
    /// It has no connection yet, or none any more.
    Unconnected,
    /// It listens.
    Listening,
    /// It has sent its SYN.
    Connecting,
    /// Its peer may still send.
    Connected,
    /// Its peer has sent all.
    Ending,
}

/// A reference to one end of a TCP connection, which need not have a file.
#[repr(transparent)]
pub struct Connection(pub(super) NonNull<c::sock>);

impl Drop for Connection {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::sock_gen_put(self.0.as_ptr()) }
    }
}

impl Connection {
    /// Looks for one in the node's own network.
    pub fn find(mut ends: Ends) -> Option<Self> {
        // SAFETY: The layouts are the same. The new reference is ours.
        NonNull::new(unsafe { c::ssi_connection_find(ends.raw()) }).map(Self)
    }

    /// Its names.
    pub fn ends(&self) -> Ends {
        let mut ends = Ends::default();
        // SAFETY: It is referenced, and has these fields in any state.
        unsafe { c::ssi_sock_ends(self.0.as_ptr(), ends.raw()) };
        ends
    }

    pub(super) fn is_in(&self, states: u32) -> bool {
        // SAFETY: It is referenced. The field may be read without the lock.
        let state =
            unsafe { (&raw const (*self.0.as_ptr()).__sk_common.skc_state).read_volatile() };
        states >> state & 1 != 0
    }

    /// Whether its peer has sent all.
    pub fn is_ending(&self) -> bool {
        self.is_in(c::SSI_GOT_FIN)
    }

    /// Whether its listener waits for the end of the handshake.
    pub fn is_request(&self) -> bool {
        self.is_in(c::TCPF_NEW_SYN_RECV)
    }

    /// Whether its program has closed it.
    pub fn is_closed(&self) -> bool {
        // SAFETY: It is referenced, and a full socket in all other states.
        self.is_in(c::TCPF_TIME_WAIT)
            || !self.is_request() && unsafe { c::sock_flag(self.0.as_ptr(), c::SOCK_DEAD) }
    }

    pub(super) fn abort(&self) {
        // SAFETY: It is referenced. Any state will do.
        unsafe { c::tcp_abort(self.0.as_ptr(), -ECONNABORTED.to_errno()) };
    }
}
