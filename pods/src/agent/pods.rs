// SPDX-License-Identifier: MIT OR Apache-2.0

//! Gives the pods of this node their orders and units.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use unum_api::pods::PROGRAM;

use crate::machine::SOON;
use crate::pod::Place;
use crate::pod::order::{INDEXES, Order};
use crate::pod::run::CREATING;
use crate::state::daemon::Daemon;
use crate::state::records::{Status, decode};
use crate::state::{Replica, World};

/// Between two starts of one unit.
const AGAIN: Duration = Duration::from_secs(10);
/// A leaving pod waits for its connections for its grace period, but at least for this time.
const MIN_WAIT: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Local {
    /// As it is written. None for a pod from before a boot.
    order: Option<Order>,
    started: Option<Instant>,
    leaves_since: Option<Instant>,
}

impl Local {
    fn change(&mut self, name: &str, change: impl FnOnce(&mut Order)) -> Result<()> {
        let mut order = self.order.clone().unwrap_or_default();
        change(&mut order);
        if self.order.as_ref() != Some(&order) {
            order.write(Place(name))?;
            self.order = Some(order);
        }
        Ok(())
    }

    fn grace(&self) -> Duration {
        self.order
            .as_ref()
            .map(|order| order.revision.template.grace())
            .unwrap_or_default()
    }

    fn may_end(&mut self, world: &World, replica: &Replica) -> bool {
        let is_released = world
            .reports
            .values()
            .all(|said| said.released.contains(&replica.pod.id));
        replica.pod.is_leaving
            && (is_released
                || self.order.is_none()
                || self.leaves_since.get_or_insert_with(Instant::now).elapsed()
                    > self.grace().max(MIN_WAIT))
    }

    fn must_end(&self) -> bool {
        self.order.as_ref().is_none_or(|order| order.must_end)
    }
}

#[derive(Default)]
pub struct Pods {
    all: BTreeMap<String, Local>,
    last_index: u8,
}

impl Pods {
    pub fn found() -> Self {
        let local = |name: String| {
            (
                name.clone(),
                Local {
                    order: Order::read(Place(&name)).ok(),
                    ..Local::default()
                },
            )
        };
        Self {
            all: Place::all().map(local).collect(),
            last_index: fastrand::u8(INDEXES),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    fn index_for(&mut self, name: &str) -> Result<u8> {
        let index = |local: &Local| Some(local.order.as_ref()?.index);
        if let Some(has) = self.all.get(name).and_then(index) {
            return Ok(has);
        }
        let free = INDEXES.filter(|one| self.all.values().all(|local| index(local) != Some(*one)));
        self.last_index = free
            .min_by_key(|one| *one <= self.last_index)
            .context("too many pods are still ending")?;
        Ok(self.last_index)
    }

    pub fn follow(&mut self, world: &World, is_new: bool) -> Result<()> {
        let own = BTreeMap::from_iter(
            world
                .replicas()
                .filter(|one| one.pod.node == Some(world.own))
                .map(|one| (one.name.clone(), one)),
        );
        for (name, local) in &mut self.all {
            if own
                .get(name)
                .is_none_or(|replica| local.may_end(world, replica))
            {
                local.change(name, |order| order.must_end = true)?;
            }
        }
        self.all.retain(|name, local| {
            let place = Place(name);
            let has_gone = local.must_end() && !place.unit().runs() && !place.lib().exists();
            !(has_gone && (fs::remove_dir_all(place.run()).is_ok() || !place.run().exists()))
        });
        for (name, replica) in own.iter().filter(|one| is_new && !one.1.pod.is_leaving) {
            let Some(revision) = replica.revision else {
                continue;
            };
            let index = self.index_for(name)?;
            self.all
                .entry(name.clone())
                .or_default()
                .change(name, |order| {
                    order.index = index;
                    order.update(world, replica, revision);
                })?;
        }
        Ok(())
    }

    pub fn statuses(&self) -> BTreeMap<String, Status> {
        let status = |name: &str, local: &Local| {
            let said = fs::read(Place(name).status())
                .ok()
                .and_then(|bytes| decode(&bytes).ok());
            let ports = local
                .order
                .as_ref()
                .map(|order| order.ports.clone())
                .unwrap_or_default();
            Status {
                ports,
                ..said.unwrap_or_else(|| Status {
                    phase: CREATING.into(),
                    ..Status::default()
                })
            }
        };
        self.all
            .iter()
            .map(|(name, local)| (name.clone(), status(name, local)))
            .collect()
    }

    /// Only one, so that an address never waits for a hundred. The unit of a pod that must end only removes it.
    pub fn start_one(&mut self, daemon: &Daemon) -> Result<()> {
        let due = self.all.iter_mut().filter(|(name, local)| {
            local.started.is_none_or(|time| time.elapsed() > AGAIN) && !Place(name).unit().runs()
        });
        let Some((name, local)) = due.min_by_key(|one| one.1.started) else {
            return Ok(());
        };
        local.started = Some(Instant::now());
        let (time, cleanup) = (
            format!("TimeoutStopSec={}", local.grace().as_secs() + SOON),
            format!("ExecStopPost={PROGRAM} remove-pod {name}"),
        );
        // podman would run the HEALTHCHECK of an image, which Kubernetes ignores.
        let no_timers = "Environment=DISABLE_HC_SYSTEMD=true";
        Place(name).unit().start(
            &[&time, &cleanup, no_timers, "OOMPolicy=continue"],
            &[
                PROGRAM,
                "--socket",
                &daemon.socket.to_string_lossy(),
                "run-pod",
                name,
            ],
        )
    }
}
