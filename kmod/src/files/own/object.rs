// SPDX-License-Identifier: GPL-2.0-only

//! System V objects are created with the IDs that the processes know, and are removed on the node that these have left.

use crate::image::ipc::IpcKind;
use crate::puppet::{Puppet, Syscall};
use crate::sys::fs::file::Held;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::sync::turn::TimedLock;
use crate::sys::sync::wait::Until;
use kernel::str::CString;

const WRITE: u32 = 1;
/// `IPC_CREAT | IPC_EXCL`, and all rights for the owner.
const NEW: u64 = 0o3600;
/// Longest wait for another arrival that creates an object, ms.
const TURN_MS: u32 = 5000;

/// A System V object, by its ID.
#[derive(Clone, Copy, Debug)]
pub enum Object {
    /// Shared memory.
    Segment(u32),
    /// A set of semaphores.
    Set(u32),
    /// A message queue.
    Queue(u32),
}

impl From<(IpcKind, u32)> for Object {
    fn from((kind, id): (IpcKind, u32)) -> Self {
        match kind {
            IpcKind::Set => Self::Set(id),
            IpcKind::Queue => Self::Queue(id),
        }
    }
}

/// The right to say which ID the next object gets. There is one such number of each kind for the whole machine.
static NEXT_ID: TimedLock = TimedLock::new();

impl Object {
    /// Its ID, the number of the system call that controls it, and where the kernel is told the ID of the next one.
    fn parts(self) -> (u32, u64, &'static [u8]) {
        match self {
            Self::Segment(id) => (id, nr::SHMCTL, b"/proc/sys/kernel/shm_next_id"),
            Self::Set(id) => (id, nr::SEMCTL, b"/proc/sys/kernel/sem_next_id"),
            Self::Queue(id) => (id, nr::MSGCTL, b"/proc/sys/kernel/msg_next_id"),
        }
    }

    /// The system call that removes it. Shared memory exists until nobody has it attached.
    pub fn removal(self) -> Syscall {
        let (id, control, _) = self.parts();
        // `IPC_RMID` is 0, like all other arguments.
        Syscall::new(control, &[id.into()])
    }

    fn get(self, key: u32, size: u64, flags: u64) -> Syscall {
        let key = i64::from(key as i32) as u64;
        match self {
            Self::Segment(_) => Syscall::new(nr::SHMGET, &[key, size, flags]),
            Self::Set(_) => Syscall::new(nr::SEMGET, &[key, size, flags]),
            Self::Queue(_) => Syscall::new(nr::MSGGET, &[key, flags]),
        }
    }

    /// Has the puppet create it, with `size` bytes or semaphores.
    ///
    /// # Errors
    /// `EEXIST` when another object has its key or its ID; the errors of the system call.
    pub fn create(self, puppet: &Puppet, key: u32, size: u64) -> Result {
        if key != 0 && puppet.call(self.get(key, 0, 0)).is_ok() {
            return Err(EEXIST);
        }
        let (id, control, next_id) = self.parts();
        let text = CString::try_from_fmt(fmt!("{id}"))?;
        let made = {
            let _turn = NEXT_ID
                .lock(Until::KillHoldingLock, TURN_MS)
                .map_err(|_| EBUSY)?;
            Held::open_here(next_id, WRITE)?.write(text.to_bytes(), 0, 0)?;
            puppet.call(self.get(key, size, NEW))?
        };
        if made != u64::from(id) {
            let _ = puppet.call(Syscall::new(control, &[made]));
            return Err(EEXIST);
        }
        Ok(())
    }
}
