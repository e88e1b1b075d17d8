// SPDX-License-Identifier: GPL-2.0-only

//! Unix sockets that have a name but no connection, and datagram sockets that send to one with a name.

use super::socket::Sock;
use crate::image::{NamedState, SocketName};
use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::fs::own::MAX_SOCKET_BUFFER_BYTES;
use crate::sys::prelude::*;
use kernel::error::to_result;
use zerocopy::FromZeros;

/// A unix socket of this node.
pub struct Unix<'a>(&'a Sock);

#[allow(
    clippy::missing_errors_doc,
    reason = "they are `EBADMSG` and those of the system calls"
)]
impl<'a> Unix<'a> {
    /// Wraps a file that is such a socket.
    pub fn of(file: &'a Held) -> Result<Self> {
        let socket = file
            .as_socket()
            .filter(|s| s.ops().family as u32 == c::PF_UNIX);
        socket.map(Self).ok_or(EBADMSG)
    }

    /// Its names, if another node could give it the same.
    pub fn state(&self) -> Option<NamedState> {
        let mut state = NamedState::new_zeroed();
        // SAFETY: It is an open unix socket.
        unsafe { c::ssi_named_get(self.0.raw(), &mut state) }.then_some(state)
    }

    /// Creates a socket of this type with these names, like [`Held::listen`].
    pub fn create(kind: u32, state: &NamedState, follows_links: bool) -> Result<Held> {
        let file = match state.place.name_bytes {
            0 => Sock::create(c::PF_UNIX, kind, 0)?,
            // SAFETY: The C side checks the length of the name. The reference is ours.
            _ => unsafe {
                Held::from_result(c::ssi_listener_new(
                    kind.try_into()?,
                    &state.place,
                    follows_links,
                    false,
                ))?
            },
        };
        let new = Unix::of(&file)?;
        if state.shown.name[0] != 0 {
            new.show(&state.shown)?;
        }
        if state.listens != 0 {
            // SAFETY: The network of the node is always there.
            let most = unsafe { c::ssi_max_backlog() };
            new.0.listen(state.place.backlog.min(most))?;
        }
        Ok(file)
    }

    /// No program may have the socket yet.
    fn show(&self, name: &SocketName) -> Result {
        // SAFETY: It is an open unix socket. The C side checks the length.
        to_result(unsafe {
            c::ssi_socket_show(self.0.sk(), name.name.as_ptr(), name.name_bytes.into())
        })
    }

    /// A datagram socket that only shows a name, as the sender of a message or as a closed peer.
    pub fn stand_in(name: &SocketName) -> Result<Held> {
        let file = Sock::create(c::PF_UNIX, c::SOCK_DGRAM, 0)?;
        if name.name_bytes != 0 {
            Unix::of(&file)?.show(name)?;
        }
        Ok(file)
    }

    /// The senders of the datagrams that wait, the oldest first.
    pub fn senders(&self) -> Result<KVVec<SocketName>> {
        let copy = |to: &mut [SocketName]| {
            // SAFETY: It is an open unix socket, and the buffer has this room.
            unsafe { c::ssi_named_senders(self.0.raw(), to.as_mut_ptr(), to.len()) }
        };
        let mut names = KVVec::from_elem(SocketName::new_zeroed(), copy(&mut []), GFP_KERNEL)?;
        copy(&mut names);
        Ok(names)
    }

    /// Connects a new datagram socket.
    pub fn connect(&self, to: &Unix<'_>) -> Result {
        // SAFETY: Both are open unix sockets. The C side checks their types.
        to_result(unsafe { c::ssi_named_connect(self.0.raw(), to.0.raw()) })
    }

    /// Adds a datagram to the queue of a new socket, also beyond `net.unix.max_dgram_qlen`.
    pub fn enqueue(&self, sender: &SocketName, data: &[u8]) -> Result {
        let file = Self::stand_in(sender)?;
        let from = Unix::of(&file)?;
        from.connect(self)?;
        // SAFETY: Both are open, and the kernel reads these fields without a lock.
        let sent = unsafe {
            (*from.0.sk()).sk_sndbuf = MAX_SOCKET_BUFFER_BYTES as c_int;
            let limit = &raw mut (*self.0.sk()).sk_max_ack_backlog;
            let before = limit.replace(c::SSI_MAX_DATAGRAMS);
            let sent = from.0.send(&[], &mut [], data, c::MSG_DONTWAIT);
            limit.write_volatile(before);
            sent
        };
        file.put_now();
        sent.map(drop)
    }
}
