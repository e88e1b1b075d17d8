// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the daemon gets of a file that a worker has found: its attributes, and bytes.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::UNIX_EPOCH;

use super::Remote;
use super::marshal::marshal;

/// Like [`fs::Metadata`], which cannot leave its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Status {
    /// The device of its file system.
    pub dev: u64,
    /// Its inode number.
    pub ino: u64,
    /// Its type and permissions.
    pub mode: u32,
    /// The number of its names.
    pub nlink: u64,
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Its length.
    pub bytes: u64,
    /// The room that it takes.
    pub allocated_bytes: u64,
    /// When its contents were last changed, since 1970.
    pub modified_ns: i64,
    /// When its inode was last changed.
    pub changed_ns: i64,
    /// When it was created, or 0 if its file system does not say.
    pub born_ns: u64,
}

marshal!(Status {
    dev,
    ino,
    mode,
    nlink,
    uid,
    gid,
    bytes,
    allocated_bytes,
    modified_ns,
    changed_ns,
    born_ns
});

impl From<fs::Metadata> for Status {
    fn from(file: fs::Metadata) -> Self {
        let ns = |s: i64, ns| s.saturating_mul(1_000_000_000).saturating_add(ns);
        let age = file
            .created()
            .ok()
            .and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        Self {
            dev: file.dev(),
            ino: file.ino(),
            mode: file.mode(),
            nlink: file.nlink(),
            uid: file.uid(),
            gid: file.gid(),
            bytes: file.len(),
            allocated_bytes: file.blocks().saturating_mul(512),
            modified_ns: ns(file.mtime(), file.mtime_nsec()),
            changed_ns: ns(file.ctime(), file.ctime_nsec()),
            born_ns: age
                .and_then(|age| age.as_nanos().try_into().ok())
                .unwrap_or(0),
        }
    }
}

impl Status {
    /// Whether it is a regular file.
    pub fn is_file(&self) -> bool {
        self.mode & libc::S_IFMT == libc::S_IFREG
    }

    /// Whether it is a directory.
    pub fn is_dir(&self) -> bool {
        self.mode & libc::S_IFMT == libc::S_IFDIR
    }

    /// Whether it is a symbolic link.
    pub fn is_symlink(&self) -> bool {
        self.mode & libc::S_IFMT == libc::S_IFLNK
    }

    /// [`Self::modified_ns`] in whole seconds.
    pub fn modified_s(&self) -> i64 {
        self.modified_ns.div_euclid(1_000_000_000)
    }
}

impl Remote<File> {
    /// Its present attributes.
    ///
    /// # Errors
    /// Those of the file, and the loss of the worker.
    pub fn status(&self) -> io::Result<Status> {
        self.call((), |file, ()| file.metadata().map(Status::from))?
    }

    /// Reads exactly `length` bytes.
    ///
    /// # Errors
    /// As for [`Self::status`].
    pub fn read(&self, at: u64, length: usize) -> io::Result<Vec<u8>> {
        self.call((at, length), |file, (at, length)| {
            let mut data = vec![0; length];
            file.read_exact_at(&mut data, at).map(|()| data)
        })?
    }

    /// Writes all of `data`.
    ///
    /// # Errors
    /// As for [`Self::status`].
    pub fn write(&self, at: u64, data: &[u8]) -> io::Result<()> {
        self.call((at, data.to_vec()), |file, (at, data)| {
            file.write_all_at(&data, at)
        })?
    }

    /// Reads up to `bytes` from its beginning.
    pub fn first(&self, bytes: u64) -> io::Take<impl Read> {
        Contents { file: self, at: 0 }.take(bytes)
    }
}

struct Contents<'a> {
    file: &'a Remote<File>,
    at: u64,
}

impl Read for Contents<'_> {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        let data = self
            .file
            .call((self.at, room.len()), |file, (at, length)| {
                let mut data = vec![0; length];
                let length = file.read_at(&mut data, at)?;
                data.truncate(length);
                io::Result::Ok(data)
            })??;
        let length = data.as_slice().read(room)?;
        self.at += length as u64;
        Ok(length)
    }
}
