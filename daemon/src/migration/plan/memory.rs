// SPDX-License-Identifier: MIT OR Apache-2.0

//! How much memory a process tree needs on another node. Everything here blocks.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::counters::{number, read};
use super::forked;
use crate::module::segments;
use crate::process::maps::{Mapping, mappings};
use crate::process::{mounts, proc, ties};

/// How the names of shared memory begin in `/proc/PID/maps`.
const SHARED: [&str; 5] = [MEMFD, "/dev/zero", "/SYSV", "/dev/shm/", "[anon_shmem:"];
const MEMFD: &str = "/memfd:";
/// Mapped files of this directory move with their names, so they need room in it.
pub const SHM: &str = "/dev/shm";
/// The file systems whose deleted files are stored. Others, like 9P, would ask their server in spite of `AT_STATX_DONT_SYNC`.
const SCRATCH_TYPES: [&str; 9] = [
    "tmpfs", "ext4", "ext3", "xfs", "btrfs", "f2fs", "zfs", "nfs", "nfs4",
];
/// A file server can claim any size. Sums of this one do not overflow.
const MAX_SCRATCH_BYTES: u64 = 1 << 44;
pub(super) const CGROUPS: &str = "/sys/fs/cgroup";

/// The private memory of these processes. Pages that they share since a fork count for each of them.
pub fn private_bytes(pids: &[u32]) -> u64 {
    let of = |pid: &u32| {
        let status = read(proc::living(*pid).join("status"));
        ["RssAnon:", "VmSwap:", "VmPTE:"].map(|name| number(&status, name).unwrap_or(0))
    };
    pids.iter().flat_map(of).sum::<u64>() * 1024
}

/// The same without the bytes that are `repeated` in it. That figure may be of another time.
pub fn distinct_bytes(pids: &[u32], repeated: u64) -> u64 {
    let each = Vec::from_iter(pids.iter().map(|pid| private_bytes(&[*pid])));
    let rest = each.iter().sum::<u64>().saturating_sub(repeated);
    each.into_iter().fold(rest, u64::max)
}

/// The shared memory that these processes have mapped, and their open files that are only in memory, each object once. Segments
/// are left out: a node gets only those of their pages that it uses.
pub fn shared_bytes(pids: &[u32]) -> u64 {
    shared_bytes_with(pids, &open_files(pids), &maps(pids))
}

/// The open files of each of these processes.
fn open_files(pids: &[u32]) -> Vec<Vec<ties::Open>> {
    pids.iter().copied().map(ties::files_here).collect()
}

/// The file `maps` of each of them.
pub(in crate::migration) fn maps(pids: &[u32]) -> Vec<Vec<u8>> {
    pids.iter().copied().map(proc::maps).collect()
}

/// [`shared_bytes`] for a caller that has their [`open_files`] and [`maps`].
pub(in crate::migration) fn shared_bytes_with(
    pids: &[u32],
    open: &[Vec<ties::Open>],
    maps: &[Vec<u8>],
) -> u64 {
    let (mut links, mut seen) = (Vec::new(), BTreeSet::new());
    for ((&pid, open), maps) in pids.iter().zip(open).zip(maps) {
        for m in mappings(maps).filter(is_shared_memory) {
            if seen.insert((m.device, m.ino)) {
                links.push(proc::mapping(pid, &m.link_name()));
            }
        }
        let table = LazyCell::new(|| mounts::of(pid));
        let open = open.iter();
        links.extend(
            open.filter(|f| {
                f.name.starts_with(MEMFD.as_bytes()) || is_scratch(f) && is_in_memory(f, &table)
            })
            .map(|f| f.link.clone()),
        );
    }
    bytes_behind(&links)
}

/// The part of [`shared_bytes`] that has a name in [`SHM`].
pub fn named_bytes(pids: &[u32]) -> u64 {
    let mut links = Vec::new();
    for &pid in pids {
        let maps = proc::maps(pid);
        let named = mappings(&maps).filter(|m| {
            m.is_shared && m.name.starts_with(SHM.as_bytes()) && !m.name.ends_with(proc::DELETED)
        });
        links.extend(named.map(|m| proc::mapping(pid, &m.link_name())));
    }
    bytes_behind(&links)
}

/// The data in these files, each counted once, without segments.
fn bytes_behind(links: &[PathBuf]) -> u64 {
    let segments = segments::device().map(|(major, minor)| nix::sys::stat::makedev(major, minor));
    let objects = links.iter().filter_map(|link| link.metadata().ok());
    let objects = objects.filter(|m| Some(m.dev()) != segments);
    let blocks = BTreeMap::from_iter(objects.map(|m| ((m.dev(), m.ino()), m.blocks())));
    blocks
        .values()
        .fold(0, |sum: u64, n| sum.saturating_add(n.saturating_mul(512)))
}

/// The data of deleted files that are open for writing. An image contains it.
#[derive(Debug, Default)]
pub struct Scratch {
    /// That on a tmpfs, which is part of [`shared_bytes`].
    pub memory_bytes: u64,
    /// That on disks and file servers.
    pub disk_bytes: u64,
}

impl Scratch {
    /// That of these processes. No file server is asked.
    pub fn of(pids: &[u32]) -> Self {
        let (mut sum, mut seen) = (Self::default(), BTreeSet::new());
        for &pid in pids {
            let table = LazyCell::new(|| mounts::of(pid));
            for file in ties::files_here(pid).into_iter().filter(is_scratch) {
                let mount = table.iter().find(|m| m.id == file.mount);
                if mount.is_none_or(|m| SCRATCH_TYPES.contains(&m.fs_type.as_str()))
                    && seen.insert((file.mount, file.ino))
                    && let Ok(found) = statx(
                        CWD,
                        &file.link,
                        AtFlags::STATX_DONT_SYNC,
                        StatxFlags::BLOCKS | StatxFlags::SIZE,
                    )
                {
                    let part = match is_in_memory(&file, &table) {
                        true => &mut sum.memory_bytes,
                        false => &mut sum.disk_bytes,
                    };
                    let bytes = found.stx_blocks.saturating_mul(512).min(found.stx_size);
                    *part = part.saturating_add(bytes).min(MAX_SCRATCH_BYTES);
                }
            }
        }
        sum
    }
}

/// Whether a file is deleted, and open for writing. One that is only read counts as a copy.
fn is_scratch(file: &ties::Open) -> bool {
    (file.name.ends_with(proc::DELETED) || proc::is_deleted_on_nfs(&file.name))
        && file.flags & libc::O_ACCMODE != libc::O_RDONLY
}

/// After a move, such a file may be on the kernel's own tmpfs, which no table lists.
fn is_in_memory(file: &ties::Open, table: &[mounts::Mounted]) -> bool {
    let mount = table.iter().find(|m| m.id == file.mount);
    mount.is_none_or(|m| m.fs_type == "tmpfs")
}

/// The private and the shared memory of a process and its descendants. The copies of files depend on the target, and are left out.
pub fn of_tree(root: u32) -> u64 {
    let pids = proc::family(root);
    let repeated = forked::repeated_bytes(&pids);
    distinct_bytes(&pids, repeated).saturating_add(shared_bytes(&pids))
}

/// Whether a mapping is shared memory. A deleted file becomes that in a move.
fn is_shared_memory(mapping: &Mapping<'_>) -> bool {
    let is_in = |place: &&str| mapping.name.starts_with(place.as_bytes());
    mapping.is_shared && (mapping.name.ends_with(proc::DELETED) || SHARED.iter().any(is_in))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use nix::sys::memfd::{MFdFlags, memfd_create};

    use super::*;

    #[test]
    fn a_memfd_counts_once_and_without_its_holes() {
        counts_once(memfd_create("data", MFdFlags::MFD_CLOEXEC).unwrap().into());
    }

    #[test]
    fn a_deleted_file_of_a_tmpfs_counts_too() {
        counts_once(tempfile::tempfile_in("/dev/shm").unwrap());
    }

    fn counts_once(mut file: std::fs::File) {
        file.write_all(&vec![1; 4 << 20]).unwrap();
        file.set_len(1 << 30).unwrap();
        let mut sleep = std::process::Command::new("sleep");
        sleep
            .arg("60")
            .stdin(file.try_clone().unwrap())
            .stdout(file);
        let mut child = sleep.spawn().unwrap();
        let bytes = shared_bytes(&[child.id(); 2]);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(bytes >> 20, 4);
    }

    #[test]
    fn only_shared_mappings_of_memory_count() {
        let counts = |rest| {
            is_shared_memory(&Mapping::parse(format!("1000-2000 {rest}").as_bytes()).unwrap())
        };
        assert!(counts("rw-s 0 00:01 9 /dev/zero (deleted)"));
        assert!(!counts("rw-s 0 00:2b 9 /home/a/data"));
        assert!(!counts("r-xp 0 fe:00 9 /usr/bin/old (deleted)"));
    }

    proptest::proptest! {
        #[test]
        fn garbage_never_panics(text in "([0s/-]{0,3}\\PC? ){0,8}") {
            number(&text, "s");
        }
    }
}
