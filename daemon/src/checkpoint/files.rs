// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files of a stored program. They are found with its mounts and the rights of its user. Everything here blocks.

pub(super) mod appenders;
pub(super) mod aside;
pub(super) mod cgroup;
pub(super) mod closed;
pub(super) mod common;
mod compare;
mod draft;
mod foreign;
pub(super) mod mount_points;
pub(super) mod note;
mod origins;
mod pinned;
pub(super) mod plan;
pub(super) mod restore;
pub(super) mod rights;
pub(super) mod rules;
pub(super) mod saved;
mod sparse;
mod torn;

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use rustix::fs::{Access, AtFlags, CWD, Mode, OFlags, ResolveFlags, accessat, open, openat2};
use rustix::io::Errno;
use ssi::proto::file::flag;
use twox_hash::XxHash3_128;

use crate::migration::directories;
use crate::migration::sessions::GuestMounts;
use crate::process::proc;
use crate::sys::{self, FileUser};

/// Larger files are not copied unasked, and only their two ends are compared.
const MAX_BYTES: u64 = 256 << 20;
/// What SQLite and others append to the name of a database. With the journal of another version, it would be corrupt.
const JOURNALS: [&[u8]; 4] = [b"-journal", b"-wal", b"-shm", b".wal"];
const BEHIND_LINK: &str = "a directory above it is a symbolic link now: put the directory itself there, with `mv` or `mount --bind`";
const CHUNK_BYTES: usize = 128 << 10;

/// How a program sees files.
#[derive(Clone)]
pub(super) struct View {
    pub user: FileUser,
    pub mounts: Option<GuestMounts>,
}

impl View {
    /// Calls `f` with the rights of the program, and the place of one of its paths, unless a directory in that is a link by now.
    pub(super) fn at<T>(
        &self,
        path: &[u8],
        f: impl FnOnce(&Path) -> io::Result<T>,
    ) -> io::Result<T> {
        self.acting(|| match self.resolve(path, OFlags::PATH) {
            Err(Errno::LOOP) => Err(io::Error::other(BEHIND_LINK)),
            _ => f(&self.place(path)),
        })
    }

    /// Whether a directory above this path is a symbolic link by now.
    fn is_behind_link(&self, path: &[u8]) -> bool {
        let fault = self.acting(|| Ok(self.resolve(path, OFlags::PATH).err()));
        matches!(fault, Ok(Some(Errno::LOOP)))
    }

    fn acting<T>(&self, f: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        sys::opening_as(&self.user, f)?
    }

    /// Opens a path with the rights of this thread. A stored path had no symbolic link, so none is followed.
    fn resolve(&self, path: &[u8], flags: OFlags) -> rustix::io::Result<File> {
        let whole = proc::path(path);
        // The administrator chooses where the directories of cluster sessions are, perhaps behind a link.
        let is_elsewhere = |above: &&Path| self.place(above.as_os_str().as_bytes()) != **above;
        let top = whole
            .ancestors()
            .filter(is_elsewhere)
            .last()
            .unwrap_or(Path::new("/"));
        let below = Path::new(".").join(whole.strip_prefix(top).map_err(|_| Errno::INVAL)?);
        let top = open(
            self.place(top.as_os_str().as_bytes()),
            OFlags::PATH | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        let mode = Mode::from_raw_mode(if flags.contains(OFlags::CREATE) {
            0o600
        } else {
            0
        });
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        openat2(top, below, flags, mode, ResolveFlags::NO_SYMLINKS).map(File::from)
    }

    /// Opens a file for appending, and creates it for the user alone if it is missing.
    fn append_to(&self, path: &[u8]) -> io::Result<Metadata> {
        let flags = OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE | OFlags::NONBLOCK;
        self.acting(|| self.resolve(path, flags)?.metadata())
    }

    /// Checks whether the user may open a file with these flags of open(2).
    fn may_open(&self, path: &[u8], flags: u32) -> io::Result<()> {
        let access = match flags & flag::ACCMODE {
            _ if flags & flag::PATH != 0 => Access::EXISTS,
            0 => Access::READ_OK,
            flag::READ_WRITE => Access::READ_OK | Access::WRITE_OK,
            _ => Access::WRITE_OK,
        };
        let how = AtFlags::EACCESS | AtFlags::SYMLINK_NOFOLLOW;
        self.at(path, |path| Ok(accessat(CWD, path, access, how)?))
    }

    fn place(&self, path: &[u8]) -> PathBuf {
        directories::place(self.mounts.as_ref(), path)
    }

    /// What a path leads to, and that file if it is regular and readable.
    pub(super) fn look(&self, path: &[u8]) -> io::Result<(Metadata, Option<File>)> {
        self.acting(|| {
            let handle = self.resolve(path, OFlags::PATH)?;
            let link = format!("/proc/self/fd/{}", handle.as_raw_fd());
            let open = || {
                File::options()
                    .read(true)
                    .custom_flags(libc::O_NONBLOCK)
                    .open(link)
                    .ok()
            };
            let is_of_kernel = rustix::fs::fstatfs(&handle)?.f_type == rustix::fs::PROC_SUPER_MAGIC;
            let file = (handle.metadata()?.is_file() && !is_of_kernel)
                .then(open)
                .flatten();
            // The open has fetched the present attributes from a file server.
            Ok((handle.metadata()?, file))
        })
    }
}

/// The path of the database whose journal has this path, if it is named like one.
fn database_of(path: &[u8]) -> Option<&[u8]> {
    JOURNALS.iter().find_map(|end| path.strip_suffix(*end))
}

/// Whether `--accept` names a path, or a directory above it.
fn is_accepted(accepted: &[String], path: &Path) -> bool {
    accepted.iter().any(|above| path.starts_with(above))
}

/// When a file was created, or 0 if its file system does not say.
fn born_ns(file: &Metadata) -> u64 {
    let age = file
        .created()
        .ok()
        .and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    age.and_then(|age| age.as_nanos().try_into().ok())
        .unwrap_or(0)
}

fn modified_ns(file: &Metadata) -> i64 {
    file.mtime()
        .saturating_mul(1_000_000_000)
        .saturating_add(file.mtime_nsec())
}

/// The hash of the first `bytes` of a file. Empty if they cannot be read.
fn hash(file: Option<&File>, bytes: u64) -> Vec<u8> {
    const END: u64 = 1 << 20;
    let parts = if bytes > MAX_BYTES {
        [0..END, bytes - END..bytes]
    } else {
        [0..bytes, 0..0]
    };
    let (mut sum, mut buffer) = (XxHash3_128::new(), vec![0; chunk(bytes)]);
    for at in parts.into_iter().flat_map(|part| part.step_by(CHUNK_BYTES)) {
        let part = &mut buffer[..chunk(bytes - at)];
        if file.is_none_or(|file| file.read_exact_at(part, at).is_err()) {
            return Vec::new();
        }
        sum.write(part);
    }
    sum.finish_128().to_le_bytes().to_vec()
}

/// How much of these bytes is read at once.
fn chunk(left: u64) -> usize {
    usize::try_from(left).map_or(CHUNK_BYTES, |left| left.min(CHUNK_BYTES))
}
