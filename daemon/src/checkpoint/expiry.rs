// SPDX-License-Identifier: MIT OR Apache-2.0

//! An image outlives a failed start. When its program has run on from it, or its protection has ended, it stays as a plain checkpoint:
//! until the program exits with status 0 or is stored again, and at most for [`KEPT_FOR_MS`].

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::error::Result;
use super::store::Claim;
use super::{Images, lock, on_thread};
use crate::base::clock::now_ms;
use crate::base::user::User;
use crate::transport::messages::checkpoint::{Deed, Head, ImageRequest, Purpose};

const KEPT_FOR_MS: u64 = 7 * 24 * 3600 * 1000;
const LOOK_EVERY: Duration = Duration::from_mins(1);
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
    head.set_purpose(Purpose::Checkpoint);
    head.expires_ms = now_ms().saturating_add(KEPT_FOR_MS);
    head.trouble = format!("{why}: `ssictl restart {}` goes back to it", head.id);
}

impl Images {
    /// Keeps the image from which a program was resumed, and its temporary files. Blocks.
    pub(super) fn keep_resumed(&self, claim: &Claim) -> Result<()> {
        let head = claim.amend(|head| mark_expiring(head, "it has run since"))?;
        let is_needed = |other: &Arc<Head>| other.files == head.files && other.expires_ms == 0;
        if let Some(files) = self.store.head(&head.files)
            && files.trouble.is_empty()
            && !self.store.heads().iter().any(is_needed)
        {
            let claim = self.store.claim(&files.id, files.uid, false)?;
            claim.amend(|files| files.expires_ms = head.expires_ms)?;
        }
        Ok(())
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
        let is_due = |head: &Head| (1..=now_ms()).contains(&head.expires_ms);
        let mut work = JoinSet::new();
        loop {
            while work.try_join_next().is_some() {}
            for (uid, id) in std::mem::take(&mut *lock(&self.discards.due)) {
                work.spawn(Arc::clone(self).discard(uid, id));
            }
            if self.store.heads().iter().any(|head| is_due(head)) {
                let this = Arc::clone(self);
                let _ = crate::this_node::blocking(move || this.drop_expiring(is_due)).await;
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
