// SPDX-License-Identifier: GPL-2.0-only

//! The caches and device numbers of an NFS client.

use super::file::Held;
use crate::proto::file::flag;
use crate::sys::c;
use crate::sys::modules::{Symbol, Watch};
use crate::sys::prelude::*;
use crate::sys::probe::function::{Entry, Handler, OnDemand, Probe, Switch};
use crate::sys::task::TaskRef;
use core::sync::atomic::{AtomicUsize, Ordering};

/// Whether this node may have NFS mounted.
pub fn is_loaded() -> bool {
    module().is_some()
}

fn module() -> Option<Symbol<*mut c_void>> {
    // SAFETY: The type is a raw pointer.
    unsafe { Symbol::get(c"nfs_fs_type") }
}

/// How the client knows the process that has opened a file.
#[derive(Clone, Copy)]
pub struct Opener(usize);

impl Opener {
    /// The caller, which still has its table of files.
    pub fn caller() -> Self {
        // SAFETY: Only the caller changes this field.
        Self(unsafe { (*c::get_current()).files } as usize)
    }
}

/// Writes back some files of NFS that a user has changed, and that nobody has open for writing any more. Those of a process that
/// has `ended` count too, because its mappings may outlive it for a moment. Returns whether there are more. Waits for as long as
/// their servers do not answer.
pub fn write_closed(user: u32, ended: Option<Opener>) -> bool {
    // SAFETY: No preconditions.
    unsafe { c::ssi_nfs_write_closed(user, ended.map_or(usize::MAX, |opener| opener.0)) }
}

/// When the cache has last expired for a user, in jiffies, or 0. Users who share an entry only ask the server more often.
fn expiry_of(user: u32) -> Option<&'static AtomicUsize> {
    static ALL: [AtomicUsize; 251] = [const { AtomicUsize::new(0) }; 251];
    ALL.get((user as usize).checked_rem(ALL.len())?)
}

/// Has this node ask the server again about each file and directory that a user may have changed on another node, when he next
/// uses it. So this takes no longer with a large cache. It has an effect only with [`watch_stat`].
pub fn expire(user: u32) {
    if let Some(expiry) = expiry_of(user) {
        // SAFETY: No preconditions.
        expiry.fetch_max(unsafe { c::get_jiffies_64() } as usize, Ordering::Release);
    }
}

/// Precedes each use of what the client knows of an inode.
///
/// # Safety
/// It is an inode of NFS, whose `i_lock` the caller does not hold.
unsafe fn check_age(inode: *mut c::inode) {
    // SAFETY: The caller guarantees this.
    unsafe {
        let user = (*(*c::get_current()).cred).fsuid.val;
        let may_change = user == (*inode).i_uid.val || user == 0 || (*inode).i_mode & 0o022 != 0;
        let expiry = expiry_of(user).map_or(0, |at| at.load(Ordering::Acquire));
        if may_change && expiry != 0 {
            c::ssi_nfs_expire(inode, expiry);
        }
    }
}

fn are_equal(a: c::timespec64, b: c::timespec64) -> bool {
    (a.tv_sec, a.tv_nsec) == (b.tv_sec, b.tv_nsec)
}

impl Held {
    /// A hash of the handle by which an NFS server knows this file. It is never zero.
    pub fn nfs_handle(&self) -> Option<u32> {
        // SAFETY: It is called only for a file of NFS.
        let hash = || unsafe { c::ssi_nfs_handle(self.raw_inode()) }.max(1);
        self.is_on_nfs().then(hash)
    }

    /// Whether it is a file on NFS for which this client has a delegation to write.
    pub(super) fn has_delegation(&self) -> bool {
        self.is_on_nfs()
            && self.is_regular()
            // SAFETY: It is a regular file of NFS.
            && unsafe { c::ssi_nfs_has_delegation(self.raw_inode()) }
    }

    /// The times are those of the last access and of the last change.
    #[inline(never)]
    pub(super) fn size_and_times(
        &self,
        mask: u32,
        how: u32,
    ) -> Option<(i64, c::timespec64, c::timespec64)> {
        let mut s = c::kstat::default();
        // SAFETY: The file is referenced.
        let error = unsafe { c::vfs_getattr_nosec(self.vfs_path(), &mut s, mask, how) };
        (error == 0).then_some((s.size, s.atime, s.mtime))
    }

    /// Whether a program may have given this file a time that only this client knows: with a delegation, even utimensat(2) stays
    /// here. A write makes both times equal. Files with leases do not count, because these would end with the delegation.
    pub fn has_unsent_time(&self) -> bool {
        let inode = self.raw_inode();
        self.has_delegation()
            // SAFETY: The file keeps its inode.
            && unsafe {
                !are_equal(c::inode_get_mtime(inode), c::inode_get_ctime(inode))
                    && !c::ssi_nfs_has_leases(inode)
            }
    }

    /// If this file is on NFS, and only this client knows its times, hands them to the server. With a delegation, that takes back
    /// only times between its grant and now. Others have to be set again afterwards.
    #[inline(never)]
    pub fn return_delegation(&self) {
        let inode = self.raw_inode();
        // The lock keeps programs from changing the times in between.
        // SAFETY: The file keeps its inode.
        if !self.has_delegation() || unsafe { c::inode_lock_killable(inode) } != 0 {
            return;
        }
        self.as_opener(|| {
            let (size, ia_atime, ia_mtime) = self.size_and_times(c::STATX_BASIC_STATS, 0)?;
            // SAFETY: It is a regular file of NFS.
            unsafe { c::ssi_nfs_return_delegation(inode) };
            self.size_and_times(c::STATX_BASIC_STATS, c::AT_STATX_FORCE_SYNC)
                .filter(|there| there.0 == size && !are_equal(there.2, ia_mtime))?;
            let ia_valid = c::ATTR_ATIME | c::ATTR_ATIME_SET | c::ATTR_MTIME | c::ATTR_MTIME_SET;
            let mut times = c::iattr {
                ia_valid,
                ia_atime,
                ia_mtime,
                ..Default::default()
            };
            // Without an event for inotify. The server checks the rights.
            // SAFETY: The inode is locked.
            Some(unsafe {
                (*(*inode).i_op).setattr?(
                    c::file_mnt_idmap(self.raw()),
                    self.vfs_path().dentry,
                    &mut times,
                )
            })
        });
        // SAFETY: It was locked above.
        unsafe { c::inode_unlock(inode) }
    }

    /// The same, and returns a delegation to read, too. The server knows all locks then.
    pub fn return_any_delegation(&self) {
        self.return_delegation();
        if self.is_on_nfs() && self.is_regular() {
            // SAFETY: It is a regular file of NFS.
            unsafe { c::ssi_nfs_return_delegation(self.raw_inode()) };
        }
    }

    /// Whether it is a regular file that is open for writing.
    pub fn is_written(&self) -> bool {
        self.is_regular() && self.flags() & flag::ACCMODE != 0 && self.flags() & flag::PATH == 0
    }

    /// Writes its changes back, and leaves an error for the program to find.
    pub fn write_back(&self) {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_write_back(self.raw_inode()) }
    }

    /// Whether the next fsync(2) will report that an earlier write has failed.
    pub fn has_write_error(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::filemap_check_wb_err((*self.raw()).f_mapping, (*self.raw()).f_wb_err) != 0 }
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

/// It stays as long as the module of NFS, because the cache may have names from before an arrival for any time.
static CACHE_PROBE: OnDemand = OnDemand::new();
static DEVICE_PROBE: OnDemand = OnDemand::new();
/// Lets stat(2) show the real devices again.
pub static DEVICE_SWITCH: &dyn Switch = &DEVICE_PROBE;

/// Decides what stat(2) shows, and who appends without the cache.
pub trait Devices {
    /// The number that the caller sees for this device of NFS. Must not sleep.
    fn shown(here: u32) -> u32;
    /// Whether the caller would use the client of another node if nothing had moved. Must not sleep.
    fn is_away() -> bool;
}

/// # Safety
/// The function is nfs_fscache_open_file(). Each way to open a file of NFS calls it, with or without FS-Cache.
unsafe fn opened<D: Devices>(call: &mut Entry) {
    // SAFETY: Its caller keeps the file, which nobody uses yet.
    let file = unsafe { Held::lent(call.pointer(1)) };
    // fcntl(2) may set `O_APPEND` later.
    if file.flags() & flag::ACCMODE != 0 && D::is_away() {
        file.append_through();
    }
}

/// # Safety
/// The function is nfs_getattr().
unsafe fn stat_inode(call: &Entry) -> *mut c::inode {
    // SAFETY: Its caller keeps the path.
    unsafe { (*(*call.pointer::<c::path>(1)).dentry).d_inode }
}

/// # Safety
/// The function is nfs_getattr().
unsafe fn stat_begins<D: Devices>(call: &mut Entry) {
    // SAFETY: The path keeps the inode.
    let here = unsafe { (*(*stat_inode(call)).i_sb).s_dev };
    let shown = D::shown(here);
    if shown != here {
        call.watch_return([call.argument(2), shown as usize]);
    }
}

/// From now on, stat(2) on NFS shows what `D` says.
///
/// # Errors
/// Those of the probe.
pub fn watch_stat<D: Devices>() -> Result {
    let _stays = module().ok_or(ENODEV)?;
    // SAFETY: These arguments are inodes of NFS.
    CACHE_PROBE.open(|| unsafe {
        // The client calls one of the first four before it relies on its cache.
        let functions: [(&CStr, Handler); 5] = [
            (c"__nfs_revalidate_inode", |call| check_age(call.pointer(1))),
            (c"nfs_getattr", |call| check_age(stat_inode(call))),
            (c"nfs_permission", |call| check_age(call.pointer(1))),
            (c"nfs_revalidate_mapping", |call| check_age(call.pointer(0))),
            (c"nfs_fscache_open_file", opened::<D>),
        ];
        Probe::new(&functions, None)
    })?;
    // SAFETY: The result of nfs_getattr() is still valid when that returns.
    DEVICE_PROBE.open(|| unsafe {
        Probe::new(
            &[(c"nfs_getattr", stat_begins::<D>)],
            Some(|[stat, shown]| (*(stat as *mut c::kstat)).dev = shown as u32),
        )
    })
}

fn unwatch_stat() {
    CACHE_PROBE.close();
    DEVICE_PROBE.close();
}

/// Removes those probes when it is dropped, or when the module of NFS goes, with which they would not come back. No mount is
/// left that needs them then, and the next move adds them again.
pub struct StatWatch {
    _module: Watch,
}

impl StatWatch {
    /// Adds no probe yet.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new() -> Result<Self> {
        Watch::new(b"nfs", c::MODULE_STATE_GOING, unwatch_stat).map(|_module| Self { _module })
    }
}

impl Drop for StatWatch {
    fn drop(&mut self) {
        unwatch_stat();
    }
}
