// SPDX-License-Identifier: MIT OR Apache-2.0

//! Has a worker look at the paths of a stored program, and change them.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, Mode, OFlags, ResolveFlags, accessat, open, openat2};
use rustix::io::Errno;
use ssi::proto::file::flag;

use crate::checkpoint::error::Result;
use crate::migration::directories::must_exist;
use crate::migration::layout::Layout;
use crate::process::proc;
use crate::sys::FileUser;
use crate::worker::{Marshal, Remote, Status, Worker};

pub(super) const BEHIND_LINK: &str = "a directory above it is a symbolic link now: put the directory itself there, with `mv` or `mount --bind`";

/// How a program sees files.
#[derive(Clone)]
pub(in crate::checkpoint) struct View {
    pub worker: Worker,
    pub layout: Layout,
    /// The FUSE mounts of its user on which it may have files. Only [`View::reaching`] gets into them.
    pub fuse: Vec<PathBuf>,
}

/// In a worker: opens a path. A stored path had no symbolic link, so none is followed.
pub(super) fn resolve(layout: &Layout, path: &[u8], flags: OFlags) -> rustix::io::Result<File> {
    let whole = proc::path(path);
    // The administrator chooses where the directories of cluster sessions are, perhaps behind a link.
    let is_elsewhere = |above: &&Path| layout.place(above.as_os_str().as_bytes()) != **above;
    let top = whole
        .ancestors()
        .filter(is_elsewhere)
        .last()
        .unwrap_or(Path::new("/"));
    let below = Path::new(".").join(whole.strip_prefix(top).map_err(|_| Errno::INVAL)?);
    let top = open(
        layout.place(top.as_os_str().as_bytes()),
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

/// In a worker: where it finds a path of the program, unless a directory in that is a link by now.
pub(super) fn locate(layout: &Layout, path: &[u8]) -> io::Result<PathBuf> {
    match resolve(layout, path, OFlags::PATH) {
        Err(Errno::LOOP) => Err(io::Error::other(BEHIND_LINK)),
        _ => Ok(layout.place(path)),
    }
}

impl View {
    pub(in crate::checkpoint) fn new(worker: Worker, layout: Layout) -> Self {
        let fuse = Vec::new();
        Self {
            worker,
            layout,
            fuse,
        }
    }

    pub(in crate::checkpoint) fn is_on_fuse(&self, path: &[u8]) -> bool {
        self.fuse
            .iter()
            .any(|top| proc::path(path).starts_with(top))
    }

    /// A view that reaches these paths, even if one is on FUSE. See [`Worker::entering_fuse`] for what its answers are worth then.
    pub(in crate::checkpoint) fn reaching(&self, paths: &[&[u8]]) -> Self {
        let mut view = self.clone();
        if paths.iter().any(|path| self.is_on_fuse(path)) {
            view.worker = self.worker.entering_fuse();
        }
        view
    }

    /// Looks for the directories of a program.
    pub(in crate::checkpoint) fn must_have(&self, directories: &[Vec<u8>]) -> Result<()> {
        let (inside, outside): (Vec<_>, _) = directories
            .iter()
            .cloned()
            .partition(|path| self.is_on_fuse(path));
        if !inside.is_empty() {
            must_exist(&self.worker.entering_fuse(), &self.layout, &inside)?;
        }
        Ok(must_exist(&self.worker, &self.layout, &outside)?)
    }

    /// The same paths with the rights of another user.
    pub(super) fn as_user(&self, user: FileUser) -> Self {
        Self::new(self.worker.as_user(user), self.layout.clone())
    }

    /// The same paths as root sees them.
    pub(super) fn as_root(&self) -> Self {
        match self.worker.user.uid {
            0 => self.clone(),
            _ => self.as_user(FileUser {
                uid: 0,
                gid: 0,
                groups: Vec::new(),
            }),
        }
    }

    /// See [`Worker::renewed`].
    pub(super) fn renewed(&self) -> Self {
        Self {
            worker: self.worker.renewed(),
            ..self.clone()
        }
    }

    /// Passes a result on, unless a worker was lost on the way to it. Files would then have seemed to be missing.
    pub(in crate::checkpoint) fn trust<T>(&self, result: Result<T>) -> Result<T> {
        self.worker.must_be_alive()?;
        result
    }

    /// Calls a function in the worker.
    pub(super) fn run<A: Marshal, T: Marshal>(
        &self,
        arguments: A,
        function: fn(&mut Layout, A) -> io::Result<T>,
    ) -> io::Result<T> {
        self.worker.call(
            (self.layout.clone(), function, arguments),
            |(mut layout, function, arguments)| function(&mut layout, arguments),
        )?
    }

    /// Calls a function in the worker with the result of [`locate`].
    pub(in crate::checkpoint) fn at<A: Marshal, T: Marshal>(
        &self,
        path: &[u8],
        arguments: A,
        function: fn(&mut PathBuf, A) -> io::Result<T>,
    ) -> io::Result<T> {
        self.run(
            (path.to_vec(), function, arguments),
            |layout, (path, function, arguments)| function(&mut locate(layout, &path)?, arguments),
        )
    }

    /// Calls a function in the worker with the places of two names in one directory.
    pub(super) fn between(
        &self,
        old: &[u8],
        new: &[u8],
        function: fn(&mut PathBuf, PathBuf) -> io::Result<()>,
    ) -> io::Result<()> {
        self.run(
            (old.to_vec(), new.to_vec(), function),
            |layout, (old, new, function)| function(&mut locate(layout, &old)?, layout.place(&new)),
        )
    }

    pub(super) fn rename(&self, old: &[u8], new: &[u8]) -> io::Result<()> {
        self.between(old, new, |old, new| fs::rename(old, new))
    }

    /// Does not follow a symbolic link.
    pub(in crate::checkpoint) fn status(&self, path: &[u8]) -> io::Result<Status> {
        self.at(path, (), |place, ()| {
            place.symlink_metadata().map(Status::from)
        })
    }

    pub(super) fn read_link(&self, path: &[u8]) -> io::Result<PathBuf> {
        self.at(path, (), |place, ()| place.read_link())
    }

    pub(super) fn remove(&self, path: &[u8]) -> io::Result<()> {
        self.at(path, (), |place, ()| fs::remove_file(place))
    }

    /// Creates a directory for the user alone.
    pub(super) fn create_directory(&self, path: &[u8]) -> io::Result<()> {
        self.at(path, (), |place, ()| {
            DirBuilder::new().mode(0o700).create(place)
        })
    }

    pub(super) fn set_mode(&self, path: &[u8], mode: u32) -> io::Result<()> {
        self.at(path, mode, |place, mode| {
            fs::set_permissions(place, Permissions::from_mode(mode))
        })
    }

    /// Whether a directory above this path is a symbolic link by now.
    pub(super) fn is_behind_link(&self, path: &[u8]) -> bool {
        self.run(path.to_vec(), |layout, path| {
            Ok(locate(layout, &path).is_err())
        })
        .unwrap_or(false)
    }

    /// Opens a file for appending, and creates it for the user alone if it is missing.
    pub(super) fn append_to(&self, path: &[u8]) -> io::Result<Status> {
        self.run(path.to_vec(), |layout, path| {
            let flags = OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE | OFlags::NONBLOCK;
            resolve(layout, &path, flags)?.metadata().map(Status::from)
        })
    }

    /// Checks whether the user may open a file with these flags of open(2).
    pub(super) fn may_open(&self, path: &[u8], flags: u32) -> io::Result<()> {
        self.at(path, flags, |place, flags| {
            let access = match flags & flag::ACCMODE {
                _ if flags & flag::PATH != 0 => Access::EXISTS,
                0 => Access::READ_OK,
                flag::READ_WRITE => Access::READ_OK | Access::WRITE_OK,
                _ => Access::WRITE_OK,
            };
            Ok(accessat(
                CWD,
                &*place,
                access,
                AtFlags::EACCESS | AtFlags::SYMLINK_NOFOLLOW,
            )?)
        })
    }

    /// What a path leads to, and that file if it is regular and readable.
    pub(in crate::checkpoint) fn look(
        &self,
        path: &[u8],
    ) -> io::Result<(Status, Option<Remote<File>>)> {
        self.worker
            .try_keep((self.layout.clone(), path.to_vec()), |(layout, path)| {
                let handle = resolve(&layout, &path, OFlags::PATH)?;
                let link = format!("/proc/self/fd/{}", handle.as_raw_fd());
                let open = || {
                    File::options()
                        .read(true)
                        .custom_flags(libc::O_NONBLOCK)
                        .open(link)
                        .ok()
                };
                let is_of_kernel =
                    rustix::fs::fstatfs(&handle)?.f_type == rustix::fs::PROC_SUPER_MAGIC;
                let file = (handle.metadata()?.is_file() && !is_of_kernel)
                    .then(open)
                    .flatten();
                // The open has fetched the present attributes from a file server.
                Ok((handle.metadata()?.into(), file))
            })
    }
}
