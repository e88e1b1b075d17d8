// SPDX-License-Identifier: GPL-2.0-only

//! Locks that processes of other nodes have on files of this one.
//!
//! The kernel knows the owner of a POSIX lock by its table of open files, and NFS derives from that the owner that its server
//! knows. So a lock never changes its owner here. At the home of a process, its deputies keep that table. When a process leaves
//! any other node, an [`Owner`] keeps the table, without descriptors, and each regular file that stays has a
//! [`Claim`]. If the process comes back, it gets the table again ([`KeptLocks`]). A process that was born elsewhere gets an
//! owner with an empty table when it first asks for a lock.

use super::answer::Outcome;
use super::claim::{Claim, Owner};
use super::entry::{entries, Entry};
use crate::process::processes;
use crate::proto::file::{Lock, Op, MAX_FDS};
use crate::proto::wire;
use crate::puppet::{Next, Puppet};
use crate::sys::fs::file::{self, Held};
use crate::sys::fs::file_lock::close_keeping_locks;
use crate::sys::prelude::*;
use crate::sys::sync::slot::Slot;
use crate::sys::task;
use crate::sys::task::tables::FileTable;
use kernel::sync::{Arc, Mutex};
use zerocopy::FromBytes;

/// How often, and how long each time, to wait for the other users of a table.
const UNSHARED_TRIES: u32 = 1000;
const UNSHARED_PAUSE_MS: u32 = 10;

/// Held while a claim is added, so that no process gets two owners.
pub static CLAIMING: Slot<Mutex<()>> = Slot::new();

/// The owner of the locks that `pid` has on any file of this node.
fn owner_of(e: &Entry, pid: u32) -> Option<Arc<Owner>> {
    let mut ids = entries::keys().take_while(|_| Claim::any());
    let elsewhere = || ids.find_map(|id| entries::peek(id, |e| e.claims.of(pid))?);
    Some(e.claims.of(pid).or_else(elsewhere)?.owner.clone())
}

/// The claim of `pid` on this file, which may be a new one.
#[inline(never)]
fn claim_of(e: &Entry, pid: u32) -> Result<Arc<Claim>> {
    if let Some(claim) = e.claims.of(pid) {
        return Ok(claim);
    }
    let claiming = CLAIMING.get().ok_or(ENOLCK)?;
    let _alone = claiming.lock();
    if let Some(claim) = e.claims.of(pid) {
        return Ok(claim);
    }
    let owner = owner_of(e, pid).map_or_else(|| Owner::new(pid, FileTable::empty()?), Ok)?;
    let claim = Claim::new(&e.file, &owner)?;
    e.claims.add(&claim)?;
    Ok(claim)
}

/// Sets, removes or looks for the lock in `data` for the process `pid`. The caller is its deputy, or a thread of the pool.
///
/// # Errors
/// `ENOLCK` when nothing here can own a lock of that process; the errors of fcntl(2) and flock(2).
pub(super) fn change(e: &Entry, pid: u32, is_deputy: bool, data: &[u8]) -> Result<Outcome> {
    let mut lock = Lock::read_from_bytes(data).map_err(|_| EINVAL)?;
    if !lock.is_valid() {
        return Err(EINVAL);
    }
    if lock.owner.get() != Lock::OF_PROCESS {
        e.file.lock(&mut lock)?;
    } else if is_deputy {
        change_as_deputy(&e.file, pid, &mut lock)?;
    } else {
        let claim = claim_of(e, pid)?;
        let table = claim.owner.table().ok_or(ENOLCK)?;
        table.lock(&e.file, &mut lock, pid)?;
    }
    match lock.cmd.get() {
        Lock::GET => Outcome::with(0, wire::bytes(&lock)),
        _ => Outcome::number(0),
    }
}

fn change_as_deputy(f: &Held, pid: u32, lock: &mut Lock) -> Result {
    let process = processes::get(pid.into()).ok_or(ENOLCK)?;
    if lock.cmd.get() == Lock::GET || lock.kind.get() == Lock::UNLOCK {
        return f.lock(lock);
    }
    process.note_locks();
    f.keep_open()?;
    f.lock(lock)?;
    // Another thread may have closed the file while this one waited.
    f.keep_open().inspect_err(|_| f.was_closed(false))
}

/// A process has closed a descriptor of the file. That ends its locks.
#[inline(never)]
pub(super) fn closed(e: &Entry, o: &Op, is_deputy: bool) {
    if is_deputy {
        e.file.was_closed(o.arg.get() != 0);
    } else if let Some(table) = owner_of(e, o.pid.get()).and_then(|owner| owner.table()) {
        table.end_locks(&e.file);
        if o.len.get() != 0 {
            drop(e.claims.remove(o.pid.get()));
        }
    }
}

/// The caller is a deputy that is about to end, although its process lives. An [`Owner`] keeps its locks from now on.
///
/// # Errors
/// `ENOLCK`, `ENOMEM`: the deputy keeps them then.
pub fn leave_to_owner() -> Result {
    let owner = Owner::of_caller()?;
    let fds = file::descriptors(None, MAX_FDS)?;
    // A claim that is dropped before its owner has resigned ends locks.
    let mut claims = KVVec::with_capacity(fds.len(), GFP_KERNEL)?;
    let claimed = fds.iter().try_for_each(|d| -> Result {
        let claim = Claim::new(&d.file, &owner)?;
        claims.push(claim.clone(), GFP_KERNEL)?;
        let lacks =
            |e: &Entry| e.file.identity() == d.file.identity() && e.claims.of(owner.pid).is_none();
        let add = |id| entries::peek(id, |e| lacks(e).then(|| e.claims.add(&claim)))?;
        entries::keys().filter_map(add).collect()
    });
    match claimed {
        Ok(()) => close_keeping_locks(),
        Err(_) => drop(owner.resign()),
    }
    claimed
}

/// The claims of processes that are coming back to this node. Their locks stay while this exists, even if the source dies.
pub struct KeptLocks(KVVec<Arc<Claim>>);

impl KeptLocks {
    /// Finds the claims of those processes for whose PIDs `arrives` is true.
    ///
    /// # Errors
    /// `ENOMEM`.
    #[inline(never)]
    pub fn of(arrives: impl Fn(u32) -> bool) -> Result<Self> {
        let mut claims = KVVec::new();
        // The processes stand still meanwhile, and there may be many entries.
        if !Claim::any() {
            return Ok(Self(claims));
        }
        for list in entries::keys().filter_map(|id| entries::peek(id, |e| e.claims.list())) {
            for claim in list?.into_iter().filter(|c| arrives(c.owner.pid)) {
                claims.push(claim, GFP_KERNEL)?;
            }
        }
        Ok(Self(claims))
    }

    /// Whether the process `pid` has any.
    pub fn has(&self, pid: u32) -> bool {
        let mut claims = self.0.iter().filter(|c| c.owner.pid == pid);
        claims.any(|c| {
            c.owner
                .table()
                .is_some_and(|t| t.has_locks_through(&c.file))
        })
    }

    /// Gives the process `pid` its locks. It is committed, and none of its `threads` runs yet. If that fails, it is killed.
    #[inline(never)]
    pub fn hand_over(&self, pid: u32, threads: &[Arc<Puppet>]) {
        for first in self.0.iter().filter(|c| c.owner.pid == pid) {
            let Some(table) = first.owner.resign() else {
                continue;
            };
            let claims = self.0.iter();
            let claims = claims.filter(|c| Arc::ptr_eq(&c.owner, &first.owner));
            let files = claims.map(|c| &c.file);
            let locked = files.filter(|f| table.has_locks_through(f));
            if let Err(e) = move_into(&table, locked.clone(), threads) {
                // It would go on without its locks.
                pr_info!("process {pid}: cannot take its locks: {e:?}\n");
                task::kill(pid);
                locked.for_each(|f| table.end_locks(f));
            }
        }
    }
}

/// Has the threads of a process use `table` with their present descriptors, if there are any `locked` files.
fn move_into<'a>(
    table: &FileTable,
    locked: impl Iterator<Item = &'a Held>,
    threads: &[Arc<Puppet>],
) -> Result {
    let mut files = KVVec::new();
    for f in locked {
        files.push(f.clone(), GFP_KERNEL)?;
    }
    if files.is_empty() {
        return Ok(());
    }
    wait_until_unshared(table)?;
    let (first, others) = threads.split_first().ok_or(ESRCH)?;
    let old = first.ask(FileTable::of_caller)?;
    for t in others {
        let (new, old) = (table.clone(), old.clone());
        t.act(move |_| new.replace(&old).map(|()| Next::Stay))?;
    }
    let (new, left) = (table.clone(), old.clone());
    first.act(move |_| {
        let fds = file::descriptors(None, MAX_FDS)?;
        // This is no close, which would end locks on other nodes.
        for d in &fds {
            drop(Held::remove(d.fd));
        }
        new.replace(&left)?;
        file::install(fds)?;
        // The report of a close may have failed.
        for f in files.iter().filter(|f| !f.has_descriptor()) {
            new.end_locks(f);
        }
        Ok(Next::Stay)
    })
}

/// Waits until the tasks that the process has left here have ended. A tracer may have had them start another task with this table.
/// That one must not get the descriptors of the process, which may have gained rights since.
fn wait_until_unshared(table: &FileTable) -> Result {
    for _ in 0..UNSHARED_TRIES {
        if table.is_unshared() {
            return Ok(());
        }
        task::sleep_ms(UNSHARED_PAUSE_MS);
    }
    Err(EBUSY)
}
