// SPDX-License-Identifier: MIT OR Apache-2.0

//! Questions about BPF programs and maps that others have loaded.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use aya::maps::{MapInfo, MapType};

use super::check;

const MAP_LOOKUP_ELEM: libc::c_int = 1;
const PROG_QUERY: libc::c_int = 16;

/// Whether a program with this attach type is attached to a cgroup itself.
///
/// # Errors
/// Errors of bpf(2).
pub fn is_attached(cgroup: BorrowedFd<'_>, kind: u32) -> io::Result<bool> {
    const COUNT: usize = 6;
    let mut query = [0_u32; 16];
    (query[0], query[1]) = (cgroup.as_raw_fd().cast_unsigned(), kind);
    let bytes = size_of_val(&query);
    // SAFETY: the array has room for all fields of this command, and the pointers among them are null.
    check(unsafe { libc::syscall(libc::SYS_bpf, PROG_QUERY, query.as_mut_ptr(), bytes) })?;
    Ok(query[COUNT] != 0)
}

/// Whether this is a map of maps that has `key`.
pub fn has_inner_map(map: &MapInfo, key: u64) -> bool {
    let mut inner = 0_u32;
    let fits = matches!(map.map_type(), Ok(MapType::HashOfMaps)) && map.key_size() == 8;
    fits && map.fd().is_ok_and(|map| {
        let fd = u64::from(map.as_fd().as_raw_fd().cast_unsigned());
        let lookup = [fd, &raw const key as u64, &raw mut inner as u64, 0];
        let bytes = size_of_val(&lookup);
        // SAFETY: the key has the size of the map's keys, and the values of such a map are IDs of four bytes.
        unsafe { libc::syscall(libc::SYS_bpf, MAP_LOOKUP_ELEM, lookup.as_ptr(), bytes) == 0 }
    })
}
