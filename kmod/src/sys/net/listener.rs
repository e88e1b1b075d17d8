// SPDX-License-Identifier: GPL-2.0-only

//! Unix sockets: their names, and how new ones get them.

use crate::image::{ListenerState, SocketName};
use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::fs::own::Socket;
use crate::sys::prelude::*;
use kernel::error::to_result;
use zerocopy::FromZeros;

impl Held {
    /// The name of a unix socket that can move.
    ///
    /// # Errors
    /// `EINVAL` for another file.
    pub fn socket_name(&self) -> Result<SocketName> {
        Socket::of(self)?;
        let mut name = SocketName::new_zeroed();
        // SAFETY: The file is a unix socket, and the buffer holds any name.
        match u16::try_from(unsafe { c::ssi_socket_name(self.raw(), name.name.as_mut_ptr()) }) {
            Ok(n) => name.name_bytes = n,
            Err(_) => name.is_unconnected = 1,
        }
        Ok(name)
    }

    /// Gives an end of a new pair a name, by which nobody finds it.
    ///
    /// # Errors
    /// `EBADMSG`, `EINVAL`, `ENOMEM`.
    pub fn set_socket_name(&self, name: &SocketName) -> Result {
        Socket::of(self)?;
        // SAFETY: The file is a unix socket. The C side checks the length.
        to_result(unsafe {
            c::ssi_socket_set_name(self.raw(), name.name.as_ptr(), name.name_bytes.into())
        })
    }

    /// If this is a listening unix socket that others find by a name: that name, and how it listens.
    pub fn listener(&self) -> Option<ListenerState> {
        let mut state = ListenerState::new_zeroed();
        // SAFETY: The file is referenced.
        unsafe { c::ssi_listener_get(self.raw(), &mut state) }.then_some(state)
    }

    /// Creates a unix socket of this type that listens, with the rights of the caller, which is a user task. Creates the directory
    /// of its path if that is missing, and replaces a file that a closed socket of the same user has left.
    ///
    /// # Errors
    /// `EBADMSG` for an invalid name; the errors of bind(2), mkdir(2) and listen(2).
    pub fn listen(kind: u32, state: &ListenerState, follows_links: bool) -> Result<Self> {
        let kind = c_int::try_from(kind).map_err(|_| EBADMSG)?;
        // SAFETY: The C side checks the length of the name. The reference is ours.
        unsafe { Self::from_result(c::ssi_listener_new(kind, state, follows_links, true)) }
    }
}
