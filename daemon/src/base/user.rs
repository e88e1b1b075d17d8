// SPDX-License-Identifier: MIT OR Apache-2.0

//! The user at the other end of a local connection, and whether that user is an administrator.

use std::io;
use std::os::fd::AsFd;

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};

use crate::base::administrators::Administrators;
use crate::sys;

/// A user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct User {
    /// User ID.
    pub uid: u32,
    /// Whether the user is root or a member of the group `ssi`.
    pub is_admin: bool,
}

impl User {
    /// For what the daemon does without being asked.
    pub const ROOT: Self = Self {
        uid: 0,
        is_admin: true,
    };

    /// The user who made the connection `socket`, with the groups that the user had at that time. For other users than
    /// root, this may take seconds.
    ///
    /// # Errors
    /// Errors of the system calls.
    pub async fn of(socket: &impl AsFd, administrators: &Administrators) -> io::Result<Self> {
        let peer = getsockopt(socket, PeerCredentials)?;
        let uid = peer.uid();
        let is_admin = uid == 0
            || match administrators.gid().await {
                Some(gid) => peer.gid() == gid || sys::peer_groups(socket)?.contains(&gid),
                None => false,
            };
        Ok(Self { uid, is_admin })
    }
}

/// ID of the user who made the connection `socket`.
///
/// # Errors
/// Errors of the system call.
pub fn uid_of(socket: &impl AsFd) -> io::Result<u32> {
    Ok(getsockopt(socket, PeerCredentials)?.uid())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixStream;

    #[tokio::test]
    async fn the_user_of_a_connection_is_the_one_who_made_it() {
        let (one, _other) = UnixStream::pair().unwrap();
        let uid = nix::unistd::getuid().as_raw();
        let user = User::of(&one, &Administrators::of_machine()).await.unwrap();
        assert_eq!(user.uid, uid);
        assert!(uid != 0 || user.is_admin);
        let mut groups = sys::peer_groups(&one).unwrap();
        let mut own: Vec<u32> = nix::unistd::getgroups()
            .unwrap()
            .iter()
            .map(|g| g.as_raw())
            .collect();
        groups.sort_unstable();
        own.sort_unstable();
        assert_eq!(groups, own);
    }
}
