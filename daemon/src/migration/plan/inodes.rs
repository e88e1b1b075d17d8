// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the processes that remember files by their device and inode numbers, which differ on another node.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use ssi::proto::local_files::is_local;

use crate::process::{mounts, proc, ties};

/// How gnulib's fts opens directories, for `find`, `du` or `rm -r`. It gives up when `..` has other numbers than on the way
/// down. opendir(3), with which editors hold their temporary directory, does not set `O_NOFOLLOW`.
const WALKS: i32 = libc::O_DIRECTORY | libc::O_NOFOLLOW | libc::O_NONBLOCK;

/// The highest directory that a process has open for a walk. On NFS and in copies it goes on seeing the same numbers.
fn walked(pid: u32, takes_files: bool) -> Option<Vec<u8>> {
    let table = LazyCell::new(|| mounts::of(pid));
    let is_nfs = |id: u64| {
        table
            .iter()
            .any(|m| m.id == id && m.fs_type.starts_with("nfs"))
    };
    ties::files_here(pid)
        .into_iter()
        .filter(|open| open.flags & WALKS == WALKS && !is_nfs(open.mount))
        .map(|open| open.name)
        .filter(|name| !(takes_files && is_local(name)))
        .min()
}

fn loss(pid: u32, takes_files: bool) -> Option<String> {
    let comm = proc::comm(pid);
    // Also on NFS: the commands that start later see the device number of the new node.
    if matches!(comm.as_str(), "faked-sysv" | "faked-tcp") {
        return Some("the owners and modes that fakeroot has faked so far".to_owned());
    }
    let directory = proc::path(&walked(pid, takes_files)?);
    Some(format!(
        "the walk of {comm} through {}",
        directory.display()
    ))
}

/// What these processes lose in a move. Blocks, but touches no file.
pub fn losses(pids: &[u32], takes_files: bool) -> BTreeSet<String> {
    pids.iter()
        .filter_map(|pid| loss(*pid, takes_files))
        .collect()
}
