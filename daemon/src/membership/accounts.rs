// SPDX-License-Identifier: MIT OR Apache-2.0

//! Writes the accounts of the cluster to the files from which the programs of this node learn of them.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, interval, sleep, timeout};
use unum_api::failure::Failure;
use unum_state::accounts::{Accounts, Command as Change, MAX_USERS, User};
use unum_state::{Command, Format, State};
use unum_volume::View;

use super::Membership;
use super::apply::AGAIN;
use crate::base::accounts::{self, Kind};
use crate::base::record_list;
use crate::base::user_records;

/// Longest wait for the files after a change.
const WRITE_IN: Duration = Duration::from_secs(10);

/// A node with a copy of a volume tries so often, and for so long, to make a home there. The volume may have no server yet.
const HOME_AGAIN: Duration = Duration::from_secs(10);
const HOME_IN: Duration = Duration::from_hours(24);

/// How often this node looks whether its own accounts have changed.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(60);

/// The records of this node.
pub(super) struct UserRecords {
    dir: PathBuf,
    /// Nothing until this node has written them since its start.
    written: watch::Sender<Option<Arc<Written>>>,
    homeless: mpsc::Sender<(String, User)>,
}

/// What this node has written.
#[derive(Debug)]
pub(super) struct Written {
    /// The accounts of the cluster.
    pub(super) accounts: Arc<Accounts>,
    /// The users whose names or numbers belong to other people here.
    pub(super) strangers: BTreeSet<String>,
}

/// Users whose home directories are to be made.
pub(super) type Homeless = mpsc::Receiver<(String, User)>;

impl UserRecords {
    pub(super) fn new(dir: &Path) -> (Self, Homeless) {
        let (homeless, receiver) = mpsc::channel(MAX_USERS);
        let records = Self {
            dir: dir.to_owned(),
            written: watch::Sender::default(),
            homeless,
        };
        (records, receiver)
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Option<Arc<Written>>> {
        self.written.subscribe()
    }

    /// Whether the records are those of these accounts.
    fn are_of(&self, accounts: &Arc<Accounts>) -> bool {
        let written = self.written.borrow();
        written
            .as_ref()
            .is_some_and(|written| Arc::ptr_eq(accounts, &written.accounts))
    }
}

/// Makes the home directories of new users. They may be on a file system that hangs, for which the records do not wait.
pub(super) async fn make_homes(mut homeless: Homeless) {
    let mut waiting = VecDeque::new();
    loop {
        let (name, user, since) = tokio::select! {
            new = homeless.recv() => match new {
                Some((name, user)) => (name, user, Instant::now()),
                None => return,
            },
            Some(old) = async { sleep(HOME_AGAIN).await; waiting.pop_front() }, if !waiting.is_empty() => old,
        };
        let (user_name, home) = (name.clone(), user.home.clone());
        let made = spawn_blocking(move || {
            user_records::wait_for_mounts();
            let holds = |view: View| {
                Path::new(&home).starts_with(&view.record.mount)
                    && view.record.copy_on(view.own).is_some()
            };
            user_records::make_home(&user_name, &home).ok_or_else(|| View::all().any(holds))
        });
        let made = made.await;
        let home = &user.home;
        match made {
            Ok(Ok(owner)) if owner == user.uid => {}
            Ok(Ok(owner)) => tracing::warn!(
                "the home {home} of {name} belongs to UID {owner}: `chown -Rh {name}:{name} {home}` gives it to {name}"
            ),
            Ok(Err(true)) if since.elapsed() < HOME_IN && waiting.len() < MAX_USERS => {
                waiting.push_back((name, user, since));
            }
            Ok(Err(_)) => tracing::warn!(
                "the home {home} of {name} cannot be made here: see auth.log, and whether libnss-systemd is installed"
            ),
            Err(_) => return,
        }
    }
}

impl Membership {
    /// Writes the accounts whenever they change. If an account of this machine is removed that had the name or number of
    /// one of the cluster, that one takes its place.
    pub(super) async fn write_accounts(self: Arc<Self>) {
        let mut states = self.consensus.watch();
        let mut looks = interval(LOOK_EVERY);
        let mut of_machine = 0;
        // Nothing needs to be written before there are accounts, unless there were some before this node started.
        let mut is_unused = !record_list::were_written(&self.user_records.dir);
        loop {
            let closed = tokio::select! {
                changed = states.changed() => changed.is_err(),
                _ = looks.tick() => false,
            };
            if closed {
                return;
            }
            let (known, is_founded) = {
                let state = states.borrow_and_update();
                (Arc::clone(&state.accounts), state.cluster.is_some())
            };
            is_unused &= known.is_unused();
            let is_written = self.user_records.are_of(&known);
            if !is_founded || is_unused || is_written && of_machine == accounts::version() {
                continue;
            }
            match self.write_present_accounts().await {
                Ok(()) => of_machine = accounts::version(),
                Err(e) => {
                    tracing::warn!("the accounts of the cluster are not written yet: {e}");
                    sleep(AGAIN).await;
                    looks.reset_immediately();
                }
            }
        }
    }

    async fn write_present_accounts(&self) -> Result<(), Failure> {
        // After a start, this node may first see old accounts, which must not replace newer records.
        let state = self.read().await?;
        let failed = |e: &dyn std::fmt::Display| Failure::Unavailable(e.to_string());
        let cluster = state.cluster.as_ref().map(|cluster| cluster.id);
        let cluster = cluster.ok_or_else(|| failed(&"there is no cluster"))?;
        let present = Arc::clone(&state.accounts);
        let (dir, all) = (self.user_records.dir.clone(), Arc::clone(&present));
        let written = spawn_blocking(move || user_records::write(&dir, cluster, &all));
        let written = written.await.map_err(|e| failed(&e))?;
        let written = written.map_err(|e| failed(&e))?;
        for account in &written.left_out {
            tracing::warn!(
                "{account} of the cluster does not exist here: this machine has another account with that name or ID"
            );
        }
        let users = written
            .left_out
            .into_iter()
            .filter(|a| a.kind == Kind::User);
        self.user_records
            .written
            .send_replace(Some(Arc::new(Written {
                accounts: Arc::clone(&present),
                strangers: users.map(|user| user.name).collect(),
            })));
        for name in written.new_users {
            let Some(user) = present.users().get(&name) else {
                continue;
            };
            let user = (name, user.clone());
            if let Err(e) = self.user_records.homeless.try_send(user) {
                let (name, _) = e.into_inner();
                tracing::warn!("the home of {name} is not made: too many others wait for theirs");
            }
        }
        Ok(())
    }

    /// The accounts that this node has of its own.
    ///
    /// # Errors
    /// While this node is stopping.
    pub async fn own_accounts(&self) -> Result<accounts::Accounts, Failure> {
        let dir = self.user_records.dir.clone();
        let own = spawn_blocking(move || accounts::Accounts::without_cluster(&dir));
        own.await.map_err(|e| Failure::Unavailable(e.to_string()))
    }

    /// Changes the accounts of the cluster. Returns when the programs of this node know the change.
    ///
    /// # Errors
    /// Returns the reason if the change was not made; [`Failure::Unavailable`] without a majority.
    pub async fn change_accounts(&self, change: Change) -> Result<(), Failure> {
        let state = self.read().await?;
        self.check_format(&state)?;
        let is_taken_in = |format| (*state.accounts).clone().apply(format, &change).is_ok();
        if state.format < Format::FOURTH
            && !is_taken_in(state.format)
            && is_taken_in(Format::FOURTH)
        {
            self.must_have_format(&state, Format::FOURTH)?;
        }
        self.propose(Command::Account(change)).await?;
        let present = Arc::clone(&self.read().await?.accounts);
        let mut written = self.user_records.written.subscribe();
        let done = written.wait_for(|written| {
            let accounts = written.as_ref().map(|written| &written.accounts);
            accounts.is_some_and(|accounts| *accounts == present)
        });
        if timeout(WRITE_IN, done).await.is_err() {
            tracing::warn!("the accounts of the cluster are not written yet");
        }
        Ok(())
    }

    /// Checks that all nodes know the commands for accounts and ssh.
    pub(super) fn check_format(&self, state: &State) -> Result<(), Failure> {
        self.must_have_format(state, Format::THIRD)
    }

    /// Refuses until the upgrade to a release with this format is finished.
    pub(crate) fn must_have_format(&self, state: &State, format: Format) -> Result<(), Failure> {
        if state.format >= format {
            return Ok(());
        }
        let upgrade = self.upgrade(state).map(|u| u.to_string());
        let text = upgrade.unwrap_or_else(|| "the upgrade is not finished".to_owned());
        Err(Failure::declined("older-release", text))
    }
}
