// SPDX-License-Identifier: GPL-2.0-only

//! Locks that arrive with their files, and deleted files on NFS. The source holds both until the commit is accepted.

use super::parse::bad;
use super::progress::Progress;
use crate::files::{Common, Handover, KeptLocks};
use crate::image::{fixed, FileLock, MAX_LOCKS};
use crate::proto::file::{flag, Lock, MAX_PATH_BYTES};
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;

/// These locks. They end when this is dropped before they are complete.
#[derive(Default)]
pub struct Locks {
    wanted: KVVec<(FileLock, Held)>,
    pids: KVVec<u32>,
    handover: Handover,
    deleted: KVVec<Held>,
}

/// Names a file whose lock cannot be had.
#[inline(never)]
fn blame(progress: &Progress, file: &Held, e: Error) -> Error {
    pr_info!("a lock cannot be taken over: {e:?}\n");
    let mut path: KVec<u8> = KVec::of_zeros(MAX_PATH_BYTES + 1).unwrap_or_default();
    if let Some(Ok((_, n))) = (!path.is_empty()).then(|| file.look(None, &mut path)) {
        progress.blame(path.get(..n).unwrap_or_default());
    }
    ENOLCK
}

impl Locks {
    /// Adds the lock of a record.
    #[inline(never)]
    pub(super) fn add(&mut self, body: &[u8], files: &dyn Common) -> Result {
        let (lock, _) = fixed::<FileLock>(body).map_err(bad)?;
        let file = files.own(lock.number.into())?;
        let is_lockable = file.is_lockable() && file.flags() & flag::PATH == 0;
        if !lock.is_valid() || !is_lockable || self.wanted.len() == MAX_LOCKS {
            return Err(EBADMSG);
        }
        Ok(self.wanted.push((lock, file), GFP_KERNEL)?)
    }

    /// Adds the deleted file of a record.
    #[inline(never)]
    pub(super) fn add_deleted(&mut self, body: &[u8], files: &dyn Common) -> Result {
        let file = files.own(fixed::<u64>(body).map_err(bad)?.0)?;
        if !file.is_on_nfs() || !file.is_regular() {
            return Err(EBADMSG);
        }
        file.may_delete()?;
        Ok(self.deleted.push(file, GFP_KERNEL)?)
    }

    /// Takes the deleted files over. The commit is accepted, but the source does not know that yet: it would remove them.
    #[inline(never)]
    pub fn keep_deleted(&self) {
        for file in self.deleted.iter().filter(|f| !f.is_deleted_on_nfs()) {
            if let Err(e) = file.delete() {
                pr_warn!("a deleted file on NFS is lost: {e:?}\n");
            }
        }
    }

    /// Takes what the source has left of the locks. The processes are built, so they close no more descriptors.
    ///
    /// # Errors
    /// `ENOLCK`, `EBADMSG`, `ENOMEM`.
    #[inline(never)]
    pub fn take(
        &mut self,
        pids: impl Iterator<Item = u32>,
        kept: &KeptLocks,
        progress: &Progress,
    ) -> Result {
        for pid in pids.take_while(|_| !self.wanted.is_empty()) {
            self.pids.push(pid, GFP_KERNEL)?;
        }
        for (lock, file) in core::mem::take(&mut self.wanted) {
            let added = match lock.owner {
                Lock::OF_PROCESS if !self.pids.contains(&lock.pid) => return Err(EBADMSG),
                // It is about to get another table of files.
                Lock::OF_PROCESS if kept.has(lock.pid) => Err(EBUSY),
                _ => self.handover.add(lock, file.clone()),
            };
            added.map_err(|e| blame(progress, &file, e))?;
        }
        let taken = self.handover.take();
        taken.map_err(|(e, file)| blame(progress, &file, e))
    }

    /// Takes the rest. The source was told that the commit is accepted.
    #[inline(never)]
    pub fn complete(&mut self) {
        core::mem::take(&mut self.handover).take_rest(&self.pids);
    }
}

impl Drop for Locks {
    fn drop(&mut self) {
        core::mem::take(&mut self.handover).end();
    }
}
