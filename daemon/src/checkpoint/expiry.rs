// SPDX-License-Identifier: MIT OR Apache-2.0

//! An image outlives a failed start. When its program has run on from it, or its protection has ended, it stays as a plain checkpoint:
//! until the program exits with status 0 or is stored again, and at most for [`KEPT_FOR_MS`]. That of a park also goes after its
//! [`probation`].

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::connections::open_gate;
use super::error::Result;
use super::reader::Reader;
use super::restart::{self, MAY_HAVE_RUN};
use super::store::{Claim, Store, holes};
use super::{Images, lock, on_thread, probation};
use crate::base::clock::now_ms;
use crate::base::user::User;
use crate::transport::messages::checkpoint::{Deed, Head, ImageRequest, Purpose};

const KEPT_FOR_MS: u64 = 7 * 24 * 3600 * 1000;
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// How long the deletion of an image that is in work is tried. Afterwards it is left to expire.
const DISCARD_IN: Duration = Duration::from_mins(10);

/// The images that are to be deleted on all nodes, each with its user. They wait here only until their task begins.
#[derive(Debug, Default)]
pub(super) struct Discards {
    due: Mutex<Vec<(u32, String)>>,
    added: Notify,
}

/// Makes an image a checkpoint that starts only on request, and expires.
pub(super) fn mark_expiring(head: &mut Head, why: &str) {
    head.was_parked |= head.purpose() == Purpose::Parked;
    head.set_purpose(Purpose::Checkpoint);
    head.expires_ms = now_ms().saturating_add(KEPT_FOR_MS);
    head.trouble = format!("{why}: `ssictl restart {}` goes back to it", head.id);
}

/// Keeps the image from which a program was resumed, and its temporary files. Blocks.
fn keep_resumed(store: &Arc<Store>, claim: &Claim) -> Result<()> {
    let head = claim.amend(|head| mark_expiring(head, "it has run since"))?;
    let is_needed = |other: &Arc<Head>| other.files == head.files && other.expires_ms == 0;
    if let Some(files) = store.head(&head.files)
        && files.trouble.is_empty()
        && !store.heads().iter().any(is_needed)
    {
        let claim = store.claim(&files.id, files.uid, false)?;
        claim.amend(|files| files.expires_ms = head.expires_ms)?;
    }
    Ok(())
}

/// The programs of these parked images have run on, because their park was cut off. That counts as their resume. Blocks.
pub(super) fn keep_overtaken(store: &Arc<Store>, is_meant: impl Fn(&Head) -> bool) {
    let mut all = store.heads();
    all.retain(|head| head.purpose() == Purpose::Parked && is_meant(head));
    let claim = |head: &Head| store.claim(&head.id, head.uid, false);
    for head in &all {
        open_gate(store, &head.id);
        drop(claim(head).and_then(|claim| keep_resumed(store, &claim)));
    }
    for head in &all {
        let records =
            claim(head).and_then(|claim| Reader::open(&claim, head).map(|image| image.records));
        drop(records.and_then(|records| probation::note(&head.id, &records)));
    }
}

impl Images {
    /// See [`keep_resumed`].
    pub(super) fn keep_resumed(&self, claim: &Claim) -> Result<()> {
        keep_resumed(&self.store, claim)
    }

    /// When an image is deleted if nothing fails, since 1970, or 0 for never. Blocks.
    pub(super) fn expiry_of(&self, head: &Head) -> u64 {
        let of_program = |head: &Head| {
            let left_ms = self.probation.left_ms(&self.store, &head.id);
            let passes_ms = left_ms.map_or(u64::MAX, |ms| now_ms().saturating_add(ms));
            head.expires_ms.min(passes_ms)
        };
        if head.purpose() != Purpose::Files || head.expires_ms == 0 {
            return of_program(head);
        }
        let mut programs = self.store.heads();
        programs.retain(|program| program.files == head.id);
        let last = programs.iter().map(|program| of_program(program)).max();
        last.unwrap_or(head.expires_ms)
    }

    /// Deletes the images whose time has come, and finishes what a daemon's death or a full disk has cut off. Blocks.
    fn expire(&self) {
        let news = self.probation.look(&self.store);
        if self.store.must_be_there().is_err() {
            return;
        }
        for head in self.store.heads() {
            if head.trouble == MAY_HAVE_RUN
                && let Some(claim) = self.claim_if_running(&head)
            {
                drop(self.keep_resumed(&claim));
            }
        }
        self.drop_expiring(|head| {
            head.purpose() != Purpose::Files
                && (head.expires_ms <= now_ms() || news.passed.contains(&head.id))
        });
        let heads = self.store.heads();
        // A head that is not understood may name any of them.
        let are_all_known = heads.iter().all(|head| head.serial != 0);
        for files in heads.iter().filter(|head| head.purpose() == Purpose::Files) {
            if are_all_known || (1..=now_ms()).contains(&files.expires_ms) {
                self.store.drop_files(&files.id);
            }
        }
        let read = news.read.iter().filter_map(|id| self.store.head(id));
        for head in read.filter(|head| head.expires_ms != 0) {
            drop(holes::punch_unused(&self.store, &head));
        }
        self.store.relieve_disk();
    }

    /// Claims an image whose program runs, unless it is in work or has changed.
    fn claim_if_running(&self, head: &Arc<Head>) -> Option<Claim> {
        let runs = || restart::runs(head.pid);
        let claim = runs().then(|| self.store.claim(&head.id, head.uid, false));
        let claim = claim?.ok()?;
        (runs() && self.store.head(&head.id).as_ref() == Some(head)).then_some(claim)
    }

    /// Deletes some of the images that expire, unless they are in work. Blocks.
    fn drop_expiring(&self, is_meant: impl Fn(&Head) -> bool) {
        for head in self.store.heads() {
            if head.expires_ms != 0
                && is_meant(&head)
                && let Ok(claim) = self.store.claim(&head.id, head.uid, false)
                && self.store.head(&head.id).as_ref() == Some(&head)
                && claim.remove().is_ok()
            {
                self.drop_files(&head.files);
                self.ids.changed.notify_one();
            }
        }
    }

    /// These processes are in the image `new` now. Blocks.
    pub(super) fn drop_superseded(&self, new: &Head, pids: &BTreeSet<u32>) {
        let is_meant =
            |old: &Head| old.expires_ms != 0 && old.uid == new.uid && pids.contains(&old.pid);
        let before = self.store.heads();
        self.drop_expiring(is_meant);
        // A second node has a copy of a checkpoint that was protected.
        for old in before.iter().filter(|old| is_meant(old)) {
            self.discard_later(old.uid, &old.id);
        }
    }

    pub(super) async fn tend_expiry(self: &Arc<Self>) {
        let mut work = JoinSet::new();
        loop {
            while work.try_join_next().is_some() {}
            for (uid, id) in std::mem::take(&mut *lock(&self.discards.due)) {
                work.spawn(Arc::clone(self).discard(uid, id));
            }
            if !self.store.heads().is_empty() || !self.probation.is_empty() {
                let this = Arc::clone(self);
                let _ = crate::this_node::blocking(move || this.expire()).await;
            }
            let _ = timeout(LOOK_EVERY, self.discards.added.notified()).await;
        }
    }

    /// Deletes the copy of an image that this node has.
    pub(super) async fn discard_here(self: &Arc<Self>, id: &str) {
        let until = Instant::now() + DISCARD_IN;
        while let Some(head) = self.store.head(id).filter(|_| Instant::now() < until) {
            let this = Arc::clone(self);
            let remove = move || {
                this.store.claim(&head.id, head.uid, false)?.remove()?;
                this.drop_files(&head.files);
                Ok(())
            };
            if on_thread(remove).await.is_err() {
                sleep(Duration::from_millis(200)).await;
            }
        }
        self.ids.changed.notify_one();
    }

    /// Deletes an image of the user `uid` on all nodes that answer.
    pub(super) fn discard_later(&self, uid: u32, id: &str) {
        lock(&self.discards.due).push((uid, id.to_owned()));
        self.discards.added.notify_one();
    }

    async fn discard(self: Arc<Self>, uid: u32, id: String) {
        self.discard_here(&id).await;
        let user = User {
            uid,
            is_admin: false,
        };
        let until = Instant::now() + DISCARD_IN;
        while Instant::now() < until
            && let Ok(found) = self.find(user, &id).await
        {
            for (node, _) in found {
                let ask = ImageRequest {
                    deed: Deed::Remove.into(),
                    id: id.clone(),
                    ..ImageRequest::default()
                };
                if self.ask(node, user, ask).await.is_err() {
                    sleep(Duration::from_secs(2)).await;
                }
            }
        }
    }
}
