// SPDX-License-Identifier: MIT OR Apache-2.0

//! The nodes to which this one can send jobs, and how it gets a slot there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ssi::proto::id::NodeId;
use unum_api::choice::Policy;
use unum_api::failure::Failure;

use super::software::{Software, differences};
use super::{Balancer, lock};
use crate::load::measure;
use crate::migration::harmless::stays;
use crate::migration::plan::listed;
use crate::placement::rule::Node;
use crate::this_node::{ASK_IN, blocking};
use crate::transport::messages::balance::{Ask, Step, Told};
use crate::transport::messages::{Answer, Request};

/// A node whose load is older gets no jobs.
const FRESH: Duration = Duration::from_secs(10);
/// How long a node is not asked after it was full, and after it has not taken part.
const FULL_FOR: Duration = Duration::from_millis(500);
const UNFIT_FOR: Duration = Duration::from_secs(30);
/// The reason of a node that has no room now.
pub(super) const NO_SLOT: &str = "no-slot";

#[derive(Debug, Default)]
pub(super) struct Targets {
    /// The hashes of the software here and there, when they were found to fit.
    fitting: BTreeMap<NodeId, (u64, u64)>,
    shunned_until: BTreeMap<NodeId, Instant>,
}

impl Balancer {
    pub(super) async fn ask(&self, node: NodeId, ask: Ask) -> Result<Told, Failure> {
        let peer = self
            .node
            .peer(node)
            .ok_or_else(|| Failure::NoNode(node.to_string()))?;
        let begun = Instant::now();
        let Answer::Balance(told) = peer
            .ask_once(Request::Balance(Box::new(ask)), ASK_IN)
            .await?
        else {
            return Err(Failure::unreachable(node));
        };
        self.round_trips_s.add(begun.elapsed().as_secs_f64());
        Ok(*told)
    }

    pub(super) fn here(&self, for_start: bool) -> Node {
        let load = measure::now();
        lock(&self.slots).node(self.node.own(), &load, for_start)
    }

    /// The other nodes that may take jobs, in the order of the policy.
    pub(super) fn others(&self, policy: Policy, for_start: bool) -> Vec<Node> {
        let ranked = self.placement.ranked(None, policy).unwrap_or_default();
        let (mut slots, mut targets) = (lock(&self.slots), lock(&self.targets));
        slots.sweep();
        targets
            .shunned_until
            .retain(|_, until| *until > Instant::now());
        let mut all = Vec::from_iter(ranked.iter().filter_map(|one| {
            let (load, age) = self.node.peer(one.node)?.load()?;
            let is_fit =
                age < FRESH && !load.is_failing && !targets.shunned_until.contains_key(&one.node);
            is_fit.then(|| slots.node(one.node, &load, for_start))
        }));
        if policy == Policy::LeastLoaded {
            all.sort_by(|a, b| b.share(1.0).total_cmp(&a.share(1.0)));
        }
        all
    }

    pub(super) async fn own_software(&self) -> Result<Arc<Software>, Failure> {
        let mut known = self.software.lock().await;
        if let Some(known) = known.as_ref().filter(|known| known.is_current()) {
            return Ok(Arc::clone(known));
        }
        let read = self.judge(0, || Ok(Software::read())).await?;
        Ok(Arc::clone(known.insert(Arc::new(read))))
    }

    /// Checks that a node has the software of this one. Returns the hash of its software.
    pub(super) async fn compare(&self, to: NodeId, anew: bool) -> Result<u64, Failure> {
        let own = self.own_software().await?;
        let known = lock(&self.targets).fitting.get(&to).copied();
        if let Some((_, there)) = known.filter(|known| known.0 == own.hash && !anew) {
            return Ok(there);
        }
        let told = self.ask(to, Ask::new(Step::Software, 0, 0)).await?;
        let hashes = (own.hash, told.hash);
        let names = blocking(move || {
            BTreeSet::from_iter(differences(&own.versions, &told.software).cloned())
        });
        if let Some(names) = listed(&names.await?) {
            return Err(stays(format!(
                "{to} differs from {} in {names}",
                self.node.own()
            )));
        }
        let mut targets = lock(&self.targets);
        targets.fitting.insert(to, hashes);
        targets.shunned_until.remove(&to);
        Ok(hashes.1)
    }

    /// Asks a node for a slot. The home of a job has the right software for it.
    pub(super) async fn get_slot(&self, to: NodeId, mut ask: Ask) -> Result<(), Failure> {
        let asked = async {
            if !to.allocates(ask.about.pid) {
                ask.software = self.compare(to, false).await?;
            }
            self.ask(to, ask).await.map(drop)
        };
        asked.await.inspect_err(|f| self.shun(to, f))
    }

    /// Leaves a node alone for a while, after it has refused a job.
    pub(super) fn shun(&self, to: NodeId, f: &Failure) {
        let mut targets = lock(&self.targets);
        let time = match f {
            // That concerns only this user.
            Failure::Refused(_) => return,
            _ if f.declined_as() == Some(NO_SLOT) => FULL_FOR,
            // Its software may have changed.
            _ if targets.fitting.remove(&to).is_some() => FULL_FOR,
            _ => UNFIT_FOR,
        };
        targets.shunned_until.insert(to, Instant::now() + time);
    }
}
