// SPDX-License-Identifier: GPL-2.0-only

//! Directories of segments, and their dentries.

use super::inode::{permission, setattr};
use super::{free, fs, fsuid, open, status, Open};
use crate::dsm::wire::{Attributes, Name};
use crate::sys::c;
use crate::sys::compat::{self, Names, LOOKUP_DIRECTORY, LOOKUP_PARENT};
use crate::sys::fs::file::Held;
use crate::sys::fs::inode::{PathRef, VfsInode};
use crate::sys::mm::segment::{iget, real_time_ns, Node};
use crate::sys::prelude::*;
use core::ptr::null_mut;
use core::sync::atomic::{AtomicPtr, Ordering::SeqCst};
use kernel::error::{from_err_ptr, from_result};
use zerocopy::FromZeros;

type Map = *mut c::mnt_idmap;
type Inode = *mut c::inode;
type Dentry = *mut c::dentry;

const NAME_MAX: usize = c::NAME_MAX as usize;

pub(super) const OF_INODE: &c::inode_operations = &c::inode_operations {
    permission: Some(permission),
    lookup: Some(lookup),
    create: Some(compat::create::<Segments>),
    mkdir: Some(compat::mkdir::<Segments>),
    tmpfile: Some(tmpfile),
    link: Some(link),
    unlink: Some(unlink),
    rmdir: Some(unlink),
    rename: Some(rename),
    setattr: Some(setattr),
    // SAFETY: Each operation may be missing.
    ..unsafe { core::mem::zeroed() }
};

pub(super) const OF_FILE: &c::file_operations = &c::file_operations {
    open: Some(open_directory),
    release: Some(close_directory),
    read: Some(c::generic_read_dir),
    iterate_shared: Some(read_directory),
    llseek: Some(c::generic_file_llseek),
    fsync: Some(c::noop_fsync),
    // SAFETY: Each operation may be missing.
    ..unsafe { core::mem::zeroed() }
};

pub(super) const OF_DENTRY: &c::dentry_operations = &c::dentry_operations {
    d_revalidate: Some(compat::revalidate::<Segments>),
    d_delete: Some(c::always_delete_dentry),
    d_release: Some(release::<Open>),
    // SAFETY: Each operation may be missing.
    ..unsafe { core::mem::zeroed() }
};

/// Fills in a name that has only zeros.
///
/// # Safety
/// Both pointers are valid, and the text does not change.
unsafe fn name_in(to: &mut Name, directory: Inode, text: *const c::qstr) -> Result<&Name> {
    // SAFETY: The caller guarantees this.
    unsafe {
        let text =
            core::slice::from_raw_parts((*text).name, c::ssi_segment_name_bytes(text) as usize);
        let room = to.text[..NAME_MAX].get_mut(..text.len());
        room.ok_or(ENAMETOOLONG)?.copy_from_slice(text);
        to.directory.set(compat::number_of(directory));
    }
    Ok(to)
}

/// The same for a dentry, if there is one.
///
/// # Safety
/// It is null, or the caller holds the lock of its directory.
unsafe fn name_of(to: &mut Name, of: Dentry) -> Result<Option<&Name>> {
    match of.is_null() {
        true => Ok(None),
        false => {
            // SAFETY: The caller guarantees this.
            unsafe { name_in(to, (*(*of).d_parent).d_inode, c::ssi_segment_name_of(of)) }.map(Some)
        }
    }
}

/// # Safety
/// As for [`name_in`], in an operation of the file system.
unsafe fn find(directory: Inode, text: *const c::qstr) -> Result<Option<Attributes>> {
    // SAFETY: The caller guarantees this.
    match unsafe { fs().lookup(name_in(&mut Name::new_zeroed(), directory, text)?) } {
        Err(e) if e == ENOENT => Ok(None),
        found => found.map(Some),
    }
}

/// A directory that is opened or entered stays on this node for as long as its dentry, which is not cached.
///
/// # Safety
/// The caller holds the dentry, which has the operations [`OF_DENTRY`].
unsafe fn keep_directory(dentry: Dentry, flags: u32) {
    let is_entered = flags & (LOOKUP_DIRECTORY | LOOKUP_PARENT) == LOOKUP_DIRECTORY;
    // SAFETY: The caller guarantees this. Only this function writes to the field.
    unsafe {
        let kept = AtomicPtr::from_ptr(&raw mut (*dentry).d_fsdata);
        if is_entered && c::d_is_dir(dentry) && kept.load(SeqCst).is_null() {
            let new = open((*dentry).d_inode).unwrap_or(null_mut());
            if kept
                .compare_exchange(null_mut(), new, SeqCst, SeqCst)
                .is_err()
            {
                free::<Open>(new);
            }
        }
    }
}

/// # Safety
/// The kernel calls it for a dentry that ends, and whose private pointer is null or a `T`.
unsafe extern "C" fn release<T>(dentry: Dentry) {
    // SAFETY: Each table names the type that its dentries have.
    unsafe { free::<T>((*dentry).d_fsdata) }
}

/// # Safety
/// The kernel calls it for a directory of segments that it has locked.
unsafe extern "C" fn lookup(directory: Inode, dentry: Dentry, flags: u32) -> Dentry {
    // SAFETY: The kernel holds both. The dentry gets the reference to the inode.
    let look = || unsafe {
        let found = find(directory, c::ssi_segment_name_of(dentry))?;
        let inode = found.map_or(Ok(null_mut()), |a| iget((*directory).i_sb, &a))?;
        let other = from_err_ptr(c::d_splice_alias(inode, dentry))?;
        keep_directory(if other.is_null() { dentry } else { other }, flags);
        Ok(other)
    };
    look().unwrap_or_else(Error::to_ptr)
}

struct Segments;

impl Names for Segments {
    unsafe fn create(directory: Inode, new: Dentry, mode: u32) -> Result {
        // SAFETY: The kernel has locked the directory.
        unsafe { new_segment(directory, new, mode).map(drop) }
    }

    unsafe fn is_valid(
        directory: Inode,
        text: *const c::qstr,
        dentry: Dentry,
        flags: u32,
    ) -> c_int {
        // SAFETY: The kernel keeps all three.
        from_result(|| unsafe {
            let Some(node) = (*dentry).d_inode.cast::<Node>().as_ref() else {
                return Ok(0);
            };
            let Some(found) = find(directory, text)?.filter(|a| a.id.get() == node.id()) else {
                return Ok(0);
            };
            node.update(&found);
            keep_directory(dentry, flags);
            Ok(1)
        })
    }
}

/// # Safety
/// The kernel calls it for a dentry of [`nameless_path`], and a buffer with this room.
unsafe extern "C" fn show_path(dentry: Dentry, buffer: *mut u8, room: c_int) -> *mut u8 {
    // SAFETY: The dentry is from `nameless_path`. The text is written to the end of the buffer, if it fits.
    unsafe {
        let path = (*(*dentry).d_fsdata.cast::<KVec<u8>>()).as_slice();
        let path = path.strip_suffix(b"\0").unwrap_or(path);
        // The segment of an alias has a hidden name until that is removed.
        let is_alias =
            VfsInode::from_raw((*dentry).d_inode).has_name() && path.starts_with(b"/dev/shm/");
        let end: &[u8] = match is_alias || path.ends_with(b" (deleted)") {
            true => b"\0",
            false => b" (deleted)\0",
        };
        let Some(at) = (room.max(0) as usize).checked_sub(path.len().saturating_add(end.len()))
        else {
            return ENAMETOOLONG.to_ptr();
        };
        let to = buffer.add(at);
        to.copy_from_nonoverlapping(path.as_ptr(), path.len());
        to.add(path.len())
            .copy_from_nonoverlapping(end.as_ptr(), end.len());
        to
    }
}

/// A new path to a segment that no lookup finds, and that `/proc` shows as `path`. `top` is a directory of this file system.
pub(in crate::sys) fn nameless_path(top: &PathRef, path: &[u8], node: &Node) -> Result<PathRef> {
    const OPERATIONS: &c::dentry_operations = &c::dentry_operations {
        d_release: Some(release::<KVec<u8>>),
        d_dname: Some(show_path),
        ..*OF_DENTRY
    };
    let copy = KVec::with_capacity(path.len().saturating_add(1), GFP_KERNEL_ACCOUNT)?;
    let mut copy = KBox::new(copy, GFP_KERNEL_ACCOUNT)?;
    copy.extend_from_slice(path, GFP_KERNEL_ACCOUNT)?;
    copy.push(0u8, GFP_KERNEL_ACCOUNT)?;
    // SAFETY: The copy ends in a zero, and nobody else has the dentry yet. Both references of the result are new.
    unsafe {
        if (*node.raw()).i_sb != (*top.0.dentry).d_sb {
            return Err(EINVAL);
        }
        let dentry = c::d_alloc_name(top.0.dentry, c::kbasename(copy.as_slice().as_ptr()));
        if dentry.is_null() {
            return Err(ENOMEM);
        }
        (*dentry).d_fsdata = KBox::into_raw(copy).cast();
        (*dentry).d_op = OPERATIONS;
        c::ihold(node.raw());
        c::d_instantiate(dentry, node.raw());
        let mnt = c::mntget(top.0.mnt);
        Ok(PathRef(c::path { mnt, dentry }))
    }
}

/// The attributes of something that root creates now.
pub(super) fn new_attributes(mode: u32) -> Attributes {
    let (mut a, now_ns) = (Attributes::default(), real_time_ns().into());
    (a.mode, a.atime_ns, a.mtime_ns, a.ctime_ns) = (mode.into(), now_ns, now_ns, now_ns);
    a
}

/// Creates a segment, of which `dentry` has the name and gets the reference. If that is null, the caller gets it.
///
/// # Safety
/// As for [`name_of`], in an operation of this directory.
unsafe fn new_segment(directory: Inode, dentry: Dentry, mode: u32) -> Result<Inode> {
    let mut a = new_attributes(mode);
    // SAFETY: The caller guarantees this.
    unsafe {
        (a.uid, a.gid) = (fsuid().into(), (*(*c::get_current()).cred).fsgid.val.into());
        if u32::from((*directory).i_mode) & c::S_ISGID != 0 {
            a.gid.set((*directory).i_gid.val);
            if a.is_directory() {
                a.mode |= c::S_ISGID;
            }
        }
        let made = fs().create(name_of(&mut Name::new_zeroed(), dentry)?, a)?;
        let inode = iget((*directory).i_sb, &made)?;
        if !dentry.is_null() {
            c::d_instantiate(dentry, inode);
        }
        Ok(inode)
    }
}

/// # Safety
/// The kernel calls it for a directory of segments and a new file.
unsafe extern "C" fn tmpfile(_: Map, directory: Inode, file: *mut c::file, mode: u16) -> c_int {
    // SAFETY: The kernel holds the directory, and nobody else has the file yet.
    from_result(|| unsafe {
        let inode = new_segment(directory, null_mut(), mode.into())?;
        c::d_mark_tmpfile(file, inode);
        c::d_instantiate(Held::lent(file).vfs_path().dentry, inode);
        Ok(c::finish_open_simple(file, 0))
    })
}

/// Gives the segment of `of` the name `new` instead of `old`. The segment that `new` names now loses this name.
///
/// # Safety
/// As for [`name_of`], in an operation of the file system.
unsafe fn set_name(of: Dentry, old: Dentry, new: Dentry) -> Result {
    let [from, to] = &mut <[Name; 2]>::new_zeroed();
    // SAFETY: The caller guarantees this.
    unsafe {
        let is_taken = !new.is_null() && !(*new).d_inode.is_null();
        let replaced = if is_taken {
            compat::number_of((*new).d_inode)
        } else {
            0
        };
        let (old, new) = (name_of(from, old)?, name_of(to, new)?);
        fs().rename(Node::from_raw((*of).d_inode), old, new, replaced)
    }
}

/// # Safety
/// The kernel calls it for a directory of segments that it has locked.
unsafe extern "C" fn link(old: Dentry, _: Inode, new: Dentry) -> c_int {
    // SAFETY: The kernel has locked the directory of the new name.
    status(|| unsafe {
        set_name(old, null_mut(), new)?;
        c::ihold((*old).d_inode);
        c::d_instantiate(new, (*old).d_inode);
        Ok(())
    })
}

/// # Safety
/// The kernel calls it for a directory of segments that it has locked.
unsafe extern "C" fn unlink(_: Inode, dentry: Dentry) -> c_int {
    // SAFETY: The kernel has locked the directory.
    status(|| unsafe { set_name(dentry, dentry, null_mut()) })
}

/// # Safety
/// The kernel calls it for two directories of segments that it has locked.
unsafe extern "C" fn rename(
    _: Map,
    from: Inode,
    old: Dentry,
    to: Inode,
    new: Dentry,
    flags: u32,
) -> c_int {
    // SAFETY: The kernel has locked both directories.
    status(|| unsafe {
        match flags & !c::RENAME_NOREPLACE {
            // Two nodes could move two directories into each other. mv(1) copies instead.
            0 if c::d_is_dir(old) && from != to => Err(EXDEV),
            0 => set_name(old, old, new),
            _ => Err(EINVAL),
        }
    })
}

/// How far a directory was read: a position, and the name before it. So removing some entries skips no others.
type Cursor = (i64, Name);

/// # Safety
/// The kernel calls it for a new file.
unsafe extern "C" fn open_directory(_: Inode, file: *mut c::file) -> c_int {
    status(|| {
        let cursor = KBox::<Cursor>::new((0, Name::new_zeroed()), GFP_KERNEL_ACCOUNT)?;
        // SAFETY: Nobody else has the file yet.
        unsafe { (*file).private_data = KBox::into_raw(cursor).cast() };
        Ok(())
    })
}

/// # Safety
/// The kernel calls it for an open directory that ends.
unsafe extern "C" fn close_directory(_: Inode, file: *mut c::file) -> c_int {
    // SAFETY: `open_directory` has set it, and this is the last call.
    unsafe { free::<Cursor>((*file).private_data) };
    0
}

/// # Safety
/// The kernel calls it for an open directory whose position it has locked.
unsafe extern "C" fn read_directory(file: *mut c::file, to: *mut c::dir_context) -> c_int {
    // SAFETY: The kernel holds the lock of the file's position, which also guards the cursor.
    status(|| unsafe {
        let (position, last) = &mut *(*file).private_data.cast::<Cursor>();
        if !c::dir_emit_dots(file, to) {
            return Ok(());
        }
        // After a seek, the entries before the position are counted again.
        if !(2..=(*to).pos).contains(position) {
            *position = 2;
            last.text.fill(0);
            last.directory.set(compat::number_of((*file).f_inode));
        }
        fs().list(last, &mut |one| {
            if *position == (*to).pos {
                let (text, kind) = (
                    &one.name.text[..NAME_MAX],
                    c::fs_umode_to_dtype(one.kind.get() as u16),
                );
                let bytes = text.iter().take_while(|byte| **byte != 0).count();
                if !c::dir_emit(to, text.as_ptr(), bytes as c_int, one.id.get(), kind.into()) {
                    return false;
                }
                (*to).pos = (*to).pos.saturating_add(1);
            }
            *position = position.saturating_add(1);
            true
        })
    })
}
