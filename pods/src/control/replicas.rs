// SPDX-License-Identifier: MIT OR Apache-2.0

//! Takes the pods of one Deployment a step towards what it says.

use std::cmp::Reverse;

use super::placement::Room;
use crate::manifest::deployment::Strategy;
use crate::state::World;
use crate::state::records::{ID_CHARS, Plan, Pod, Revision};

/// For so long a pod waits for agents that are starting, or the first one would get all pods.
const AGENTS_IN_MS: u64 = 15_000;
/// The time of a forecast, which waits for nobody.
pub const NEVER: u64 = u64::MAX;
/// With the leaving ones. A plan must fit into a value.
const MAX_PLANNED: usize = 500;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    New,
    /// Of an earlier revision.
    Old,
    /// On a node that is drained.
    Displaced,
    Leaving,
}

struct Step<'a> {
    world: &'a World,
    name: &'a str,
    revision: &'a Revision,
    replicas: usize,
    now_ms: u64,
    plan: Plan,
}

impl Step<'_> {
    fn role(&self, pod: &Pod) -> Role {
        if pod.is_leaving {
            Role::Leaving
        } else if pod
            .node
            .is_some_and(|node| self.world.draining.contains(&node))
        {
            Role::Displaced
        } else if pod.hash == self.revision.hash {
            Role::New
        } else {
            Role::Old
        }
    }

    /// Their places in the plan.
    fn all(&self, role: Role) -> Vec<usize> {
        (0..self.plan.pods.len())
            .filter(|at| self.role(&self.plan.pods[*at]) == role)
            .collect()
    }

    fn is_available(&self, at: usize) -> bool {
        self.world
            .replica(self.name, &self.plan.pods[at])
            .is_available()
    }

    fn available(&self, role: Role) -> usize {
        self.all(role)
            .into_iter()
            .filter(|at| self.is_available(*at))
            .count()
    }

    /// Those go first that serve nobody, and then the youngest of the fullest nodes.
    fn trim(&mut self, role: Role, keep: usize) {
        let (pods, all) = (&self.plan.pods, self.all(role));
        let mut ranked = all.clone();
        ranked.sort_by_cached_key(|at| {
            let older = all
                .iter()
                .filter(|other| *other < at && pods[**other].node == pods[*at].node)
                .count();
            (
                Reverse(self.is_available(*at)),
                pods[*at].node.is_none(),
                older,
            )
        });
        ranked
            .into_iter()
            .skip(keep)
            .for_each(|at| self.plan.pods[at].is_leaving = true);
        self.plan
            .pods
            .retain(|pod| pod.node.is_some() || !pod.is_leaving);
    }

    fn add(&mut self, hash: &str, count: usize) {
        let goal = MAX_PLANNED.min(self.plan.pods.len() + count);
        while self.plan.pods.len() < goal {
            let id =
                String::from_iter((0..ID_CHARS).filter_map(|_| {
                    fastrand::choice(*b"bcdfghjklmnpqrstvwxz2456789").map(char::from)
                }));
            if self.plan.pods.iter().all(|pod| pod.id != id) {
                self.plan.pods.push(Pod {
                    id,
                    hash: hash.into(),
                    created_ms: self.now_ms,
                    ..Pod::default()
                });
            }
        }
    }

    /// Whether a new pod has room beside those of these roles.
    fn fits_beside(&self, roles: &[Role]) -> Result<u32, String> {
        let mut room = Room::with(
            self.world,
            self.name,
            self.plan
                .pods
                .iter()
                .filter(|pod| roles.contains(&self.role(pod))),
        );
        // The other pods with its claims will leave a drained node too, if they can.
        let own = self
            .world
            .exclusive_claims(self.name, &self.revision.template);
        room.claims.retain(|claim, node| {
            !self.world.draining.contains(node) || own.contains(claim) && self.is_held_back(claim)
        });
        room.choose(self.revision)
    }

    /// Whether another Deployment has a pod with this claim that fits on no other node.
    fn is_held_back(&self, claim: &String) -> bool {
        let others = self
            .world
            .replicas()
            .filter(|one| one.deployment != self.name && !one.pod.is_leaving);
        others
            .filter(|one| one.pod.claims.contains(claim))
            .any(|one| {
                let mut room = Room::with(self.world, one.deployment, []);
                room.claims.clear();
                one.revision
                    .is_some_and(|revision| room.choose(revision).is_err())
            })
    }

    /// Never runs two revisions at once, or more pods than replicas.
    fn recreate(&mut self) {
        self.trim(Role::Old, 0);
        self.trim(Role::Displaced, self.replicas - self.all(Role::New).len());
        for at in self.all(Role::Displaced) {
            // One at a time, since each takes room.
            let is_its_turn =
                self.all(Role::Leaving).is_empty() && self.plan.pods.len() == self.replicas;
            self.plan.why = self.fits_beside(&[Role::New]).err();
            let pod = &mut self.plan.pods[at];
            pod.is_leaving =
                pod.hash != self.revision.hash || is_its_turn && self.plan.why.is_none();
        }
        if self
            .plan
            .pods
            .iter()
            .all(|pod| pod.hash == self.revision.hash)
        {
            self.add(
                &self.revision.hash,
                self.replicas.saturating_sub(self.plan.pods.len()),
            );
        }
    }

    /// An old pod leaves when a new one is available. `unavailable` is used only where that cannot be.
    fn roll(&mut self, surge: usize, unavailable: usize) {
        let (done, least) = (
            self.available(Role::New),
            self.replicas.saturating_sub(unavailable),
        );
        let is_cramped = self
            .all(Role::New)
            .iter()
            .any(|at| self.plan.pods[*at].node.is_none())
            && self.fits_beside(&[Role::New, Role::Old]).is_err()
            && self.fits_beside(&[Role::New]).is_ok();
        self.trim(
            Role::Old,
            if is_cramped || surge == 0 {
                least
            } else {
                self.replicas
            }
            .saturating_sub(done),
        );
        if is_cramped {
            self.trim(Role::Old, self.available(Role::Old));
            self.plan.why = (unavailable == 0)
                .then(|| "the old pods take the room: set maxUnavailable to 1".into());
        }
        // An update may be stuck for days, and nodes are drained or die meanwhile.
        let mut floor = self.replicas;
        if let Some((hash, had)) = self.plan.stable.clone()
            && hash != self.revision.hash
            && self
                .world
                .history(self.name)
                .iter()
                .any(|old| old.hash == hash)
        {
            floor = least.min(had);
            if !is_cramped {
                self.add(
                    &hash,
                    floor.saturating_sub(done + self.all(Role::Old).len()),
                );
            }
        }
        self.trim(
            Role::Displaced,
            floor.saturating_sub(done + self.available(Role::Old)),
        );
        // One that serves nobody need not wait for a successor that has a node.
        if self.all(Role::New).len() == self.replicas
            && self.plan.pods.iter().all(|pod| pod.node.is_some())
        {
            self.trim(Role::Displaced, self.available(Role::Displaced));
        }
        let goal = self
            .replicas
            .min((self.replicas + surge).saturating_sub(self.all(Role::Old).len()));
        self.add(
            &self.revision.hash,
            goal.saturating_sub(self.all(Role::New).len()),
        );
    }

    fn place(&mut self) {
        let (world, pods) = (self.world, &self.plan.pods);
        let is_young = |pod: &Pod| self.now_ms.abs_diff(pod.created_ms) < AGENTS_IN_MS;
        let is_early = self.now_ms != NEVER
            && world.reports.len() < world.living().len()
            && pods.iter().filter(|pod| pod.node.is_none()).all(is_young);
        if is_early || pods.iter().all(|pod| pod.node.is_some()) {
            return;
        }
        let mut room = Room::with(world, self.name, pods);
        for pod in self.plan.pods.iter_mut().filter(|pod| pod.node.is_none()) {
            let Some(revision) = world.replica(self.name, pod).revision else {
                continue;
            };
            match room.choose(revision) {
                Ok(node) => {
                    (pod.node, pod.claims) = (
                        Some(node),
                        world.exclusive_claims(self.name, &revision.template),
                    )
                }
                Err(why) => drop(self.plan.why.get_or_insert(why)),
            }
            room.take(&world.replica(self.name, pod));
        }
    }
}

pub fn next(world: &World, name: &str, now_ms: u64) -> Plan {
    let mut plan = Plan {
        why: None,
        ..world.plans.get(name).cloned().unwrap_or_default()
    };
    plan.pods.retain_mut(|pod| {
        pod.is_leaving |= world.replica(name, pod).revision.is_none();
        let Some(node) = pod.node else {
            return !pod.is_leaving;
        };
        // Its agent has seen that it leaves, so it will not start it any more.
        let has_ended = world.reports.get(&node).is_some_and(|said| {
            said.released.contains(&pod.id) && !said.pods.contains_key(&pod.name(name))
        });
        // A node that is only cut off still runs it, and two databases would write to the same files.
        let may_write = !pod.claims.is_empty() && world.nodes.contains_key(&node);
        (world.lives(node) || may_write) && !(pod.is_leaving && has_ended)
    });
    let Some((deployment, revision)) = world.deployments.get(name).zip(world.history(name).last())
    else {
        return plan;
    };
    let mut step = Step {
        world,
        name,
        revision,
        replicas: deployment.replicas,
        now_ms,
        plan,
    };
    step.trim(Role::New, step.replicas);
    if step
        .plan
        .pods
        .iter()
        .all(|pod| pod.is_leaving || pod.hash == revision.hash)
        && step.available(Role::New) > 0
    {
        step.plan.stable = Some((revision.hash.clone(), step.replicas));
    }
    step.plan.stable.take_if(|_| deployment.replicas == 0);
    let has_claim = !world.exclusive_claims(name, &revision.template).is_empty()
        || step.plan.pods.iter().any(|pod| !pod.claims.is_empty());
    match deployment.strategy {
        Strategy::Rolling { surge, unavailable } if !has_claim => step.roll(surge, unavailable),
        _ => step.recreate(),
    }
    step.place();
    step.plan
}
