// SPDX-License-Identifier: GPL-2.0-only

//! Hands locks over to another node. Each of the two holds its part of a [`FileLock`] until the move is decided. Then one lets go,
//! and the other takes the rest before its processes run.
//!
//! A lock of flock(2) has no parts. But an NFS server knows it as a lock on all bytes that belongs to the open file, so requests
//! for OFD locks change it there. This node forgets those afterwards.

use crate::image::{FileLock, LockPart};
use crate::proto::file::{flag, Lock};
use crate::sys::fs::file::Held;
use crate::sys::fs::file_lock::LockOwner;
use crate::sys::prelude::*;
use crate::sys::task::tables::FileTable;
use crate::sys::task::{self, TaskRef};

/// How long processes wait for the rest of their locks, ns. Their user can end a reader who is in the way meanwhile.
const PATIENCE_NS: u64 = 24 * 3600 * 1_000_000_000;
const MAX_PAUSE_MS: u32 = 1024;

/// One lock on one node.
struct Share {
    lock: FileLock,
    file: Held,
    /// The owner, unless that is the file.
    table: Option<FileTable>,
    /// NFS 4 grants read locks only through a file that is open for reading.
    reader: Option<Held>,
}

fn is_read(file: &Held) -> bool {
    const WRITE_ONLY: u32 = 1;
    file.flags() & flag::ACCMODE != WRITE_ONLY
}

fn table_of(pid: u32) -> Result<FileTable> {
    FileTable::of(&TaskRef::first_of(pid).ok_or(ESRCH)?)
}

impl Share {
    fn owner(&self) -> LockOwner<'_> {
        let table = self.table.as_ref();
        table.map_or(LockOwner::File(&self.file), LockOwner::Table)
    }

    fn is_flock(&self) -> bool {
        self.lock.owner == Lock::OF_WHOLE_FILE
    }

    fn request(&self, owner: u32, (kind, start, end): LockPart) -> Result {
        let reader = self.reader.as_ref().filter(|_| kind == FileLock::READ);
        let lock = Lock {
            start: start.into(),
            end: end.into(),
            cmd: Lock::SET.into(),
            kind: kind.into(),
            owner: owner.into(),
            pid: self.lock.pid.into(),
        };
        self.owner().set(reader.unwrap_or(&self.file), lock)
    }

    fn set_part(&self, part: LockPart) -> Result {
        match self.is_flock() {
            true => self.request(Lock::OF_OPEN_FILE, part),
            false => self.request(self.lock.owner, part),
        }
    }

    fn set_whole(&self) -> Result {
        self.request(self.lock.owner, self.lock.whole())?;
        if self.is_flock() && self.lock.is_divided() {
            self.owner().forget(&self.file);
        }
        Ok(())
    }

    fn end(&self) {
        let all = (Lock::UNLOCK, self.lock.start, self.lock.end);
        // After a failure, the close of the file asks again.
        if self.is_flock() && self.lock.is_divided() {
            let _ = self.set_part(all);
        }
        let _ = self.request(self.lock.owner, all);
    }

    /// Whether this process counts on the lock.
    fn is_held_by(&self, pid: u32) -> bool {
        let has_it =
            |t: FileTable| pid == self.lock.pid || self.table.is_none() && t.has(&self.file);
        table_of(pid).is_ok_and(has_it)
    }
}

impl Drop for Share {
    /// No lock may refer to a file that is released.
    fn drop(&mut self) {
        let is_kept = |f: &&Held| match &self.table {
            Some(table) => table.has(f),
            None => f.identity() == self.file.identity(),
        };
        let files = Iterator::chain([&self.file].into_iter(), &self.reader);
        for file in files.filter(|f| !is_kept(f) && self.owner().has_locks_through(f)) {
            self.owner().end(file);
            self.owner().forget(file);
        }
    }
}

/// The locks of processes that stand still, on one of the two nodes of their move.
#[derive(Default)]
pub struct Handover {
    shares: KVVec<Share>,
    /// How many of them were changed.
    begun: usize,
}

impl Handover {
    /// Adds a valid lock that is set through `file`. Changes no lock.
    ///
    /// # Errors
    /// `ENOLCK` when the file is mounted with other options for locks; `ESRCH` when its process does not have it; `ENOMEM`.
    #[inline(never)]
    pub fn add(&mut self, lock: FileLock, file: Held) -> Result {
        if file.has_remote_locks(lock.owner) != (lock.is_remote != 0) {
            return Err(ENOLCK);
        }
        let table = (lock.owner == Lock::OF_PROCESS).then(|| table_of(lock.pid));
        let table = table.transpose()?;
        if table.as_ref().is_some_and(|t| !t.has(&file)) {
            return Err(ESRCH);
        }
        let share = Share {
            lock,
            file,
            table,
            reader: None,
        };
        Ok(self.shares.push(share, GFP_KERNEL)?)
    }

    /// The file for the read locks of `s`. The kernel may join these with others of the process, which outlast a file of ours.
    fn reader_for(&self, s: &Share) -> Result<Option<Held>> {
        if !s.lock.is_divided() || is_read(&s.file) {
            return Ok(None);
        }
        let key = |s: &Share| (s.lock.owner, s.lock.pid, s.file.inode());
        let fits = |o: &&Share| s.table.is_some() && key(o) == key(s) && is_read(&o.file);
        match self.shares.iter().find(fits) {
            Some(other) => Ok(Some(other.file.clone())),
            None => s.file.as_opener(|| s.file.again(0)).map(Some),
        }
    }

    /// Applies `step` to all locks. After a failure, returns the file, too.
    fn begin(&mut self, step: fn(&Share) -> Result) -> core::result::Result<(), (Error, Held)> {
        while let Some(s) = self.shares.get(self.begun) {
            let reader = self.reader_for(s).map_err(|e| (e, s.file.clone()))?;
            if let Some(s) = self.shares.get_mut(self.begun) {
                s.reader = reader;
                self.begun += 1;
                if s.lock.is_remote != 0 {
                    // With a delegation, the client would not tell the server.
                    s.file.return_any_delegation();
                }
                step(s).map_err(|e| (e, s.file.clone()))?;
            }
        }
        Ok(())
    }

    /// At the source: makes room for the target.
    ///
    /// # Errors
    /// Those of open(2) and fcntl(2), with the file.
    #[inline(never)]
    pub fn give(&mut self) -> core::result::Result<(), (Error, Held)> {
        // The process that has set a lock may have another table by now, which would wait for that lock.
        let is_foreign = |s: &&Share| !s.is_flock() && !s.owner().has_locks_through(&s.file);
        if let Some(s) = self.shares.iter().find(is_foreign) {
            return Err((ESRCH, s.file.clone()));
        }
        self.begin(|s| {
            if !s.lock.is_divided() {
                return Ok(());
            }
            if s.is_flock() {
                // The client unlocks only what it has on its list.
                s.set_part(s.lock.whole())?;
            }
            s.lock.given().try_for_each(|part| s.set_part(part))
        })
    }

    /// At the target: takes that room.
    ///
    /// # Errors
    /// Those of open(2) and fcntl(2), with the file.
    #[inline(never)]
    pub fn take(&mut self) -> core::result::Result<(), (Error, Held)> {
        self.begin(|s| match s.lock.is_divided() {
            true => s.lock.taken().try_for_each(|part| s.set_part(part)),
            false => s.set_whole(),
        })
    }

    /// The processes do not run on this node.
    #[inline(never)]
    pub fn end(self) {
        self.shares.iter().take(self.begun).for_each(Share::end);
    }

    /// The processes, which have these PIDs, are about to run on this node. Waits until the other one has let go. Those who do not
    /// get a lock back are killed, because they would write without it.
    #[inline(never)]
    pub fn complete(self, pids: &[u32]) {
        let end_ns = task::now_ns().saturating_add(PATIENCE_NS);
        let begun = self.shares.iter().take(self.begun);
        for s in begun.filter(|s| s.lock.is_divided()) {
            // Perhaps only a mapping keeps the file open.
            let is_known = s.table.is_some() || pids.iter().any(|pid| s.is_held_by(*pid));
            let holders = || {
                pids.iter().copied().filter(|pid| match is_known {
                    true => s.is_held_by(*pid),
                    false => table_of(*pid).is_ok(),
                })
            };
            let mut pause_ms = 1;
            while let Err(e) = s.set_whole() {
                // After other errors of NFS 3, the client has given up its part.
                let may_come = e == EAGAIN && task::now_ns() < end_ns;
                let Some(pid) = holders().next().filter(|_| may_come) else {
                    for pid in holders() {
                        pr_info!("process {pid}: killed, because it has lost a lock: {e:?}\n");
                        task::kill(pid);
                    }
                    s.end();
                    break;
                };
                if pause_ms == MAX_PAUSE_MS / 2 {
                    let ino = s.file.inode().ino;
                    pr_info!("process {pid}: waits for its lock on inode {ino}\n");
                }
                task::sleep_ms(pause_ms);
                pause_ms = MAX_PAUSE_MS.min(pause_ms * 2);
            }
        }
    }
}
