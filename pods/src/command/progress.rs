// SPDX-License-Identifier: MIT OR Apache-2.0

//! How far a Deployment or a Service has come, and why it waits.

use std::collections::BTreeMap;

use crate::manifest::ingress::SHARED;
use crate::manifest::service::Type;
use crate::manifest::{Kind, names};
use crate::pod::claims;
use crate::pod::run::CREATING;
use crate::state::daemon::Daemon;
use crate::state::{Replica, SILENT, World};

/// Without leaving pods.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    pub desired: usize,
    pub total: usize,
    pub updated: usize,
    pub ready: usize,
    pub available: usize,
}

impl Counts {
    pub fn of(world: &World, name: &str) -> Self {
        let mut all = Self {
            desired: world.deployments.get(name).map_or(0, |one| one.replicas),
            ..Self::default()
        };
        for one in world.replicas_of(name).filter(|one| !one.pod.is_leaving) {
            all.total += 1;
            all.updated += usize::from(
                world
                    .history(name)
                    .last()
                    .is_some_and(|last| last.hash == one.pod.hash),
            );
            all.ready += usize::from(one.is_ready());
            all.available += usize::from(one.is_available());
        }
        all
    }
}

pub fn phase<'a>(replica: &Replica<'a>) -> &'a str {
    match (replica.pod.node, replica.status) {
        _ if replica.pod.is_leaving => "Terminating",
        (None, _) => "Pending",
        (_, status) => status.map_or(CREATING, |status| &status.phase),
    }
}

/// Each reason once, with one of its pods.
pub fn why_pods_wait<'a>(world: &World, pods: impl Iterator<Item = Replica<'a>>) -> Vec<String> {
    let all = BTreeMap::from_iter(
        pods.filter(|one| !one.pod.is_leaving && !one.is_ready())
            .filter_map(|one| Some((world.why(&one)?, one.name))),
    );
    all.iter()
        .map(|(why, pod)| format!("pod/{pod}: {why}"))
        .collect()
}

pub fn why_deployment_waits(world: &World, name: &str) -> Vec<String> {
    match world.reports.is_empty() {
        true => vec![format!("{} {SILENT}", world.name_of(world.own))],
        false => why_pods_wait(world, world.replicas_of(name)),
    }
}

pub fn why_no_address(world: &World, name: &str) -> Option<String> {
    let service = world
        .services
        .get(name)
        .filter(|one| one.kind == Type::LoadBalancer)?;
    let wanted = service
        .address
        .map_or("ADDRESS".into(), |address| address.to_string());
    world
        .routes
        .get(name)?
        .address
        .is_none()
        .then(|| format!("waits for a free address: run `ssictl pool add {wanted}`"))
}

pub fn why_service_waits(world: &World, name: &str) -> Vec<String> {
    let Some((service, route)) = world.services.get(name).zip(world.routes.get(name)) else {
        return Vec::new();
    };
    let (mut all, pods) = (Vec::from_iter(why_no_address(world, name)), || {
        world.replicas().filter(|one| one.is_in(service))
    });
    all.extend(
        route
            .address
            .filter(|_| route.holder.is_none())
            .map(|address| format!("no node with a running proxy is in the network of {address}, and has arp_ignore = 0")),
    );
    if pods().next().is_none() {
        all.push(format!(
            "no pod has the labels {}: see `ssictl get pods --show-labels`",
            names::joined(&service.selector, ",")
        ));
    }
    for port in service.ports.iter().filter(|port| {
        pods()
            .filter_map(|one| one.template())
            .any(|template| template.port(&port.target).is_none())
    }) {
        all.push(format!(
            "a pod has no port with the name {}",
            serde_json::json!(port.target)
        ));
    }
    all.extend(why_pods_wait(world, pods()));
    all.extend(
        world
            .living()
            .into_iter()
            .filter_map(|node| why_node_fails(world, node)),
    );
    all
}

pub fn why_ingress_waits(world: &World, id: &str) -> Vec<String> {
    let (mut all, rules) = (
        Vec::from_iter(why_no_address(world, SHARED)),
        world.ingress_rules(),
    );
    for (at, rule) in rules.iter().enumerate().filter(|one| one.1.ingress == id) {
        let (place, service) = (
            format!("{}{}", rule.host, rule.path),
            names::split(&rule.service).0,
        );
        if let Some(first) = rules[..at].iter().find(|other| other.rank() == rule.rank()) {
            let (name, namespace) = names::split(&first.ingress);
            all.push(format!("gets no requests for {place}: ingress/{name} of the namespace {namespace} has the same rule"));
        } else if world.target(rule).is_none() {
            all.push(format!(
                "answers {place} with 503: there is no service/{service} with the port {}",
                serde_json::json!(rule.port)
            ));
        }
    }
    all
}

pub fn why_node_fails(world: &World, node: u32) -> Option<String> {
    let why = world
        .reports
        .get(&node)
        .map_or(world.has_work().then_some(SILENT), |said| {
            said.lack.as_deref().or(said.trouble.as_deref())
        })?;
    Some(format!("{}: {why}", world.name_of(node)))
}

/// Where the files of a claim are. None without a volume.
pub fn claim_directory(daemon: &Daemon, world: &World, id: &str) -> Option<String> {
    let directory = world.object(Kind::PersistentVolumeClaim, id)?.directory(id);
    Some(
        claims::top(&daemon.claims_volume().ok()??)
            .join(directory)
            .display()
            .to_string(),
    )
}
