// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files of a stored program. They are found with its mounts and its rights. Everything here blocks.

pub(super) mod aside;
pub(super) mod cgroup;
pub(super) mod note;
pub(super) mod rules;
pub(super) mod saved;

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use twox_hash::XxHash3_128;

use crate::migration::directories;
use crate::migration::sessions::GuestMounts;
use crate::sys::{self, FileUser};

/// Larger files are not copied unasked, and only their two ends are compared.
const MAX_BYTES: u64 = 256 << 20;
const CHUNK_BYTES: usize = 128 << 10;

/// How a program sees files.
#[derive(Clone)]
pub(super) struct View {
    pub user: FileUser,
    pub mounts: Option<GuestMounts>,
}

impl View {
    /// Calls `f` with the rights of the program, and the place of one of its paths.
    pub(super) fn at<T>(
        &self,
        path: &[u8],
        f: impl FnOnce(&Path) -> io::Result<T>,
    ) -> io::Result<T> {
        sys::opening_as(&self.user, || {
            directories::without_tracing(|| f(&self.place(path)))?
        })?
    }

    fn place(&self, path: &[u8]) -> PathBuf {
        directories::place(self.mounts.as_ref(), path)
    }

    /// What a path leads to, and that file if it is regular and readable. The paths of open files have no symbolic links, and one
    /// into `/proc` would be followed with the rights of this daemon.
    pub(super) fn look(&self, path: &[u8]) -> io::Result<(Metadata, Option<File>)> {
        use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
        self.at(path, |path| {
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let handle = File::from(openat2(
                CWD,
                path,
                flags,
                Mode::empty(),
                ResolveFlags::NO_MAGICLINKS,
            )?);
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
