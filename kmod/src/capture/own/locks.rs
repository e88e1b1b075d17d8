// SPDX-License-Identifier: GPL-2.0-only

//! The locks on the files that processes take along when they leave a node for good.

use super::super::tables::shared_tables;
use super::copies::Record;
use super::{Found, Judged, Open, OwnFiles, Refusal, Together};
use crate::files::Handover;
use crate::image::{FileLock, Kind, OwnKind, MAX_LOCKS};
use crate::link;
use crate::proto::file::{flag, Lock, MAX_PATH_BYTES};
use crate::proto::id::NodeId;
use crate::proto::process::Notice;
use crate::proto::uapi::Reason;
use crate::proto::wire::{self, Class};
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use zerocopy::IntoBytes;

/// The locks that move. If this is dropped during the handover, the processes get them back.
pub(super) struct Locks {
    /// Each with the place of its file in the list of open files.
    list: KVVec<(usize, FileLock)>,
    pids: KVVec<u32>,
    /// With the target, and what tells it that the move is given up.
    given: Option<(Handover, NodeId, Notice)>,
}

impl Drop for Locks {
    fn drop(&mut self) {
        if let Some((handover, to, notice)) = self.given.take() {
            let _ = link::say(to, Class::Control, wire::Kind::Abort, wire::bytes(&notice));
            handover.take_back(&self.pids);
        }
    }
}

/// The locks that were set through an open file, up to one more than can move.
fn locks_of(file: &Held, number: u32) -> impl Iterator<Item = FileLock> + '_ {
    (0..=MAX_LOCKS as i64).map_while(move |index| {
        let mut lock = Lock {
            start: index.into(),
            cmd: Lock::GET.into(),
            owner: Lock::LISTED.into(),
            ..Lock::default()
        };
        file.lock(&mut lock).ok()?;
        (lock.kind.get() != Lock::UNLOCK).then(|| FileLock {
            start: lock.start.get(),
            end: lock.end.get(),
            number,
            pid: lock.pid.get(),
            owner: lock.owner.get(),
            is_exclusive: (lock.kind.get() == FileLock::WRITE).into(),
            is_remote: file.has_remote_locks(lock.owner.get()).into(),
        })
    })
}

fn has_only_remote_locks(file: &Held) -> bool {
    file.has_remote_locks(Lock::OF_PROCESS) && file.has_remote_locks(Lock::OF_WHOLE_FILE)
}

impl Together<'_> {
    /// The kind of a copied directory whose `flock` can go along. Vim holds one on its temporary directory.
    #[inline(never)]
    pub(super) fn locked_directory(&self, file: &Held) -> Option<OwnKind> {
        let can_move = self.target.takes_locks()
            && file.is_plain_directory()
            && locks_of(file, 0).map(|lock| lock.owner).eq([Lock::OF_WHOLE_FILE])
            // Whoever else has it open would get the lock when the processes have left.
            && file.opens() == 1
            && file.mounts_key() == 0
            && self.carries(file);
        if !can_move {
            return None;
        }
        let mut path: KVec<u8> = KVec::of_zeros(MAX_PATH_BYTES + 1).ok()?;
        let (facts, _) = file.look(None, &mut path).ok()?;
        // A position means something else in the copy.
        (facts.pos == 0).then_some(OwnKind::Path)
    }

    /// Whether a file can move although others have it open for writing: those who use locks on NFS see each other's changes.
    pub(super) fn locks_keep_apart(&self, file: &Held) -> bool {
        self.target.takes_locks()
            && file.is_locked()
            && has_only_remote_locks(file)
            && !file.is_mapped()
            // Others may append without a lock, which is safe only on one node.
            && file.flags() & flag::APPEND == 0
    }

    /// Whether the locks on a file go with it. While the home stays, only a copied mapping, such as the counters of a JVM, takes its own.
    fn takes_locks_of(&self, file: &Held) -> bool {
        self.target.takes_locks()
            || self.target.takes_files
                && file.is_regular()
                && file.is_mapped()
                && self.carries(file)
    }

    /// Whether the locks on a file, if there are any, let it move. The processes have opened its inode `opens` times.
    #[inline(never)]
    pub(super) fn can_take_locks(&self, f: &Found, opens: u32) -> bool {
        let file = &f.file;
        if !file.is_regular() || file.flags() & flag::PATH != 0 || !file.is_locked() {
            return true;
        }
        let has_path = file.own().kind == OwnKind::Path as u32;
        if !self.takes_locks_of(file) {
            return !has_path;
        }
        // Other shared file systems may not change the kind of a lock in one step.
        let is_unknown = !file.is_on_nfs() && self.has_mounted(file.inode().device());
        // A lock that only one node knows would no longer keep out those who stay.
        let is_needed = !has_only_remote_locks(file) && file.opens() > opens;
        if has_path
            && ((is_unknown || is_needed) && !self.is_stored()
                || file.has_leases()
                || file.has_lost_lock())
        {
            return false;
        }
        let has_table = |pid: u32| {
            let mut all = self.processes.iter();
            all.any(|p| p.0 == pid && !shared_tables(self.processes, pid, p.1).has_no_files())
        };
        locks_of(file, 0).all(|lock| match lock.owner {
            _ if lock.is_divided() && !file.may_be_read() => false,
            Lock::OF_PROCESS => has_table(lock.pid),
            // The server does not keep the two families of locks apart.
            Lock::OF_WHOLE_FILE if lock.is_remote != 0 => locks_of(file, 0).nth(1).is_none(),
            _ => true,
        })
    }
}

impl OwnFiles {
    /// Notes the locks on the open files, which have their numbers.
    #[inline(never)]
    pub(super) fn note_locks(&mut self, together: &Together<'_>) -> Judged<()> {
        let (mut list, mut pids) = (KVVec::new(), KVVec::new());
        for (k, o) in self
            .open
            .iter()
            .enumerate()
            .filter(|o| o.1.file.is_lockable() && together.takes_locks_of(&o.1.file))
        {
            for lock in locks_of(&o.file, o.number) {
                if list.len() == MAX_LOCKS {
                    let why = b"more than 1024 locks";
                    return Err(Refusal::named(Reason::TooLarge, o.fd.into(), why));
                }
                list.push((k, lock), GFP_KERNEL)?;
            }
        }
        if !list.is_empty() {
            for (pid, _) in together.processes {
                pids.push(*pid, GFP_KERNEL)?;
            }
            let given = None;
            self.locks = Some(KBox::new(Locks { list, pids, given }, GFP_KERNEL)?);
        }
        Ok(())
    }

    /// Writes their records.
    #[inline(never)]
    pub(crate) fn write_locks(&self, record: Record<'_>) -> Result {
        let mut all = self.locks.iter().flat_map(|locks| locks.list.iter());
        all.try_for_each(|(_, lock)| record(Kind::Lock, &[lock.as_bytes()]))
    }

    /// Makes room for the locks of the target `to`, which knows the move by `notice`. The image is written.
    ///
    /// # Errors
    /// [`Reason::FileLock`] when a server refuses that.
    #[inline(never)]
    pub fn give_locks(&mut self, to: NodeId, notice: Notice) -> Judged<()> {
        let Some(locks) = &mut self.locks else {
            return Ok(());
        };
        let mut handover = Handover::default();
        for (k, lock) in &locks.list {
            handover.add(*lock, self.open.get(*k).ok_or(EINVAL)?.file.clone())?;
        }
        let given = handover.give();
        locks.given = Some((handover, to, notice));
        given.map_err(|(e, file)| {
            pr_info!("a lock cannot be handed over: {e:?}\n");
            let open = self
                .open
                .iter()
                .find(|o| o.file.identity() == file.identity());
            let why = b"a lock that its NFS server does not let move";
            Refusal::named(Reason::FileLock, open.map_or(0, |o| o.fd.into()), why)
        })
    }

    /// Checks that nobody has opened a locked and mapped file for writing since it was written down. He would take the locks as
    /// a sign that he shares memory with their holders.
    /// Nor may anybody have opened a file whose locks only this node knows: he would get them when the processes have left.
    #[inline(never)]
    pub(super) fn must_have_no_new_user(&self) -> Judged<()> {
        let all = self
            .locks
            .iter()
            .filter(|locks| locks.given.is_some())
            .flat_map(|locks| locks.list.iter());
        let mut open = all.filter_map(|(k, _)| self.open.get(*k));
        let has_new_user = |o: &&Open| {
            let ours = self
                .open
                .iter()
                .filter(|x| x.file.inode() == o.file.inode());
            match has_only_remote_locks(&o.file) {
                true => o.file.is_mapped() && o.file.own().writers > o.own.writers,
                false => o.kind == OwnKind::Path && o.file.opens() as usize > ours.count(),
            }
        };
        match open.find(has_new_user) {
            Some(o) => {
                let why = b"a locked file that another process opens";
                Err(Refusal::named(Reason::FileLock, o.fd.into(), why))
            }
            None => Ok(()),
        }
    }

    /// Checks that the handover has not revived a lock: the client may have learnt only from it that the lock was lost.
    #[inline(never)]
    pub(super) fn must_have_lost_no_lock(&self) -> Judged<()> {
        let all = self.locks.iter().flat_map(|locks| locks.list.iter());
        let mut open = all.filter_map(|(k, _)| self.open.get(*k));
        open.find(|o| o.file.has_lost_lock()).map_or(Ok(()), |o| {
            let why = b"a lock that its NFS server has taken away";
            Err(Refusal::named(Reason::FileLock, o.fd.into(), why))
        })
    }

    /// The processes will not run here again.
    #[inline(never)]
    pub fn end_locks(&mut self) {
        if let Some((handover, ..)) = self.locks.as_mut().and_then(|locks| locks.given.take()) {
            handover.pass_on();
        }
    }
}
