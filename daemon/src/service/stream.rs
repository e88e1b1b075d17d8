// SPDX-License-Identifier: MIT OR Apache-2.0

//! The socket through which a caller gives or takes the contents of a file.

use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use unum_api::failure::Failure;

use super::Caller;
use crate::process::sockets::Holder;

/// How long a caller may neither take nor give a byte.
const SILENCE: Duration = Duration::from_mins(10);

impl Caller {
    /// A socket of the calling process, whose other end it has made itself.
    pub(super) fn stream(&self, caller: Option<u32>, fd: u32) -> Result<UnixStream, Failure> {
        let take = || {
            let holder = Holder::open(caller?)?;
            let socket = holder.socket(fd)?;
            if !getsockopt(&socket, PeerCredentials).is_ok_and(|peer| {
                (peer.uid(), u32::try_from(peer.pid()).ok()) == (self.user.uid, caller)
            }) {
                holder.discard(socket);
                return None;
            }
            let stream = UnixStream::from(socket);
            stream
                .set_read_timeout(Some(SILENCE))
                .and(stream.set_write_timeout(Some(SILENCE)))
                .ok()?;
            Some(stream)
        };
        take().ok_or_else(|| {
            Failure::declined(
                "bad-request",
                "the descriptor is no socket pair of the caller on this node",
            )
        })
    }
}
