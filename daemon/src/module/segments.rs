// SPDX-License-Identifier: MIT OR Apache-2.0

//! The mount of the file system of segments. While it exists, cluster sessions have it as their `/dev/shm`. It outlives the
//! daemon, because the segments of this node are lost with the last mount.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{major, minor};
use ssi::dsm::wire::{FILE_SYSTEM, MOUNT_POINT};
use ssi::proto::uapi::{Attr, Attrs, Cmd};
use unum_api::session::has_common_shm;

use super::{Error, Kmod};

/// What the configuration says.
static IS_WANTED: AtomicBool = AtomicBool::new(false);

/// Mounts or unmounts the file system. Sessions that have it keep it.
pub fn set_wanted(is_wanted: bool) {
    IS_WANTED.store(is_wanted, Ordering::Relaxed);
    apply();
}

/// Does what [`set_wanted`] was told last. The module allows no mount before it knows which node this is.
pub fn apply() {
    let done = match (IS_WANTED.load(Ordering::Relaxed), has_common_shm()) {
        (true, false) => mount_it(),
        (false, true) => umount2(MOUNT_POINT, MntFlags::MNT_DETACH).map_err(io::Error::from),
        _ => Ok(()),
    };
    if let Err(e) = done {
        tracing::error!("common_shm has no effect: cannot change the mount on {MOUNT_POINT}: {e}");
    }
}

/// The major and the minor number of the file system, if it is mounted.
pub fn device() -> Option<(u64, u64)> {
    let device = fs::metadata(MOUNT_POINT).ok()?.dev();
    has_common_shm().then(|| (major(device), minor(device)))
}

fn mount_it() -> io::Result<()> {
    fs::create_dir_all(MOUNT_POINT)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    match mount(
        Some(FILE_SYSTEM),
        MOUNT_POINT,
        Some(FILE_SYSTEM),
        flags,
        None::<&str>,
    ) {
        // This machine is no node yet.
        Ok(()) | Err(Errno::ENXIO) => Ok(()),
        Err(e) => Err(e.into()),
    }
}

impl Kmod {
    /// Number of segments that no program of this node uses any more, and whose pages are still on their way to those that do.
    /// Guests and files in memory whose pages follow a move count, too.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn leaving_segments(&self) -> Result<u32, Error> {
        // An older module does not report the number.
        self.count(Attr::LeavingSegments, !has_common_shm()).await
    }

    /// Number of segments that programs of this node use, and that other nodes may lose pages of if it goes down.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn kept_open_segments(&self) -> Result<u32, Error> {
        // An older module does not report the number.
        self.count(Attr::KeptOpenSegments, true).await
    }

    /// Asks for one count of segments. If it `may_lack` in the answer, it is 0 then.
    async fn count(&self, which: Attr, may_lack: bool) -> Result<u32, Error> {
        let command = Cmd::Stat;
        let answer = self.call(command, &|w| w.bytes(which, &[])).await?;
        let count = Attrs::parse(&answer).and_then(|a| match a.get(which) {
            None if may_lack => Ok(0),
            _ => a.u32(which),
        });
        count.map_err(|what| Error::Protocol { command, what })
    }
}
