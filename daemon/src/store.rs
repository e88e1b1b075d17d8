// SPDX-License-Identifier: MIT OR Apache-2.0

//! Files that never change, each named by its hash and kept on two nodes.

mod copies;
mod disk;
pub(crate) mod entries;
mod upkeep;

use std::collections::BTreeSet;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;
use unum_api::failure::Failure;
use unum_api::hash::Hash;
use unum_api::store::{PutFileParameters, StoredFile};

use self::disk::Received;
use self::entries::{Entry, FORMAT, Reader};
use crate::base::config::StoreSettings;
use crate::base::quota::{Permit, Quota};
use crate::base::user::User;
use crate::this_node::{ThisNode, blocking};

/// Files of one user, and of all: half of the values that the replicated state holds. Administrators have a share beyond that.
const MAX_FILES: (usize, usize) = (512, 2048);
/// Transfers of one user on this node, and of all.
const MAX_AT_ONCE: (usize, usize) = (32, 128);
const MAX_LABEL_BYTES: usize = 100;

type Result<T> = std::result::Result<T, Failure>;

/// The same for one that exists, so that a hash tells nothing.
fn no_file() -> Failure {
    Failure::declined(
        "no-file",
        "the store has no such file for you: see `ssictl store ls`",
    )
}

#[derive(Debug)]
pub(crate) struct Store {
    node: Arc<ThisNode>,
    settings: StoreSettings,
    at_once: Quota<u32>,
    pins: Mutex<Vec<Work>>,
    unpinned: Notify,
    /// Held from the look at the pins until the file has gone.
    deleting: tokio::sync::Mutex<()>,
    /// The files here that this daemon has known as part of the store. It deletes no others.
    known: Mutex<BTreeSet<Hash>>,
}

/// A file that is in work is not deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    /// A user sends so many bytes, which count for his quota.
    Receive(u32, u64),
    Put(Hash),
    Read(Hash),
}

struct Pin<'a>(&'a Store, Work);

impl Drop for Pin<'_> {
    fn drop(&mut self) {
        let mut pins = self.0.pins();
        if let Some(at) = pins.iter().position(|work| *work == self.1) {
            pins.swap_remove(at);
        }
        self.0.unpinned.notify_one();
    }
}

impl Store {
    pub(crate) fn new(node: &Arc<ThisNode>, settings: StoreSettings) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            settings,
            at_once: Quota::new(MAX_AT_ONCE.0, MAX_AT_ONCE.1),
            pins: Mutex::default(),
            unpinned: Notify::new(),
            deleting: tokio::sync::Mutex::default(),
            known: Mutex::default(),
        })
    }

    fn own(&self) -> u32 {
        self.node.own().get().into()
    }

    fn pins(&self) -> MutexGuard<'_, Vec<Work>> {
        self.pins.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn known(&self) -> MutexGuard<'_, BTreeSet<Hash>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn pin(&self, work: Work) -> Pin<'_> {
        let _no_deletion = self.deleting.lock().await;
        if let Work::Put(hash) | Work::Read(hash) = work {
            self.known().insert(hash);
        }
        self.pins().push(work);
        Pin(self, work)
    }

    fn is_up(&self, node: u32) -> bool {
        node == self.own()
            || crate::transport::messages::node(node).is_some_and(|node| self.node.is_up(node))
    }

    /// Adds this node to those of a file, rather in place of one that is down.
    fn join(&self, entry: &mut Entry) {
        if !entry.nodes.contains(&self.own()) {
            entry.nodes.sort_by_key(|node| !self.is_up(*node));
            entry.nodes.truncate(1);
            entry.nodes.push(self.own());
        }
    }

    fn is_safe(&self, entry: &Entry) -> bool {
        entry.nodes.iter().filter(|node| self.is_up(**node)).count() >= 2
    }

    /// This node is about to leave the others. So one of them must have a checked copy of each of its files.
    pub(crate) async fn hand_over(&self, state: &unum_state::State) -> Result<()> {
        for entry in entries::all(state, None).filter(|entry| entry.nodes.contains(&self.own())) {
            self.spread(&entry).await.map_err(|f| {
                let text = format!(
                    "no other node keeps the stored file {}: {f}; wait, or use --force",
                    entry.hash
                );
                Failure::declined("store-busy", text)
            })?;
        }
        Ok(())
    }

    fn enter(&self, user: User) -> Result<Permit<u32>> {
        self.at_once.enter(user.uid, user.is_admin).ok_or_else(|| {
            Failure::declined(
                "store-busy",
                "too many files are being put or got: try again",
            )
        })
    }

    /// Each cluster has a directory of its own, so a later one deletes nothing of this one.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let cluster = self
            .node
            .membership()?
            .state()
            .cluster
            .as_ref()
            .map(|cluster| cluster.id)
            .ok_or_else(no_file)?;
        let (directory, own) = (
            self.settings.directory.join(cluster.to_string()),
            self.node.own(),
        );
        blocking(move || work(&directory))
            .await?
            .map_err(|e| match e.kind() {
                io::ErrorKind::StorageFull => Failure::declined(
                    "store-full",
                    format!(
                        "{own} has no room for it in {}",
                        self.settings.directory.display()
                    ),
                ),
                _ => Failure::Unavailable(format!("{own}: {e}")),
            })
    }

    async fn entry(&self, hash: Hash, uid: u32) -> Result<Option<Entry>> {
        Ok(
            entries::all(&*self.node.membership()?.read().await?, Some(hash))
                .find(|entry| entry.uid == uid),
        )
    }

    /// Returns when this node knows the new value itself.
    async fn write(&self, entry: &Entry) -> Result<()> {
        let (membership, bytes) = (
            self.node.membership()?,
            serde_json::to_vec(entry).map_err(|e| Failure::Unavailable(e.to_string()))?,
        );
        membership
            .write(entry.key(), Some(entry.revision), Some(bytes))
            .await?;
        membership.read().await.map(drop)
    }

    /// Checks the quota for a file of this length, which takes the place of one for which `is_it` holds.
    async fn must_fit(&self, user: User, bytes: u64, is_it: impl Fn(&Entry) -> bool) -> Result<()> {
        let mut all = Vec::from_iter(entries::all(&*self.node.membership()?.read().await?, None));
        if let Some(at) = all
            .iter()
            .position(|entry| entry.uid == user.uid && is_it(entry))
        {
            all.swap_remove(at);
        }
        let uids = unum_api::subordinate::range_of(user.uid);
        let (own, quota) = (
            all.iter()
                .filter(|entry| uids.contains(&entry.uid) && !user.is_admin),
            self.settings.quota_mib,
        );
        let text = if all.len() >= MAX_FILES.1 + usize::from(user.is_admin) * MAX_FILES.0
            || own.clone().count() >= MAX_FILES.0
        {
            format!(
                "the store holds {} files of a user, and {} of all",
                MAX_FILES.0, MAX_FILES.1
            )
        } else if !user.is_admin
            && own
                .fold(bytes, |sum, entry| sum.saturating_add(entry.bytes))
                .div_ceil(1 << 20)
                > quota
        {
            format!("it would exceed your quota of {quota} MiB")
        } else {
            return Ok(());
        };
        Err(Failure::declined(
            "store-full",
            format!("{text}: see `ssictl store ls` and `rm`"),
        ))
    }

    /// The contents are always read, because knowing their hash gives no right.
    pub(crate) async fn put(
        &self,
        owner: &Reader,
        p: PutFileParameters,
        stream: UnixStream,
    ) -> Result<StoredFile> {
        let (user, bytes, _permit) = (owner.user, p.bytes, self.enter(owner.user)?);
        let receiving = self.pin(Work::Receive(user.uid, bytes)).await;
        let coming = self.pins().iter().fold(0, |sum, work| match *work {
            Work::Receive(uid, bytes) if uid == user.uid => bytes.saturating_add(sum),
            _ => sum,
        });
        self.must_fit(user, coming, |entry| entry.bytes == bytes)
            .await?;
        let new = self
            .on_disk(move |directory| Received::from(stream, bytes, directory))
            .await?;
        let (hash, _pin) = (new.hash, self.pin(Work::Put(new.hash)).await);
        drop(receiving);
        self.on_disk(|_| new.name()).await?;
        let mut label = p.label.unwrap_or_default().replace(char::is_control, "?");
        label.truncate(label.floor_char_boundary(MAX_LABEL_BYTES));
        let (gid, made_ms) = (
            owner.groups.first().copied().unwrap_or(u32::MAX),
            crate::base::clock::now_ms(),
        );
        let first = Entry {
            hash,
            uid: user.uid,
            revision: 0,
            format: FORMAT,
            bytes,
            gid,
            mode: 0o400,
            label,
            made_ms,
            nodes: Vec::new(),
        };
        // The same file may be put on several nodes at once.
        let mut attempts = 0..8;
        let is_new = loop {
            let old = self.entry(hash, user.uid).await?;
            let mut entry = old.clone().unwrap_or_else(|| first.clone());
            (entry.gid, entry.mode) = (
                p.gid.unwrap_or(entry.gid),
                p.mode.unwrap_or(entry.mode) & 0o044 | 0o400,
            );
            if !self.is_safe(&entry) {
                self.join(&mut entry);
            }
            match if old.as_ref() == Some(&entry) {
                Ok(())
            } else {
                self.write(&entry).await
            } {
                Err(Failure::Declined { .. }) if attempts.next().is_some() => {}
                written => break written.map(|()| old.is_none())?,
            }
        };
        let present = async || self.entry(hash, user.uid).await?.ok_or_else(no_file);
        let fits = self.must_fit(user, bytes, |entry| entry.hash == hash).await;
        let kept = match &fits {
            Ok(()) => self.spread(&present().await?).await,
            Err(f) => Err(f.clone()),
        };
        match (kept, present().await?) {
            (Err(f), entry) if fits.is_err() || !self.is_safe(&entry) => {
                if is_new {
                    // Another put of this file may just have succeeded.
                    let membership = self.node.membership()?;
                    drop(
                        membership
                            .write(entry.key(), Some(entry.revision), None)
                            .await,
                    );
                }
                Err(f)
            }
            (_, entry) => Ok(entry.shown()),
        }
    }

    /// Nothing is sent before all is checked.
    pub(crate) async fn get(
        &self,
        reader: &Reader,
        name: &str,
        mut stream: UnixStream,
    ) -> Result<()> {
        let (hash, membership, _permit) = (
            entries::hash_of(name)?,
            self.node.membership()?,
            self.enter(reader.user)?,
        );
        // Without a quorum, a user still gets his own files.
        let found = match membership.read().await {
            Ok(state) => entries::all(&state, Some(hash))
                .find(|entry| reader.may_read(entry))
                .ok_or_else(no_file),
            Err(f) => entries::all(&membership.state(), Some(hash))
                .find(|entry| reader.user.is_admin || entry.uid == reader.user.uid)
                .ok_or(f),
        };
        let (entry, _pin) = (found?, self.pin(Work::Read(hash)).await);
        let mut file = self.fetch(&entry).await?;
        self.on_disk(move |_| io::copy(&mut file, &mut stream).map(drop))
            .await
    }

    pub(crate) async fn remove(&self, hash: Hash, uid: u32) -> Result<()> {
        let entry = self.entry(hash, uid).await?.ok_or_else(no_file)?;
        self.node
            .membership()?
            .write(entry.key(), None, None)
            .await
            .map(drop)
    }
}
