// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The caches of accounts that sssd and nscd share with every program that looks up a user.
//!
//! Their clients expect that a cache becomes invalid at any moment, and then ask the service. So a program that moves gets an
//! invalid cache. A copy would give old answers for ever.

use core::ffi::CStr;

/// Where sssd answers. Its clients keep their connection. If that is reset, they repeat their request on a new one.
pub const SSSD_SOCKETS: [&CStr; 2] = [c"/var/lib/sss/pipes/nss", c"/var/lib/sss/pipes/pam"];

/// The start of a cache of nscd. The zeros say that nscd has ended long ago. The rest is for a lookup that is under way.
const INVALID_NSCD: [u8; 44] = {
    const GARBAGE_COLLECTIONS: usize = 8;
    const BUCKETS: usize = 40;
    let mut head = [0; 44];
    // An odd number makes the client discard what it has read.
    head[GARBAGE_COLLECTIONS] = 1;
    // The client divides by this.
    head[BUCKETS] = 1;
    head
};

/// How the paths of the caches begin, and how an invalid one does. Only the services can create files there.
const CACHES: [(&[u8], &[u8]); 4] = [
    (b"/var/lib/sss/mc/", &[]),
    (b"/var/cache/nscd/", &INVALID_NSCD),
    (b"/var/db/nscd/", &INVALID_NSCD),
    (b"/run/nscd/db", &INVALID_NSCD),
];

/// If the file with this path is such a cache: the contents that make it invalid, which zeros follow.
pub fn invalid(path: &[u8]) -> Option<&'static [u8]> {
    CACHES.iter().find(|c| path.starts_with(c.0)).map(|c| c.1)
}
