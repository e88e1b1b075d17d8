// SPDX-License-Identifier: GPL-2.0-only

//! What keeps the POSIX locks of a process that has no deputy here: a guest that has left, or a child that was born elsewhere.
//!
//! Lock order: the table of entries, a list of [`Claims`], an owner's `table`. All are held only briefly.

use crate::sys::fs::file::{self, Held};
use crate::sys::prelude::*;
use crate::sys::task::tables::FileTable;
use kernel::sync::atomic::{Atomic, Relaxed};
use kernel::sync::{new_spinlock, Arc, SpinLock, UniqueArc};

/// Maximum number of processes with a claim on one open file.
const MAX_CLAIMS: usize = 1024;

/// Number of claims on this node.
static CLAIMS: Atomic<usize> = Atomic::new(0);

/// The owner of the POSIX locks of such a process.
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
        Self::new(file::tgid(), FileTable::of_caller()?)
    }

    pub(super) fn new(pid: u32, table: FileTable) -> Result<Arc<Self>> {
        let kept = Some(table);
        Arc::pin_init(
            pin_init!(Self {
                pid,
                table <- new_spinlock!(kept),
            }),
            GFP_KERNEL,
        )
    }

    /// Whether it keeps the locks of this process now. Does not sleep.
    pub(super) fn is_for(&self, pid: u32) -> bool {
        self.pid == pid && self.table.lock().is_some()
    }

    pub(super) fn table(&self) -> Option<FileTable> {
        self.table.lock().as_ref().cloned()
    }

    /// The process runs here, and looks after its locks itself from now on. Returns the table that owns them.
    pub fn resign(&self) -> Option<FileTable> {
        self.table.lock().take()
    }
}

/// An open file through which an [`Owner`] may have locks.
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

/// The claims on a file. All IDs that the file gets on the way of its process, and of that one's children, share them.
#[pin_data]
pub struct Claims {
    #[pin]
    all: SpinLock<KVec<Arc<Claim>>>,
}

impl Claims {
    /// A list with at most one claim.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new(first: Option<Arc<Claim>>) -> Result<Arc<Self>> {
        let new = Arc::pin_init(
            pin_init!(Self { all <- new_spinlock!(KVec::new()) }),
            GFP_KERNEL,
        )?;
        first.map_or(Ok(()), |claim| new.add(&claim))?;
        Ok(new)
    }

    pub(super) fn add(&self, claim: &Arc<Claim>) -> Result {
        let mut all = self.all.lock();
        if all.len() >= MAX_CLAIMS {
            return Err(ENOLCK);
        }
        Ok(all.push(claim.clone(), GFP_ATOMIC)?)
    }

    /// That of a process. Does not sleep.
    pub(super) fn of(&self, pid: u32) -> Option<Arc<Claim>> {
        self.all
            .lock()
            .iter()
            .find(|c| c.owner.is_for(pid))
            .cloned()
    }

    pub(super) fn list(&self) -> Result<KVec<Arc<Claim>>> {
        let mut list = KVec::new();
        list.extend_from_slice(&self.all.lock(), GFP_ATOMIC)?;
        Ok(list)
    }

    /// Takes out that of a process. Dropping it may sleep.
    pub(super) fn remove(&self, pid: u32) -> Option<Arc<Claim>> {
        let mut all = self.all.lock();
        let at = all.iter().position(|c| c.owner.is_for(pid))?;
        all.remove(at).ok()
    }
}
