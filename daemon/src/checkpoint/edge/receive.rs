// SPDX-License-Identifier: MIT OR Apache-2.0

//! Such a move at its target, which believes nothing. The image never gets a head on the disk, so no other command can start it. Blocks.

use std::collections::BTreeSet;
use std::fs::File;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use ssi::proto::id::NodeId;
use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;
use zerocopy::IntoBytes;

use super::{ASK_IN, Start, Step, power};
use crate::base::features::{self, Feature};
use crate::base::{accounts, standing};
use crate::checkpoint::admit::{Prospect, bounds_of_login};
use crate::checkpoint::error::{Result, damaged, declined, no_image};
use crate::checkpoint::format::Part;
use crate::checkpoint::reader::{Reader, each_entry};
use crate::checkpoint::records::Summary;
use crate::checkpoint::store::{Claim, index_name, is_name, sha256};
use crate::checkpoint::vet::{Identity, Vetted, must};
use crate::checkpoint::{Images, fetch, lock, new_id, wait};
use crate::membership::sites::loans;
use crate::migration::cgroups;
use crate::migration::directories::is_path;
use crate::sites::edge::{must_be_unprivileged, named_user, refused};
use crate::transport::messages::Prepare;
use crate::transport::messages::checkpoint::{Head, ImageRequest, Purpose};
use crate::transport::messages::plan::Needs;

/// How long an image waits for its start, and how long the outcome is known afterwards. Longer than the source insists.
const KEPT_FOR: Duration = Duration::from_mins(3);
/// From one node: the arrivals that are in work, and all that are known.
const MAX_ARRIVALS: (usize, usize) = (4, 256);
/// Pages in one answer. Signs of life wait behind it.
const PART: usize = 16;
/// Much of an index is read into memory. This is enough for 10 GiB of pages.
const MAX_INDEX_BYTES: u64 = 96 << 20;

/// It is locked while it is in work.
#[derive(Clone, Default)]
pub(super) struct Arrival(Arc<Mutex<Stage>>);

#[derive(Default)]
struct Stage {
    image: Option<(Claim, Head)>,
    outcome: Option<Start>,
}

impl std::fmt::Debug for Arrival {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Arrival")
    }
}

impl Arrival {
    pub(super) fn is_pending(&self) -> bool {
        self.0
            .try_lock()
            .map_or(true, |stage| stage.image.is_some())
    }
}

/// These parts take many times their size when they are parsed.
fn must_be_small(claim: &Claim, head: &Head) -> Result<()> {
    let (mut records, mut detail) = (0, 0);
    each_entry(
        File::open(claim.path(&index_name(head.serial)))?,
        head,
        |_, entry| {
            match entry.part() {
                Part::Records => records += entry.tail.len(),
                Part::Detail => detail += entry.tail.len(),
                _ => {}
            }
            must(
                records <= 32 << 20 && detail <= 2 << 20,
                "so many threads, mappings or files",
            )
        },
    )
}

/// What the source asks for, without all that its user could not.
fn request(theirs: Prepare, user: &Identity, pid: u32) -> Result<Prepare> {
    let owner = accounts::Owner {
        uids: vec![user.uid],
        gids: vec![user.gid],
        groups: user.groups.clone(),
        ..accounts::Owner::default()
    };
    let needs = theirs.needs.unwrap_or_default();
    must(
        needs.filters.is_empty()
            && theirs
                .session
                .iter()
                .all(|session| session.bindings.is_empty()),
        "bindings, or restrictions of its slice",
    )?;
    Ok(Prepare {
        token: theirs.token,
        pid,
        home: NodeId::of_pid(pid).map_or(0, |home| home.get().into()),
        files: theirs.files,
        dirs: theirs.dirs,
        uids: vec![user.uid],
        fsuid: user.uid,
        fsgid: user.gid,
        groups: user.groups.clone(),
        owner: Some(Box::new(
            wait(owner.named_here())
                .map_err(Failure::Unavailable)?
                .into(),
        )),
        session: theirs.session,
        needs: Some(Box::new(Needs {
            private_bytes: needs.private_bytes.min(1 << 48),
            shared_bytes: needs.shared_bytes.min(1 << 48),
            cgroups: cgroups::vetted(needs.cgroups, user.uid),
            ..Needs::default()
        })),
        ..Prepare::default()
    })
}

impl Images {
    /// The name of a user whose programs may move to and from that node.
    pub(super) fn name_of(&self, from: NodeId, uid: u32) -> Result<String> {
        features::require(Feature::EdgeMoves)?;
        let membership = self.node()?.membership()?;
        let Some(mirror) = &membership.mirror else {
            let name = named_user(&*wait(membership.read())?, from, uid)?;
            must_be_unprivileged(&name, uid)?;
            return Ok(name);
        };
        Ok(mirror.user(uid).ok_or_else(|| {
            refused(format!(
                "user {uid} was not named when {} joined, or is somebody else there",
                self.here.own
            ))
        })?)
    }

    /// Returns the name of the user.
    pub(super) fn would_take(&self, from: NodeId, pid: u32, uid: u32) -> Result<String> {
        let (name, own) = (self.name_of(from, uid)?, self.here.own);
        let home = NodeId::of_pid(pid).ok_or(Failure::NoProcess(pid))?;
        if self.is_edge(own)
            && home != own
            && let Some(why) = power::objection()
        {
            return Err(Failure::refused(Reason::NotHosted, format!("{own} {why}")).into());
        }
        self.must_host(home, &[uid])?;
        Ok(name)
    }

    /// Opens an image of the user in its `head`, of which nothing else counts.
    fn vetted<'a>(
        &self,
        from: NodeId,
        claim: &'a Claim,
        head: &Head,
    ) -> Result<(Reader<'a>, Head)> {
        must_be_small(claim, head)?;
        let mut image = Reader::open(claim, head)?;
        let summary = Summary::of(&image.records)?;
        let mut lent = loans::of(&self.node()?.membership()?.state(), from);
        lent.retain(|loan| loan.uid == head.uid && !loan.ids.is_disjoint(&summary.ids));
        // The restart drops those that the user does not have here.
        let groups = BTreeSet::from_iter(
            lent.iter()
                .flat_map(|loan| &loan.groups)
                .chain(&summary.supplementary)
                .copied(),
        );
        must(groups.len() <= 1024, "more than 1024 groups")?;
        let user = Identity {
            uid: head.uid,
            gid: summary.first.creds.gid,
            groups: Vec::from_iter(groups),
        };
        let Vetted { records, ids, .. } = Vetted::of(&image.records, &user)?;
        let is_its =
            |id: &u32| from.allocates(*id) || lent.iter().any(|loan| loan.ids.contains(id));
        must(
            !self.is_edge(from) || ids.iter().all(is_its),
            "a PID that was not lent",
        )?;
        let (detail, pid) = (&mut image.detail, summary.first.pid);
        let paths = detail
            .open
            .iter()
            .map(|one| &one.path)
            .chain(detail.saved.iter().map(|one| &one.path));
        must(
            paths.chain(&detail.request.dirs).all(|path| is_path(path)),
            "invalid records",
        )?;
        for kept in &mut detail.kept {
            must(
                kept.name.len() == 64 && is_name(&kept.name),
                "invalid records",
            )?;
            kept.state = user.copy(&kept.state)?.0.as_bytes().to_vec();
        }
        detail.request = request(std::mem::take(&mut detail.request), &user, pid)?;
        // Users who log in with keys have such a password.
        (detail.real_gids, detail.groups, detail.closed) = (
            vec![user.gid],
            user.groups,
            vec![standing::LOCKED.to_owned()],
        );
        // The peer must not choose with whose rights a file is made or opened.
        detail.foreign.clear();
        detail.common.clear();
        detail.pinned.clear();
        image.records = records;
        let head = Head {
            purpose: Purpose::Suspended.into(),
            pid,
            uid: head.uid,
            node: from.get().into(),
            ids: Vec::from_iter(ids),
            serial: head.serial,
            index_hash: head.index_hash.clone(),
            ..Head::default()
        };
        Ok((image, head))
    }

    fn copy_from(&self, from: NodeId, id: &str, uid: u32) -> Result<(Claim, Head)> {
        let claim = self.store.claim(&new_id(0)?, uid, true)?;
        let source = |file: &str, pages: Vec<u32>| {
            let parts = pages.chunks(PART).map(|part| {
                self.step(
                    from,
                    Step::Read(id.to_owned(), file.to_owned(), part.to_vec()),
                    ASK_IN,
                )
            });
            Ok(wait(try_join_all(parts))?.concat())
        };
        let head = Head {
            uid,
            ..fetch::copy_pages(&source, &claim, MAX_INDEX_BYTES)?
        };
        let (mut image, head) = self.vetted(from, &claim, &head)?;
        let prospect = Prospect {
            is_crossing: true,
            ..Prospect::now(&head, &image.detail)?
        };
        let lost = prospect.admit(&head, &image.detail)?;
        image.detail.request.groups.retain(|id| !lost.contains(id));
        let view = self.view_of(&image.detail.request)?;
        for kept in &image.detail.kept {
            let local = view
                .look(&kept.path)
                .ok()
                .filter(|found| found.0.bytes == kept.bytes)
                .and_then(|found| found.1);
            let is_here = local.is_some_and(|file| {
                sha256(file.first(kept.bytes), |_| Ok(())).is_ok_and(|name| name == kept.name)
            });
            // A hash gives no right to the file of another image.
            if !is_here && !claim.add(&kept.name, fetch::stream(&source, &kept.name))? {
                return Err(damaged("a kept file has a wrong checksum"));
            }
        }
        drop(image);
        Ok((claim, head))
    }

    pub(super) fn receive(self: &Arc<Self>, from: NodeId, id: &str, uid: u32) -> Result<()> {
        self.name_of(from, uid)?;
        let (key, arrival) = ((from, id.to_owned()), Arrival::default());
        let (mut stage, mut all) = (lock(&arrival.0), lock(&self.moves.arrivals));
        let theirs = || all.iter().filter(|one| one.0.0 == from);
        if !is_name(id)
            || all.contains_key(&key)
            || theirs().filter(|one| one.1.is_pending()).count() >= MAX_ARRIVALS.0
            || theirs().count() >= MAX_ARRIVALS.1
        {
            return Err(declined(
                "image-busy",
                format!("too many programs come from {from}: try again"),
            ));
        }
        all.insert(key.clone(), arrival.clone());
        drop(all);
        let inhibited = if self.is_edge(from) {
            Ok(())
        } else {
            self.inhibit()
        };
        let result = inhibited
            .and_then(|()| self.copy_from(from, id, uid))
            .map(|image| stage.image = Some(image));
        let (this, arrival) = (Arc::clone(self), arrival.clone());
        tokio::spawn(async move {
            tokio::time::sleep(KEPT_FOR).await;
            let expire = move || {
                let mut stage = lock(&arrival.0);
                if stage.image.take().is_some() {
                    stage.outcome = Some(Start::Refused("its start came too late".into()));
                }
            };
            drop(crate::this_node::blocking(expire).await);
            tokio::time::sleep(KEPT_FOR).await;
            lock(&this.moves.arrivals).remove(&key);
        });
        result
    }

    pub(super) fn start_received(self: &Arc<Self>, from: NodeId, id: &str) -> Result<Start> {
        let arrival = lock(&self.moves.arrivals)
            .get(&(from, id.to_owned()))
            .cloned()
            .unwrap_or_default();
        let mut stage = lock(&arrival.0);
        if let Some((claim, head)) = stage.image.take() {
            let mut may_run = false;
            let result = self.would_take(from, head.pid, head.uid).and_then(|name| {
                let (image, head) = self.vetted(from, &claim, &head)?;
                let mut ask = ImageRequest {
                    bounds: self
                        .is_edge(from)
                        .then(|| bounds_of_login(&name))
                        .transpose()?,
                    ..ImageRequest::default()
                };
                ask.about.uid = head.uid;
                let started = self.restart_opened(&image, &head, &ask, false);
                may_run = image.may_run.get();
                started
            });
            self.record(
                head.uid,
                "Restart",
                &format!("{} from {from}", head.pid),
                &result,
            );
            stage.outcome = match result {
                Ok((head, first)) => {
                    self.end_loans(from, &head.ids);
                    tokio::spawn(Arc::clone(self).await_end(head.clone(), first));
                    Some(Start::Runs(head.notes))
                }
                Err(e) => (!may_run).then(|| Start::Refused(e.0.to_string())),
            };
        }
        stage.outcome.clone().ok_or_else(|| no_image(id))
    }

    /// If this fails, the edge node has them forgotten.
    pub(in crate::checkpoint) fn end_loans(&self, edge: NodeId, ids: &[u32]) {
        if self.is_edge(edge)
            && let Ok(Ok(membership)) = self.node().map(|node| node.membership())
            && !ids.iter().all(|id| edge.allocates(*id))
        {
            drop(wait(loans::change(membership, edge, |all| {
                for loan in all {
                    loan.ids.retain(|id| ids.binary_search(id).is_err());
                }
            })));
        }
    }
}
