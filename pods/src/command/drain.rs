// SPDX-License-Identifier: MIT OR Apache-2.0

//! The part of a drain that replaces the pods of this node, and hands its addresses on.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use unum_api::pods::Evicted;

use super::{out, progress};
use crate::control;
use crate::machine::haproxy::{self, FRONTEND};
use crate::state::World;
use crate::state::daemon::Daemon;

/// So long the connections through this node get to finish.
const FINISH_IN: Duration = Duration::from_secs(30);

/// The pods and addresses of this node, each with why it is still here.
fn here(world: &World) -> BTreeMap<String, String> {
    let pods = world
        .replicas()
        .filter(|one| one.pod.node == Some(world.own))
        .map(|one| {
            let why = world.plans[one.deployment]
                .why
                .clone()
                .or_else(|| progress::why_deployment_waits(world, one.deployment).pop());
            (
                format!("pod/{}", one.name),
                why.unwrap_or_else(|| "see `ssictl get pods -o wide`".into()),
            )
        });
    let held = world
        .routes
        .iter()
        .filter(|one| one.1.holder == Some(world.own));
    pods.chain(held.map(|(name, _)| {
        (
            format!("the address of service/{name}"),
            "no other node can hold it".into(),
        )
    }))
    .collect()
}

/// Whether the new holders have announced the addresses that this node had.
fn is_handed_over(world: &World) -> bool {
    let mut given = world
        .routes
        .values()
        .filter(|route| route.former == Some(world.own))
        .filter_map(|route| route.address.zip(route.holder));
    given.all(|(address, holder)| {
        world
            .reports
            .get(&holder)
            .is_some_and(|said| said.holds.contains(&address))
    })
}

fn let_connections_finish(world: &World, until: Instant) {
    let has_clients = |name: &String| {
        haproxy::rows(name)
            .into_iter()
            .flatten()
            .any(|row| row.server == FRONTEND && row.open > 0)
    };
    while Instant::now() < until && world.routes.keys().any(has_clients) {
        sleep(Duration::from_millis(500));
    }
}

/// Returns what stays.
fn evict(daemon: &Daemon, until: Instant) -> Result<BTreeMap<String, String>> {
    daemon.write(
        &format!("draining/{}", daemon.read()?.own),
        None,
        Some(Vec::new()),
        None,
    )?;
    let mut watch = daemon.watch()?;
    loop {
        let world = watch.wait()?;
        let (now, staying) = (here(world), here(&control::after_drain(world.clone())));
        if now.len() <= staying.len() && is_handed_over(world) {
            let_connections_finish(world, until.min(Instant::now() + FINISH_IN));
            return Ok(now
                .into_iter()
                .map(|(what, why)| (what.clone(), staying.get(&what).cloned().unwrap_or(why)))
                .collect());
        }
        ensure!(
            world.draining.contains(&world.own),
            "{} was uncordoned meanwhile",
            world.name_of(world.own)
        );
        let late = now.iter().find(|one| !staying.contains_key(one.0));
        ensure!(
            Instant::now() < until,
            late.map_or(
                "no other node has taken the addresses yet".into(),
                |(what, why)| format!("{what} is not replaced yet: {why}")
            )
        );
    }
}

pub fn drain(daemon: &Daemon, is_dry: bool, seconds: u64) -> Result<()> {
    let staying = match is_dry {
        true => daemon
            .read()
            .map(|world| here(&control::after_drain(world))),
        false => evict(daemon, Instant::now() + Duration::from_secs(seconds)),
    };
    let warnings = staying
        .iter()
        .flatten()
        .map(|(what, why)| format!("{what} stays, and a reboot interrupts it: {why}"))
        .collect();
    out::bytes(&serde_json::to_vec(&Evicted {
        warnings,
        error: staying.err().map(|e| format!("{e:#}")),
    })?)
}
