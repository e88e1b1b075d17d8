// SPDX-License-Identifier: GPL-2.0-only

//! Single IP sockets that may move, and how they are written down.

use super::ends::{Connection, Ends, Stage};
use super::socket::Sock;
use crate::image::{InetSocket, OwnKind};
use crate::sys::c;
use crate::sys::fs::file::{length, Held};
use crate::sys::prelude::*;

pub(super) fn stage_of(kind: u32, state: u32) -> Stage {
    match state {
        _ if kind != c::SOCK_STREAM => Stage::Datagrams,
        c::TCP_CLOSE => Stage::Unconnected,
        c::TCP_LISTEN => Stage::Listening,
        c::TCP_SYN_SENT => Stage::Connecting,
        c::TCP_CLOSE_WAIT | c::TCP_CLOSING | c::TCP_LAST_ACK => Stage::Ending,
        _ => Stage::Connected,
    }
}

/// An IP socket of the node, or of a program that has an address of its own.
pub struct Inet<'a>(&'a Sock);

impl<'a> Inet<'a> {
    /// Wraps a file that is such a socket.
    ///
    /// # Errors
    /// `EINVAL` for another file.
    pub fn of(file: &'a Held) -> Result<Self> {
        let is_it = file.own().kind == OwnKind::Inet as u32;
        file.as_socket().filter(|_| is_it).map(Self).ok_or(EINVAL)
    }

    /// Creates a socket of the caller.
    ///
    /// # Errors
    /// `EBADMSG` unless it is one of TCP or UDP; the errors of socket(2).
    pub fn create(like: InetSocket) -> Result<Held> {
        let (c::PF_INET | c::PF_INET6, c::SOCK_STREAM | c::SOCK_DGRAM) = (like.family, like.kind)
        else {
            return Err(EBADMSG);
        };
        Sock::create(like.family, like.kind, 0)
    }

    /// Its family and type.
    pub fn kind(&self) -> InetSocket {
        let (family, kind) = (self.0.family(), self.0.kind());
        InetSocket { family, kind }
    }

    /// Why it cannot move, if that is so.
    pub fn obstacle(&self) -> Option<&'static [u8]> {
        // SAFETY: It is an IP socket.
        let text = unsafe { c::ssi_inet_obstacle(self.0.sk()) };
        // SAFETY: It is a constant of the module that ends with a zero.
        (!text.is_null()).then(|| unsafe { CStr::from_char_ptr(text) }.to_bytes())
    }

    /// Its names.
    pub fn ends(&self) -> Ends {
        // SAFETY: It is an IP socket.
        unsafe { Ends::of_socket(self.0.sk()) }
    }

    /// What it does.
    pub fn stage(&self) -> Stage {
        stage_of(self.0.kind(), self.0.state())
    }

    /// Whether its cgroup decides who reaches it.
    pub fn has_firewall(&self) -> bool {
        const INGRESS: usize = c::CGROUP_INET_INGRESS as usize;
        let _rcu = kernel::sync::rcu::read_lock();
        // SAFETY: It is open, and keeps its cgroup. RCU keeps the list, which ends with an empty item.
        unsafe {
            let group = c::sock_cgroup_ptr(&raw mut (*self.0.sk()).sk_cgrp_data);
            let list = (&raw const (*group).bpf.effective[INGRESS]).read_volatile();
            let list = list.cast::<c::bpf_prog_array>();
            !list.is_null() && !(*(*list).items.as_ptr()).prog.is_null()
        }
    }

    /// Whether it has options that refer to the interfaces or the rules of this node.
    pub fn needs_node(&self) -> bool {
        let (sk, is_udp) = (self.0.sk(), self.stage() == Stage::Datagrams);
        // TCP notes in the second field where a connection came from.
        let is_chosen = |unicast: c_int, multicast: c_int| {
            unicast != 0 || is_udp && multicast > c::LOOPBACK_IFINDEX as c_int
        };
        // SAFETY: It is a full IP socket, and open. These fields may be read without the lock.
        unsafe {
            let four = sk.cast::<c::inet_sock>();
            let six = (*four).pinet6;
            is_chosen((*four).uc_index, (*four).mc_index)
                || !six.is_null() && is_chosen((*six).ucast_oif, (*six).mcast_oif)
                || (*four).inet_flags >> c::INET_FLAGS_TRANSPARENT & 1 != 0
                || (*sk).sk_policy.iter().any(|policy| !policy.is_null())
        }
    }

    /// Makes it deaf, although it is still open.
    ///
    /// # Safety
    /// It is one of TCP or UDP in the node's own network.
    pub(super) unsafe fn close_port(&self) {
        let sk = self.0.sk();
        // SAFETY: The caller guarantees this. The lock keeps a listener bound.
        unsafe {
            c::lock_sock(sk);
            let stage = self.stage();
            match (stage, (*(*sk).__sk_common.skc_prot).unhash) {
                (Stage::Datagrams, Some(unhash)) => unhash(sk),
                (Stage::Listening, _) => c::ssi_listener_allow_return(sk),
                _ => {}
            }
            c::release_sock(sk);
            if stage != Stage::Datagrams {
                c::tcp_abort(sk, c::ECONNABORTED as c_int);
            }
        }
    }

    /// The connections that wait to be accepted, the oldest first.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn queue(&self) -> Result<KVVec<Connection>> {
        // SAFETY: It is open. The field may be read without the lock.
        let max = unsafe { (&raw const (*self.0.sk()).sk_ack_backlog).read_volatile() };
        let mut all = KVVec::<Connection>::with_capacity(max as usize, GFP_KERNEL)?;
        // SAFETY: There is room for so many pointers, and each comes with a reference.
        unsafe {
            let count = c::ssi_listener_queue(self.0.sk(), all.as_mut_ptr().cast(), max);
            all.inc_len(count as usize);
        }
        Ok(all)
    }
}

/// Appends the state of a socket to at most `max` bytes.
///
/// # Safety
/// It is a full IP socket, and referenced.
unsafe fn save(sk: *mut c::sock, queued: usize, to: &mut KVVec<u8>, max: usize) -> Result {
    let write = |to: &mut [u8]| {
        // SAFETY: The caller guarantees this. The buffer has the length given.
        length(unsafe { c::ssi_inet_save(sk, queued as u32, to.as_mut_ptr(), to.len()) })
    };
    let bytes = write(&mut [])?;
    if to.len().saturating_add(bytes) > max {
        return Err(E2BIG);
    }
    let mut state = KVVec::of_zeros(bytes)?;
    let bytes = write(&mut state)?;
    Ok(to.extend_from_slice(state.get(..bytes).ok_or(E2BIG)?, GFP_KERNEL)?)
}

/// The states of these sockets, of each connection in their queues that `moves`, and of those `closed` ones that still send.
pub(super) fn save_all(
    sockets: &[Held],
    moves: &dyn Fn(&Connection) -> bool,
    closed: impl Iterator<Item = Connection>,
    max: usize,
) -> Result<KVVec<u8>> {
    let mut states = KVVec::new();
    for file in sockets {
        let socket = Inet::of(file)?;
        let mut queue = socket.queue()?;
        queue.retain(|one| moves(one));
        // SAFETY: The file keeps its socket, and a queue has only full ones.
        unsafe {
            save(socket.0.sk(), queue.len(), &mut states, max)?;
            for one in &queue {
                save(one.0.as_ptr(), 0, &mut states, max)?;
            }
        }
    }
    for one in closed.filter(|one| one.is_in(c::SSI_OWES_FIN)) {
        // SAFETY: Only a full socket has such a state.
        unsafe { save(one.0.as_ptr(), 0, &mut states, max)? };
    }
    Ok(states)
}
