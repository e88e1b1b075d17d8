// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The local files of a user, which ssid copies to the target when one of his programs moves for good.

use crate::formats::aligned;

/// Where every user may put files.
pub const PLACES: [&str; 5] = ["/tmp", "/var/tmp", "/dev/shm", "/run/lock", "/run/screen"];
/// Where each user has a directory of their own.
pub const RUNTIME: &str = "/run/user";

/// Whether a path is one of these directories, or lies in one.
pub fn is_local(path: &[u8]) -> bool {
    let is_in = |place: &&str| matches!(path.strip_prefix(place.as_bytes()), Some([] | [b'/', ..]));
    PLACES.iter().any(is_in) || is_in(&RUNTIME)
}

aligned! {
    /// A file of which the target has a copy under the same path.
    pub struct CarriedFile {
        /// Major number of the file system's device.
        pub major: u32,
        /// Minor number of the file system's device.
        pub minor: u32,
        /// Inode number.
        pub ino: u64,
        /// Inode number of the copy.
        pub copy: u64,
    }
}

impl CarriedFile {
    /// A list of them is sorted by this.
    pub fn key(&self) -> ((u32, u32), u64) {
        ((self.major, self.minor), self.ino)
    }
}
