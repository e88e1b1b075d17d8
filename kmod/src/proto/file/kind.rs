// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The kinds of open files that can move: their numbers, and how they are told apart.

use crate::formats::numbered;

/// How a file becomes available on the other node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u16)]
pub enum Way {
    /// The file stays open where it is, and operations are forwarded to that node.
    Forward = 1,
    /// The other node opens the same path.
    Reopen = 2,
    /// The other node creates it anew, once for all members of the family that owns it.
    Create = 3,
}

numbered! {
    /// The kind of an open file.
    pub enum FileKind: u16 {
        /// A regular file.
        Regular = 1,
        /// A pipe or FIFO.
        Fifo = 2,
        /// A terminal.
        Tty = 3,
        /// A directory.
        Directory = 4,
        /// A device that every node has, like /dev/null.
        Device = 5,
        /// A file of any kind that only one family uses, see [`OwnKind`](crate::image::OwnKind).
        Own = 6,
        /// A socket. Its family is in the place of the major device number, its type and protocol in that of the minor one.
        Socket = 7,
        /// Watched files and directories: inotify(7).
        Watches = 8,
    }
}

impl FileKind {
    /// How files of this kind move.
    pub fn way(self) -> Way {
        match self {
            FileKind::Regular
            | FileKind::Fifo
            | FileKind::Tty
            | FileKind::Socket
            | FileKind::Watches => Way::Forward,
            FileKind::Directory | FileKind::Device => Way::Reopen,
            FileKind::Own => Way::Create,
        }
    }

    /// The file type bits of its mode; 0 if they may be any.
    pub fn type_bits(self) -> u32 {
        match self {
            FileKind::Regular => S_IFREG,
            FileKind::Fifo => S_IFIFO,
            FileKind::Tty | FileKind::Device => S_IFCHR,
            FileKind::Directory => S_IFDIR,
            FileKind::Own | FileKind::Watches => 0,
            FileKind::Socket => S_IFSOCK,
        }
    }

    /// Whether a file with this mode can be of this kind.
    pub fn admits(self, mode: u32) -> bool {
        matches!(self.type_bits(), bits if bits == 0 || bits == mode & S_IFMT)
    }
}

pub(super) const S_IFMT: u32 = 0o170_000;
pub(super) const S_IFIFO: u32 = 0o010_000;
pub(super) const S_IFCHR: u32 = 0o020_000;
pub(super) const S_IFDIR: u32 = 0o040_000;
pub(super) const S_IFBLK: u32 = 0o060_000;
pub(super) const S_IFREG: u32 = 0o100_000;
pub(super) const S_IFSOCK: u32 = 0o140_000;

/// The properties that decide whether and how a file can move.
#[derive(Clone, Copy, Default, Debug)]
pub struct Look {
    /// Type and permissions.
    pub mode: u32,
    /// Device, for a device file. For a socket, its family, and its type and protocol.
    pub rdev: (u32, u32),
    /// An anonymous inode: eventfd, epoll and the like.
    pub anonymous: bool,
    /// One of inotify.
    pub watches: bool,
    /// On a mount that has no path, but no pipe: memfd and the like.
    pub internal: bool,
    /// The file was deleted.
    pub unlinked: bool,
    /// Opened with `O_PATH`.
    pub path_only: bool,
    /// Whether the kernel itself can read and write the file (`read_iter`, `write_iter`).
    pub plain_io: bool,
}

impl Look {
    /// The kind of the file.
    ///
    /// # Errors
    /// For a file that cannot move: what it is, in words.
    pub fn kind(&self) -> Result<FileKind, &'static str> {
        let (major, minor) = self.rdev;
        if self.watches {
            return Ok(FileKind::Watches);
        }
        if self.anonymous {
            return Err("anonymous");
        }
        let forward = |kind| {
            if self.path_only {
                Err("O_PATH")
            } else if !self.plain_io {
                Err("special file")
            } else {
                Ok(kind)
            }
        };
        match self.mode & S_IFMT {
            S_IFREG if self.internal => Err("memory"),
            S_IFREG if self.path_only => Ok(FileKind::Regular),
            S_IFREG => forward(FileKind::Regular),
            S_IFIFO => forward(FileKind::Fifo),
            S_IFDIR if self.unlinked => Err("deleted directory"),
            S_IFDIR if self.internal => Err("directory"),
            S_IFDIR => Ok(FileKind::Directory),
            S_IFCHR => match (major, minor) {
                // null, zero, full, random, urandom
                (1, 3 | 5 | 7 | 8 | 9) if !self.unlinked => Ok(FileKind::Device),
                (5, 2) | (128..=135, _) => Err("pty master"),
                (4 | 5 | 136..=143, _) => forward(FileKind::Tty),
                _ => Err("character device"),
            },
            S_IFBLK => Err("block device"),
            // Those that cannot be used from another node have no family here.
            S_IFSOCK if major != 0 => forward(FileKind::Socket),
            S_IFSOCK => Err("socket"),
            _ => Err("unknown"),
        }
    }
}
