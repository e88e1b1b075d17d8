// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps the settings of OpenSSH as the cluster demands, and tells the cluster the host keys of this node.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio::task::spawn_blocking;
use tokio::time::{interval, sleep};
use unum_api::failure::Failure;
use unum_state::ssh::Host;
use unum_state::{Command, State};

use super::Membership;
use super::accounts::{LOOK_EVERY, Written};
use super::apply::AGAIN;
use crate::base::ssh;

/// What the settings follow from.
struct Cause {
    state: Arc<State>,
    written: Option<Arc<Written>>,
    keys: Vec<String>,
}

impl Cause {
    /// Whether the same settings follow from `other`.
    fn is_same(&self, other: &Self) -> bool {
        let (one, two) = (&self.state, &other.state);
        let is_written = match (&self.written, &other.written) {
            (Some(one), Some(two)) => Arc::ptr_eq(one, two),
            (one, two) => one.is_none() && two.is_none(),
        };
        !one.ssh_logins && !two.ssh_logins
            || one.ssh_logins == two.ssh_logins
                && is_written
                && self.keys == other.keys
                && Arc::ptr_eq(&one.accounts, &two.accounts)
                && one.nodes == two.nodes
    }
}

impl Membership {
    /// Follows the cluster for as long as this node runs.
    pub(super) async fn keep_ssh(self: Arc<Self>) {
        let mut states = self.consensus.watch();
        let mut accounts = self.user_records.subscribe();
        // Nobody tells when the host keys of this machine change.
        let mut looks = interval(LOOK_EVERY);
        let mut keys = Vec::new();
        let mut done = None::<Cause>;
        let dir = self.ssh_dir.clone();
        let had_parts = spawn_blocking(move || ssh::has_parts(&dir)).await;
        // Nothing needs to be written before the cluster demands it, unless it did before this node started.
        let mut is_unused = !had_parts.unwrap_or(true);
        // This may have been missed before, too.
        let must_reload = Arc::new(AtomicBool::new(!is_unused));
        loop {
            let closed = tokio::select! {
                changed = states.changed() => changed.is_err(),
                changed = accounts.changed() => changed.is_err(),
                _ = looks.tick(), if !is_unused => {
                    self.host_keys().await.map(|read| keys = read).is_err()
                }
            };
            if closed {
                return;
            }
            let mut cause = Cause {
                state: Arc::clone(&states.borrow_and_update()),
                written: accounts.borrow_and_update().clone(),
                keys: keys.clone(),
            };
            let is_done = done.as_ref().is_some_and(|done| done.is_same(&cause));
            is_unused &= !cause.state.ssh_logins;
            if cause.state.cluster.is_none() || is_done || is_unused {
                continue;
            }
            match self.apply_ssh(&mut cause, &must_reload).await {
                Ok(()) => {
                    keys.clone_from(&cause.keys);
                    done = Some(cause);
                }
                Err(e) => {
                    tracing::warn!("the settings of ssh do not follow the cluster yet: {e}");
                    sleep(AGAIN).await;
                    looks.reset_immediately();
                }
            }
        }
    }

    pub(crate) async fn host_keys(&self) -> Result<Vec<String>, Failure> {
        let dir = self.ssh_dir.clone();
        let read = spawn_blocking(move || ssh::host_keys(&dir)).await;
        read.map_err(|e| Failure::Unavailable(e.to_string()))
    }

    async fn apply_ssh(
        &self,
        cause: &mut Cause,
        must_reload: &Arc<AtomicBool>,
    ) -> Result<(), Failure> {
        // After a start, this node may first see an old state, in which a node is a member that was revoked since.
        let state = self.read().await?;
        cause.keys = self.host_keys().await?;
        let mut present = state.seen_from(self.own);
        let mut news = None;
        if let Some(own) = present.nodes.get_mut(&self.own) {
            let mut host = Host {
                keys: cause.keys.clone(),
                ..own.ssh.clone()
            };
            // Until this node has compared its own accounts with those of the cluster, what it said of them last holds.
            if let Some(written) = &cause.written {
                host.strangers.clone_from(&written.strangers);
                host.users_added = written.accounts.users_added();
            }
            if own.ssh != host {
                own.ssh = host.clone();
                news = Some((own.epoch, host));
            }
        }
        let shared = present.shared_ssh_keys();
        if state.ssh_logins && !shared.is_empty() {
            tracing::warn!(
                "ssh still asks for passwords, because several machines have the same host keys: give each machine its own"
            );
        }
        let (dir, own, must_reload) = (self.ssh_dir.clone(), self.own, Arc::clone(must_reload));
        let work = move || ssh::write(&dir, &present, own, &must_reload);
        let failed = |e: &dyn std::fmt::Display| Failure::Unavailable(e.to_string());
        let written = spawn_blocking(work).await.map_err(|e| failed(&e))?;
        // The others must know of strangers even if this node cannot write its files.
        if let Some((since, host)) = news.filter(|_| state.ssh_logins) {
            let node = self.own;
            self.propose(Command::SetSshHost { node, since, host })
                .await?;
        }
        written.map_err(|e| failed(&e))
    }

    /// Lets the users of the cluster log in by ssh from node to node without a password, or ends that.
    ///
    /// # Errors
    /// Returns the reason if nothing has changed; [`Failure::Unavailable`] without a majority.
    pub async fn set_ssh_logins(&self, on: bool) -> Result<(), Failure> {
        self.check_format(&*self.read().await?)?;
        self.propose(Command::SetSshLogins { on }).await.map(drop)
    }
}
