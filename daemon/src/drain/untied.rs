// SPDX-License-Identifier: MIT OR Apache-2.0

//! Detaches families that are away as soon as nothing ties them to this node, their home. They live on when it goes down.
//!
//! This daemon judges what surrounds the deputies, and the daemon of the host the open files. The modules of both nodes have the
//! last word, because only they can exclude that a tie appears meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::uapi::{HOME_DEPUTIES, HOME_NOTHING, ProcRecord, STATE_AWAY};
use tokio::time::{Instant, sleep};
use unum_api::failure::Failure;

use super::Drainer;
use crate::base::audit;
use crate::base::user::User;
use crate::placement::About;
use crate::process::{orphans, programs};
use crate::this_node::blocking;
use crate::transport::messages::ties::{Tie, TieKind};

/// Pause between two looks, while processes of this node have deputies.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// How long a family must have stayed on one host, without using this node, before it is detached.
const GRACE: Duration = Duration::from_secs(20);
/// That time doubles whenever the family is found tied, at most so often.
const MAX_DOUBLINGS: u32 = 4;
/// Families that are examined in one look, at most.
const MAX_EXAMINED: usize = 16;

/// A family that is away, and whose root nobody waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Family {
    /// The root first.
    members: Vec<u32>,
    /// Number of the node that runs the root.
    host: u16,
    /// Operations that this node has carried out for the members.
    forwarded: u64,
}

/// A family that has not changed since it was first seen.
#[derive(Debug)]
struct Quiet {
    family: Family,
    /// How often it was found tied.
    tied: u32,
    /// When it is examined next.
    due: Instant,
}

impl Quiet {
    fn new(family: Family) -> Self {
        Self {
            family,
            tied: 0,
            due: Instant::now() + GRACE,
        }
    }

    fn put_off(&mut self) {
        self.tied = self.tied.saturating_add(1);
        self.due = Instant::now() + GRACE * (1 << self.tied.min(MAX_DOUBLINGS));
    }
}

impl Drainer {
    /// Detaches untied families, for as long as the daemon runs. Does nothing while no process has deputies here.
    ///
    /// A job that `is_balanced` keeps its home, which makes its appends to the files that it shares with other jobs.
    pub async fn detach_untied(self: Arc<Self>, is_balanced: impl Fn(u32) -> bool + Sync) {
        let mut quiet = BTreeMap::new();
        loop {
            sleep(LOOK_EVERY).await;
            match self.look_for_untied(&mut quiet, &is_balanced).await {
                Ok(true) => {}
                Ok(false) => self.departed.notified().await,
                Err(f) => tracing::debug!("cannot look for process trees to detach: {f}"),
            }
        }
    }

    /// Examines the families that are due. `quiet` has them by their roots. Returns whether some process had deputies here.
    async fn look_for_untied(
        &self,
        quiet: &mut BTreeMap<u32, Quiet>,
        is_balanced: impl Fn(u32) -> bool,
    ) -> Result<bool, Failure> {
        let mut away = self.node.records().await?;
        away.retain(|r| r.state.get() == STATE_AWAY);
        // A host may have agreed when nobody waited for its answer any more. This gives such processes their keepers.
        let unkept = away.iter().filter(|r| r.at_home.get() == HOME_NOTHING);
        let unkept: Vec<u32> = unkept.map(|r| r.pid.get()).collect();
        if !unkept.is_empty() {
            self.detach(&unkept).await?;
        }
        away.retain(|r| r.at_home.get() == HOME_DEPUTIES);
        let mut before = std::mem::take(quiet);
        if away.is_empty() {
            return Ok(false);
        }
        for family in self.orphaned(&away).await? {
            if family.members.iter().copied().any(&is_balanced) {
                continue;
            }
            let root = family.members[0];
            let same = before.remove(&root).filter(|q| q.family == family);
            quiet.insert(root, same.unwrap_or_else(|| Quiet::new(family)));
        }
        let now = Instant::now();
        let mut due: Vec<&mut Quiet> = quiet.values_mut().filter(|q| q.due <= now).collect();
        due.sort_by_key(|q| q.due);
        for one in due.into_iter().take(MAX_EXAMINED) {
            let (pid, host) = (one.family.members[0], one.family.host);
            match self.detach_if_untied(&one.family).await {
                Ok(true) => {
                    tracing::info!(
                        pid,
                        host,
                        "a process tree no longer depends on this node, and is detached"
                    );
                    self.node.audit.record(audit::Event::Detached { pid, host });
                }
                Ok(false) => one.put_off(),
                Err(f) => {
                    tracing::debug!(pid, "keeps its deputies: {f}");
                    one.put_off();
                }
            }
        }
        Ok(true)
    }

    /// The families of these processes whose root nobody waits for.
    async fn orphaned(&self, away: &[ProcRecord]) -> Result<Vec<Family>, Failure> {
        let records: BTreeMap<u32, &ProcRecord> = away.iter().map(|r| (r.pid.get(), r)).collect();
        let pids: BTreeSet<u32> = records.keys().copied().collect();
        let stubs = self.detached.stubs();
        // A program that has come back without deputies is a child of this daemon, which only reaps it.
        let adopts = move |parent, root| programs::adopts(parent) || stubs.has(root);
        let families = blocking(move || orphans::families(&pids, adopts)).await?;
        let describe = |members: Vec<u32>| Family {
            host: records[&members[0]].node.get(),
            forwarded: members.iter().map(|p| records[p].forwarded.get()).sum(),
            members,
        };
        Ok(families.into_iter().map(describe).collect())
    }

    /// Returns whether the family was untied, and is detached now.
    async fn detach_if_untied(&self, family: &Family) -> Result<bool, Failure> {
        let members = family.members.clone();
        if !blocking(move || orphans::is_alone(&members)).await? {
            return Ok(false);
        }
        let about = About::new(family.members[0], User::ROOT, false);
        let told = self.placement.ties(about).await?;
        // The parent was judged here.
        let is_no_tie = |t: &Tie| matches!(t.kind(), TieKind::Home | TieKind::Parent);
        if told.left_out > 0 || !told.ties.iter().all(is_no_tie) {
            return Ok(false);
        }
        self.detach_family(&family.members).await
    }
}
