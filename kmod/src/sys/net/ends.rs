// SPDX-License-Identifier: GPL-2.0-only

//! TCP and UDP sockets of the node's own network, by their addresses and ports.

use crate::proto::uapi::{ConnectionEnds, NewName};
use crate::sys::c;
use crate::sys::prelude::*;
use core::mem::{offset_of, transmute};
use core::net::{Ipv4Addr, Ipv6Addr};
use core::ptr::NonNull;
use kernel::rbtree::RBTree;
use kernel::sync::rcu;
use zerocopy::IntoBytes;

/// The names of a socket and of its peer. Addresses of IPv4 are mapped into IPv6.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ends {
    /// Its own port, or 0.
    pub local_port: u16,
    /// That of its peer, or 0.
    pub peer_port: u16,
    local: [u8; 16],
    peer: [u8; 16],
}

/// Some TCP connections.
pub type Connections = RBTree<Ends, ()>;

fn is_wildcard(address: [u8; 16]) -> bool {
    Ipv6Addr::from(address).to_canonical().is_unspecified()
}

fn is_everywhere(address: [u8; 16]) -> bool {
    Ipv6Addr::from(address).to_canonical().is_loopback() || is_wildcard(address)
}

fn is_here(address: [u8; 16]) -> bool {
    let (net, words): (_, [u32; 4]) = (&raw mut c::init_net, zerocopy::transmute!(address));
    is_everywhere(address)
        // SAFETY: The namespace always exists. The words have the layout of `in6_addr`.
        || unsafe {
            match Ipv6Addr::from(address).to_ipv4_mapped() {
                Some(_) => c::inet_addr_type(net, words[3]) == c::RTN_LOCAL,
                None => c::ipv6_chk_addr(net, words.as_ptr().cast(), core::ptr::null(), 0) != 0,
            }
        }
}

pub(super) fn octets(address: c::in6_addr) -> [u8; 16] {
    // SAFETY: It consists of numbers.
    unsafe { transmute::<c::in6_addr, [u8; 16]>(address) }
}

/// The address with which `bytes` begin.
fn address_in(bytes: &[u8], is_six: bool) -> [u8; 16] {
    let four = |a: &[u8; 4]| Ipv4Addr::from(*a).to_ipv6_mapped().octets();
    let address = if is_six {
        bytes.first_chunk().copied()
    } else {
        bytes.first_chunk().map(four)
    };
    address.unwrap_or_default()
}

impl Ends {
    /// Addresses and ports are in the byte order of the network.
    pub(super) fn new(is_six: bool, local: (&[u8], u16), peer: (&[u8], u16)) -> Self {
        Self {
            local_port: u16::from_be(local.1),
            peer_port: u16::from_be(peer.1),
            local: address_in(local.0, is_six),
            peer: address_in(peer.0, is_six),
        }
    }

    /// # Safety
    /// It is an IP socket in any state, and referenced.
    pub(super) unsafe fn of_socket(sk: *mut c::sock) -> Self {
        // SAFETY: All of them have this part, whose numbers may be read without the lock.
        unsafe {
            let s = &raw const (*sk).__sk_common;
            let (four, ports) = (
                (*s).__bindgen_anon_1.__bindgen_anon_1,
                (*s).__bindgen_anon_3.__bindgen_anon_1,
            );
            let (own, other) = (ports.skc_num.to_be(), ports.skc_dport);
            if u32::from((*s).skc_family) == c::PF_INET6 {
                return Self::new(
                    true,
                    (&octets((*s).skc_v6_rcv_saddr), own),
                    (&octets((*s).skc_v6_daddr), other),
                );
            }
            Self::new(
                false,
                (&four.skc_rcv_saddr.to_ne_bytes(), own),
                (&four.skc_daddr.to_ne_bytes(), other),
            )
        }
    }

    /// Those of the sender, if the packet is one of TCP without extension headers, and whether it begins a connection.
    ///
    /// # Safety
    /// It is a valid packet of that version of IP.
    pub(super) unsafe fn of_packet(packet: *mut c::sk_buff, is_six: bool) -> Option<(Self, bool)> {
        const SYN: u16 = 0x02;
        const ACK: u16 = 0x10;
        // SAFETY: The caller guarantees this. The kernel checks the range, and the buffer has this length.
        let copy = |at: c_int, to: &mut [u8]| unsafe {
            let at = c::skb_network_offset(packet).saturating_add(at);
            (c::skb_copy_bits(packet, at, to.as_mut_ptr().cast(), to.len() as c_int) == 0)
                .then_some(())
        };
        let (mut head, mut tcp) = ([0u8; 40], [0u16; 7]);
        copy(0, &mut head)?;
        let (protocol, bytes, from, to) = match is_six {
            true => (head[6], 40, &head[8..], &head[24..]),
            false => (head[9], (head[0] & 15) << 2, &head[12..], &head[16..]),
        };
        copy(bytes.into(), tcp.as_mut_bytes())?;
        let begins = u16::from_be(tcp[6]) & (SYN | ACK) == SYN;
        (u32::from(protocol) == c::IPPROTO_TCP)
            .then(|| (Self::new(is_six, (from, tcp[0]), (to, tcp[1])), begins))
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

    /// What stands for a listener with the own address and port among [`Connections`]. All wildcard addresses are the same there.
    pub fn as_listener(self) -> Self {
        let local = if is_wildcard(self.local) {
            [0; 16]
        } else {
            self.local
        };
        Self {
            local,
            local_port: self.local_port,
            ..Self::default()
        }
    }

    /// The two that stand for the listeners which a packet with these ends may reach.
    pub(super) fn listeners(self) -> [Self; 2] {
        let exact = self.reversed().as_listener();
        [
            exact,
            Self {
                local: [0; 16],
                ..exact
            },
        ]
    }

    /// Whether this node has these addresses.
    pub fn are_here(&self) -> bool {
        is_here(self.local) && (self.peer_port == 0 || is_here(self.peer))
    }

    /// Whether this node has the own address.
    pub fn begin_here(&self) -> bool {
        is_here(self.local)
    }

    /// Whether there is a peer, at an address that this node does not have.
    pub fn lead_out(&self) -> bool {
        self.peer_port != 0 && self.peer != self.local && !is_here(self.peer)
    }

    /// Whether both addresses are those of the loopback interface.
    pub fn are_loopback(&self) -> bool {
        is_everywhere(self.local) && is_everywhere(self.peer)
    }

    /// The same on another node. Each address must be among the `names`, or be one that every node has.
    pub fn renamed(mut self, stage: Stage, names: &[NewName]) -> Option<Self> {
        let is_udp = u16::from(stage == Stage::Datagrams);
        let find = |address, port| {
            let found = names
                .iter()
                .find(|n| (n.address, n.port, n.is_udp) == (address, port, is_udp));
            let same = is_everywhere(address).then_some((address, port));
            found.map(|n| (n.new_address, n.new_port)).or(same)
        };
        match stage {
            _ if self.peer_port != 0 => {
                (self.local, self.peer) = (find(self.local, 0)?.0, find(self.peer, 0)?.0);
            }
            Stage::Listening | Stage::Datagrams => {
                (self.local, self.local_port) = find(self.local, self.local_port)?;
            }
            _ if is_everywhere(self.local) => {}
            _ => return None,
        }
        Some(self)
    }

    /// Writes them into the state of a socket.
    pub(super) fn store(&self, state: &mut [u8], is_six: bool) -> Result {
        let (local, peer) = match is_six {
            true => (&self.local[..], &self.peer[..]),
            false => (&self.local[12..], &self.peer[12..]),
        };
        let mut put = |at: usize, value: &[u8]| -> Result {
            let field = state.get_mut(at..at.saturating_add(value.len()));
            field.ok_or(EBADMSG)?.copy_from_slice(value);
            Ok(())
        };
        let port = self.local_port.to_be_bytes();
        put(offset_of!(c::ssi_inet, local), local)?;
        put(offset_of!(c::ssi_inet, peer), peer)?;
        put(offset_of!(c::ssi_inet, local_port), &port[..])
    }

    /// Whether its peer is the socket that is bound to `other`.
    pub fn lead_to(&self, other: &Self) -> bool {
        self.peer_port == other.local_port && (self.peer == other.local || is_wildcard(other.local))
    }

    /// Whether it takes a capability to bind its port.
    pub fn is_privileged(&self) -> bool {
        self.local_port != 0
            // SAFETY: The namespace always exists.
            && unsafe { c::inet_port_requires_bind_service(&raw mut c::init_net, self.local_port) }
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

impl From<&ConnectionEnds> for Ends {
    fn from(one: &ConnectionEnds) -> Self {
        Self {
            local_port: one.local_port,
            peer_port: one.peer_port,
            local: one.local,
            peer: one.peer,
        }
    }
}

impl From<&Ends> for ConnectionEnds {
    fn from(one: &Ends) -> Self {
        Self {
            local: one.local,
            peer: one.peer,
            local_port: one.local_port,
            peer_port: one.peer_port,
        }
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
    pub fn find(ends: Ends) -> Option<Self> {
        let (net, device) = (&raw mut c::init_net, c::LOOPBACK_IFINDEX as c_int);
        let (port, peer_port) = (ends.local_port, ends.peer_port.to_be());
        let [local, peer]: [[u32; 4]; 2] = zerocopy::transmute!([ends.local, ends.peer]);
        let _rcu = rcu::read_lock();
        // SAFETY: The addresses have the layout of `in6_addr`. The new reference is ours.
        let found = unsafe {
            c::ssi_tcp_lookup(
                net,
                peer.as_ptr().cast(),
                peer_port,
                local.as_ptr().cast(),
                port,
                device,
            )
        };
        NonNull::new(found).map(Self)
    }

    /// Its names.
    pub fn ends(&self) -> Ends {
        // SAFETY: It is referenced.
        unsafe { Ends::of_socket(self.0.as_ptr()) }
    }

    pub(super) fn is_in(&self, states: u32) -> bool {
        // SAFETY: It is referenced. The field may be read without the lock.
        let state =
            unsafe { (&raw const (*self.0.as_ptr()).__sk_common.skc_state).read_volatile() };
        states >> state & 1 != 0
    }

    /// Whether only its name is left, for packets that come late.
    pub fn is_over(&self) -> bool {
        self.is_in(c::TCPF_TIME_WAIT)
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
        self.is_in(c::TCPF_TIME_WAIT)
            // SAFETY: It is referenced, and a full socket in all other states.
            || !self.is_request() && unsafe { c::sock_flag(self.0.as_ptr(), c::SOCK_DEAD) }
    }

    /// Has it ask its peer for an acknowledgement, if it is established.
    pub fn resume(&self) {
        let (sk, mut off) = (self.0.as_ptr(), c::TCP_REPAIR_OFF);
        if !self.is_in(c::TCPF_ESTABLISHED) {
            return;
        }
        // SAFETY: It is referenced, and only a full socket has that state. The value has this length.
        unsafe {
            let reuse = (*sk).__sk_common.skc_reuse();
            if let Some(set) = (*(*sk).__sk_common.skc_prot).setsockopt {
                let off = c::KERNEL_SOCKPTR((&raw mut off).cast());
                set(sk, c::IPPROTO_TCP as c_int, c::TCP_REPAIR as c_int, off, 4);
            }
            c::lock_sock(sk);
            (*sk).__sk_common.set_skc_reuse(reuse);
            c::release_sock(sk);
        }
    }

    /// Has it notice that its peer is gone. One that has sent all would never ask.
    pub fn lose_peer(&self) {
        match self.is_in(c::TCPF_FIN_WAIT2) {
            // SAFETY: It is referenced. Any state will do.
            true => drop(unsafe { c::tcp_abort(self.0.as_ptr(), c::ECONNRESET as c_int) }),
            false => self.resume(),
        }
    }

    pub(super) fn abort(&self) {
        // SAFETY: It is referenced. Any state will do.
        unsafe { c::tcp_abort(self.0.as_ptr(), c::ECONNABORTED as c_int) };
    }
}
