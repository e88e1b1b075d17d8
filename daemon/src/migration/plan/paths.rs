// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a process tree would find on this node under the paths that it uses. Everything here blocks.

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use nix::fcntl::{AtFlags, OFlag, open};
use nix::sys::stat::{Mode, fstat, fstatat, makedev};
use nix::sys::statvfs::statvfs;
use nix::unistd::{AccessFlags, faccessat};
use ssi::proto::node_file::is_node_file;
use ssi::proto::uapi::{Device, Reason};
use unum_api::failure::Failure;

use super::counters::read;
use super::memory::SHM;
use crate::migration::layout::Layout;
use crate::migration::{directories, shared_mounts};
use crate::process::{proc, unix_peers};
use crate::transport::messages::Mount;
use crate::transport::messages::plan::{Fit, MAX_PATHS, Needs, OpenFile};
use crate::worker::{Lost, Worker, marshal};

/// The flags of an open file that decide whether a user may open it.
pub(in crate::migration) const ACCESS: i32 = libc::O_ACCMODE | libc::O_APPEND;
/// Maximum number of entries of a directory among which the file of a socket is sought.
const MAX_ENTRIES: usize = 100_000;

marshal!(messages: Fit, Mount, Needs, OpenFile);
marshal!(bytes: Device);

/// Answers for the paths of a request, with the rights of a worker. This mounts what is mounted at its first use.
///
/// # Errors
/// When the request is not valid, or the worker is lost.
pub fn answer(
    worker: &Worker,
    layout: &Layout,
    needs: &Needs,
    mounts: &[Mount],
) -> Result<Fit, Failure> {
    let mut paths = mounts
        .iter()
        .map(|m| &m.path)
        .chain(needs.open.iter().map(|f| &f.path));
    if needs.open.len().max(needs.listeners.len()) > MAX_PATHS
        || needs.ports.len() > MAX_PATHS
        || mounts.len() > shared_mounts::MAX_MOUNTS
        || !paths.all(|path| directories::is_path(path))
    {
        return Err(Failure::refused(
            Reason::TargetRefused,
            "too many paths, or one is not valid",
        ));
    }
    let mut fit = worker.call((layout.clone(), needs.clone(), mounts.to_vec()), look)?;
    if !needs.open.is_empty() {
        fit.unopened = unopened(worker, layout, &needs.open)?;
    }
    Ok(fit)
}

/// For each of these files, whether the user of a worker cannot open it.
pub(in crate::migration) fn unopened(
    worker: &Worker,
    layout: &Layout,
    files: &[OpenFile],
) -> Result<Vec<bool>, Lost> {
    worker.call(
        (layout.clone(), files.to_vec(), shared_mounts::devices()),
        |(layout, files, shared)| {
            let fails = |file: &OpenFile| !can_open(&layout.place(&file.path), file, &shared);
            files.iter().map(fails).collect()
        },
    )
}

fn look((layout, needs, mounts): (Layout, Needs, Vec<Mount>)) -> Fit {
    let place = |path: &[u8]| layout.place(path);
    let served = |mount: &Mount| {
        // Only a lookup that goes through a mount point triggers an automount.
        let top = proc::path(&mount.path).join(".").metadata();
        top.is_ok_and(|top| top.ino() == mount.ino) && is_exported(mount)
    };
    let shm = (needs.shared_bytes != 0).then(|| statvfs(&place(SHM.as_bytes())).ok());
    let shm = shm.flatten().filter(|fs| fs.blocks() != 0);
    let mut fit = Fit {
        shm_room: shm.map(|fs| fs.blocks_available().saturating_mul(fs.fragment_size())),

        served: mounts.iter().map(served).collect(),
        ..Fit::default()
    };
    if !needs.listeners.is_empty() {
        let here = unix_peers::listeners();
        let is_taken = |name: &Vec<u8>| {
            here.values().any(|n| n == name) && (name.starts_with(b"@") || place(name).exists())
                || directories::is_path(name) && is_listened_at(&place(name))
        };
        fit.taken = needs.listeners.iter().map(is_taken).collect();
    }
    fit
}

/// The numbers by which the module knows a file.
pub(in crate::migration) fn id_of(file: &fs::Metadata) -> ssi::proto::uapi::FileId {
    ssi::proto::uapi::FileId {
        major: rustix::fs::major(file.dev()).into(),
        minor: rustix::fs::minor(file.dev()).into(),
        ino: file.ino().into(),
    }
}

/// Whether the NFS server of this machine exports the place of a mount, or a directory above it.
fn is_exported(mount: &Mount) -> bool {
    let exports = read("/var/lib/nfs/etab");
    let mut tops = exports
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    mount.fs_type.starts_with("nfs") && tops.any(|top| proc::path(&mount.path).starts_with(top))
}

fn directory(path: &Path, flags: OFlag) -> Option<OwnedFd> {
    open(
        path,
        flags | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC,
        Mode::empty(),
    )
    .ok()
}

/// Whether `path` leads to this file on one of the `shared` file systems, and the caller may open it.
fn can_open(path: &Path, file: &OpenFile, shared: &[Device]) -> bool {
    // This node's own file takes the place of such a one.
    if is_node_file(&file.path, file.flags.cast_unsigned()) {
        let how = AtFlags::AT_EACCESS;
        return path.is_file()
            && faccessat(nix::fcntl::AT_FDCWD, path, AccessFlags::R_OK, how).is_ok();
    }
    let ino = || {
        // A symbolic link must not make this daemon open a device, or a file in /proc.
        let parent = directory(path.parent()?, OFlag::O_PATH)?;
        let device = fstat(&parent).ok()?.st_dev;
        shared
            .iter()
            .find(|d| makedev(d.major.get().into(), d.minor.get().into()) == device)?;
        let found = fstatat(&parent, path.file_name()?, AtFlags::AT_SYMLINK_NOFOLLOW).ok()?;
        if found.st_mode & libc::S_IFMT != libc::S_IFREG {
            return Some(found.st_ino);
        }
        // An open would recall the source's delegation and end its leases, even in a dry run or for a file that stays.
        let access = match file.flags & libc::O_ACCMODE {
            libc::O_RDONLY => AccessFlags::R_OK,
            libc::O_WRONLY => AccessFlags::W_OK,
            _ => AccessFlags::R_OK | AccessFlags::W_OK,
        };
        let how = AtFlags::AT_EACCESS | AtFlags::AT_SYMLINK_NOFOLLOW;
        faccessat(&parent, path.file_name()?, access, how).ok()?;
        Some(found.st_ino)
    };
    ino() == Some(file.ino) || {
        // An NFS client remembers that a name was missing until it looks at the directory again.
        for above in Vec::from_iter(path.ancestors().skip(1)).into_iter().rev() {
            directory(above, OFlag::O_RDONLY);
        }
        ino() == Some(file.ino)
    }
}

/// Whether a socket has this file, whatever name it was bound to. It does not notice the question, which sends nothing.
fn is_listened_at(path: &Path) -> bool {
    let asked = UnixDatagram::unbound().and_then(|probe| probe.connect(path));
    asked
        .err()
        .is_none_or(|e| matches!(e.raw_os_error(), Some(libc::EPROTOTYPE | libc::EPERM)))
}

/// The path of the file of a socket, if the one to which it was `bound` is gone and it has another one in the same directory. The
/// module finds only names in the kernel's cache, where this puts it.
pub(in crate::migration) fn renamed(
    worker: &Worker,
    socket: u64,
    bound: &[u8],
) -> Result<Option<Vec<u8>>, Lost> {
    let bound = proc::path(bound);
    if !bound.is_absolute() || worker.call(bound.clone(), |path| path.exists())? {
        return Ok(None);
    }
    match unix_peers::files()
        .ok()
        .and_then(|mut all| all.remove(&socket))
    {
        Some(ino) => worker.call((bound, ino), |(bound, ino)| socket_beside(&bound, ino)),
        None => Ok(None),
    }
}

fn socket_beside(bound: &Path, ino: u64) -> Option<Vec<u8>> {
    let entries = fs::read_dir(bound.parent()?).ok()?;
    let found = entries.take(MAX_ENTRIES).flatten().find(|entry| {
        entry.file_type().is_ok_and(|kind| kind.is_socket())
            && entry
                .metadata()
                .is_ok_and(|file| file.ino() & u64::from(u32::MAX) == ino)
    })?;
    Some(found.path().into_os_string().into_vec())
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::{major, minor};

    use super::*;

    #[test]
    fn only_the_same_file_on_a_shared_file_system_opens() {
        let dir = tempfile::tempdir().unwrap();
        let [path, other, link] = ["a", "b", "c"].map(|name| dir.path().join(name));
        fs::write(&path, "data").unwrap();
        fs::write(&other, "data").unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        let stat = path.metadata().unwrap();
        let [major, minor] = [major, minor].map(|of| u32::try_from(of(stat.dev())).unwrap().into());
        let shared = [Device { major, minor }];
        let file = OpenFile {
            path: Vec::new(),
            ino: stat.ino(),
            flags: libc::O_RDWR | libc::O_TRUNC,
        };
        assert!(can_open(&path, &file, &shared) && !can_open(&path, &file, &[]));
        assert!(!can_open(&other, &file, &shared) && !can_open(&link, &file, &shared));
        assert_eq!(fs::read(path).unwrap(), b"data");
        let needs = Needs {
            open: vec![file],
            ..Needs::default()
        };
        let worker = Worker::new(crate::sys::FileUser::without_groups(0));
        assert!(
            answer(&worker, &Layout::default(), &needs, &[]).is_err(),
            "an empty path"
        );
    }
}
