// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The request to append to a file that both nodes have mounted by NFS.

use super::{MAX_DATA_BYTES, MAX_PATH_BYTES};
use crate::formats::unaligned;
use crate::proto::wire::{split, Error};
use zerocopy::little_endian::U32;

unaligned! {
    /// A file on NFS, as `name_to_handle_at` names it on each client.
    pub struct NfsHandle {
        /// Number of the words that are used.
        pub len: U32,
        /// Two for the inode number, one for the type, and then the server's handle, after two bytes with its size.
        pub words: [U32; 36],
    }
}

impl NfsHandle {
    /// Maximum of [`Self::len`].
    pub const WORDS: usize = 36;
    const MAX_SERVER_BYTES: u32 = 128;

    /// Whether the kernel has room for it. The client of NFS does not check that.
    pub fn is_valid(&self) -> bool {
        self.len.get() as usize <= Self::WORDS
            && self.words[3].get() & 0xffff <= Self::MAX_SERVER_BYTES
    }
}

/// Parses the data of the request. Returns the file, its mount point, and the bytes to append.
///
/// # Errors
/// [`Error::Length`] when one of them is too long or cut off; [`Error::Value`] for an invalid handle or path.
pub fn append(mount_bytes: U32, data: &[u8]) -> Result<(&NfsHandle, &[u8], &[u8]), Error> {
    let (handle, rest) = split::<NfsHandle>(data)?;
    let (mount, bytes) = rest
        .split_at_checked(mount_bytes.get() as usize)
        .ok_or(Error::Length)?;
    if mount.len() > MAX_PATH_BYTES || bytes.len() > MAX_DATA_BYTES {
        return Err(Error::Length);
    }
    if !handle.is_valid() || mount.first() != Some(&b'/') || mount.contains(&0) {
        return Err(Error::Value);
    }
    Ok((handle, mount, bytes))
}
