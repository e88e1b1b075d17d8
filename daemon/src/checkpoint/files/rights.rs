// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells the module with whose rights a restart opens each file. Only a [`pinned`] file gets more than those of the tree's user.

use std::collections::{BTreeMap, BTreeSet};

use ssi::image::{Creds, Kind, OpenedBy, OwnKind, PathState};
use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;
use zerocopy::IntoBytes;

use super::pinned::{self, Found};
use super::plan::Occasion;
use super::view::BEHIND_LINK;
use super::{View, foreign};
use crate::checkpoint::error::{Result, about_file, shown};
use crate::checkpoint::format::{Detail, Use};
use crate::checkpoint::openers::{Member, Opener};
use crate::checkpoint::order::Order;
use crate::checkpoint::reader::Reader;
use crate::checkpoint::records::Summary;
use crate::checkpoint::rewrite::{Changes, OUTPUT, put};
use crate::checkpoint::writer::Writer;
use crate::migration::tree_user;
use crate::transport::messages::checkpoint::{ImageRequest, Purpose};

/// A stored tree, and the module that is to restart it.
pub(in crate::checkpoint) struct Rights<'a> {
    pub view: &'a View,
    pub summary: &'a Summary,
    /// See [`crate::module::Kmod::knows_openers`].
    pub knows_openers: bool,
}

/// Corrects an image for which release 0.3.0 has taken the IDs of a set-ID program for those of its user.
pub(in crate::checkpoint) fn lower(detail: &mut Detail, first: &Creds) {
    let request = &mut detail.request;
    if tree_user::raised(&request.uids).is_some_and(|uid| uid != request.fsuid) {
        // These are the temporary files of root.
        detail.saved.clear();
    } else if first.are_raised() && first.fsuid == first.uid {
        request.fsgid = first.gid;
    }
}

/// A user could otherwise keep a descriptor for ever that somebody has once given to his program.
fn must_be_admin(is_admin: bool, pinned: Option<&Vec<u8>>) -> Result<()> {
    match pinned {
        Some(path) if !is_admin => Err(about_file(
            path,
            "its user could not open it again: ask an administrator",
        )),
        _ => Ok(()),
    }
}

impl Rights<'_> {
    /// Notes the pinned files at a checkpoint, and refuses what no restart could do. Returns notes for people.
    pub(in crate::checkpoint) fn note(
        &self,
        order: &Order,
        to: &mut Writer<'_>,
        detail: &mut Detail,
    ) -> Result<Vec<String>> {
        let purpose = order.head.purpose();
        detail.pinned = pinned::note(self.view, self.summary, order.copies_files || !order.ends())?;
        let paths = BTreeSet::from_iter(detail.pinned.iter().map(|one| &one.path));
        must_be_admin(order.user.is_admin, paths.first().copied())?;
        let goes_back = order.copies_files || purpose == Purpose::Protected;
        for file in self
            .summary
            .by_path
            .values()
            .filter(|file| paths.contains(&file.path))
        {
            if order.is_crossing || goes_back && file.used != Use::Read {
                return Err(about_file(
                    &file.path,
                    "another user has opened it or can replace it, so no copy may take its place",
                ));
            }
        }
        // A parked program is resumed by the module of the next boot.
        if !self.knows_openers && purpose != Purpose::Parked {
            self.records(
                detail,
                &pinned::check(self.view, self.summary, detail, false, &[])?,
            )?;
        }
        pinned::keep_inputs(self.view, self.summary, to, detail);
        let may_save = order.user.is_admin && order.ends() && !order.is_crossing;
        Ok(foreign::save(self.view, self.summary, may_save, to, detail))
    }

    /// Checks the pinned files before a restart changes any other, and adds them and the openers to `changes`. Returns notes.
    pub(in crate::checkpoint) fn settle(
        &self,
        image: &Reader<'_>,
        ask: &ImageRequest,
        at: &Occasion,
        changes: &mut Changes,
    ) -> Result<Vec<String>> {
        let detail = &image.detail;
        let mut written = detail.open.iter().filter(|file| file.used() != Use::Read);
        if let Some(file) = written.find(|file| self.view.is_behind_link(&file.path)) {
            return Err(about_file(&file.path, BEHIND_LINK));
        }
        must_be_admin(
            ask.about.is_admin,
            detail.foreign.last().map(|one| &one.path),
        )?;
        let mut notes = foreign::restore(self.view, self.summary, image, at)?;
        let pinned = pinned::check(self.view, self.summary, detail, at.goes_back, &ask.files)?;
        must_be_admin(ask.about.is_admin, pinned.keys().next())?;
        changes.openers = self.records(detail, &pinned)?;
        for (path, mut found) in pinned {
            if found.may_grow && at.takes_growing_logs {
                found.state.changed_ns = PathState::GROWING;
            }
            changes.states.insert(path.clone(), found.state);
            if let Some(kept) = found.kept {
                notes.push(format!(
                    "{} was replaced, and it reads the old one",
                    shown(&path)
                ));
                changes.kept.push(kept);
                changes.replaced.insert(path.clone());
            }
            changes.pinned.insert(path);
        }
        Ok(notes)
    }

    fn user(&self, number: u32) -> Opener {
        let user = &self.view.worker.user;
        Opener {
            head: OpenedBy::new(number, &Creds::of_user(user.uid, user.gid)),
            groups: user.groups.clone(),
        }
    }

    /// The rights for a file that is not pinned, unless the module's own choice is right.
    fn ordinary(&self, number: u32, kind: OwnKind) -> Result<Option<Opener>> {
        let (openers, uid) = (&self.summary.openers, self.view.worker.user.uid);
        let is_by_path = self.summary.by_path.contains_key(&number);
        let mut opener = openers.of(number)?;
        if uid == 0 {
            return Ok(is_by_path.then(|| {
                opener.head.owner = if self.summary.uids.len() > 1 {
                    0
                } else {
                    OpenedBy::ANY_OWNER
                };
                opener
            }));
        }
        // This daemon has found these files with the rights of the user.
        if is_by_path || kind == OwnKind::Equal || number == OUTPUT {
            return Ok(Some(self.user(number)));
        }
        if !matches!(kind, OwnKind::Listener | OwnKind::Named | OwnKind::Deleted) {
            return Ok(None);
        }
        let is_guessed = !openers.recorded.contains_key(&number)
            && openers
                .stand_in(number)
                .is_some_and(|member| member.creds.are_raised());
        // A server that runs below sudo has bound its socket itself.
        if is_guessed && kind != OwnKind::Deleted && !openers.held_by_users.contains(&number.into())
        {
            return Ok(Some(opener));
        }
        Ok((is_guessed || opener.head.is_only(uid)).then(|| self.user(number)))
    }

    /// The records that override those of the image.
    fn records(&self, detail: &Detail, pinned: &BTreeMap<Vec<u8>, Found>) -> Result<Vec<u8>> {
        let (summary, mut out) = (self.summary, Vec::new());
        if !summary.is_mixed() && summary.openers.recorded.is_empty() && pinned.is_empty() {
            return Ok(out);
        }
        let output = summary.loses_output.then_some((&OUTPUT, &OwnKind::Path));
        for (&number, &kind) in summary.openers.named.iter().chain(output) {
            let path = summary.by_path.get(&number).map(|file| &file.path);
            let is_in_sandbox = |path: &Vec<u8>| {
                summary.openers.has_sandbox && detail.open.iter().all(|open| open.path != *path)
            };
            let opener = match path.and_then(|path| pinned.get(path)) {
                Some(found) => {
                    let noted = detail.pinned.iter().find(|one| Some(&one.path) == path);
                    let mut opener = pinned::opener_of(summary, number, noted)?;
                    opener.head.owner = found.owner;
                    Some(opener)
                }
                None if self.view.worker.user.uid == 0 && path.is_some_and(is_in_sandbox) => None,
                None => self.ordinary(number, kind)?,
            };
            let Some(Opener { mut head, groups }) = opener else {
                continue;
            };
            if self.knows_openers {
                head.is_checked = 1;
                put(
                    &mut out,
                    Kind::OpenedBy,
                    &[head.as_bytes(), groups.as_bytes()],
                );
            } else {
                put(
                    &mut out,
                    Kind::Opener,
                    &[[number, self.member_like(&head, path)?].as_bytes()],
                );
            }
        }
        Ok(out)
    }

    /// The PID of a member that can stand in for an opener. The module of 0.3.0 knows no other rights, and follows links.
    fn member_like(&self, opener: &OpenedBy, path: Option<&Vec<u8>>) -> Result<u32> {
        let uid = self.view.worker.user.uid;
        let is_safe = uid == 0
            || opener.is_only(uid)
            || path.is_some_and(|path| pinned::is_roots_alone(self.view, path));
        let is_like = |member: &&Member| {
            member.creds.fsuid == opener.uid && (opener.uid == 0 || !member.creds.are_raised())
        };
        let member = self
            .summary
            .openers
            .members
            .iter()
            .find(is_like)
            .filter(|_| is_safe);
        member.map(|member| member.pid).ok_or_else(|| {
            let why = "only the module of the next boot can open its files with the rights of their openers";
            Failure::refused(Reason::OlderModule, why).into()
        })
    }
}
