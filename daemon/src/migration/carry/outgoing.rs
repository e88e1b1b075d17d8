// SPDX-License-Identifier: MIT OR Apache-2.0

//! The passes over a user's files that belong to a move from this node.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::local_files::CarriedFile;
use ssi::proto::uapi::MAX_VALUE_BYTES;
use tokio::runtime::Handle;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::{Instant, sleep, timeout};
use unum_api::failure::Failure;
use zerocopy::IntoBytes;

use super::Scope;
use super::counters::Counters;
use super::crowded::Crowded;
use super::journal::Journal;
use super::loaders::Loaders;
use super::receive::LOCAL_FILE;
use super::scan;
use super::send::Sender;
use super::usage::Usage;
use super::users::{UserFiles, journal_of, locked, places_of};
use crate::migration::members;
use crate::migration::plan::inodes;
use crate::migration::tree_user;
use crate::process::proc;
use crate::process::programs::is_person;
use crate::sys::FileUser;
use crate::this_node::blocking;
use crate::transport::messages::carry::{Carry, Receipt};
use crate::transport::messages::{Answer, Request};
use crate::transport::peer::Peer;
use crate::worker::{self, Lost, Remote, Worker, marshal};

/// Longest wait for one step. The target may have to read large files.
const STEP_IN: Duration = Duration::from_secs(120);
/// Longest wait for other moves of the same user, and longest time for a pass.
const PASS_IN: Duration = Duration::from_secs(900);
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// Longest wait until the target has removed the copies of a failed move.
const UNDO_IN: Duration = Duration::from_secs(20);
/// How often a pass is made while files change as they are sent.
const ATTEMPTS: usize = 2;
/// Maximum number of losses that are named.
const MAX_NAMED: usize = 16;

/// Whether the files of this process's user go along if it moves for good.
pub fn is_possible(pid: u32) -> bool {
    proc::file_user(pid).is_some_and(|user| is_person(user.uid))
}

/// What a pass has found out.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The first files that do not go, each with the reason, and what is lost with the numbers of files.
    pub losses: BTreeSet<String>,
    /// Whether another target may take more.
    pub may_be_improved: bool,
    /// The paths that were not meant to go.
    pub passed: BTreeSet<PathBuf>,
    /// The open and mapped files and the working directories that go.
    pub open: BTreeSet<PathBuf>,
    /// For the module: an array of [`CarriedFile`].
    pub copies: Vec<u8>,
    /// Whether the user has nothing in the places for temporary files.
    is_empty: bool,
    has_offers: bool,
}

marshal!(Outcome {
    losses,
    may_be_improved,
    passed,
    open,
    copies,
    is_empty,
    has_offers
});

/// The files that go with one move.
#[derive(Debug)]
pub struct Luggage {
    target: Peer,
    uid: u32,
    scope: Scope,
    /// What all steps have in common.
    head: Carry,
    files: Arc<UserFiles>,
    turn: Mutex<Option<OwnedMutexGuard<()>>>,
    sender: Remote<Sender>,
    outcome: Mutex<Outcome>,
}

fn late() -> Failure {
    Failure::declined(LOCAL_FILE, "the files of its user take too long to copy")
}

impl Luggage {
    /// Makes the first pass for these processes, which run.
    ///
    /// # Errors
    /// When the target cannot take the files.
    pub async fn pack(
        pids: Vec<u32>,
        scope: Scope,
        home: NodeId,
        token: u64,
        target: &Peer,
        is_dry: bool,
    ) -> Result<Arc<Self>, Failure> {
        let root = pids.first().copied().unwrap_or(0);
        let user = blocking(move || tree_user::of(root)).await?;
        let user = user.ok_or(Failure::NoProcess(root))?;
        let head = Carry {
            token,
            home: home.get().into(),
            fsuid: user.uid,
            fsgid: user.gid,
            groups: user.groups.clone(),
            owner: Some(Box::new(
                members::owner(vec![root], true, false).await?.0.into(),
            )),
            is_dry,
            ..Carry::default()
        };
        let files = UserFiles::of(user.uid);
        let turn = timeout(PASS_IN, Arc::clone(&files.leaving).lock_owned()).await;
        let turn = turn.map_err(|_| late())?;
        let (worker, about) = (
            Worker::new(user.clone()),
            (target.node, home, scope, is_dry),
        );
        let start = move || {
            worker.keep(about, |(to, home, scope, is_dry)| {
                Sender::new(to, home, scope, is_dry)
            })
        };
        let luggage = Arc::new(Self {
            target: target.clone(),
            uid: user.uid,
            scope,
            head,
            files,
            turn: Mutex::new(Some(turn)),
            sender: blocking(start).await??,
            outcome: Mutex::default(),
        });
        if let Err(f) = timeout(PASS_IN, luggage.pass(|| pids, false))
            .await
            .map_err(|_| late())
            .flatten()
        {
            luggage.undo().await;
            return Err(f);
        }
        if is_dry || locked(&luggage.outcome).is_empty {
            locked(&luggage.turn).take();
        }
        Ok(luggage)
    }

    /// What the last pass has found out.
    pub fn outcome(&self) -> Outcome {
        locked(&self.outcome).clone()
    }

    async fn ask(&self, step: Carry) -> Result<Vec<Receipt>, Failure> {
        let Carry {
            offers,
            chunks,
            ends,
            undoes,
            syncs,
            ..
        } = step;
        let (count, until) = (offers.len() + chunks.len(), Instant::now() + PASS_IN);
        let step = Box::new(Carry {
            offers,
            chunks,
            ends,
            undoes,
            syncs,
            ..self.head.clone()
        });
        while Instant::now() < until {
            match self
                .target
                .ask_once(Request::Carry(step.clone()), STEP_IN)
                .await?
            {
                Answer::Carried(answer) if answer.is_busy => sleep(BUSY_PAUSE).await,
                Answer::Carried(answer) if answer.receipts.len() == count => {
                    return Ok(answer.receipts);
                }
                _ => return Err(Failure::unreachable(self.target.node)),
            }
        }
        Err(late())
    }

    /// Copies what has changed. `pids` may block. No further step is taken when the future is dropped.
    ///
    /// # Errors
    /// When the target cannot take the files.
    pub async fn pass(
        self: &Arc<Self>,
        pids: impl FnOnce() -> Vec<u32> + Send + 'static,
        stand_still: bool,
    ) -> Result<(), Failure> {
        let (this, runtime) = (Arc::clone(self), Handle::current());
        let (mut caller, _waits) = oneshot::channel::<()>();
        let work = move || {
            let mut ask = |step| {
                runtime.block_on(async {
                    tokio::select! {
                        biased;
                        () = caller.closed() => Err(late()),
                        receipts = this.ask(step) => receipts,
                    }
                })
            };
            this.pass_with(&pids(), stand_still, &mut ask)
        };
        blocking(work).await?
    }

    fn pass_with(
        &self,
        pids: &[u32],
        stand_still: bool,
        ask: super::send::Ask<'_>,
    ) -> Result<(), Failure> {
        let (uid, places) = (self.uid, places_of(self.uid));
        let has_files = !scan::tops(&places).is_some_and(|tops| tops.is_empty());
        if stand_still && !has_files && !locked(&self.outcome).has_offers && !Usage::may_watch(pids)
        {
            return Ok(());
        }
        let counters = (self.scope != Scope::All)
            .then(|| Counters::of(pids))
            .transpose()?;
        let mut own = counters
            .as_ref()
            .map_or_else(|| Usage::of(pids.iter().copied()), Counters::usage);
        if self.scope == Scope::Loaders {
            own.open.extend(Loaders::of(pids).directories(stand_still)?);
        }
        let others = match has_files && counters.is_none() {
            true => Usage::writes_of_user(uid, pids),
            false => Usage::default(),
        };
        for _ in 0..ATTEMPTS {
            let crowded = counters
                .as_ref()
                .map_or_else(|| Crowded::among(&places), |_| Crowded::default());
            self.files.with_store(uid, false, |store| {
                let arguments = (uid, store.lend(), crowded, own.clone(), others.clone());
                let (listed, changed) = self.sender.call(
                    arguments,
                    |sender, (uid, mut store, crowded, own, others)| {
                        (
                            sender.list(&mut store, &places_of(uid), crowded, &own, &others),
                            store,
                        )
                    },
                )?;
                *store = changed;
                listed
            })?;
            let is_torn = self.sender.converse(
                uid,
                |sender, uid| {
                    let sent = sender.send(&places_of(uid), &mut |step| worker::ask(&step));
                    sent.map(|()| sender.is_torn())
                },
                &mut *ask,
            )??;
            if !stand_still || !is_torn {
                break;
            }
        }
        let lost = counters
            .is_none()
            .then(|| Vec::from_iter(inodes::losses(pids, true)));
        let outcome = self
            .sender
            .call((self.target.node, own, stand_still, lost), outcome_of)??;
        *locked(&self.outcome) = Outcome {
            is_empty: !has_files,
            ..outcome
        };
        Ok(())
    }

    /// The processes run at the target.
    pub async fn commit(self: &Arc<Self>) {
        let sync = Carry {
            syncs: true,
            ..Carry::default()
        };
        let brings_home =
            self.head.home == u32::from(self.target.node.get()) && !locked(&self.outcome).is_empty;
        let is_safe_at_home = brings_home && self.ask(sync).await.is_ok();
        let this = Arc::clone(self);
        let note = move || {
            let saves = locked(&this.outcome).has_offers;
            this.files.with_store(this.uid, saves, |store| {
                let arguments = (this.uid, store.lend(), is_safe_at_home);
                *store =
                    this.sender
                        .call(arguments, |sender, (uid, mut store, is_safe_at_home)| {
                            sender.commit(&mut store, is_safe_at_home);
                            if sender.scope != Scope::All {
                                sender.discard_returned(&mut store, &places_of(uid));
                            }
                            store
                        })?;
                Ok::<_, Lost>(())
            })
        };
        let _ = blocking(note).await;
        locked(&self.turn).take();
    }

    /// The processes stay here: the target removes the files that it has created for them.
    pub async fn undo(self: &Arc<Self>) {
        let _ = timeout(
            UNDO_IN,
            self.ask(Carry {
                undoes: true,
                ..Carry::default()
            }),
        )
        .await;
        // The target keeps the versions with which it has replaced older copies.
        let this = Arc::clone(self);
        let _ = blocking(move || this.files.with_store(this.uid, !this.head.is_dry, |_| ())).await;
    }
}

/// In the worker: the outcome of a pass towards the node `to`. `lost` has the losses that the daemon has found, if losses count.
fn outcome_of(
    sender: &mut Sender,
    (to, own, stand_still, lost): (NodeId, Usage, bool, Option<Vec<String>>),
) -> Result<Outcome, Failure> {
    let declined = BTreeSet::from_iter(sender.declined().take(MAX_NAMED));
    if let Some(path) = sender.indispensable(&own, stand_still) {
        let path = path.to_string_lossy();
        let text = format!(
            "it has mapped {}, which cannot be copied to {to}",
            path.escape_debug()
        );
        return Err(Failure::declined(LOCAL_FILE, text));
    }
    let copies = sender
        .used()
        .map(|((major, minor, ino), copy)| CarriedFile {
            major,
            minor,
            ino,
            copy,
        });
    let mut copies = Vec::from_iter(copies);
    copies.sort_unstable_by_key(CarriedFile::key);
    if copies.as_bytes().len() > MAX_VALUE_BYTES {
        return Err(Failure::declined(
            LOCAL_FILE,
            "it has too many local files open",
        ));
    }
    let losses = lost
        .into_iter()
        .flat_map(|lost| lost.into_iter().chain(sender.losses()));
    Ok(Outcome {
        may_be_improved: !declined.is_empty(),
        losses: losses.take(MAX_NAMED).chain(declined).collect(),
        passed: sender.scan.passed.clone(),
        open: sender.used_paths(),
        copies: copies.as_bytes().to_vec(),
        is_empty: false,
        has_offers: !sender.is_empty(),
    })
}

/// The guests of `user` from `home` have returned there: removes their copies. `is_gone`: he has no other program here.
pub async fn tidy(user: FileUser, home: NodeId, returned: Vec<u32>, is_gone: bool) {
    let files = UserFiles::of(user.uid);
    let work = move || {
        let (uid, usage) = (user.uid, Usage::of_user(user.uid, &returned));
        files.with_store(uid, true, |store| {
            let arguments = (uid, store.lend(), usage, u32::from(home.get()), is_gone);
            *store =
                Worker::new(user).call(arguments, |(uid, mut store, usage, home, is_gone)| {
                    store.tidy(&places_of(uid), &usage, home, is_gone);
                    store
                })?;
            Ok::<_, Lost>(())
        })
    };
    let _ = blocking(work).await;
}

/// The first local files of a user, which stay here in a move that is not for good. Blocks.
pub fn staying(user: &FileUser) -> Vec<String> {
    let places = places_of(user.uid);
    let tops = scan::tops(&places).unwrap_or_default();
    let more = (tops.len() > MAX_NAMED).then(|| "and more".to_owned());
    tops.iter()
        .take(MAX_NAMED)
        .map(|path| path.display().to_string())
        .chain(more)
        .collect()
}

/// The files that have gone with programs, by UID.
#[derive(Debug, Default)]
pub struct Delivered(BTreeMap<u32, Journal>);

impl Delivered {
    /// Whether this is one of them, and has not changed since. Blocks.
    pub fn has(&mut self, path: &Path, file: &Metadata) -> bool {
        let journal = self
            .0
            .entry(file.uid())
            .or_insert_with(|| Journal::load(&journal_of(file.uid())));
        journal
            .paths
            .get(path)
            .is_some_and(|h| h.delivered_s >= file.ctime())
    }
}
