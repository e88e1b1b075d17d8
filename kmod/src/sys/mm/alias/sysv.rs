// SPDX-License-Identifier: GPL-2.0-only

//! The kernel's object for System V memory. It has the ID, the key and the permissions, and counts attachments, also for an alias.

use super::attachment::{memory_of, SHM_FOPS};
use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::fs::inode::Permissions;
use crate::sys::prelude::*;
use crate::sys::probe::function::{Entry, Handler, Probe};

/// Commands of shmctl(2).
pub use c::{IPC_RMID, IPC_SET, IPC_STAT};
/// Where `IPC_STAT` writes the number of attachments.
pub const NATTCH_OFFSET: usize = core::mem::offset_of!(c::shmid64_ds, shm_nattch);

/// System V memory, which may no longer exist. Its inode may outlive it for a moment, and other memory may have its ID by then.
#[derive(Clone, Copy)]
pub struct Shm {
    /// Its ID.
    pub id: i32,
    inode: u64,
}

/// Its attributes.
pub struct Stat {
    /// The number of its attachments.
    pub attachments: u64,
    /// What `IPC_SET` changes.
    pub permissions: Permissions,
    /// The UID and the GID of its creator.
    pub creator: [u32; 2],
    /// Whether it ends with its last attachment.
    pub is_removed: bool,
    /// Whether it has `SHM_LOCK`.
    pub is_locked: bool,
}

impl Shm {
    /// The memory of which this file is an attachment, unless that leads to a segment.
    pub fn of(file: &Held) -> Option<Self> {
        memory_of(file).map(|_| Self {
            id: file.vfs_inode().number() as i32,
            inode: file.vfs_inode().identity(),
        })
    }

    /// Runs `f` under its spinlock, if it exists.
    fn locked<T>(self, f: impl FnOnce(*mut c::shmid_kernel) -> T) -> Option<T> {
        // SAFETY: The address of the inode is only compared.
        let m = unsafe { c::ssi_sysv_lock(self.id, self.inode as *const c::inode) };
        let result = (!m.is_null()).then(|| f(m))?;
        // SAFETY: It is locked.
        unsafe { c::ssi_sysv_unlock(m) };
        Some(result)
    }

    /// `None` if it no longer exists. Does not sleep.
    pub fn stat(self) -> Option<Stat> {
        // SAFETY: It is locked.
        self.locked(|m| unsafe {
            let mode = u32::from((*m).shm_perm.mode);
            Stat {
                attachments: (*m).shm_nattch as u64,
                permissions: Permissions {
                    mode: mode & 0o777,
                    uid: (*m).shm_perm.uid.val,
                    gid: (*m).shm_perm.gid.val,
                },
                creator: [(*m).shm_perm.cuid.val, (*m).shm_perm.cgid.val],
                is_removed: mode & c::SHM_DEST != 0 || c::init_ipc_ns.shm_rmid_forced != 0,
                is_locked: mode & c::SHM_LOCKED != 0,
            }
        })
    }

    /// What `IPC_SET` does. Does not sleep.
    pub fn set_permissions(self, new: Permissions) {
        // SAFETY: It is locked.
        self.locked(|m| unsafe {
            (*m).shm_perm.mode = ((*m).shm_perm.mode & !0o777) | (new.mode & 0o777) as u16;
            ((*m).shm_perm.uid.val, (*m).shm_perm.gid.val) = (new.uid, new.gid);
            (*m).shm_ctim = c::ktime_get_real_seconds();
        });
    }

    /// Memory that an arriving process has created gets its real creator, who has the privileges of its owner. That process counts as
    /// its creator only if it is `pid`.
    pub fn set_creator(self, ids: [u32; 2], pid: u32) {
        // SAFETY: It is locked, and has a reference to the PID.
        self.locked(|m| unsafe {
            [(*m).shm_perm.cuid.val, (*m).shm_perm.cgid.val] = ids;
            if c::pid_nr((*m).shm_cprid) as u32 != pid {
                c::put_pid((&raw mut (*m).shm_cprid).replace(core::ptr::null_mut()));
            }
        });
    }

    /// What `IPC_RMID` does. It must be an alias.
    pub fn remove(self) {
        if let Ok(fops) = SHM_FOPS.get() {
            // SAFETY: The address of the inode is only compared, and these are the operations of attachments.
            unsafe { c::ssi_sysv_remove(self.id, self.inode as *const c::inode, *fops) }
        }
    }
}

/// Hears of system calls when they begin, and must not sleep.
pub trait Calls {
    /// shmat(2).
    fn attach();
    /// shmdt(2).
    fn detach();
    /// shmctl(2), in the initial IPC namespace.
    fn control();
}

/// Tells `C` of these calls until the result is dropped.
///
/// # Errors
/// Those of [`Probe::new`].
pub fn probe<C: Calls>() -> Result<Probe> {
    fn control<C: Calls>(_: &mut Entry) {
        // SAFETY: A task in a system call has its namespaces.
        let namespace = unsafe { (*(*c::get_current()).nsproxy).ipc_ns };
        if core::ptr::addr_eq(namespace, &raw const c::init_ipc_ns) {
            C::control();
        }
    }
    let handlers: [(_, Handler); 3] = [
        (c"__x64_sys_shmat", |_| C::attach()),
        (c"__x64_sys_shmdt", |_| C::detach()),
        (c"__x64_sys_shmctl", control::<C>),
    ];
    // SAFETY: The handlers use no argument.
    unsafe { Probe::new(&handlers, None) }
}
