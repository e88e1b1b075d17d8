// SPDX-License-Identifier: GPL-2.0-only

//! The device numbers that stat(2) shows for NFS. Each machine numbers its mounts as they come, but programs such as `tail -F`
//! and `find` know a file by its device and inode. So a program that has moved, and its forks, keep the old numbers until
//! they call exec. The same holds for the file systems and [inodes](super::inodes) of temporary files that were copied, and for the
//! disks of a stored program.

use super::inodes::{self, Permutation};
use crate::base::bytes::joined;
use crate::link;
use crate::process::homes::home_of;
use crate::proto::file::{flag, MAX_FDS};
use crate::sys::fs::file::{self, Held};
use crate::sys::fs::nfs;
use crate::sys::fs::stat::{self, Numbers};
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::task::{self, TaskRef};
use core::sync::atomic::{AtomicBool, Ordering::Relaxed};
use kernel::sync::Arc;

/// Maximum number of mounts whose numbers one process keeps.
pub const MAX_MOUNTS: usize = 256;

table! {
    /// Each process that sees other numbers. Threads have entries, too, which nobody reads.
    by_pid: Kept
}

/// Whether the table has ever had an entry.
static IS_USED: AtomicBool = AtomicBool::new(false);

/// The numbers that a process keeps.
pub struct Kept {
    mounts: KVec<Mount>,
    /// Applies after the mounts. With it, the numbers of all file systems are replaced at the end of stat(2).
    files: Option<Permutation>,
}

/// A mount that a process uses.
pub struct Mount {
    /// Where it is mounted. Empty for that of a copied file.
    pub path: KVec<u8>,
    /// The number that the process sees.
    pub shown: u32,
    /// The number that it has on this node.
    here: u32,
}

/// The table, which exists while the module is loaded.
pub struct Table(Option<nfs::StatWatch>);

impl Table {
    /// Starts without any process.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new() -> Result<Self> {
        by_pid::init();
        Ok(Self(Some(nfs::StatWatch::new()?)))
    }
}

impl nfs::Devices for Table {
    fn shown(here: u32) -> u32 {
        let early = |k: &Kept| k.files.is_none().then(|| shown_among(&k.mounts, here));
        by_pid::peek(task::tgid().into(), early)
            .flatten()
            .unwrap_or(here)
    }

    fn is_away() -> bool {
        let is_foreign = |pid| home_of(pid).is_some_and(|node| link::me() != Some(node));
        super::ancestor::lineage(task::tgid()).any(is_foreign)
    }
}

impl stat::Inodes for Table {
    fn seen(here: Numbers) -> Numbers {
        match Permutation::exists() {
            true => seen(task::tgid(), here),
            false => here,
        }
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        drop(self.0.take());
        by_pid::all().for_each(|(pid, _)| drop(by_pid::remove(pid)));
    }
}

/// A file system whose own number is shown for another one gets a number that has become free.
fn shown_among(mounts: &[Mount], here: u32) -> u32 {
    if let Some(m) = mounts.iter().find(|m| m.here == here) {
        return m.shown;
    }
    let freed = |taken: &u32| mounts.iter().find(|m| m.shown == *taken).map(|m| m.here);
    let chain = core::iter::successors(Some(here), freed);
    chain.take(MAX_MOUNTS + 1).last().unwrap_or(here)
}

/// The number that a process sees for a file system of this node. Does not sleep.
pub fn shown(pid: u32, here: u32) -> u32 {
    by_pid::peek(pid.into(), |k| shown_among(&k.mounts, here)).unwrap_or(here)
}

/// The numbers that a process sees in place of those that a file system of this node reports. Does not sleep.
pub fn seen(pid: u32, here: Numbers) -> Numbers {
    let late = |k: &Kept| {
        Some(
            k.files
                .as_ref()?
                .apply((shown_among(&k.mounts, here.0), here.1)),
        )
    };
    by_pid::peek(pid.into(), late).flatten().unwrap_or(here)
}

/// The major and minor number that the caller sees for a file, if that is on NFS.
pub fn shown_for(file: &Held) -> Option<(u32, u32)> {
    file.is_on_nfs().then(|| {
        let mut inode = file.inode();
        inode.dev = shown(task::tgid(), inode.dev);
        inode.device()
    })
}

/// The mounts on which a process has open files or its working directory, and those whose numbers it has brought along.
///
/// # Errors
/// `E2BIG`, `ESRCH`, `ENOMEM`.
#[inline(never)]
pub fn mounts_of(pid: u32) -> Result<KVec<Mount>> {
    let mut mounts = KVec::<Mount>::new();
    if !nfs::is_loaded() {
        return Ok(mounts);
    }
    let t = TaskRef::first_of(pid).ok_or(ESRCH)?;
    let mut add = |here: u32, path: &[u8]| -> Result {
        if mounts.iter().any(|m| m.here == here) {
            return Ok(());
        }
        let (path, shown) = (joined(&[path])?, shown(pid, here));
        mounts.push(Mount { path, shown, here }, GFP_KERNEL)?;
        (mounts.len() <= MAX_MOUNTS).then_some(()).ok_or(E2BIG)
    };
    let open = file::descriptors(Some(&t), MAX_FDS)?;
    let mut buffer = KVec::of_zeros(crate::image::MAX_PATH_BYTES)?;
    for file in Iterator::chain([None].into_iter(), open.iter().map(|d| Some(&d.file))) {
        if let Some((here, path)) = nfs::mount_of(&t, file, &mut buffer) {
            add(here, path)?;
        }
    }
    if let Some(brought) = by_pid::get(pid.into()) {
        let mut of_nfs = brought.mounts.iter().filter(|m| !m.path.is_empty());
        of_nfs.try_for_each(|m| add(m.here, &m.path))?;
    }
    Ok(mounts)
}

/// From now on, the caller's process sees these numbers for what is mounted at these paths, and those in its image for copied files.
///
/// # Errors
/// `EBADMSG`, `ENOMEM`; the errors of the probes.
#[inline(never)]
pub fn keep(numbers: &[(u32, &[u8])], image: &[u8]) -> Result {
    let mut mounts = KVec::new();
    for &(shown, path) in numbers {
        let top = Held::open(path, flag::PATH | flag::DIRECTORY).ok();
        let here = top.filter(Held::is_on_nfs).map(|top| top.inode().dev);
        if let Some(here) = here {
            let path = joined(&[path])?;
            mounts.push(Mount { path, shown, here }, GFP_KERNEL)?;
        }
    }
    let copies = inodes::find(image)?;
    for &((here, _), (shown, _)) in copies.iter() {
        // One node may have two file systems where the other has one.
        if mounts.len() < MAX_MOUNTS && !mounts.iter().any(|m| m.here == here || m.shown == shown) {
            let path = KVec::new();
            mounts.push(Mount { path, shown, here }, GFP_KERNEL)?;
        }
    }
    let files = if copies.iter().any(|(here, shown)| here != shown) {
        stat::watch::<Table>()?;
        let wanted = copies
            .iter()
            .map(|&((dev, ino), to)| ((shown_among(&mounts, dev), ino), to));
        Some(Permutation::new(wanted)?)
    } else if mounts.iter().any(|m| m.shown != m.here) {
        nfs::watch_stat::<Table>()?;
        None
    } else {
        forget(task::tgid());
        return Ok(());
    };
    IS_USED.store(true, Relaxed);
    by_pid::replace(
        task::tgid().into(),
        Arc::new(Kept { mounts, files }, GFP_KERNEL)?,
    )
}

fn is_watched() -> bool {
    IS_USED.load(Relaxed)
}

/// The caller has created a task. Does not sleep.
pub(super) fn inherit(child: u32) {
    if !is_watched() {
        return;
    }
    forget(child);
    let mounts = by_pid::get(task::tgid().into());
    if mounts.is_some_and(|mounts| by_pid::replace_atomic(child.into(), mounts).is_err()) {
        pr_warn!("process {child}: no memory for the device numbers of its parent\n");
    }
}

/// Whether a task has an entry. Does not sleep.
pub(super) fn has(tid: u32) -> bool {
    is_watched() && by_pid::peek(tid.into(), |_| ()).is_some()
}

/// A task has ended, or runs another program. Does not sleep.
pub(super) fn forget(tid: u32) {
    if is_watched() {
        drop(by_pid::remove(tid.into()));
    }
}
