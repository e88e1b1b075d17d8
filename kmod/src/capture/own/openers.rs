// SPDX-License-Identifier: GPL-2.0-only

//! As whom the target creates the files of a family.

use super::copies::Record;
use super::{Judged, OwnFiles, Refusal, Together};
use crate::image::{Kind, OpenedBy, OwnFile, OwnKind};
use crate::proto::uapi::Reason;
use crate::proto::wire::since;
use crate::sys::prelude::*;
use crate::sys::task::{self, identity::effective};
use kernel::rbtree::RBTree;
use zerocopy::IntoBytes;

/// Whether such a file still tells after a move who has opened it. Most others come from a system call of a stub, which is root's.
fn knows_opener(kind: OwnKind) -> bool {
    use OwnKind::{Again, ClusterMemory, Equal, Inet, Listener, Named, Path, Socket, Terminal};
    matches!(
        kind,
        Again | ClusterMemory | Equal | Inet | Listener | Named | Path | Socket | Terminal
    )
}

impl OwnFiles {
    /// Chooses a member for each file: one of the user who has opened it, or else one that has it, and root last. The
    /// target uses that member unless it gets the credentials of the opener.
    ///
    /// # Errors
    /// [`Reason::FileLock`] when several users have a file that sends signals. It might get the rights of the wrong one.
    #[inline(never)]
    pub(super) fn find_openers(&mut self, together: &Together<'_>) -> Judged<()> {
        let mut members = KVVec::new();
        for (pid, t) in together.processes {
            members.push((*pid, t.acting(effective).uid), GFP_KERNEL)?;
        }
        let first = members.first().map_or(0, |m| m.1);
        if members.iter().all(|m| m.1 == first) {
            return Ok(());
        }
        let mut holders = RBTree::<usize, (u32, u32)>::new();
        for (&(pid, uid), (_, t)) in members.iter().zip(together.processes) {
            if uid != first && uid != 0 {
                self.openers
                    .push([OwnFile::number_of_cwd(pid), pid], GFP_KERNEL)?;
            }
            for d in together.descriptors(pid, t)? {
                let id = d.file.identity();
                let earlier = holders.get(&id).map(|h| h.1);
                let sends = || self.signals.iter().any(|s| s.0 == id && s.1.owner != 0);
                if earlier.is_some_and(|other| other != uid) && sends() {
                    let why = b"F_SETOWN on a file of several users";
                    return Err(Refusal::named(Reason::FileLock, d.fd.into(), why));
                }
                if earlier.is_none_or(|other| other == 0 && uid != 0) {
                    holders.try_create_and_insert(id, (pid, uid), GFP_KERNEL)?;
                }
            }
        }
        let open = self
            .open
            .iter()
            .map(|o| (o.first_number(), o.kind, &o.file));
        let read = self
            .read
            .iter()
            .map(|r| (r.number, OwnKind::Equal, &r.file));
        for (number, kind, file) in Iterator::chain(open, read) {
            let holder = holders.get(&file.identity());
            let opener =
                Iterator::chain(holder.into_iter(), &members).find(|m| m.1 == file.opened_as());
            let chosen = opener.filter(|_| knows_opener(kind)).or(holder).or(opener);
            if let Some((pid, _)) = chosen.filter(|m| m.1 != first) {
                self.openers.push([number, *pid], GFP_KERNEL)?;
            }
        }
        Ok(())
    }

    /// Notes the credentials with which files with names, and TCP and UDP sockets, were opened.
    #[inline(never)]
    pub(super) fn note_credentials(&mut self, together: &Together<'_>) -> Result {
        use OwnKind::{ClusterMemory, Deleted, Equal, Fifo, Inet, Listener, Named, Path};
        if !together.stand_still || !together.target.has(since::OPENERS) {
            return Ok(());
        }
        let user = together.user();
        let mut is_mixed = false;
        for (_, t) in together.processes {
            let (creds, _) = t.acting(task::creds)?;
            is_mixed |= creds.are_raised() || [creds.uid, creds.fsuid] != [user; 2];
        }
        let open = self.open.iter().filter(|o| {
            matches!(
                o.kind,
                ClusterMemory | Deleted | Inet | Listener | Named | Path
            ) || o.kind == Fifo && o.own.has_name != 0
        });
        let open = open.map(|o| (o.number, o.kind, &o.file));
        let read = self.read.iter().filter(|r| r.is_regular());
        let read = read.map(|r| (r.number, Equal, &r.file));
        for (number, kind, file) in Iterator::chain(open, read) {
            let (creds, groups) = file.as_opener(task::creds)?;
            let mut opener = OpenedBy::new(number, &creds);
            if matches!(kind, Path | Fifo) && !opener.is_only(user) {
                opener.owner = file.own().owner;
            }
            if is_mixed || opener.uid != user {
                self.opened_by.push((opener, groups), GFP_KERNEL)?;
            }
        }
        Ok(())
    }

    /// Writes the records about members and credentials.
    pub(crate) fn write_openers(&self, record: Record<'_>) -> Result {
        for (opener, groups) in &self.opened_by {
            record(Kind::OpenedBy, &[opener.as_bytes(), groups.as_bytes()])?;
        }
        self.openers
            .iter()
            .try_for_each(|one| record(Kind::Opener, &[one.as_bytes()]))
    }
}
