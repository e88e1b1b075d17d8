// SPDX-License-Identifier: GPL-2.0-only

//! The caches and device numbers of an NFS client.

use super::file::Held;
use crate::proto::file::flag;
use crate::sys::c;
use crate::sys::handlers::handlers;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use core::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use kernel::error::to_result;

/// Whether this node may have NFS mounted.
pub fn is_loaded() -> bool {
    // SAFETY: No preconditions.
    unsafe { c::ssi_nfs_is_loaded() }
}

/// Writes back some files of NFS that a user has changed, and that nobody has open for writing any more. Returns whether there are
/// more. Waits for as long as their servers do not answer.
pub fn write_closed(user: u32) -> bool {
    // SAFETY: No preconditions.
    unsafe { c::ssi_nfs_write_closed(user) }
}

/// When a process of a user has last arrived, in jiffies, or 0. Users who share an entry only ask the server more often.
fn arrival_of(user: u32) -> Option<&'static AtomicUsize> {
    static ALL: [AtomicUsize; 251] = [const { AtomicUsize::new(0) }; 251];
    ALL.get(user as usize % ALL.len())
}

/// Has this node ask the server again about each file and directory that a user may have changed on another node, when he next
/// uses it. So an arrival takes no longer with a large cache.
///
/// # Errors
/// Those of the probe.
pub fn expire(user: u32) -> Result {
    if let Some(arrival) = arrival_of(user).filter(|_| is_loaded()) {
        watch_stat()?;
        // SAFETY: No preconditions.
        arrival.fetch_max(unsafe { c::ssi_nfs_now() }, Ordering::Release);
    }
    Ok(())
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_nfs_arrival(user: u32, owner: u32, mode: u32) -> usize {
    let may_change = user == owner || user == 0 || mode & 0o022 != 0;
    let arrival = arrival_of(user).filter(|_| may_change);
    arrival.map_or(0, |at| at.load(Ordering::Acquire))
}

impl Held {
    /// Whether this file is on NFS, and a program may have given it a time that only this client knows.
    pub fn has_unsent_time(&self) -> bool {
        // SAFETY: It is a regular file of NFS.
        self.is_on_nfs() && self.is_regular() && unsafe { c::ssi_nfs_has_unsent_time(self.raw()) }
    }

    /// If this file is on NFS, and only this client knows its times, hands them to the server.
    pub fn return_delegation(&self) {
        if self.is_on_nfs() && self.is_regular() {
            // SAFETY: It is a regular file of NFS.
            self.as_opener(|| unsafe { c::ssi_nfs_return_delegation(self.raw()) });
        }
    }

    /// Whether it is a regular file that is open for writing.
    pub fn is_written(&self) -> bool {
        self.is_regular() && self.flags() & flag::ACCMODE != 0 && self.flags() & flag::PATH == 0
    }

    /// Writes its changes back, and leaves an error for the program to find.
    pub fn write_back(&self) {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_write_back(self.raw()) }
    }

    /// Whether the next fsync(2) will report that an earlier write has failed.
    pub fn has_write_error(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_has_write_error(self.raw()) }
    }

    /// If this new file is on NFS, each append asks the server for the end, and goes there at once. Such a file keeps the module
    /// loaded.
    pub fn append_through(&self) {
        if self.is_on_nfs() && self.is_written() {
            // SAFETY: It is a regular file of NFS, with the operations of one.
            unsafe { c::ssi_nfs_append_through(self.raw()) }
        }
    }
}

/// The device and the mount point of a file, or else of the working directory of `t`, if that is on NFS.
pub fn mount_of<'a>(t: &TaskRef, file: Option<&Held>, to: &'a mut [u8]) -> Option<(u32, &'a [u8])> {
    let (f, mut dev) = (file.map_or(core::ptr::null_mut(), Held::raw), 0);
    // SAFETY: Task and file are referenced; the buffer has the length given.
    let at =
        unsafe { c::ssi_nfs_mount_of(t.as_ptr(), f, to.as_mut_ptr(), to.len() as c_int, &mut dev) };
    let (_zero, path) = to.get(usize::try_from(at).ok()?..)?.split_last()?;
    Some((dev, path))
}

static IS_WATCHED: AtomicBool = AtomicBool::new(false);

/// From now on, stat(2) on NFS shows what [`crate::sys::handlers::Handlers::shown_device`] returns. The probe stays as long as the
/// module of NFS, because to add and remove it takes longer than the rest of a move.
///
/// # Errors
/// Those of the probe.
pub fn watch_stat() -> Result {
    // SAFETY: May be called any number of times.
    to_result(unsafe { c::ssi_nfs_probe() })?;
    IS_WATCHED.store(true, Ordering::Release);
    Ok(())
}

/// Whether [`watch_stat`] was called.
pub fn is_stat_watched() -> bool {
    IS_WATCHED.load(Ordering::Acquire)
}

/// Removes that probe when it is dropped.
pub struct StatWatch;

impl Drop for StatWatch {
    fn drop(&mut self) {
        if IS_WATCHED.swap(false, Ordering::AcqRel) {
            // SAFETY: No preconditions.
            unsafe { c::ssi_nfs_unprobe() }
        }
    }
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_shown_device(pid: u32, dev: u32) -> u32 {
    (handlers().shown_device)(pid, dev)
}
