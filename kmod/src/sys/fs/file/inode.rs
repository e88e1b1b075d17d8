// SPDX-License-Identifier: GPL-2.0-only

//! The attributes of a file, between the kernel's records and those that nodes exchange.

use super::Held;
use crate::proto::file::{Attr, SetAttr};
use crate::sys::c;
use crate::sys::prelude::*;
use kernel::error::to_result;
use kernel::types::Opaque;

/// The meaning of the bits of [`SetAttr::valid`], from the lowest one on.
const CHANGES: [u32; 8] = [
    c::ATTR_SIZE,
    c::ATTR_MODE,
    c::ATTR_UID,
    c::ATTR_GID,
    c::ATTR_ATIME,
    c::ATTR_MTIME,
    c::ATTR_ATIME_SET,
    c::ATTR_MTIME_SET,
];
const PERMISSIONS: u32 = 0o7777;
/// For [`Inode::permits`].
pub const MAY_READ: u32 = c::MAY_READ;
/// For [`Inode::permits`].
pub const MAY_WRITE: u32 = c::MAY_WRITE;

pub(super) fn device(major: u32, minor: u32) -> u32 {
    major << c::MINORBITS | minor
}

fn time(tv_sec: i64, ns: u32) -> c::timespec64 {
    let tv_nsec = ns as isize;
    c::timespec64 { tv_sec, tv_nsec }
}

/// The `ATTR_KILL_S*ID` that the kernel adds to this change by the caller. Only chown(2) can ask for no change at all.
///
/// # Safety
/// Both pointers are valid.
unsafe fn kills(idmap: *mut c::mnt_idmap, inode: *mut c::inode, valid: u32) -> u32 {
    let is_chown = valid & (c::ATTR_UID | c::ATTR_GID) != 0
        || valid & (c::ATTR_MODE | c::ATTR_ATIME | c::ATTR_MTIME) == 0;
    // SAFETY: The caller guarantees this.
    unsafe {
        match valid & c::ATTR_SIZE {
            0 if is_chown => c::ATTR_KILL_SUID | c::setattr_should_drop_sgid(idmap, inode) as u32,
            0 => 0,
            _ => c::setattr_should_drop_suidgid(idmap, inode) as u32,
        }
    }
}

pub(super) fn fill_stat(s: &mut c::kstat, a: &Attr) {
    (s.result_mask, s.mode) = (a.mask.get(), a.mode.get() as u16);
    (s.ino, s.nlink) = (a.ino.get(), a.nlink.get());
    (s.attributes, s.attributes_mask) = (a.attributes.get(), a.attributes_mask.get());
    s.dev = device(a.dev_major.get(), a.dev_minor.get());
    s.rdev = device(a.rdev_major.get(), a.rdev_minor.get());
    (s.uid.val, s.gid.val) = (a.uid.get(), a.gid.get());
    (s.size, s.blocks, s.blksize) = (a.size.get() as i64, a.blocks.get(), a.blksize.get());
    let times = [&mut s.atime, &mut s.mtime, &mut s.ctime, &mut s.btime];
    for (to, (sec, nsec)) in times.into_iter().zip(a.sec.iter().zip(&a.nsec)) {
        *to = time(sec.get(), nsec.get());
    }
}

impl Held {
    pub(in crate::sys) fn vfs_path(&self) -> &c::path {
        // SAFETY: The file is referenced, and its path does not change.
        unsafe { &*c::ssi_file_path(self.raw()) }
    }

    /// Its `S_IF*`.
    pub(in crate::sys) fn format(&self) -> u32 {
        // SAFETY: The file keeps its inode.
        u32::from(unsafe { (*(*self.raw()).f_inode).i_mode }) & c::S_IFMT
    }

    /// The attributes that stat(2) returns.
    pub fn getattr(&self) -> Result<Attr> {
        let (mut s, wanted) = (c::kstat::default(), c::STATX_BASIC_STATS | c::STATX_BTIME);
        // SAFETY: The file is referenced.
        to_result(unsafe { c::vfs_getattr_nosec(self.vfs_path(), &mut s, wanted, 0) })?;
        if s.result_mask & c::STATX_BTIME == 0 {
            s.btime = time(0, 0);
        }
        let times = [s.atime, s.mtime, s.ctime, s.btime];
        Ok(Attr {
            ino: s.ino.into(),
            size: (s.size as u64).into(),
            blocks: s.blocks.into(),
            attributes: s.attributes.into(),
            attributes_mask: s.attributes_mask.into(),
            sec: times.map(|t| t.tv_sec.into()),
            nsec: times.map(|t| (t.tv_nsec as u32).into()),
            dev_major: (s.dev >> c::MINORBITS).into(),
            dev_minor: (s.dev & c::MINORMASK).into(),
            rdev_major: (s.rdev >> c::MINORBITS).into(),
            rdev_minor: (s.rdev & c::MINORMASK).into(),
            mode: u32::from(s.mode).into(),
            nlink: s.nlink.into(),
            uid: s.uid.val.into(),
            gid: s.gid.val.into(),
            blksize: s.blksize.into(),
            mask: (s.result_mask & wanted).into(),
        })
    }

    /// Runs `change` while the mount cannot become read-only. It returns 0 or an errno.
    pub(super) fn changing(&self, change: impl FnOnce(*mut c::mnt_idmap) -> c_int) -> Result {
        // SAFETY: The file is referenced.
        unsafe {
            to_result(c::mnt_want_write_file(self.raw()))?;
            let r = change(c::file_mnt_idmap(self.raw()));
            c::mnt_drop_write_file(self.raw());
            to_result(r)
        }
    }

    /// Changes attributes with the caller's credentials.
    pub fn setattr(&self, a: &SetAttr) -> Result {
        let asked = (0..)
            .zip(CHANGES)
            .filter(|(k, _)| a.valid.get() >> k & 1u32 != 0);
        let valid = asked.fold(c::ATTR_CTIME, |all, (_, bit): (u32, _)| all | bit);
        let mut attr = c::iattr {
            ia_valid: valid,
            ia_size: a.size.get() as i64,
            ia_mode: (self.format() | a.mode.get() & PERMISSIONS) as u16,
            ia_atime: time(a.sec[0].get(), a.nsec[0].get()),
            ia_mtime: time(a.sec[1].get(), a.nsec[1].get()),
            ia_file: self.raw(),
            ..Default::default()
        };
        attr.__bindgen_anon_1.ia_uid.val = a.uid.get();
        attr.__bindgen_anon_2.ia_gid.val = a.gid.get();
        let (dentry, resizes) = (self.vfs_path().dentry, valid & c::ATTR_SIZE != 0);
        // SAFETY: The file keeps both.
        let (inode, flags) = unsafe { ((*dentry).d_inode, (*(*dentry).d_inode).i_flags) };
        if resizes {
            if self.format() != c::S_IFREG || !self.has_mode(c::FMODE_WRITE) || attr.ia_size < 0 {
                return Err(EINVAL);
            }
            if flags & c::S_APPEND != 0 {
                return Err(EPERM);
            }
            attr.ia_valid |= c::ATTR_FILE | c::ATTR_KILL_PRIV;
        }
        let of_owner = c::ATTR_UID | c::ATTR_GID | c::ATTR_ATIME_SET | c::ATTR_MTIME_SET;
        // SAFETY: The file is referenced; the inode is locked for the change; the kernel checks the numbers.
        self.changing(|idmap| unsafe {
            if c::inode_lock_killable(inode) != 0 {
                return EINTR.to_errno();
            }
            // Together with a mode, these are a BUG() in notify_change().
            if let Some(bits @ 1..) =
                (valid & c::ATTR_MODE == 0).then(|| kills(idmap, inode, valid))
            {
                attr.ia_valid |= bits | c::ATTR_KILL_PRIV;
                // A writer who does not own the file drops these bits, too. He may change nothing else.
                if resizes && valid & of_owner == 0 {
                    attr.ia_valid |= c::ATTR_FORCE;
                }
            }
            let r = c::notify_change(idmap, dentry, &mut attr, core::ptr::null_mut());
            c::inode_unlock(inode);
            r
        })
    }
}

/// The inode of a proxy. Its size is that of its mappings.
#[repr(transparent)]
pub struct Inode(Opaque<c::inode>);

impl Inode {
    /// # Safety
    /// The inode is on the module's pseudo file system, and is referenced while the result lives.
    pub(super) unsafe fn from_raw<'a>(inode: *mut c::inode) -> &'a Self {
        // SAFETY: The caller guarantees this.
        unsafe { &*inode.cast() }
    }

    /// Runs `f` under `i_lock`.
    pub(super) fn locked<R>(&self, f: impl FnOnce(*mut c::inode) -> R) -> R {
        // SAFETY: The inode is referenced.
        unsafe {
            c::spin_lock(&raw mut (*self.0.get()).i_lock);
            let r = f(self.0.get());
            c::spin_unlock(&raw mut (*self.0.get()).i_lock);
            r
        }
    }

    /// Notes the attributes by which the kernel checks the permission of a caller.
    pub fn note(&self, a: &Attr) {
        let inode = self.0.get();
        // SAFETY: The inode is referenced. The kernel reads these without a lock.
        unsafe {
            (*inode).i_mode = a.mode.get() as u16;
            ((*inode).i_uid.val, (*inode).i_gid.val) = (a.uid.get(), a.gid.get());
        }
    }

    /// Checks whether the caller has this access.
    pub fn permits(&self, access: u32) -> Result {
        // SAFETY: The inode is referenced.
        to_result(unsafe {
            c::inode_permission(&raw mut c::nop_mnt_idmap, self.0.get(), access as i32)
        })
    }

    /// Whether any process has mapped it.
    pub fn is_mapped(&self) -> bool {
        // SAFETY: The inode is referenced.
        unsafe { c::mapping_mapped((*self.0.get()).i_mapping) != 0 }
    }

    /// Takes the size at home, and drops the pages that were read. Answers may overtake each other, so a mapped file only grows.
    pub fn catch_up(&self, size: u64) {
        // SAFETY: The inode is referenced.
        unsafe {
            self.locked(|inode| {
                if size > c::i_size_read(inode) as u64 || !self.is_mapped() {
                    c::i_size_write(inode, size as i64);
                }
            });
            c::invalidate_inode_pages2((*self.0.get()).i_mapping);
        }
    }
}

/// A change of the attributes of a proxy, for which the kernel has locked its inode.
pub struct Change<'a> {
    pub(super) inode: &'a Inode,
    pub(super) idmap: *mut c::mnt_idmap,
    pub(super) dentry: *mut c::dentry,
    pub(super) attr: &'a mut c::iattr,
}

impl Change<'_> {
    /// Checks the caller's permission, and returns what it may set. The limit of file sizes counts only above `size`.
    pub fn check(&mut self, size: u64) -> Result<SetAttr> {
        let (inode, a) = (self.inode.0.get(), &mut *self.attr);
        // The kernel has derived this mode from one that may be outdated. The home drops the bits itself.
        if a.ia_valid & (c::ATTR_KILL_SUID | c::ATTR_KILL_SGID) != 0 {
            a.ia_valid &= !c::ATTR_MODE;
        }
        // SAFETY: These are the arguments of a call from the kernel. All members of the unions are numbers.
        let (uid, gid) = unsafe {
            let mapped = c::i_size_read(inode);
            c::i_size_write(inode, size as i64);
            let r = c::setattr_prepare(self.idmap, self.dentry, a);
            c::i_size_write(inode, mapped);
            to_result(r)?;
            (a.__bindgen_anon_1.ia_uid.val, a.__bindgen_anon_2.ia_gid.val)
        };
        let asked = CHANGES.iter().rev().map(|bit| a.ia_valid & bit != 0);
        Ok(SetAttr {
            size: (a.ia_size as u64).into(),
            sec: [a.ia_atime, a.ia_mtime].map(|t| t.tv_sec.into()),
            nsec: [a.ia_atime, a.ia_mtime].map(|t| (t.tv_nsec as u32).into()),
            valid: asked.fold(0u32, |all, is| all << 1 | u32::from(is)).into(),
            mode: (u32::from(a.ia_mode) & PERMISSIONS).into(),
            uid: uid.into(),
            gid: gid.into(),
        })
    }

    /// The set-ID bits of a mode that this change by the caller clears.
    pub fn dropped_bits(&self) -> u32 {
        // SAFETY: These are the arguments of a call from the kernel.
        let kills = unsafe { kills(self.idmap, self.inode.0.get(), self.attr.ia_valid) };
        let bit = |kill: u32, bit: u32| if kills & kill != 0 { bit } else { 0 };
        bit(c::ATTR_KILL_SUID, c::S_ISUID) | bit(c::ATTR_KILL_SGID, c::S_ISGID)
    }

    /// Whether the caller may change the mode.
    pub fn is_by_owner(&self) -> bool {
        // SAFETY: These are the arguments of a call from the kernel.
        unsafe { c::inode_owner_or_capable(self.idmap, self.inode.0.get()) }
    }
}
