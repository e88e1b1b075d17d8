// SPDX-License-Identifier: GPL-2.0-only

//! The operations on the inode of a proxy, and on its pages.
//!
//! `private_data` of a file points to a boxed [`Object`]. A file can be opened once more by the name of its descriptor. Then its
//! inode has several files, whose number is in `i_generation`. The object of the first one is also in `i_private`. It answers for the
//! inode, and stays open at home until all are closed.

use super::inode::{fill_stat, Change, Inode, MAY_READ, MAY_WRITE};
use super::{count, status, Forwarded, Held, Iter, Table};
use crate::proto::file::{Op, Property};
use crate::sys::c;
use crate::sys::compat::FileAttributes;
use crate::sys::fs::pseudo;
use crate::sys::prelude::*;
use crate::sys::task::landlock;
use core::mem::{zeroed, ManuallyDrop};
use core::slice::{from_raw_parts, from_raw_parts_mut};
use kernel::sync::Arc;

pub(super) type Object = Arc<dyn Forwarded>;

pub(super) static INODE: Table<c::inode_operations> = Table(c::inode_operations {
    getattr: Some(getattr),
    setattr: Some(setattr),
    listxattr: Some(list_xattrs),
    fileattr_get: Some(flags),
    // SAFETY: All fields may be zero.
    ..unsafe { zeroed() }
});

pub(super) static PAGES: Table<c::address_space_operations> = Table(c::address_space_operations {
    read_folio: Some(read_folio),
    // SAFETY: All fields may be zero.
    ..unsafe { zeroed() }
});

static OF_USERS: Table<c::xattr_handler> = Table(c::xattr_handler {
    prefix: kernel::str::as_char_ptr_in_const_context(c"user."),
    get: Some(get_xattr),
    set: Some(set_xattr),
    // SAFETY: All fields may be zero.
    ..unsafe { zeroed() }
});

pub(in crate::sys) static PROXY_XATTRS: Table<[*const c::xattr_handler; 2]> =
    Table([&OF_USERS.0, core::ptr::null()]);

/// # Safety
/// `f` is an open file with the inode of a proxy, and is referenced while the result lives.
pub(super) unsafe fn parts<'a>(f: *mut c::file) -> (&'a Object, ManuallyDrop<Held>) {
    // SAFETY: The caller guarantees this.
    unsafe { (&*(*f).private_data.cast(), Held::lent(f)) }
}

impl Inode {
    /// The inode may outlive its files, or be that of a park area.
    pub(super) fn object(&self) -> Option<Object> {
        // SAFETY: The pointer is cleared under this lock before its box is freed.
        self.locked(|inode| unsafe {
            let is_proxy = core::ptr::eq((*inode).i_data.a_ops, &PAGES.0);
            is_proxy.then(|| (*inode).i_private.cast::<Object>().as_ref().cloned())?
        })
    }
}

/// # Safety
/// Only the kernel calls this, as an operation of the pseudo file system.
unsafe extern "C" fn getattr(
    idmap: *mut c::mnt_idmap,
    path: *const c::path,
    stat: *mut c::kstat,
    mask: u32,
    _: u32,
) -> c_int {
    // SAFETY: The kernel passes the path of a proxy, and room for the answer.
    unsafe {
        let inode = (*(*path).dentry).d_inode;
        let Some(proxy) = Inode::from_raw(inode).object() else {
            c::generic_fillattr(idmap, mask, inode, stat);
            return 0;
        };
        (*stat).change_cookie = crate::sys::fs::stat::FORWARDED;
        status(proxy.getattr().map(|a| fill_stat(&mut *stat, &a)))
    }
}

/// # Safety
/// Only the kernel calls this, as an operation of the pseudo file system.
unsafe extern "C" fn setattr(
    idmap: *mut c::mnt_idmap,
    dentry: *mut c::dentry,
    attr: *mut c::iattr,
) -> c_int {
    // SAFETY: The kernel has locked the inode of a proxy. With `ATTR_FILE`, it names a file of that inode that is open for writing.
    unsafe {
        let (inode, attr) = (Inode::from_raw((*dentry).d_inode), &mut *attr);
        let proxy = match attr.ia_valid & c::ATTR_FILE {
            // Landlock allows everything on an internal file system.
            0 if attr.ia_valid & c::ATTR_SIZE != 0 && landlock::restricts(landlock::TRUNCATE) => {
                Err(EACCES)
            }
            0 => inode.object().ok_or(EIO),
            _ => Ok(parts(attr.ia_file).0.clone()),
        };
        let mut change = Change {
            inode,
            idmap,
            dentry,
            attr,
        };
        let changed = proxy.and_then(|proxy| proxy.setattr(inode, &mut change));
        if changed.is_ok() && attr.ia_valid & c::ATTR_SIZE != 0 {
            c::truncate_setsize((*dentry).d_inode, attr.ia_size);
        }
        status(changed)
    }
}

/// # Safety
/// The inode is on the module's pseudo file system, and `to` has room for `n` bytes.
unsafe fn get(inode: *mut c::inode, which: Property, name: &[u8], to: *mut u8, n: usize) -> isize {
    // SAFETY: The caller guarantees this.
    let (inode, to) = unsafe {
        let to = if n == 0 {
            core::ptr::dangling_mut()
        } else {
            to
        };
        to.write_bytes(0, n);
        (Inode::from_raw(inode), from_raw_parts_mut(to, n))
    };
    count(inode.object().ok_or(EOPNOTSUPP).and_then(|proxy| {
        if which == Property::Get {
            proxy.permits(inode, MAY_READ)?;
        }
        proxy.property(which, [name, &[]], 0, to)
    }))
}

/// Mounts the pseudo file system.
///
/// # Safety
/// It is not mounted.
pub(in crate::sys) unsafe fn mount_pseudo() -> Result {
    // SAFETY: The caller guarantees this.
    unsafe { pseudo::open(statfs, &PROXY_XATTRS.0) }
}

/// # Safety
/// Only the kernel calls this, as an operation of the pseudo file system.
unsafe extern "C" fn statfs(dentry: *mut c::dentry, to: *mut c::kstatfs) -> c_int {
    let n = size_of::<c::kstatfs>();
    // SAFETY: The kernel passes a dentry of the pseudo file system, and room for the answer.
    unsafe {
        match get((*dentry).d_inode, Property::FileSystem, b"", to.cast(), n).min(0) as c_int {
            r if r == EOPNOTSUPP.to_errno() => c::simple_statfs(dentry, to.cast()),
            r => r,
        }
    }
}

/// # Safety
/// Only the kernel calls this, as an operation of the pseudo file system.
unsafe extern "C" fn flags(dentry: *mut c::dentry, to: *mut FileAttributes) -> c_int {
    let mut got = [0; 4];
    // SAFETY: The kernel passes the dentry of a proxy, and room for the answer.
    unsafe {
        let r = get((*dentry).d_inode, Property::Flags, b"", got.as_mut_ptr(), 4);
        c::fileattr_fill_flags(to.cast(), u32::from_ne_bytes(got));
        r.min(0) as c_int
    }
}

/// # Safety
/// Only the kernel calls this, as an operation of the pseudo file system.
unsafe extern "C" fn list_xattrs(dentry: *mut c::dentry, to: *mut u8, room: usize) -> isize {
    // SAFETY: The kernel passes the dentry of a proxy, and so much room.
    unsafe { get((*dentry).d_inode, Property::List, b"", to, room) }
}

/// # Safety
/// The kernel has passed this name to [`OF_USERS`].
unsafe fn full_name<'a>(name: *const u8) -> &'a [u8] {
    // SAFETY: The caller guarantees this.
    unsafe { CStr::from_char_ptr(c::xattr_full_name(&OF_USERS.0, name)) }.to_bytes_with_nul()
}

/// # Safety
/// Only the kernel calls this, as an operation of the pseudo file system.
unsafe extern "C" fn get_xattr(
    _: *const c::xattr_handler,
    _: *mut c::dentry,
    inode: *mut c::inode,
    name: *const u8,
    to: *mut c_void,
    room: usize,
) -> c_int {
    // SAFETY: The kernel passes an inode of the pseudo file system, and so much room.
    unsafe { get(inode, Property::Get, full_name(name), to.cast(), room) as c_int }
}

/// # Safety
/// Only the kernel calls this, as an operation of the pseudo file system.
unsafe extern "C" fn set_xattr(
    _: *const c::xattr_handler,
    _: *mut c::mnt_idmap,
    _: *mut c::dentry,
    inode: *mut c::inode,
    name: *const u8,
    value: *const c_void,
    n: usize,
    flags: c_int,
) -> c_int {
    // SAFETY: The kernel passes an inode of the pseudo file system.
    let (inode, name) = unsafe { (Inode::from_raw(inode), full_name(name)) };
    let (which, value) = match value.is_null() {
        true => (Property::Remove, &[][..]),
        // SAFETY: The value has that length.
        false => (Property::Set, unsafe { from_raw_parts(value.cast(), n) }),
    };
    count(inode.object().ok_or(EOPNOTSUPP).and_then(|proxy| {
        proxy.permits(inode, MAY_WRITE)?;
        proxy.property(which, [name, value], flags as u32, &mut [])
    })) as c_int
}

/// Reads a page of a private mapping, like those that a program makes of its libraries.
///
/// # Safety
/// Only the kernel calls this, as an operation of the pseudo file system.
unsafe extern "C" fn read_folio(f: *mut c::file, folio: *mut c::folio) -> c_int {
    let (mut page, mut to) = (c::bio_vec::default(), c::iov_iter::default());
    // SAFETY: The kernel passes a locked folio, and a proxy or no file. The iterator has the rest of that folio.
    unsafe {
        let (size, mut done) = (c::folio_size(folio), 0);
        let mut read = || {
            let (proxy, file) = (!f.is_null()).then(|| parts(f)).ok_or(EIO)?;
            while let Some(left @ 1..) = size.checked_sub(done) {
                c::bvec_set_folio(&mut page, folio, left, done);
                c::iov_iter_bvec(&mut to, c::ITER_DEST, &page, 1, left);
                let pos = c::folio_pos(folio).wrapping_add(done as i64);
                match proxy.read(&file, pos, Op::MAPS, &mut Iter::from_raw(&mut to))? {
                    0 => break,
                    n => done = n.saturating_add(done),
                }
            }
            c::folio_zero_segment(folio, done, size);
            Ok(())
        };
        let r = status(read());
        c::folio_end_read(folio, r == 0);
        r
    }
}
