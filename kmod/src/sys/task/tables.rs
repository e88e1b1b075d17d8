// SPDX-License-Identifier: GPL-2.0-only

//! The table of open files of a task, and its working directory and umask. clone(2) lets processes share either.

use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::fs::own::Idle;
use crate::sys::numbers::slot;
use crate::sys::prelude::*;
use crate::sys::task::{self, TaskRef};
use core::mem::MaybeUninit;
use core::ptr::{null, null_mut, NonNull};
use kernel::error::to_result;

/// One of the two.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Table {
    /// What `CLONE_FILES` shares.
    Files = 0,
    /// What `CLONE_FS` shares.
    Directory = 1,
}

impl Table {
    /// Both, in the order in which images have them.
    pub const ALL: [Self; 2] = [Self::Files, Self::Directory];
}

/// Who uses those of a task: struct ssi_tables of the C side. All zeros if the task is ending.
#[repr(C)]
#[derive(Clone, Copy, Default, Debug)]
pub struct Tables {
    pub(in crate::sys) key: [u64; 2],
    pub(in crate::sys) users: [u32; 2],
    /// Number of the threads of its process.
    pub threads: u32,
    /// Whether some of these have others.
    pub differ: u32,
}

impl Tables {
    /// A number that is the same for all tasks that share it.
    pub fn key(&self, which: Table) -> u64 {
        *slot(&self.key, which as usize)
    }

    /// The number of these tasks.
    pub fn users(&self, which: Table) -> u32 {
        *slot(&self.users, which as usize)
    }

    /// Whether another process uses it, too.
    pub fn is_shared(&self, which: Table) -> bool {
        self.users(which) > self.threads
    }
}

impl TaskRef {
    /// Who uses its tables.
    pub fn tables(&self) -> Tables {
        let mut r = Tables::default();
        // SAFETY: The task is referenced.
        unsafe { c::ssi_tables_get(self.as_ptr(), &mut r) };
        r
    }
}

/// Calls `f` in a user task, with a working directory and a umask that its other threads do not see.
pub fn in_directory<T>(directory: Option<&Held>, umask: u32, f: impl FnOnce() -> T) -> T {
    let mut room = MaybeUninit::<(c::fs_struct, *mut c::fs_struct)>::uninit();
    let place = directory.map_or(null(), |file| core::ptr::from_ref(file.vfs_path()));
    // SAFETY: The file keeps its path. `room` fits a struct fs_override, which others use only under the task's lock.
    unsafe { c::ssi_fs_override(room.as_mut_ptr().cast(), place, umask as c_int) };
    let result = f();
    // SAFETY: The override is still in place.
    unsafe { c::ssi_fs_revert() };
    result
}

/// The tables of a task, which exist until this is dropped. Only the end of a task frees them, so one that does nothing has them.
pub struct OldTables {
    _task: Idle,
    keys: Tables,
}

impl OldTables {
    /// Keeps those of `t`, which stands still.
    ///
    /// # Errors
    /// `ESRCH` when it is ending; `ENOMEM`.
    pub fn of(t: &TaskRef) -> Result<Self> {
        let task = Idle::start()?;
        for which in Table::ALL {
            // SAFETY: Both tasks are there. The idle one uses no tables, and shares its own with the kernel's other threads.
            to_result(unsafe { c::ssi_tables_share(task.0.as_ptr(), t.as_ptr(), which as u32) })?;
        }
        let mut keys = Tables::default();
        // SAFETY: The task is there.
        unsafe { c::ssi_tables_get(task.0.as_ptr(), &mut keys) };
        Ok(Self { _task: task, keys })
    }

    /// The caller gives up one of these tables, and uses that of `from`.
    ///
    /// # Errors
    /// `EINVAL` when the caller has another one; `ESRCH` when `from` is ending.
    pub fn replace(&self, which: Table, from: &TaskRef) -> Result {
        let me = TaskRef::find(task::tid()).ok_or(ESRCH)?;
        if me.tables().key(which) != self.keys.key(which) {
            return Err(EINVAL);
        }
        // SAFETY: Both tasks are referenced, and the idle task goes on using the old table.
        to_result(unsafe { c::ssi_tables_share(me.as_ptr(), from.as_ptr(), which as u32) })
    }
}

/// A reference to a table of open files. It counts as a user of the table. Dropping it may sleep.
pub struct FileTable(pub(in crate::sys) NonNull<c_void>);

// SAFETY: Any task may take and release references.
unsafe impl Send for FileTable {}
// SAFETY: As above.
unsafe impl Sync for FileTable {}

impl FileTable {
    /// A new one, which no task uses.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn empty() -> Result<Self> {
        // SAFETY: No preconditions.
        let table = unsafe { c::ssi_file_table_new() };
        NonNull::new(table).map(Self).ok_or(ENOMEM)
    }

    /// That of the caller.
    ///
    /// # Errors
    /// `ESRCH` when the caller is ending.
    pub fn of_caller() -> Result<Self> {
        // SAFETY: No preconditions.
        let table = unsafe { c::ssi_file_table_get(null_mut()) };
        NonNull::new(table).map(Self).ok_or(ESRCH)
    }

    /// That of a task.
    ///
    /// # Errors
    /// `ESRCH` when the task is ending.
    pub fn of(task: &TaskRef) -> Result<Self> {
        // SAFETY: The task is referenced, and keeps its table while it is locked.
        unsafe {
            c::task_lock(task.as_ptr());
            let table = NonNull::new((*task.as_ptr()).files.cast::<c_void>());
            let table = table.and_then(|t| NonNull::new(c::ssi_file_table_get(t.as_ptr())));
            c::task_unlock(task.as_ptr());
            table.map(Self).ok_or(ESRCH)
        }
    }

    /// Whether no task uses it, and this is the only reference.
    pub fn is_unshared(&self) -> bool {
        // SAFETY: The table is referenced.
        unsafe { c::ssi_file_table_is_unshared(self.0.as_ptr()) }
    }

    /// The caller gives up the table `old`, and uses this one.
    ///
    /// # Errors
    /// `EINVAL` when the caller has another one; `ESRCH` when it is ending.
    pub fn replace(&self, old: &Self) -> Result {
        if Self::of_caller()?.0 != old.0 {
            return Err(EINVAL);
        }
        // SAFETY: The caller gets a new reference, and `old` keeps its old table.
        unsafe { c::ssi_file_table_give(null_mut(), c::ssi_file_table_get(self.0.as_ptr())) };
        Ok(())
    }
}

impl Clone for FileTable {
    fn clone(&self) -> Self {
        // SAFETY: The table is referenced.
        unsafe { c::ssi_file_table_get(self.0.as_ptr()) };
        Self(self.0)
    }
}

impl Drop for FileTable {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        if unsafe { c::ssi_file_table_put(self.0.as_ptr()) } != 0 {
            return;
        }
        // Only the end of a task frees a table.
        match Idle::start() {
            // SAFETY: The reference is still ours. The idle task shares its own table with the kernel's other threads.
            Ok(task) => unsafe { c::ssi_file_table_give(task.0.as_ptr(), self.0.as_ptr()) },
            Err(e) => pr_warn!("a table of files cannot be freed: {:?}\n", e),
        }
    }
}
