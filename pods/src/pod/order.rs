// SPDX-License-Identifier: MIT OR Apache-2.0

//! All that the process of a pod is told. An upgrade leaves that process running, so fields may only be added.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use super::Place;
use crate::machine::{make_dir, replace};
use crate::manifest::data::{self, Data};
use crate::manifest::names;
use crate::manifest::service::MAX_PORTS;
use crate::manifest::template::Reference;
use crate::state::records::{Revision, decode, encode};
use crate::state::{Replica, World};

/// There are more than pods, so that one is not used again at once.
pub const INDEXES: RangeInclusive<u8> = 2..=140;
/// Above those that the kernel chooses.
const FIRST_PORT: u16 = 61000;

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Order {
    /// Its address and ports on this node come from this.
    pub index: u8,
    pub revision: Revision,
    pub min_ready: Duration,
    pub node_name: String,
    pub node_address: String,
    /// The ConfigMaps and Secrets that it names, by their keys.
    pub data: BTreeMap<String, Data>,
    /// The address and the first port of each in its namespace, by their names.
    pub services: BTreeMap<String, (Ipv4Addr, u16)>,
    /// The addresses of the other Services, by their IDs. They get no variables. A headless one is here while a pod of it is ready.
    #[serde(default)]
    pub others: BTreeMap<String, Ipv4Addr>,
    /// None for the default one.
    pub namespace: Option<String>,
    /// The directory of each claim that it names.
    #[serde(default)]
    pub claims: BTreeMap<String, String>,
    /// As in its status.
    pub ports: BTreeMap<u16, u16>,
    pub must_end: bool,
}

impl Order {
    pub fn read(place: Place) -> Result<Self> {
        decode(&fs::read(place.run().join("order"))?)
    }

    pub fn write(&self, place: Place) -> Result<()> {
        replace(&make_dir(place.run())?.join("order"), &encode(self)).map(drop)
    }

    pub fn update(&mut self, world: &World, replica: &Replica, revision: &Revision) {
        let (template, node) = (
            &revision.template,
            world.nodes.get(&world.own).cloned().unwrap_or_default(),
        );
        (self.revision, self.node_name, self.node_address) =
            (revision.clone(), node.name, node.address);
        self.min_ready = world
            .deployments
            .get(replica.deployment)
            .map(|one| one.min_ready)
            .unwrap_or_default();
        let namespace = replica.namespace();
        self.namespace = (namespace != names::DEFAULT).then(|| namespace.into());
        let found = |to: Reference| {
            Some((
                to.kind.key(to.name),
                data::of(
                    to.kind,
                    &world
                        .object(to.kind, &names::id(to.name, namespace))?
                        .manifest,
                )
                .ok()?,
            ))
        };
        self.data = template
            .references()
            .into_iter()
            .filter_map(found)
            .collect();
        let claims = world.claims_of(replica.deployment, template).into_iter();
        self.claims = claims
            .filter_map(|(id, claim)| Some((names::split(&id).0.into(), claim?.directory(&id))))
            .collect();
        (self.services, self.others) = Default::default();
        for (id, service) in world.services.iter().filter(|one| one.1.rules.is_empty()) {
            let Some((route, first)) = world.routes.get(id).zip(service.ports.first()) else {
                continue;
            };
            if service.namespace == namespace && !service.is_headless {
                self.services.insert(
                    names::split(id).0.into(),
                    (route.cluster_ip(), first.number),
                );
            } else if !service.is_headless
                || world
                    .replicas()
                    .any(|one| one.is_ready() && one.is_in(service))
            {
                self.others.insert(id.clone(), route.cluster_ip());
            }
        }
        let used = world
            .services
            .values()
            .filter(|service| replica.is_in(service))
            .flat_map(|service| &service.ports);
        let used = BTreeSet::from_iter(used.filter_map(|port| template.port(&port.target)));
        let first = FIRST_PORT + u16::from(self.index) * MAX_PORTS;
        self.ports.retain(|port, _| used.contains(port));
        for port in used {
            if let Some(free) =
                (first..first + MAX_PORTS).find(|one| self.ports.values().all(|taken| taken != one))
            {
                self.ports.entry(port).or_insert(free);
            }
        }
    }

    pub fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or(names::DEFAULT)
    }

    pub fn data(&self, of: &Reference) -> Result<&Data> {
        static NONE: Data = Data::new();
        let found = self.data.get(&of.kind.key(of.name));
        ensure!(
            found.is_some() || of.is_optional,
            "{} not found: create it with `ssictl apply -f`",
            of.kind.key(of.name)
        );
        Ok(found.unwrap_or(&NONE))
    }

    pub fn value(&self, of: &Reference, key: &str) -> Result<Option<&[u8]>> {
        let found = self.data(of)?.get(key);
        ensure!(
            found.is_some() || of.is_optional,
            "{} has no key {key}: add it with `ssictl apply -f`",
            of.kind.key(of.name)
        );
        Ok(found.map(|value| &value.0[..]))
    }
}
