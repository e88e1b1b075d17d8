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

/// How long the source waits for the next step of the target, ms.
const STEP_MS: u64 = 10_000;
/// How long the target waits for a reader who has got in, ms. He may be waiting for the rest of the lock himself.
const READER_MS: u64 = 120_000;
/// How long the source waits to get a lock back, ms. A target that has died keeps its part until it boots, with NFS 3.
const BACK_MS: u64 = 900_000;
const MAX_PAUSE_MS: u32 = 1000;

/// A wait for other clients, of whose steps the server tells only when it is asked. Has its start, ns.
struct Wait(u64);

impl Wait {
    fn begin() -> Self {
        Self(task::now_ns())
    }

    fn ms(&self) -> u64 {
        task::now_ns().saturating_sub(self.0) / 1_000_000
    }

    fn pause(&self) {
        let ms = u32::try_from(self.ms() / 8).unwrap_or(u32::MAX);
        task::sleep_ms(ms.clamp(1, MAX_PAUSE_MS));
    }
}

/// One lock on one node.
struct Share {
    lock: FileLock,
    file: Held,
    /// The owner, unless that is the file.
    table: Option<FileTable>,
    /// NFS 4 grants read locks only through a file that is open for reading.
    reader: Option<Held>,
    /// Whether this node has only a part of it, and needs the rest.
    is_partial: bool,
    /// Whether the server has refused to change it, so that it is as it was.
    is_untouched: bool,
    /// Whether it is known which processes count on it. Perhaps only a mapping keeps the file open.
    has_holder: bool,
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

    /// Returns the kind of lock that the answer has.
    fn request(&self, cmd: u32, owner: u32, (kind, start, end): LockPart) -> Result<u32> {
        let reader = self.reader.as_ref().filter(|_| kind == FileLock::READ);
        let mut lock = Lock {
            start: start.into(),
            end: end.into(),
            cmd: cmd.into(),
            kind: kind.into(),
            owner: owner.into(),
            pid: self.lock.pid.into(),
        };
        self.owner().lock(reader.unwrap_or(&self.file), &mut lock)?;
        Ok(lock.kind.get())
    }

    fn request_part(&self, cmd: u32, part: LockPart) -> Result<u32> {
        match self.is_flock() {
            true => self.request(cmd, Lock::OF_OPEN_FILE, part),
            false => self.request(cmd, self.lock.owner, part),
        }
    }

    fn set_part(&self, part: LockPart) -> Result {
        self.request_part(Lock::SET, part).map(drop)
    }

    /// Waits until another owner is in the way of `part`. The time counts from the last step that was seen.
    fn await_conflict(&self, part: LockPart, wait: &mut Wait) {
        while wait.ms() < STEP_MS {
            let found = self.request_part(Lock::GET, part);
            if found.is_ok_and(|kind| kind != Lock::UNLOCK) {
                *wait = Wait::begin();
                return;
            }
            wait.pause();
        }
    }

    /// At the target: takes what the source has let go so far.
    fn advance(&self) -> Result {
        let lock = &self.lock;
        let parts = [
            lock.last_but_one(FileLock::WRITE),
            lock.last(FileLock::READ),
        ];
        for part in parts.into_iter().filter(|_| lock.is_guarded()) {
            match self.set_part(part) {
                Err(e) if e != EAGAIN => return Err(e),
                _ => {}
            }
        }
        self.set_whole()
    }

    fn set_whole(&self) -> Result {
        self.request(Lock::SET, self.lock.owner, self.lock.whole())?;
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
        let _ = self.request(Lock::SET, self.lock.owner, all);
    }

    /// Whether this process counts on the lock.
    fn is_held_by(&self, pid: u32) -> bool {
        let has_it =
            |t: FileTable| pid == self.lock.pid || self.table.is_none() && t.has(&self.file);
        table_of(pid).is_ok_and(has_it)
    }

    /// Those of these processes that count on the lock, and live.
    fn holders<'a>(&'a self, pids: &'a [u32]) -> impl Iterator<Item = u32> + 'a {
        pids.iter().copied().filter(|pid| match self.has_holder {
            true => self.is_held_by(*pid),
            false => table_of(*pid).is_ok(),
        })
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
            is_partial: false,
            is_untouched: false,
            has_holder: false,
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
                (s.reader, s.is_partial) = (reader, s.lock.is_divided());
                self.begun = self.begun.saturating_add(1);
                if s.lock.is_remote != 0 {
                    // With a delegation, the client would not tell the server.
                    s.file.return_any_delegation();
                }
                if let Err(e) = step(s) {
                    // After most errors NFS 3 unlocks. A request without an answer may have been granted.
                    s.is_untouched = e == ESTALE || s.file.is_on_nfs4() && e != ETIMEDOUT;
                    return Err((e, s.file.clone()));
                }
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
            s.set_part(s.lock.shared())
        })
    }

    /// At the target: takes that room.
    ///
    /// # Errors
    /// Those of open(2) and fcntl(2), with the file.
    #[inline(never)]
    pub fn take(&mut self) -> core::result::Result<(), (Error, Held)> {
        self.begin(|s| match s.lock.is_divided() {
            true => s.set_part(s.lock.shared()),
            false => s.set_whole(),
        })
    }

    /// The processes do not run on this node.
    #[inline(never)]
    pub fn end(self) {
        self.shares.iter().take(self.begun).for_each(Share::end);
    }

    /// At the source: the processes have left. Lets go of no byte before the target has it, unless that takes too long.
    #[inline(never)]
    pub fn pass_on(self) {
        let guarded = || self.shares.iter().filter(|s| s.lock.is_guarded());
        // What fails is made up for at the end.
        for s in guarded() {
            let (_, start, end) = s.lock.shared();
            let _ = s.set_part((Lock::UNLOCK, start, end));
        }
        let mut wait = Wait::begin();
        for s in guarded() {
            s.await_conflict(s.lock.last_but_one(FileLock::READ), &mut wait);
            let _ = s.set_part(s.lock.last(FileLock::READ));
        }
        wait = Wait::begin();
        for s in guarded() {
            s.await_conflict(s.lock.last(FileLock::WRITE), &mut wait);
        }
        self.end();
    }

    /// At the source: the processes, which have these PIDs, stay.
    pub fn take_back(self, pids: &[u32]) {
        self.complete(pids, Share::set_whole, BACK_MS);
    }

    /// At the target: they are about to run.
    pub fn take_rest(self, pids: &[u32]) {
        self.complete(pids, Share::advance, READER_MS);
    }

    /// Repeats `step` for each lock until it is whole or its holders have ended, as `F_SETLKW` would. If the server fails a lock,
    /// or the time is up, they are killed, because they would write without it.
    #[inline(never)]
    fn complete(mut self, pids: &[u32], step: fn(&Share) -> Result, limit_ms: u64) {
        for s in self.shares.iter_mut().filter(|s| s.is_partial) {
            s.has_holder = s.table.is_some() || pids.iter().any(|pid| s.is_held_by(*pid));
        }
        let (wait, mut is_told) = (Wait::begin(), false);
        while self.shares.iter().any(|s| s.is_partial) {
            wait.pause();
            for s in self.shares.iter_mut().filter(|s| s.is_partial) {
                let Err(e) = step(s) else {
                    s.is_partial = false;
                    continue;
                };
                if s.is_untouched {
                    if s.is_flock() {
                        s.owner().forget(&s.file);
                    }
                    s.is_partial = false;
                    continue;
                }
                // After other errors of NFS 3, the client has given up its part.
                let may_come = e == EAGAIN && wait.ms() < limit_ms;
                let Some(pid) = s.holders(pids).next().filter(|_| may_come) else {
                    for pid in s.holders(pids) {
                        pr_info!("process {pid}: killed, because it has lost a lock: {e:?}\n");
                        task::kill(pid);
                    }
                    s.end();
                    s.is_partial = false;
                    continue;
                };
                if !is_told && wait.ms() > MAX_PAUSE_MS.into() {
                    let ino = s.file.inode().ino;
                    pr_info!("process {pid}: waits for its lock on inode {ino}\n");
                    is_told = true;
                }
            }
        }
    }
}
