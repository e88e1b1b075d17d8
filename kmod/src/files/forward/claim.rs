// SPDX-License-Identifier: GPL-2.0-only

//! What keeps the POSIX locks of a guest that has left this node.
//!
//! Lock order: no other lock is held when an owner's `table` is taken, and it is held only briefly.

use crate::sys::file::{self, Held};
use crate::sys::prelude::*;
use crate::sys::tables::FileTable;
use kernel::sync::atomic::{Atomic, Relaxed};
use kernel::sync::{new_spinlock, Arc, SpinLock, UniqueArc};

/// Number of claims on this node.
static CLAIMS: Atomic<usize> = Atomic::new(0);

/// The owner of the POSIX locks of a guest that has left this node.
#[pin_data]
pub struct Owner {
    pub(super) pid: u32,
    /// `None` once the process runs here again.
    #[pin]
    table: SpinLock<Option<FileTable>>,
}

impl Owner {
    /// The owner for the caller, which is about to leave. No other process may share its table of files.
    ///
    /// # Errors
    /// `ESRCH` when the caller is ending; `ENOMEM`.
    pub fn of_caller() -> Result<Arc<Self>> {
        let (pid, kept) = (file::tgid(), Some(FileTable::of_caller()?));
        Arc::pin_init(
            pin_init!(Self {
                pid,
                table <- new_spinlock!(kept),
            }),
            GFP_KERNEL,
        )
    }

    pub(super) fn table(&self) -> Option<FileTable> {
        self.table.lock().as_ref().cloned()
    }

    /// The process runs here, and looks after its locks itself from now on. Returns the table that owns them.
    pub fn resign(&self) -> Option<FileTable> {
        self.table.lock().take()
    }
}

/// An open file through which an [`Owner`] may have locks. All IDs that the file gets on the way of its process share the claim.
pub struct Claim {
    pub(super) file: Held,
    pub(super) owner: Arc<Owner>,
}

impl Claim {
    /// A claim of `owner` on the file.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new(file: &Held, owner: &Arc<Owner>) -> Result<Arc<Self>> {
        // `Arc::new` would drop the claim if it failed, and so end locks.
        let room = UniqueArc::<Self>::new_uninit(GFP_KERNEL)?;
        let (file, owner) = (file.clone(), owner.clone());
        CLAIMS.fetch_add(1, Relaxed);
        Ok(Arc::from(room.write(Self { file, owner })))
    }

    /// Whether there is any claim on this node.
    pub(super) fn any() -> bool {
        CLAIMS.load(Relaxed) != 0
    }

    /// A claim of the same owner on another open file.
    pub(super) fn on(&self, file: &Held) -> Result<Arc<Self>> {
        Self::new(file, &self.owner)
    }
}

impl Drop for Claim {
    /// Ends the locks of a process that could not report its close, for example because its node has died.
    fn drop(&mut self) {
        // After a close that was reported, the process may already have new locks through another open file.
        let table = self.owner.table();
        if let Some(table) = table.filter(|t| t.has_locks_through(&self.file)) {
            table.end_locks(&self.file);
        }
        CLAIMS.fetch_sub(1, Relaxed);
    }
}
