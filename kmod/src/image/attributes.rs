// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The attributes of files that the target creates or opens.

use crate::formats::{aligned, numbered};

numbered! {
    /// What follows an [`Attribute`].
    pub enum AttributeKind: u32 {
        /// The flags of open(2), a `u32`.
        Flags = 1,
        /// The owner, the permissions and the times: an [`Attr`](crate::proto::file::Attr).
        Inode = 2,
        /// The flags of chattr(1), a `u32`.
        InodeFlags = 3,
        /// The name of an extended attribute, a zero, and its value.
        Extended = 4,
        /// The value of `system.posix_acl_access`.
        Acl = 5,
        /// A [`SocketOption`].
        SocketOption = 6,
        /// The program of a classic socket filter.
        Filter = 20,
        /// How much of its sender's buffer the oldest message in a unix socket takes, a `u32`. A part of it may have been read.
        Charge = 7,
        /// [`TerminalLines`].
        Lines = 8,
    }
}

aligned! {
    /// Start of the body of [`super::Kind::Attribute`].
    pub struct Attribute {
        /// The number of the file.
        pub number: u32,
        /// An [`AttributeKind`].
        pub kind: u32,
    }

    /// An option of a socket that does not have its usual value.
    pub struct SocketOption {
        /// Its level, like `SOL_SOCKET`.
        pub level: u32,
        /// Its number.
        pub name: u32,
        /// Its value, padded with zeros.
        pub value: u64,
    }

    /// How the input of a terminal is divided into lines: struct ssi_terminal_lines of the C side.
    pub struct TerminalLines {
        /// The length of the input.
        pub bytes: u32,
        /// How much of it can be read. The rest can still be edited.
        pub complete: u32,
        /// The column of the cursor.
        pub column: u32,
        /// The column in which the line began that is being typed.
        pub first_column: u32,
        /// 1 if the next character has no special meaning.
        pub is_quoting: u32,
        /// 1 while erased characters are printed.
        pub is_erasing: u32,
        /// A bit for each byte that ends a line.
        pub ends: [u64; 64],
    }
}
const _: () = assert!(size_of::<TerminalLines>() == 536);
