// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! A *sandbox*: a user namespace that maps only the IDs of its creator, and the namespaces that it owns.

use super::{fixed, Error, MAX_PATH_BYTES};
use crate::formats::{aligned, numbered};

aligned! {
    /// Those of one process.
    #[derive(Default)]
    pub struct Namespaces {
        /// Identify them at the source: user, UTS, IPC, network, cgroup, mounts, the PIDs of its children, and a second user
        /// namespace inside the first, which owns nothing. 0 stands for none of its own.
        pub keys: [u32; 8],
        /// Its user and group ID in each user namespace.
        pub ids: [[u32; 2]; 2],
        /// Its secure bits.
        pub securebits: u32,
        /// Its PID in the sandbox, or 0.
        pub pid: u32,
        /// Whether the paths of its mapped files are those of the sandbox: 0 or 1.
        pub has_program_inside: u64,
        /// Its capabilities inside: inheritable, permitted, effective, bounding and ambient.
        pub capabilities: [u64; 5],
        /// For each user namespace, the creator's limits for processes, message queues, signals and locked memory.
        pub limits: [[u64; 4]; 2],
        /// The host name in its own UTS namespace, padded with zeros.
        pub host: [u64; 8],
        /// The domain name there.
        pub domain: [u64; 8],
    }

    /// Body of [`super::Kind::Sandbox`], before a path and data.
    pub struct SandboxHead {
        /// A [`SandboxPart`].
        pub part: u32,
        /// The length of the path.
        pub path_bytes: u32,
        /// Their meaning depends on the part.
        pub numbers: [u64; 5],
    }
}

#[allow(missing_docs, reason = "places in `keys`")]
impl Namespaces {
    pub const USERS: usize = 0;
    pub const NAMES: usize = 1;
    pub const IPC: usize = 2;
    pub const NETWORK: usize = 3;
    pub const MOUNTS: usize = 5;
    pub const PIDS: usize = 6;
    pub const NESTED: usize = 7;
}

numbered! {
    /// What the target does to build a sandbox. Flags are those of mount_setattr(2). Mounts come before those below them.
    pub enum SandboxPart: u32 {
        /// The next sandbox. Numbers: the PID of a member.
        Begin = 1,
        /// Its loopback device is up.
        Loopback = 2,
        /// Numbers: a PID of the cluster, that in the sandbox, and the next one that the sandbox will assign.
        Pid = 3,
        /// The path is an automount of the machine that the sandbox shows.
        Automount = 4,
        /// The path shows the machine's path in the data, with the mounts below. Numbers: its flags, those of all mounts below,
        /// whether later mounts stay out, and two that identify the file.
        Bind = 5,
        /// The path has a new file system. Numbers: its flags. Data: its type and its options, separated by commas.
        New = 6,
        /// The path has a mount that came with one above it. Numbers: the flags to set, and to clear.
        Adjust = 7,
        /// A file of the last new file system. Data: a [`crate::proto::file::Attr`], and the target of a symbolic link.
        File = 8,
        /// Another name for the file whose path is in the data.
        Link = 9,
        /// Contents of such a file. Numbers: the offset.
        Data = 10,
        /// Numbers: that of a [`super::OwnFile`], and the key of the mounts or else of the network in which it is opened.
        Open = 11,
    }
}

/// A record about a sandbox.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub struct SandboxRecord<'a> {
    pub part: SandboxPart,
    pub numbers: [u64; 5],
    pub path: &'a [u8],
    pub data: &'a [u8],
}

impl<'a> SandboxRecord<'a> {
    /// Takes its body apart.
    ///
    /// # Errors
    /// When that is invalid.
    pub fn parse(body: &'a [u8]) -> Result<Self, Error> {
        let (head, rest) = fixed::<SandboxHead>(body)?;
        let parts = rest.split_at_checked(head.path_bytes as usize);
        let (path, data) = parts.ok_or(Error::Length)?;
        if path.len() >= MAX_PATH_BYTES || path.contains(&0) {
            return Err(Error::Value);
        }
        Ok(Self {
            part: SandboxPart::from_u32(head.part).ok_or(Error::Kind)?,
            numbers: head.numbers,
            path,
            data,
        })
    }
}
