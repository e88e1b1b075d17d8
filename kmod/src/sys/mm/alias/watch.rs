// SPDX-License-Identifier: GPL-2.0-only

//! Tells an alias when its inode loses a name, and when it ends.

use super::Operations;
use crate::sys::c;
use crate::sys::fs::inode::VfsInode;
use crate::sys::prelude::*;
use core::marker::PhantomData;
use kernel::error::{from_err_ptr, to_result};
use kernel::sync::Arc;
use kernel::types::Opaque;
use kernel::workqueue::Queue;

#[repr(C)]
struct Mark<A> {
    mark: Opaque<c::fsnotify_mark>,
    inode: *mut c::inode,
    alias: Arc<A>,
}

/// # Safety
/// The kernel calls it for a mark of a [`Watcher`].
unsafe extern "C" fn changed<A: Operations>(
    mark: *mut c::fsnotify_mark,
    _mask: u32,
    _inode: *mut c::inode,
    _directory: *mut c::inode,
    _name: *const c::qstr,
    _cookie: u32,
) -> c_int {
    let mark = mark.cast::<Mark<A>>();
    // SAFETY: All marks of the group have this type. The caller keeps the mark and the inode.
    unsafe { A::changed(&(*mark).alias, VfsInode::from_raw((*mark).inode)) };
    0
}

/// # Safety
/// The kernel calls it for a mark of a [`Watcher`].
unsafe extern "C" fn ended<A: Operations>(mark: *mut c::fsnotify_mark, _: *mut c::fsnotify_group) {
    let mark = mark.cast::<Mark<A>>();
    // SAFETY: As above.
    unsafe { A::ended(&(*mark).alias, VfsInode::from_raw((*mark).inode)) }
}

/// # Safety
/// The kernel calls it for a mark of a [`Watcher`].
unsafe extern "C" fn free<A>(mark: *mut c::fsnotify_mark) {
    // SAFETY: watch() has boxed it, and its last reference is gone.
    drop(unsafe { KBox::from_raw(mark.cast::<Mark<A>>()) });
}

/// A group of fsnotify, and a workqueue for what follows from its events. It owns both.
pub struct Watcher<A> {
    group: *mut c::fsnotify_group,
    queue: *mut c::workqueue_struct,
    _aliases: PhantomData<A>,
}

// SAFETY: Any task may use and release both.
unsafe impl<A> Send for Watcher<A> {}
// SAFETY: As above.
unsafe impl<A> Sync for Watcher<A> {}

impl<A: Operations> Watcher<A> {
    /// # Errors
    /// `ENOMEM`.
    pub fn new() -> Result<Self> {
        // SAFETY: The other operations are optional, the table is static, and the name has no format specifier.
        unsafe {
            let ops: &'static _ = &const {
                c::fsnotify_ops {
                    handle_inode_event: Some(changed::<A>),
                    freeing_mark: Some(ended::<A>),
                    free_mark: Some(free::<A>),
                    ..core::mem::zeroed()
                }
            };
            let group = from_err_ptr(c::fsnotify_alloc_group(ops, 0))?;
            let queue = c::ssi_workqueue(0, false);
            if queue.is_null() {
                c::fsnotify_put_group(group);
                return Err(ENOMEM);
            }
            Ok(Self {
                group,
                queue,
                _aliases: PhantomData,
            })
        }
    }

    /// The workqueue.
    pub fn queue(&self) -> &Queue {
        // SAFETY: It stays until this is dropped.
        unsafe { Queue::from_raw(self.queue) }
    }

    /// Watches an inode until it ends, and keeps the alias so long.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn watch(&self, inode: &VfsInode, alias: Arc<A>) -> Result<Watch> {
        let (mark, inode) = (Opaque::uninit(), inode.raw());
        let new = Watch(KBox::into_raw(KBox::new(Mark { mark, inode, alias }, GFP_KERNEL)?).cast());
        // SAFETY: The mark is the first field, and begins with the reference of `new`. The inode is referenced.
        unsafe {
            c::fsnotify_init_mark(new.0, self.group);
            (*new.0).mask = c::FS_ATTRIB;
            to_result(c::fsnotify_add_inode_mark(new.0, inode, 0)).map(|()| new)
        }
    }
}

impl<A> Drop for Watcher<A> {
    /// Each alias keeps the module loaded, so none is left. The tasks that have freed the last ones may still run its code.
    fn drop(&mut self) {
        // SAFETY: Both are ours.
        unsafe {
            c::destroy_workqueue(self.queue);
            c::fsnotify_wait_marks_destroyed();
            c::fsnotify_put_group(self.group);
        }
    }
}

/// A reference to a mark. The watch goes on without it.
pub struct Watch(*mut c::fsnotify_mark);

impl Watch {
    /// Ends the watch, unless that has happened.
    pub fn cancel(self) {
        // SAFETY: The mark is referenced, and keeps its group.
        unsafe { c::fsnotify_destroy_mark(self.0, (*self.0).group) }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::fsnotify_put_mark(self.0) }
    }
}
