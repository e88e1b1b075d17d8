// SPDX-License-Identifier: MIT OR Apache-2.0

//! Each node looks at all records once a second, and does its part. Without records it sleeps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{HOME_DEPUTIES, STATE_AWAY};
use tokio::time::{sleep, timeout};

use super::record::{Action, Phase, Record, Seen};
use super::registry::{PREFIX, Records};
use crate::checkpoint::error::Result;
use crate::checkpoint::restart::runs;
use crate::checkpoint::{Images, lock};
use crate::module::failure;
use crate::process::fate::Fate;
use crate::process::proc;
use crate::transport::messages::Place;
use crate::transport::messages::checkpoint::{Head, Purpose};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A process that moves can be missed by one search.
const SEARCH_AGAIN: Duration = Duration::from_millis(300);

/// When this node has first seen each death, by the node and the epoch.
type Deaths = BTreeMap<(NodeId, u64), Instant>;

impl Images {
    pub(in crate::checkpoint) async fn tend_protected(self: &Arc<Self>) {
        let mut states = self
            .here
            .node
            .as_ref()
            .and_then(|node| Some(node.membership().ok()?.watch()));
        let mut deaths = Deaths::new();
        loop {
            let has_work = self
                .look(&mut deaths)
                .await
                .inspect_err(|e| tracing::debug!("protected programs: {}", e.0));
            if has_work.unwrap_or(true) {
                let _ = timeout(LOOK_EVERY, self.guard.changed.notified()).await;
            } else if let Some(states) = &mut states {
                if states
                    .wait_for(|state| state.kv.list(PREFIX).next().is_some())
                    .await
                    .is_err()
                {
                    return;
                }
                sleep(SEARCH_AGAIN).await;
            } else {
                self.guard.changed.notified().await;
            }
        }
    }

    /// Has the module freeze these programs when it must. Returns the generations of those that are frozen.
    pub(super) async fn arm(&self, is_sure: bool) -> Result<(Records, BTreeMap<u32, u32>)> {
        let _in_order = self.guard.arming.lock().await;
        let records = self.protected(is_sure).await?;
        if self.here.node.is_none() {
            return Ok((records, BTreeMap::new()));
        }
        let hosted = records.values().filter(|one| one.0.host == self.own());
        self.here
            .outgoing
            .under_way
            .follow(hosted.map(|one| one.0.pid));
        let all: Vec<_> = records
            .values()
            .filter(|one| one.0.phase != Phase::Over)
            .map(|one| [one.0.pid, one.0.generation])
            .collect();
        let frozen = self
            .here
            .module
            .protect(&all)
            .await
            .map_err(|e| failure(0, e))?;
        Ok((
            records,
            frozen.into_iter().map(<(u32, u32)>::from).collect(),
        ))
    }

    /// This node has left its cluster.
    pub(crate) async fn disarm(&self) {
        drop(self.here.module.protect(&[]).await);
    }

    pub(super) async fn see(&self, record: &Record, deaths: &mut Deaths) -> Result<Seen> {
        let (own, pid) = (self.own(), record.pid);
        let mut seen = Seen {
            own,
            boot: self.boot.clone(),
            members: [(own, Some(0))].into(),
            are_fenced: true,
            ..Seen::default()
        };
        if let Some(node) = &self.here.node {
            let (state, wait) = (
                node.membership()?.state(),
                node.membership()?.surely_fenced_after(),
            );
            seen.members = state
                .nodes
                .iter()
                .map(|(id, member)| (id.get().into(), member.liveness_epoch.current()))
                .collect();
            let dead = state
                .nodes
                .iter()
                .filter_map(|(id, member)| Some((*id, member.liveness_epoch.ended?)));
            let removed = crate::transport::messages::node(record.host)
                .filter(|host| !state.nodes.contains_key(host));
            for death in dead.chain(removed.map(|host| (host, u64::MAX))) {
                seen.are_fenced &=
                    deaths.entry(death).or_insert_with(Instant::now).elapsed() >= wait;
            }
        }
        let moves = &self.here.outgoing.under_way;
        let has_tried = moves.target_of(pid).is_some_and(|(_, is_over)| is_over);
        seen.has_image = self.store.head(&record.image).is_some();
        seen.runs_here = proc::uids(pid).first() == Some(&record.uid)
            && !self.here.incoming.expects(pid)
            && self.runs_here(pid).await?;
        if (seen.runs_here || record.host == own)
            && let Some(known) = self
                .here
                .module
                .process(pid)
                .await
                .map_err(|e| failure(pid, e))?
        {
            seen.home = (known.at_home.get() == HOME_DEPUTIES).then_some(known.home.get().into());
            seen.away_on = (known.state.get() == STATE_AWAY).then_some(known.node.get().into());
        }
        if !seen.runs_here && record.phase == Phase::Running {
            seen.away_on = seen
                .away_on
                .or(moves.target_of(pid).map(|(to, _)| to.get().into()));
        } else if has_tried {
            moves.forget_target(pid);
        }
        if seen.runs_here
            && record
                .needs
                .keys()
                .any(|node| *node != own && Some(*node) != seen.home)
        {
            seen.lacks_pages = self.here.module.fetch(&proc::family(pid)).await;
        }
        Ok(seen)
    }

    async fn is_nowhere(&self, pid: u32, seen: &Seen) -> Result<bool> {
        let Some(node) = &self.here.node else {
            return Ok(true);
        };
        for pause in [Duration::ZERO, SEARCH_AGAIN] {
            sleep(pause).await;
            let all = node.list().await?;
            let is_alive = |node: &NodeId| {
                seen.members
                    .get(&node.get().into())
                    .is_some_and(Option::is_some)
            };
            let is_found = all.processes.iter().any(|p| {
                p.pid == pid
                    && p.place() != Place::Away
                    && (p.node != seen.own || proc::is_alive(pid))
            });
            if is_found || all.missing.iter().chain(&all.incomplete).any(is_alive) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether there is anything to look at again.
    async fn look(self: &Arc<Self>, deaths: &mut Deaths) -> Result<bool> {
        // A node that has just started knows only an old state.
        let is_first = !self.guard.has_looked.initialized();
        let (mut records, mut frozen) = self.arm(is_first).await?;
        let _ = self.guard.has_looked.set(());
        let awaits_status = self.note_ends(&records);
        if !frozen.is_empty() || !self.unneeded(&records).is_empty() {
            let before = self.unneeded(&records);
            (records, frozen) = self.arm(true).await?;
            for head in self
                .unneeded(&records)
                .into_iter()
                .filter(|head| before.contains(head))
            {
                self.retire(head, &records).await;
            }
        }
        for pid in frozen.keys().filter(|pid| !records.contains_key(pid)) {
            self.here
                .module
                .thaw(*pid, false)
                .await
                .map_err(|e| failure(*pid, e))?;
        }
        lock(&self.guard.jobs).retain(|pid, job| {
            job.is_busy
                || records
                    .get(pid)
                    .is_some_and(|one| one.0.host == self.own() && one.0.phase != Phase::Over)
        });
        for (record, revision) in records.values() {
            let seen = Seen {
                frozen: frozen.get(&record.pid).copied(),
                ..self.see(record, deaths).await?
            };
            if let Err(e) = self.act(record, *revision, seen).await {
                tracing::debug!(record.pid, "protected program: {}", e.0);
            }
        }
        Ok(awaits_status
            || !(records.is_empty() && frozen.is_empty() && self.unneeded(&records).is_empty()))
    }

    async fn act(self: &Arc<Self>, record: &Record, revision: u64, mut seen: Seen) -> Result<()> {
        let pid = record.pid;
        let thaw = async |ends| {
            Ok(self
                .here
                .module
                .thaw(pid, ends)
                .await
                .map_err(|e| failure(pid, e))?)
        };
        if seen.runs_here && record.phase != Phase::Over {
            self.guard.ends.watch(record, Fate::of(pid));
        } else if seen.away_on.is_some() {
            self.guard.ends.forget(record);
        }
        // A program that a shutdown kills has not ended by itself.
        if lock(&self.ids.starting).contains(&pid)
            || self.is_shutting_down.load(Relaxed) && record.phase != Phase::Over
        {
            return Ok(());
        }
        // It may have been frozen once more, under the present generation.
        if lock(&self.guard.dying).contains(&pid) {
            lock(&self.guard.dying).retain(|other| *other != pid || runs(pid));
            return thaw(true).await;
        }
        if record.decide(&seen) == Action::Search {
            seen.is_nowhere = Some(self.is_nowhere(pid, &seen).await?);
        }
        match record.decide(&seen) {
            Action::Wait | Action::Search => Ok(()),
            // The time for its restart begins after the self-test.
            Action::Start if self.is_of_other_boot(record) && !self.is_proven() => Ok(()),
            Action::Keep | Action::Start => {
                self.begin_job(record);
                Ok(())
            }
            Action::Kill => {
                self.record(record.uid, "KillOlderCopy", &pid.to_string(), &Ok(()));
                lock(&self.guard.dying).push(pid);
                thaw(true).await
            }
            Action::Thaw(next) => {
                self.set_record(pid, revision, Some(next)).await?;
                thaw(false).await?;
                // It stays frozen until the lease is renewed.
                sleep(SEARCH_AGAIN).await;
                Ok(())
            }
            Action::Write(next) => self.set_record(pid, revision, Some(next)).await,
            Action::Delete => self.set_record(pid, revision, None).await,
        }
    }

    fn is_of_other_boot(&self, record: &Record) -> bool {
        let head = self.store.head(&record.image);
        head.is_some_and(|head| head.boot != self.boot)
    }

    /// The images of programs that are no longer protected, or have gone back since.
    fn unneeded(&self, records: &Records) -> Vec<Arc<Head>> {
        let is_needed = |head: &Head, r: &Record| {
            r.image == head.id
                && r.phase != Phase::Over
                && (head.generation >= r.generation
                    || r.host == self.own()
                    || r.second == Some(self.own()))
        };
        let mut all = self.store.heads();
        all.retain(|head| {
            head.purpose() == Purpose::Protected
                && !records
                    .get(&head.pid)
                    .is_some_and(|one| is_needed(head, &one.0))
        });
        all
    }
}
