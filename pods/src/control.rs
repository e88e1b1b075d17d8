// SPDX-License-Identifier: MIT OR Apache-2.0

//! Decides which pods run where, and who holds each address. Every write names the revision that it replaces, so two controllers
//! at once do no harm.

mod neighbours;
mod placement;
mod replicas;
pub mod routes;
#[cfg(test)]
pub mod tests;

use std::collections::BTreeSet;

use anyhow::Result;

use self::placement::MAX_PODS;
use crate::manifest::ingress;
use crate::state::daemon::Daemon;
use crate::state::records::{Status, encode, encode_as};
use crate::state::{ROUTES, World};

fn names(world: &World) -> BTreeSet<String> {
    world
        .deployments
        .keys()
        .chain(world.plans.keys())
        .cloned()
        .collect()
}

/// Returns whether the plan has changed.
fn replan(world: &mut World, name: &str, now_ms: u64) -> bool {
    let plan = replicas::next(world, name, now_ms);
    match plan.pods.is_empty() && !world.deployments.contains_key(name) {
        true => world.plans.remove(name).is_some(),
        false => world.plans.insert(name.into(), plan.clone()) != Some(plan),
    }
}

pub fn is_controller(world: &World) -> bool {
    world.has_quorum
        && world
            .reports
            .keys()
            .min_by_key(|node| world.draining.contains(node))
            == Some(&world.own)
}

pub fn write_routes(daemon: &Daemon, world: &World) -> Result<()> {
    let routes = routes::next(world);
    if routes != world.routes {
        // A node that knows no Ingresses would drop their route.
        let format = 1 + u64::from(routes.contains_key(ingress::SHARED));
        daemon.write(
            ROUTES,
            Some(world.revision_of(ROUTES)),
            (!routes.is_empty()).then(|| encode_as(format, &routes)),
            None,
        )?;
    }
    Ok(())
}

pub fn step(daemon: &Daemon, mut world: World, now_ms: u64) -> Result<()> {
    write_routes(daemon, &world)?;
    for name in names(&world) {
        if replan(&mut world, &name, now_ms) {
            let key = format!("plan/{name}");
            daemon.write(
                &key,
                Some(world.revision_of(&key)),
                world.plans.get(&name).map(encode),
                None,
            )?;
        }
    }
    Ok(())
}

/// Lets all placed pods be available, and all leaving ones have ended.
fn suppose_success(world: &mut World) {
    let available = Status {
        is_ready: true,
        is_available: true,
        ..Status::default()
    };
    for (name, plan) in &mut world.plans {
        plan.pods.retain(|pod| !pod.is_leaving);
        for pod in &plan.pods {
            if let Some(report) = pod.node.and_then(|node| world.reports.get_mut(&node)) {
                report.pods.insert(pod.name(name), available.clone());
            }
        }
    }
}

/// How a drain of this node ends, if all new pods start.
pub fn after_drain(mut world: World) -> World {
    world.draining.insert(world.own);
    world.routes = routes::next(&world);
    for round in 0..4 * MAX_PODS {
        let changed = names(&world)
            .iter()
            .filter(|name| replan(&mut world, name, replicas::NEVER))
            .count();
        suppose_success(&mut world);
        if changed == 0 && round > 0 {
            break;
        }
    }
    world
}
