// SPDX-License-Identifier: MIT OR Apache-2.0

//! Chooses the node for a pod.

use std::collections::BTreeMap;

use unum_api::pods::PodNode;

use super::neighbours::Neighbours;
use crate::manifest::names;
use crate::manifest::quantity::Amount;
use crate::state::records::{Pod, Revision};
use crate::state::{Replica, SILENT, World};

/// On one node.
pub const MAX_PODS: u16 = 100;

#[derive(Clone, Copy, Default)]
struct Taken {
    amount: Amount,
    pods: u16,
}

/// What the pods of each node have requested.
pub struct Room<'a> {
    world: &'a World,
    taken: BTreeMap<u32, Taken>,
    /// The same by the plans as they are.
    planned: BTreeMap<u32, Taken>,
    /// The staying pods of each revision on each node.
    alike: BTreeMap<(String, u32), usize>,
    /// The ID of the Deployment for which a node is chosen.
    deployment: String,
    /// The node that has each claim with `ReadWriteOnce`.
    pub claims: BTreeMap<String, u32>,
    neighbours: Neighbours<'a>,
}

impl<'a> Room<'a> {
    /// With these pods in place of those in the plan of that Deployment.
    pub fn with<'b>(
        world: &'a World,
        deployment: &str,
        pods: impl IntoIterator<Item = &'b Pod>,
    ) -> Self {
        let mut room = Self {
            world,
            taken: BTreeMap::new(),
            planned: BTreeMap::new(),
            alike: BTreeMap::new(),
            deployment: deployment.into(),
            claims: BTreeMap::new(),
            neighbours: Neighbours {
                nodes: world
                    .nodes
                    .keys()
                    .map(|node| (*node, world.labels_of(*node)))
                    .collect(),
                pods: Vec::new(),
            },
        };
        world.replicas().for_each(|one| room.take(&one));
        room.planned = std::mem::take(&mut room.taken);
        room.alike.clear();
        room.claims.clear();
        room.neighbours.pods.clear();
        world
            .replicas()
            .filter(|other| other.deployment != deployment)
            .for_each(|other| room.take(&other));
        pods.into_iter()
            .for_each(|pod| room.take(&world.replica(deployment, pod)));
        room
    }

    pub fn take(&mut self, replica: &Replica) {
        let Some(node) = replica.pod.node else { return };
        let taken = self.taken.entry(node).or_default();
        taken.amount = taken.amount
            + replica
                .template()
                .map(|template| Amount::of_pod(&template.spec))
                .unwrap_or_default();
        taken.pods += 1;
        self.claims
            .extend(replica.pod.claims.iter().map(|id| (id.clone(), node)));
        let mut revisions = self.world.history(replica.deployment).iter();
        let own = revisions.find(|one| {
            one.hash == replica.pod.hash && replica.namespace() == names::split(&self.deployment).1
        });
        self.neighbours
            .pods
            .extend(own.map(|one| (&one.template, node, replica.pod.is_leaving)));
        *self
            .alike
            .entry((replica.pod.hash.clone(), node))
            .or_default() += usize::from(!replica.pod.is_leaving);
    }

    /// The lower the better, or why it cannot run there.
    fn rate(&self, node: &PodNode, revision: &Revision) -> Result<(usize, u64, u16), String> {
        let (world, spec) = (self.world, &revision.template.spec);
        let selector = spec.node_selector.clone().unwrap_or_default();
        let (taken, wanted) = (
            self.taken.get(&node.node).copied().unwrap_or_default(),
            Amount::of_pod(spec),
        );
        let (all, millicpus) = (taken.amount + wanted, u64::from(node.cpus) * 1000);
        let less = "lower resources.requests, or use `ssictl scale`";
        let obstacle = if !names::matches(&selector, &self.neighbours.nodes[&node.node]) {
            format!(
                "does not match the nodeSelector: run `ssictl node label NODE {}`",
                names::joined(&selector, " ")
            )
        } else if node.since.is_none() {
            "is dead".into()
        } else if node.cordoned || world.draining.contains(&node.node) {
            "is cordoned: run `ssictl node uncordon NODE`".into()
        } else if let Some(lack) = world
            .reports
            .get(&node.node)
            .map_or(Some(SILENT), |report| report.lack.as_deref())
        {
            lack.into()
        } else if let Some(why) = self.neighbours.obstacle(&revision.template, node.node) {
            why
        } else if millicpus == 0 || node.memory_bytes == 0 {
            "has not reported its load".into()
        } else if taken.pods >= MAX_PODS {
            format!("has {MAX_PODS} pods")
        } else if all.millicpus > millicpus {
            format!("has insufficient cpu for {}m: {less}", wanted.millicpus)
        } else if all.bytes > node.memory_bytes {
            format!(
                "has insufficient memory for {}Mi: {less}",
                wanted.bytes >> 20
            )
        } else if wanted.disk_bytes > 0 && all.disk_bytes > world.reports[&node.node].disk_bytes {
            format!(
                "has insufficient ephemeral-storage for {}Mi: {less}",
                wanted.disk_bytes >> 20
            )
        } else if wanted.bytes > node.available_bytes + self.freed(node.node, taken) {
            format!(
                "has less than {}Mi of free memory: see `ssictl top`",
                wanted.bytes >> 20
            )
        } else {
            let cpu = 10 * all.millicpus.max(node.demand.into()) / millicpus;
            let memory = 10
                * all
                    .bytes
                    .max(node.memory_bytes.saturating_sub(node.available_bytes))
                / node.memory_bytes;
            return Ok((
                self.alike
                    .get(&(revision.hash.clone(), node.node))
                    .copied()
                    .unwrap_or(0),
                // In tenths. Each pod adds to that, because a new one without requests shows in neither.
                cpu.max(memory).min(10) + 2 * u64::from(taken.pods),
                taken.pods,
            ));
        };
        Err(obstacle)
    }

    /// The requests of the pods that run on a node, and are thought away here.
    fn freed(&self, node: u32, taken: Taken) -> u64 {
        self.planned.get(&node).map_or(0, |planned| {
            planned.amount.bytes.saturating_sub(taken.amount.bytes)
        })
    }

    /// Spreads the replicas first, because a node may die. Among equals, it takes the one with the least requests and load.
    pub fn choose(&self, revision: &Revision) -> Result<u32, String> {
        let (mut fitting, mut obstacles) = (Vec::new(), BTreeMap::<_, Vec<&str>>::new());
        let claims = self.world.claims_of(&self.deployment, &revision.template);
        if let Some((id, _)) = claims.iter().find(|one| one.1.is_none()) {
            return Err(format!(
                "persistentvolumeclaim/{} not found: create it with `ssictl apply -f`",
                names::split(id).0
            ));
        }
        for node in self.world.nodes.values() {
            let is_barred = claims
                .iter()
                .any(|(id, _)| self.claims.get(id).is_some_and(|user| *user != node.node));
            let rate = self.rate(node, revision).and_then(|rate| match is_barred {
                true => Err("cannot have a claim with ReadWriteOnce that another node has".into()),
                false => Ok(rate),
            });
            match rate {
                Ok(rate) => fitting.push((rate, node.node)),
                Err(why) => obstacles.entry(why).or_default().push(&node.name),
            }
        }
        let all = Vec::from_iter(
            obstacles
                .iter()
                .map(|(why, nodes)| format!("{} {why}", nodes.join(", "))),
        );
        fitting.into_iter().min().map(|best| best.1).ok_or_else(|| {
            format!(
                "0/{} nodes are available: {:.1000}",
                self.world.nodes.len(),
                all.join("; ")
            )
        })
    }
}
