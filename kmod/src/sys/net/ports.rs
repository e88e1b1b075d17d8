// SPDX-License-Identifier: GPL-2.0-only

//! Sockets that move from the network of one node into that of another. All other traffic of the nodes goes on meanwhile.

use super::ends::{Connection, Connections, Ends, Stage};
use super::gate::Gate;
use super::network::{Inet, Network};
use crate::sys::c;
use crate::sys::errno::EADDRINUSE;
use crate::sys::fs::file::{length, Held};
use crate::sys::prelude::*;
use kernel::error::to_result;

fn stage_of(kind: u32, state: u32) -> Stage {
    match state {
        _ if kind != c::SOCK_STREAM => Stage::Datagrams,
        c::TCP_CLOSE => Stage::Unconnected,
        c::TCP_LISTEN => Stage::Listening,
        c::TCP_SYN_SENT => Stage::Connecting,
        c::TCP_CLOSE_WAIT | c::TCP_CLOSING | c::TCP_LAST_ACK => Stage::Ending,
        _ => Stage::Connected,
    }
}

impl Inet<'_> {
    /// Its names.
    pub fn ends(&self) -> Ends {
        let mut ends = Ends::default();
        // SAFETY: It is an IP socket.
        unsafe { c::ssi_sock_ends(self.0.sk(), ends.raw()) };
        ends
    }

    /// What it does.
    pub fn stage(&self) -> Stage {
        stage_of(self.0.kind(), self.0.state())
    }

    /// Whether its cgroup decides who reaches it.
    pub fn has_firewall(&self) -> bool {
        // SAFETY: It is open.
        unsafe { c::ssi_sock_has_firewall(self.0.sk()) }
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
            .get(s.receive_bytes as usize + s.send_bytes as usize..)
            .ok_or(EBADMSG)?;
        Ok(Self(s))
    }

    /// Its names.
    pub fn ends(&self) -> Ends {
        let (s, mut ends) = (&self.0, Ends::default());
        let (local, peer) = ((&raw const s.local).cast(), (&raw const s.peer).cast());
        // SAFETY: Both are long enough for either family.
        unsafe {
            c::ssi_ends_set(
                ends.raw(),
                s.family as c_int,
                local,
                s.local_port,
                peer,
                s.peer_port,
            )
        };
        ends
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

    /// Checks that the caller may bind its port. With `alone`, also that no socket has it, not even one that would share it.
    ///
    /// # Errors
    /// Those of socket(2) and bind(2).
    pub fn try_port(&self, alone: bool) -> Result {
        // SAFETY: The C side checks what it uses.
        to_result(unsafe { c::ssi_inet_try_port(&self.0, alone) })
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
}

/// Appends the state of a socket to at most `max` bytes.
///
/// # Safety
/// It is a full IP socket, and referenced.
unsafe fn save(sk: *mut c::sock, queued: usize, to: &mut KVVec<u8>, max: usize) -> Result {
    // SAFETY: The caller guarantees this. The buffer has the length given.
    let write = |to: &mut [u8]| {
        length(unsafe { c::ssi_inet_save_one(sk, queued as u32, to.as_mut_ptr(), to.len()) })
    };
    let bytes = write(&mut [])?;
    if to.len() + bytes > max {
        return Err(E2BIG);
    }
    let mut state = KVVec::of_zeros(bytes)?;
    let bytes = write(&mut state)?;
    Ok(to.extend_from_slice(state.get(..bytes).ok_or(E2BIG)?, GFP_KERNEL)?)
}

impl Ports {
    /// Stops the connections. `are_here` says whether they exist on this node, or are about to be restored.
    ///
    /// # Errors
    /// `EBUSY` when one of them is in its handshake; `EADDRINUSE` when one exists that should not; `EINVAL`; `ENOMEM`.
    #[inline(never)]
    pub fn stop(sockets: KVVec<Held>, stopped: Connections, are_here: bool) -> Result<KBox<Self>> {
        let is_ours = |f| Network::node_has(f) && Inet::of(f).is_ok_and(|s| s.obstacle().is_none());
        if !sockets.iter().all(is_ours) {
            return Err(EINVAL);
        }
        let mut connections = KVVec::new();
        for ends in stopped.keys() {
            connections.push(*ends, GFP_KERNEL)?;
        }
        let gate =
            (!connections.is_empty()).then(|| Gate::close(Network::of_node(), Some(stopped)));
        let gate = gate.transpose()?;
        for one in connections.iter().copied().filter_map(Connection::find) {
            match are_here {
                true if one.is_request() => return Err(EBUSY),
                true => {}
                false if one.is_in(c::TCPF_TIME_WAIT) => one.abort(),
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
        let mut states = KVVec::new();
        for file in &self.sockets {
            let socket = Inet::of(file)?;
            let mut queue = socket.queue()?;
            queue.retain(|one| self.connections.binary_search(&one.ends()).is_ok());
            // SAFETY: The file keeps its socket, and a queue has only full ones.
            unsafe {
                save(socket.0.sk(), queue.len(), &mut states, max)?;
                for one in &queue {
                    save(one.0.as_ptr(), 0, &mut states, max)?;
                }
            }
        }
        for one in self
            .found()
            .filter(|one| one.is_in(c::SSI_OWES_FIN) && one.is_closed())
        {
            // SAFETY: Only a full socket has such a state.
            unsafe { save(one.0.as_ptr(), 0, &mut states, max)? };
        }
        Ok(states)
    }

    /// Gives new sockets the states from [`Ports::save`], and creates the connections that have no file.
    ///
    /// # Errors
    /// `EBADMSG` when the states are invalid; the errors of bind(2), listen(2) and connect(2); `ENOMEM`.
    pub fn restore(&self, states: &[u8]) -> Result {
        let (files, count) = (self.sockets.as_ptr().cast(), self.sockets.len() as u32);
        // SAFETY: By the invariant, the files are IP sockets. The states have the length given.
        to_result(unsafe {
            c::ssi_inet_restore(
                &raw mut c::init_net,
                files,
                count,
                states.as_ptr(),
                states.len(),
            )
        })
    }
}

impl Drop for Ports {
    fn drop(&mut self) {
        if self.are_here {
            self.gate = None;
            for one in self.found().filter(|one| one.is_in(c::TCPF_ESTABLISHED)) {
                // SAFETY: Only a full socket has this state.
                unsafe { c::ssi_connection_resume(one.0.as_ptr()) }
            }
            return;
        }
        self.found().for_each(|one| one.abort());
        for socket in self.sockets.iter().filter_map(Held::as_socket) {
            // SAFETY: By the invariant, it is one of TCP or UDP.
            unsafe { c::ssi_port_close(socket.sk()) }
        }
    }
}
