// SPDX-License-Identifier: GPL-2.0-only

//! Members of a family that share their table of open files, or their working directory.
//!
//! Each process is built with tables of its own. After the commit, those that shared one give theirs up.

use super::parse::Parsed;
use super::Adopted;
use crate::files::KeptLocks;
use crate::image::SharedTables;
use crate::process::Process;
use crate::puppet::{Next, Puppet, Syscall};
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task::tables::{OldTables, Table};
use crate::sys::task::TaskRef;
use kernel::sync::Arc;

const CLONE_FS: u64 = 0x200;
const CLONE_FILES: u64 = 0x400;

/// Has these threads give up the table `old`, and use that of the thread `from`.
fn replace(threads: &[Arc<Puppet>], old: &Arc<OldTables>, which: Table, from: u32) -> Result {
    for q in threads.iter().filter(|q| q.tid != from) {
        let (old, from) = (old.clone(), TaskRef::find(from).ok_or(ESRCH)?);
        q.act(move |_| old.replace(which, &from).map(|()| Next::Stay))?;
    }
    Ok(())
}

fn tables_of(puppet: &Puppet) -> Result<Arc<OldTables>> {
    let task = TaskRef::find(puppet.tid).ok_or(ESRCH)?;
    Ok(Arc::new(OldTables::of(&task)?, GFP_KERNEL)?)
}

/// Gives the deputies of a process tables of their own, if they still share those that it shared when it left.
///
/// # Errors
/// `ENOLCK` when the process has locks, which belong to the table; `ESRCH`, `ENOMEM`.
pub(super) fn separate(p: &Parsed<'_>, leader: &Puppet, deputies: &Process) -> Result {
    let now = TaskRef::find(leader.tid).ok_or(ESRCH)?.tables();
    for (which, flag) in Iterator::zip(Table::ALL.into_iter(), [CLONE_FILES, CLONE_FS]) {
        if !now.is_shared(which) {
            continue;
        }
        if which == Table::Files && p.later.has_locks != 0 {
            return Err(ENOLCK);
        }
        let old = tables_of(leader)?;
        leader.call(Syscall::new(nr::UNSHARE, &[flag]))?;
        replace(&deputies.threads()?, &old, which, leader.tid)?;
    }
    Ok(())
}

/// What a process that is complete has yet to share.
pub(super) struct Sharing {
    wanted: SharedTables,
    old: Arc<OldTables>,
}

impl Sharing {
    /// `None` if the process has tables of its own.
    ///
    /// # Errors
    /// `ESRCH`, `ENOMEM`.
    pub(super) fn of(p: &Parsed<'_>, leader: &Puppet) -> Result<Option<Self>> {
        if p.tables == SharedTables::default() {
            return Ok(None);
        }
        Ok(Some(Self {
            wanted: p.tables,
            old: tables_of(leader)?,
        }))
    }
}

impl Adopted {
    /// Gives the process the table of files with which it has left this node, if that owns locks. The process does not run yet.
    pub fn take_locks(&self, kept: &KeptLocks) {
        kept.hand_over(self.pid, &self.threads);
    }

    /// Lets the process share what it has shared before. `thread_of` finds a thread of a process that has arrived with it. None of
    /// them runs yet.
    pub fn share_tables(&self, thread_of: impl Fn(u32) -> Option<u32>) {
        let Some(sharing) = &self.sharing else { return };
        for (which, pid) in Iterator::zip(Table::ALL.into_iter(), sharing.wanted.with) {
            let shared = match (pid, thread_of(pid)) {
                (0, _) => Ok(()),
                (_, Some(from)) => replace(&self.threads, &sharing.old, which, from),
                (_, None) => Err(EBADMSG),
            };
            if let Err(e) = shared {
                // It would go on without its files.
                pr_info!("process {}: cannot share with {pid}: {e:?}\n", self.pid);
                crate::sys::task::kill(self.pid);
            }
        }
    }
}
