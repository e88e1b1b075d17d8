// SPDX-License-Identifier: GPL-2.0-only

//! Chooses the credentials with which each file is created: those of its opener, as far as ssid has admitted them.
//!
//! If the image does not name the opener, a member creates the file. What a set-ID program has given to that member does not
//! count for files with names.

use super::super::parse::bad;
use super::super::root::Root;
use crate::files::own::Creator;
use crate::image::{fixed, Creds, Kind, OpenedBy, OwnKind, ProcessRecord, Records, NO_GROUP};
use crate::link;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use kernel::rbtree::RBTree;

struct Member {
    pid: u32,
    creds: Creds,
    /// Its supplementary groups that count here.
    groups: KVec<u32>,
}

pub(super) struct Openers {
    /// With the groups that count here, by the numbers of the files.
    known: RBTree<u32, (OpenedBy, KVec<u32>)>,
    /// By the numbers of the files.
    pids: RBTree<u32, u32>,
    members: KVVec<Member>,
}

/// The rights of an opener on this node. `None` if he is a stranger to a tree that is not root's.
fn admitted(mut opener: OpenedBy, root: &Root) -> Option<OpenedBy> {
    let expected = &root.expected;
    if opener.is_checked != 0 && link::me() == Some(expected.from) {
        return Some(opener);
    }
    let is_of_member = |all: &KVVec<u32>| all.contains(&opener.gid);
    if !expected.gids.as_ref().is_some_and(is_of_member) && !expected.counts(opener.gid) {
        opener.gid = NO_GROUP;
    }
    let uids = &expected.uids;
    let is_member = uids.contains(&opener.uid) && (opener.capabilities == 0 || uids.contains(&0));
    (is_member || uids.first() == Some(&0)).then_some(opener)
}

impl Openers {
    /// # Errors
    /// `EPERM` when ssid has not admitted these users; `EBADMSG`, `ENOMEM`.
    #[inline(never)]
    pub(super) fn of(images: &[u8], root: &Root) -> Result<KBox<Self>> {
        let empty = Self {
            known: RBTree::new(),
            pids: RBTree::new(),
            members: KVVec::new(),
        };
        let mut this = KBox::new(empty, GFP_KERNEL)?;
        let mut records = Records::new(images);
        while let Some((kind, body)) = records.next_record().map_err(bad)? {
            this.add(kind, body, root)?;
        }
        // Also at home, where nothing else acts with the credentials of an image.
        let is_raised = this.members.first().is_some_and(|m| m.creds.are_raised());
        if !this.pids.is_empty() || is_raised {
            root.expected.admit(images)?;
        }
        Ok(this)
    }

    /// Of two records for one file, the later one counts.
    fn add(&mut self, kind: Kind, body: &[u8], root: &Root) -> Result {
        match (kind, self.members.last_mut()) {
            (Kind::OpenedBy, _) => {
                let (opener, groups) = fixed::<OpenedBy>(body).map_err(bad)?;
                if let Some(opener) = admitted(opener, root) {
                    let rights = (opener, root.counting(groups)?);
                    self.known
                        .try_create_and_insert(opener.number, rights, GFP_KERNEL)?;
                }
            }
            (Kind::Opener, _) => {
                let ([number, pid], _) = fixed::<[u32; 2]>(body).map_err(bad)?;
                self.pids.try_create_and_insert(number, pid, GFP_KERNEL)?;
            }
            (Kind::Process, _) => {
                let ProcessRecord { pid, creds, .. } = fixed(body).map_err(bad)?.0;
                let groups = KVec::new();
                self.members
                    .push(Member { pid, creds, groups }, GFP_KERNEL)?;
            }
            (Kind::Groups, Some(member)) => {
                member.groups = root.counting(body)?;
                if member.creds.are_raised() {
                    member.groups.retain(|gid| *gid != 0);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// The member for the file with this number, unless that is the first process.
    pub(super) fn pid(&self, number: u32) -> Option<u32> {
        self.pids.get(&number).copied()
    }

    /// Gives `by` the credentials for the file with this number.
    #[inline(never)]
    pub(super) fn choose<'a>(&'a self, number: u32, kind: OwnKind, by: &mut Creator<'a>) -> Result {
        let first = self.members.first().ok_or(EBADMSG)?;
        if let Some((opener, groups)) = self.known.get(&number) {
            by.follows_links = opener.is_only(first.creds.uid);
            // A deputy cannot make system calls with other credentials than its own.
            let is_deputys = kind == OwnKind::Deleted && by.creds.is_none();
            if !(is_deputys && opener.uid == first.creds.fsuid) {
                (by.creds, by.groups) = (Some(opener.creds()), groups);
            }
            return Ok(());
        }
        let mut member = first;
        if let Some(pid) = self.pid(number) {
            member = self.members.iter().find(|m| m.pid == pid).ok_or(EBADMSG)?;
            (by.creds, by.groups) = (Some(member.creds), &member.groups);
            by.is_for_other = true;
        }
        if member.creds.are_raised() && kind.has_name() {
            (by.creds, by.groups) = (Some(member.creds.lowered()), &member.groups);
        }
        by.follows_links = match member.creds.uid {
            0 => kind != OwnKind::Path && self.members.iter().all(|m| m.creds.uid == 0),
            uid => uid == first.creds.uid,
        };
        Ok(())
    }

    /// Checks that no other user has put a file of his own in the place of the one with this number.
    ///
    /// # Errors
    /// `ESTALE`.
    pub(super) fn check_owner(&self, number: u32, file: &Held) -> Result {
        match self.known.get(&number).map(|known| known.0.owner) {
            None | Some(OpenedBy::ANY_OWNER) => Ok(()),
            Some(owner) => (file.own().owner == owner).then_some(()).ok_or(ESTALE),
        }
    }
}
