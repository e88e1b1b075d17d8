// SPDX-License-Identifier: GPL-2.0-only

//! The members with whose credentials files are created, in a family of several users.

use super::super::parse::bad;
use super::super::root::Root;
use crate::files::own::Creator;
use crate::image::{fixed, Creds, Kind, ProcessRecord, Records};
use crate::sys::prelude::*;
use kernel::rbtree::RBTree;

struct Member {
    pid: u32,
    creds: Creds,
    /// Its supplementary groups that count here.
    groups: KVec<u32>,
}

pub(super) struct Openers {
    /// By the numbers of the files.
    pids: RBTree<u32, u32>,
    members: KVVec<Member>,
}

impl Openers {
    /// # Errors
    /// `EPERM` when ssid has not admitted these users; `EBADMSG`, `ENOMEM`.
    #[inline(never)]
    pub(super) fn of(images: &[u8], root: &Root) -> Result<KBox<Self>> {
        let (mut pids, mut members) = (RBTree::new(), KVVec::<Member>::new());
        let mut records = Records::new(images);
        while let Some((kind, body)) = records.next_record().map_err(bad)? {
            match (kind, members.last_mut()) {
                (Kind::Opener, _) => {
                    let ([number, pid], _) = fixed::<[u32; 2]>(body).map_err(bad)?;
                    pids.try_create_and_insert(number, pid, GFP_KERNEL)?;
                }
                // Those records are in the first image.
                (Kind::End, _) if pids.is_empty() => break,
                (Kind::Process, _) => {
                    let ProcessRecord { pid, creds, .. } = fixed(body).map_err(bad)?.0;
                    members.push(
                        Member {
                            pid,
                            creds,
                            groups: KVec::new(),
                        },
                        GFP_KERNEL,
                    )?;
                }
                (Kind::Groups, Some(member)) => member.groups = root.counting(body)?,
                _ => {}
            }
        }
        // Also at home, where nothing else acts with the credentials of an image.
        if !pids.is_empty() {
            root.expected.admit(images)?;
        }
        Ok(KBox::new(Self { pids, members }, GFP_KERNEL)?)
    }

    /// The member for the file with this number, unless that is the first process.
    pub(super) fn pid(&self, number: u32) -> Option<u32> {
        self.pids.get(&number).copied()
    }

    /// Gives `by` the credentials for the file with this number.
    pub(super) fn choose<'a>(&'a self, number: u32, by: &mut Creator<'a>) -> Result {
        if let Some(pid) = self.pid(number) {
            let member = self.members.iter().find(|m| m.pid == pid).ok_or(EBADMSG)?;
            (by.creds, by.groups) = (Some(member.creds), &member.groups);
            by.is_for_other = true;
        }
        Ok(())
    }
}
