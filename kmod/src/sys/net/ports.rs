// SPDX-License-Identifier: GPL-2.0-only

//! Sockets that move from the network of one node into that of another. All other traffic of the nodes goes on meanwhile.

use super::ends::{octets, Connection, Connections, Ends, Stage};
use super::gate::Gate;
use super::inet::{save_all, stage_of, Inet};
use super::namespace::Network;
use crate::proto::uapi::NewName;
use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use kernel::error::to_result;
use zerocopy::IntoBytes;

/// A socket in an image.
#[derive(Clone, Copy)]
pub struct Saved(c::ssi_inet);

impl Saved {
    /// Takes the first of these states.
    ///
    /// # Errors
    /// `EBADMSG`.
    pub fn take(states: &mut &[u8]) -> Result<Self> {
        let (head, rest) = states
            .split_at_checked(size_of::<c::ssi_inet>())
            .ok_or(EBADMSG)?;
        // SAFETY: It has this size, and consists of numbers.
        let s = unsafe { head.as_ptr().cast::<c::ssi_inet>().read_unaligned() };
        *states = rest
            .get((s.receive_bytes as usize).saturating_add(s.send_bytes as usize)..)
            .ok_or(EBADMSG)?;
        Ok(Self(s))
    }

    /// Its names.
    pub fn ends(&self) -> Ends {
        let s = &self.0;
        Ends::new(
            s.family == c::PF_INET6,
            (&octets(s.local), s.local_port),
            (&octets(s.peer), s.peer_port),
        )
    }

    /// What it does. One that was reset has to be connected for a moment, to get its data.
    pub fn stage(&self) -> Stage {
        match stage_of(self.0.type_, self.0.state) {
            Stage::Unconnected if self.0.receive_bytes != 0 => Stage::Ending,
            stage => stage,
        }
    }

    /// How many of the next states are those of the connections in its queue.
    pub fn queued(&self) -> u32 {
        self.0.queued
    }

    /// Appends the state of the same socket after its peer has reset the connection. It has no names and no data.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn write_reset(mut self, to: &mut KVVec<u8>) -> Result {
        let s = &mut self.0;
        (s.state, s.error) = (c::TCP_CLOSE, c::ECONNRESET);
        // With `is_done`, which a FIN sets, a read would return the end of the data instead of the error.
        (s.shutdown, s.is_done) = (c::SHUTDOWN_MASK, 0);
        (s.receive_bytes, s.send_bytes) = (0, 0);
        (s.local_port, s.peer_port) = (0, 0);
        (s.local, s.peer) = Default::default();
        s.locks &= !(c::SOCK_BINDADDR_LOCK | c::SOCK_BINDPORT_LOCK);
        // SAFETY: It consists of numbers, without gaps.
        let bytes: [u8; size_of::<c::ssi_inet>()] = unsafe { core::mem::transmute(self.0) };
        Ok(to.extend_from_slice(&bytes, GFP_KERNEL)?)
    }

    /// Checks that the caller may bind its port. With `alone`, also that no socket has it, not even one that would share it.
    ///
    /// # Errors
    /// Those of socket(2) and bind(2).
    pub fn try_port(&self, alone: bool) -> Result {
        let (s, mut name, mut raw) = (&self.0, [0u8; 28], core::ptr::null_mut());
        let address = match (s.family, s.type_) {
            (c::PF_INET, c::SOCK_STREAM | c::SOCK_DGRAM) => &mut name[4..20],
            (c::PF_INET6, c::SOCK_STREAM | c::SOCK_DGRAM) => &mut name[8..24],
            _ => return Err(EBADMSG),
        };
        address.copy_from_slice(&octets(s.local));
        name[..4].copy_from_slice([s.family as u16, s.local_port].as_bytes());
        let reuse = match (alone, s.type_) {
            (false, _) => c::SK_FORCE_REUSE,
            // The connections of an earlier listener are no obstacle.
            (true, c::SOCK_STREAM) => c::SK_CAN_REUSE,
            (true, _) => c::SK_NO_REUSE,
        };
        let [_, is_v6_only, ..] = s.options;
        // SAFETY: The socket is ours alone. It has no file, so its port is free again at once. The name has this length.
        unsafe {
            to_result(c::__sock_create(
                &raw mut c::init_net,
                s.family as c_int,
                s.type_ as c_int,
                0,
                &mut raw,
                0,
            ))?;
            let common = &mut (*(*raw).sk.cast::<c::sock>()).__sk_common;
            common.set_skc_reuse(reuse as u8);
            common.set_skc_ipv6only((is_v6_only != 0).into());
            let bound = c::kernel_bind(raw, name.as_mut_ptr().cast(), name.len() as c_int);
            c::sock_release(raw);
            to_result(bound)
        }
    }
}

/// Such sockets, whose connections are stopped. When this is dropped, they go on if they belong to this node. Otherwise they end.
///
/// # Invariants
///
/// The files are TCP or UDP sockets of the node's own network.
pub struct Ports {
    sockets: KVVec<Held>,
    connections: KVVec<Ends>,
    gate: Option<Gate>,
    /// Whether they belong to this node.
    pub are_here: bool,
    /// The names with which they are saved.
    pub names: KVVec<NewName>,
    /// The connections whose other ends belong to other machines or programs. These keep their names.
    pub outside: Connections,
}

impl Ports {
    /// Stops the connections, but touches no other end of those that lead `outside`. `are_here` says whether they exist on this node, or are about to be restored.
    ///
    /// # Errors
    /// `EBUSY` when one of them is in its handshake; `EADDRINUSE` when one exists that should not; `EINVAL`; `ENOMEM`.
    #[inline(never)]
    pub fn stop(
        sockets: KVVec<Held>,
        stopped: Connections,
        outside: Connections,
        are_here: bool,
    ) -> Result<KBox<Self>> {
        let network = Network::of_node();
        let is_ours = |f| network.has(f) && Inet::of(f).is_ok_and(|s| s.obstacle().is_none());
        if !sockets.iter().all(is_ours) {
            return Err(EINVAL);
        }
        let mut connections = KVVec::new();
        let is_own = |ends: &&Ends| ends.peer_port != 0 && outside.get(&ends.reversed()).is_none();
        for ends in stopped.keys().filter(is_own) {
            connections.push(*ends, GFP_KERNEL)?;
        }
        let gate = (!stopped.is_empty()).then(|| Gate::close(network, Some(stopped)));
        let gate = gate.transpose()?;
        for one in connections.iter().copied().filter_map(Connection::find) {
            match are_here {
                true if one.is_request() => return Err(EBUSY),
                true => {}
                false if one.is_over() => one.abort(),
                false => return Err(EADDRINUSE),
            }
        }
        // INVARIANT: That was checked above.
        Ok(KBox::new(
            Self {
                sockets,
                connections,
                gate,
                are_here,
                names: KVVec::new(),
                outside,
            },
            GFP_KERNEL,
        )?)
    }

    fn found(&self) -> impl Iterator<Item = Connection> + '_ {
        self.connections
            .iter()
            .copied()
            .filter_map(Connection::find)
    }

    /// The states of the sockets, and of those connections that have no file, in at most `max` bytes.
    ///
    /// # Errors
    /// `EOPNOTSUPP` when one of them cannot move; `E2BIG`; `ENOMEM`.
    pub fn save(&self, max: usize) -> Result<KVVec<u8>> {
        let moves = |one: &Connection| self.connections.binary_search(&one.ends()).is_ok();
        let closed = self.found().filter(Connection::is_closed);
        let mut states = save_all(&self.sockets, &moves, closed, max)?;
        self.rename(&mut states).map(|()| states)
    }

    #[inline(never)]
    fn rename(&self, mut states: &mut [u8]) -> Result {
        while !states.is_empty() {
            let mut rest = &*states;
            let one = Saved::take(&mut rest)?;
            let bytes = states.len().saturating_sub(rest.len());
            let kept = Some(one.ends()).filter(|ends| self.outside.get(ends).is_some());
            let ends = kept.or_else(|| one.ends().renamed(one.stage(), &self.names));
            // A socket without a peer that has no new name stays on this machine.
            ends.or(Some(one.ends()).filter(|ends| ends.peer_port == 0))
                .ok_or(EOPNOTSUPP)?
                .store(states, one.0.family == c::PF_INET6)?;
            states = states.get_mut(bytes..).ok_or(EBADMSG)?;
        }
        Ok(())
    }

    /// Gives new sockets the states from [`Ports::save`], and creates the connections that have no file.
    ///
    /// # Errors
    /// `EBADMSG` when the states are invalid; the errors of bind(2), listen(2) and connect(2); `ENOMEM`.
    pub fn restore(&self, states: &[u8]) -> Result {
        Network::of_node().restore(&self.sockets, states)
    }
}

impl Drop for Ports {
    fn drop(&mut self) {
        if self.are_here {
            self.gate = None;
            self.found().for_each(|one| one.resume());
            return;
        }
        self.found().for_each(|one| one.abort());
        for socket in self.sockets.iter().flat_map(Inet::of) {
            // SAFETY: By the invariant, it is one of TCP or UDP.
            unsafe { socket.close_port() }
        }
    }
}
