// SPDX-License-Identifier: MIT OR Apache-2.0

//! An open directory, and whether it may be bound or covered.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags, open, statx};
use rustix::mount::{MoveMountFlags, move_mount};
use unum_api::bindings::Layer;
use unum_api::mounts::{self, Mounted};

/// With the shared ones, these have ordinary files. A user also owns directories of `/proc` and of cgroups, on which privileged
/// programs rely.
const LOCAL_TYPES: [&str; 12] = [
    "ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "bcachefs", "tmpfs", "overlay", "erofs",
    "squashfs",
];

pub fn refused(why: impl Into<String>) -> io::Error {
    io::Error::other(why.into())
}

pub fn is_mounted(path: &Path) -> io::Result<bool> {
    Ok(mounts::own()?.iter().any(|m| m.place() == path))
}

/// Has NFS forget what it knows of the names in a path. Another node may have changed them a moment ago.
pub fn refresh(path: &Path) {
    for above in Vec::from_iter(path.ancestors()).into_iter().rev() {
        let _ = statx(
            rustix::fs::CWD,
            above,
            AtFlags::STATX_FORCE_SYNC,
            StatxFlags::BASIC_STATS,
        );
    }
}

pub struct Directory {
    pub file: File,
    pub path: PathBuf,
}

impl Directory {
    pub fn open(path: &Path) -> io::Result<Self> {
        // The dot needs the right to enter it.
        let file = open(
            path.join("."),
            OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        );
        let mut opened = Self {
            file: file
                .map_err(|e| refused(format!("{}: {e}", path.display())))?
                .into(),
            path: PathBuf::new(),
        };
        opened.path = fs::read_link(opened.link())?;
        Ok(opened)
    }

    pub fn link(&self) -> String {
        format!("/proc/self/fd/{}", self.file.as_raw_fd())
    }

    fn wrong(&self, why: &str) -> io::Error {
        refused(format!("{} {why}", self.path.display()))
    }

    /// Returns its mount. A binding would hide the mounts below it, or show what they cover.
    pub fn must_be_whole(&self) -> io::Result<Mounted> {
        let (id, all) = (
            statx(
                &self.file,
                "",
                AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC,
                StatxFlags::MNT_ID,
            )?
            .stx_mnt_id,
            mounts::own()?,
        );
        if let Some(below) = all
            .iter()
            .find(|m| m.parent == id && m.place().starts_with(&self.path))
        {
            return Err(self.wrong(&format!(
                "has a mount below it, on {}",
                below.place().display()
            )));
        }
        if fs::read_link(self.link())? != self.path {
            return Err(self.wrong("was renamed"));
        }
        let own = all
            .into_iter()
            .find(|m| m.id == id && (m.is_shared() || LOCAL_TYPES.contains(&m.fs_type.as_str())));
        own.ok_or_else(|| self.wrong("is on no ordinary file system of this session"))
    }

    pub fn must_belong_to(&self, uid: u32) -> io::Result<()> {
        if self.file.metadata()?.uid() != uid {
            return Err(
                self.wrong("does not belong to you: bindings lie only on directories that you own")
            );
        }
        match self.must_be_whole()?.has_flag("ro") {
            true => Err(self.wrong("is on a read-only mount")),
            false => Ok(()),
        }
    }

    pub fn layer(&self) -> io::Result<Layer> {
        let (mount, found) = (self.must_be_whole()?, self.file.metadata()?);
        let is_software =
            found.uid() == 0 && (self.path.starts_with("/usr") || self.path.starts_with("/opt"));
        let identity = match mount.is_shared() {
            true => Some(format!("{} {}", mount.source.escape_ascii(), found.ino())),
            false => is_software.then(|| "software".to_owned()),
        };
        Ok(Layer {
            path: self.path.clone(),
            identity,
        })
    }

    /// Its device and inode, and those of the directory above. The mounts of the machine cannot get another of those.
    pub fn mark(&self) -> io::Result<Vec<u64>> {
        let mut mark = Vec::new();
        for name in ["", ".."] {
            let found = statx(
                &self.file,
                name,
                AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC,
                StatxFlags::INO,
            )?;
            mark.extend([
                rustix::fs::makedev(found.stx_dev_major, found.stx_dev_minor),
                found.stx_ino,
            ]);
        }
        Ok(mark)
    }

    /// Puts a mount on it, and returns the top of that.
    pub fn cover(&self, tree: OwnedFd) -> io::Result<Self> {
        move_mount(
            &tree,
            "",
            &self.file,
            "",
            MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH,
        )?;
        Ok(Self {
            file: tree.into(),
            path: self.path.clone(),
        })
    }
}
