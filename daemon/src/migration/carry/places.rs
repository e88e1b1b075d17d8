// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reaches the local files of a user. No path leads through a symbolic link or a mount, or ends in a directory of another user.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use ssi::proto::local_files::{PLACES, RUNTIME};

use crate::migration::{directories, shared_mounts};
use crate::process::{mounts, proc};

/// What the services of a session keep in [`RUNTIME`]. Each machine has its own.
pub const OF_SESSIONS: [&str; 15] = [
    "at-spi",
    "containers",
    "dbus-1",
    "dconf",
    "doc",
    "gcr",
    "gnupg",
    "gvfs",
    "keyring",
    "libpod",
    "netns",
    "pipewire-0.lock",
    "pipewire-0-manager.lock",
    "pulse",
    "systemd",
];

/// The major and minor number of a file system, and an inode number, as the module sees them.
pub(super) type Id = (u32, u32, u64);

pub(super) fn bytes(path: &Path) -> Vec<u8> {
    path.as_os_str().as_bytes().to_vec()
}

/// A file of any type. It stays the same whatever happens to its name.
#[derive(Debug)]
pub(super) struct Found {
    handle: File,
    pub(super) stat: Metadata,
}

impl Found {
    pub(super) fn of(handle: File) -> io::Result<Self> {
        let stat = handle.metadata()?;
        Ok(Self { handle, stat })
    }

    /// What is below this directory.
    pub(super) fn below(&self, path: impl AsRef<Path>) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let only = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        Self::of(openat2(&self.handle, path.as_ref(), flags, Mode::empty(), only)?.into())
    }

    /// A path that leads to it as long as this value lives.
    pub(super) fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.handle.as_raw_fd()))
    }

    /// Opens a regular file of the user. Does not wait for the owner of a lease.
    pub(super) fn open(&self, writes: bool) -> io::Result<File> {
        if !self.stat.is_file() {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let mut options = File::options();
        options.read(!writes).write(writes);
        options
            .custom_flags(libc::O_NONBLOCK | libc::O_NOATIME)
            .open(self.path())
    }

    pub(super) fn read_link(&self) -> io::Result<Vec<u8>> {
        Ok(rustix::fs::readlinkat(&self.handle, "", Vec::new())?.into_bytes())
    }
}

/// A directory for temporary files.
#[derive(Debug)]
pub(super) struct Place {
    pub(super) path: PathBuf,
    pub(super) top: Found,
    pub(super) is_in_memory: bool,
    device: (u32, u32),
}

impl Place {
    /// The alias of a segment shows another device.
    pub(super) fn is_alias(&self, file: &Metadata) -> bool {
        self.is_in_memory && file.dev() != self.top.stat.dev()
    }

    pub(super) fn id(&self, ino: u64) -> Id {
        (self.device.0, self.device.1, ino)
    }
}

/// Those places of a user that this machine has, and does not share with others.
#[derive(Debug)]
pub(super) struct Places {
    pub(super) uid: u32,
    pub(super) all: Vec<Place>,
    pub(super) runtime: PathBuf,
}

impl Places {
    /// `root` is the top of the machine's files.
    pub(super) fn open(root: &Path, uid: u32) -> Self {
        let mounts = mounts::of(std::process::id());
        let open = |path: PathBuf| {
            let real = root.join(path.strip_prefix("/").ok()?);
            let above = mounts
                .iter()
                .filter(|m| real.starts_with(proc::path(&m.path)));
            let mount = above.max_by_key(|m| m.path.len())?;
            if shared_mounts::is_shared(mount) || mount.fs_type == ssi::dsm::wire::FILE_SYSTEM {
                return None;
            }
            let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            Some(Place {
                path,
                top: Found::of(rustix::fs::open(real, flags, Mode::empty()).ok()?.into()).ok()?,
                is_in_memory: mount.fs_type == "tmpfs",
                device: (mount.device.major.get(), mount.device.minor.get()),
            })
        };
        let runtime = Path::new(RUNTIME).join(uid.to_string());
        let paths = PLACES.iter().map(PathBuf::from).chain([runtime.clone()]);
        let all = paths.filter_map(open).collect();
        Self { uid, all, runtime }
    }

    /// The place of a path, unless each machine needs a file of its own there. Kerberos tickets do not leave their machine.
    pub(super) fn of(&self, path: &Path) -> Option<&Place> {
        let place = self.all.iter().find(|p| path.starts_with(&p.path))?;
        let first = path
            .strip_prefix(&place.path)
            .ok()?
            .iter()
            .next()
            .unwrap_or_default();
        let is_of_session =
            place.path == self.runtime && OF_SESSIONS.iter().any(|name| first == *name);
        (!is_of_session && !first.as_bytes().starts_with(b"krb5cc")).then_some(place)
    }

    /// Waits until their disks have all that was written.
    pub(super) fn sync(&self) -> io::Result<()> {
        for place in self.all.iter().filter(|place| !place.is_in_memory) {
            rustix::fs::syncfs(File::open(place.top.path())?)?;
        }
        Ok(())
    }

    /// The directory of a path, and its last name.
    pub(super) fn parent<'a>(&self, path: &'a Path) -> io::Result<(Found, &'a OsStr)> {
        let parts = self.of(path).and_then(|place| {
            Some((
                place,
                path.parent()?.strip_prefix(&place.path).ok()?,
                path.file_name()?,
            ))
        });
        let (place, between, name) = parts.ok_or(io::ErrorKind::NotFound)?;
        let parent = place.top.below(between.join("."))?;
        match between.as_os_str().is_empty() || parent.stat.uid() == self.uid {
            true => Ok((parent, name)),
            false => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }

    pub(super) fn find(&self, path: &Path) -> io::Result<Found> {
        if let Some(place) = self.all.iter().find(|place| place.path == path) {
            return place.top.below(".");
        }
        let (parent, name) = self.parent(path)?;
        parent.below(name)
    }
}

/// The path that a peer has named, if it is absolute and has no `.`, `..` or empty part.
pub(super) fn checked(path: &[u8]) -> Option<PathBuf> {
    let is_plain = |name: &[u8]| !matches!(name, b"" | b"." | b"..");
    let mut names = path.split(|b| *b == b'/').skip(1);
    (directories::is_path(path) && names.all(is_plain)).then(|| proc::path(path))
}
