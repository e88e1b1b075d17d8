// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl get`.

use std::collections::BTreeSet;

use anyhow::Result;
use serde_json::json;
use unum_pod_commands::{Format, Which};

use super::out::{self, age, list};
use super::progress::{self, Counts};
use super::select::{CLAIM, DEPLOYMENT, INGRESS, Item, NAMESPACE, SERVICE, Selection, Type};
use super::shown;
use crate::manifest::ingress::SHARED;
use crate::manifest::{Kind, Labels, claim, data, names, service, template, typed};
use crate::state::World;
use crate::state::daemon::Daemon;

/// The columns after this one are only in a wide list.
const AGE: &str = "AGE";

type Columns = Vec<(&'static str, String)>;

pub fn labels(all: &Labels) -> String {
    list([names::joined(all, ",")])
}

fn of_pod(world: &World, name: &str) -> Option<Columns> {
    let replica = world.pod_named(name)?;
    let status = replica.status.cloned().unwrap_or_default();
    let containers = replica
        .template()
        .map_or(status.ready_containers.max(1), |one| {
            one.spec.containers.len()
        });
    Some(vec![
        ("READY", format!("{}/{containers}", status.ready_containers)),
        ("STATUS", progress::phase(&replica).into()),
        ("RESTARTS", status.restarts.to_string()),
        (AGE, age(replica.pod.created_ms)),
        ("IP", list(status.ip)),
        (
            "NODE",
            list(replica.pod.node.map(|node| world.name_of(node))),
        ),
    ])
}

fn of_deployment(world: &World, name: &str) -> Option<Columns> {
    let (object, counts) = (
        world.object(Kind::Deployment, name)?,
        Counts::of(world, name),
    );
    let containers = &object.revisions.last()?.template.spec.containers;
    Some(vec![
        ("READY", format!("{}/{}", counts.ready, counts.desired)),
        ("UP-TO-DATE", counts.updated.to_string()),
        ("AVAILABLE", counts.available.to_string()),
        (AGE, age(object.created_ms)),
        ("CONTAINERS", list(containers.iter().map(|one| &one.name))),
        ("IMAGES", list(containers.iter().map(template::image))),
        (
            "SELECTOR",
            labels(&typed(&object.manifest["spec"]["selector"]["matchLabels"]).unwrap_or_default()),
        ),
    ])
}

fn of_service(world: &World, name: &str) -> Option<Columns> {
    let (service, route) = (world.services.get(name)?, world.routes.get(name));
    let (address, outer) = (route.and_then(|route| route.address), |port| {
        Some(format!(":{}", route?.node_ports.get(&port)?))
    });
    Some(vec![
        ("TYPE", format!("{:?}", service.kind)),
        (
            "CLUSTER-IP",
            if service.is_headless {
                "None".into()
            } else {
                list(route.map(|route| route.cluster_ip()))
            },
        ),
        (
            "EXTERNAL-IP",
            if address.is_none() && service.kind == service::Type::LoadBalancer {
                "<pending>".into()
            } else {
                list(address)
            },
        ),
        (
            "PORT(S)",
            list(service.ports.iter().map(|port| {
                format!(
                    "{}{}/TCP",
                    port.number,
                    outer(port.number).unwrap_or_default()
                )
            })),
        ),
        (AGE, age(world.object(Kind::Service, name)?.created_ms)),
        ("SELECTOR", labels(&service.selector)),
    ])
}

fn of_ingress(world: &World, id: &str) -> Option<Columns> {
    let (own, route) = (
        world
            .ingress_rules()
            .iter()
            .filter(|rule| rule.ingress == id),
        world.routes.get(SHARED),
    );
    let hosts = BTreeSet::from_iter(own.map(|rule| {
        if rule.host.is_empty() {
            "*"
        } else {
            &rule.host
        }
    }));
    let outer = route.and_then(|route| route.node_ports.get(&80));
    Some(vec![
        ("HOSTS", list(hosts)),
        (
            "ADDRESS",
            route
                .and_then(|route| route.address)
                .map_or("<pending>".into(), |address| address.to_string()),
        ),
        (
            "PORTS",
            outer.map_or("80".into(), |outer| format!("80:{outer}")),
        ),
        (AGE, age(world.object(Kind::Ingress, id)?.created_ms)),
    ])
}

fn of_claim(daemon: &Daemon, world: &World, id: &str) -> Option<Columns> {
    let (object, directory) = (
        world.object(Kind::PersistentVolumeClaim, id)?,
        progress::claim_directory(daemon, world, id),
    );
    Some(vec![
        (
            "STATUS",
            if directory.is_some() {
                "Bound"
            } else {
                "Pending"
            }
            .into(),
        ),
        ("VOLUME", list(directory)),
        ("CAPACITY", claim::size(&object.manifest)),
        ("ACCESS-MODES", list(claim::modes(&object.manifest))),
        (AGE, age(object.created_ms)),
    ])
}

fn columns(daemon: &Daemon, world: &World, item: &Item) -> Option<Columns> {
    match item.of {
        Type::Pod => of_pod(world, &item.name),
        DEPLOYMENT => of_deployment(world, &item.id),
        CLAIM => of_claim(daemon, world, &item.id),
        INGRESS => of_ingress(world, &item.id),
        SERVICE => of_service(world, &item.id),
        Type::Of(kind @ (Kind::Namespace | Kind::ServiceAccount)) => {
            let status = (kind == Kind::Namespace).then(|| ("STATUS", "Active".into()));
            Some(
                status
                    .into_iter()
                    .chain([(AGE, age(world.object(kind, &item.id)?.created_ms))])
                    .collect(),
            )
        }
        Type::Of(kind) => {
            let object = world.object(kind, &item.id)?;
            let of_secret = (kind == Kind::Secret).then(|| {
                (
                    "TYPE",
                    object.manifest["type"].as_str().unwrap_or("Opaque").into(),
                )
            });
            Some(
                of_secret
                    .into_iter()
                    .chain([
                        (
                            "DATA",
                            data::of(kind, &object.manifest).ok()?.len().to_string(),
                        ),
                        (AGE, age(object.created_ms)),
                    ])
                    .collect(),
            )
        }
        Type::Node => {
            let node = world.node_named(&item.name)?;
            let is_ready =
                node.since.is_some() && progress::why_node_fails(world, node.node).is_none();
            let status = [if is_ready { "Ready" } else { "NotReady" }]
                .into_iter()
                .chain(node.cordoned.then_some("SchedulingDisabled"));
            Some(vec![
                ("STATUS", list(status)),
                ("INTERNAL-IP", node.address.clone()),
            ])
        }
    }
}

pub struct Listing<'a> {
    pub daemon: &'a Daemon,
    pub output: Option<Format>,
    pub show_labels: bool,
    pub no_headers: bool,
    pub all_namespaces: bool,
}

impl Listing<'_> {
    fn row(&self, world: &World, item: &Item, is_mixed: bool) -> Columns {
        let mut all = vec![(
            "NAME",
            if is_mixed {
                format!("{}/{}", item.of.word(), item.name)
            } else {
                item.name.clone()
            },
        )];
        // With only one namespace, scripts find the name in the first column.
        if self.all_namespaces && item.of.has_namespace() && NAMESPACE.all(world).len() > 1 {
            all.insert(0, ("NAMESPACE", item.namespace.clone()));
        }
        all.extend(columns(self.daemon, world, item).into_iter().flatten());
        if let Some(last) = all
            .iter()
            .position(|column| column.0 == AGE)
            .filter(|_| self.output != Some(Format::Wide))
        {
            all.truncate(last + 1);
        }
        all.extend(self.show_labels.then(|| ("LABELS", labels(&item.labels))));
        all
    }

    fn tables(&self, world: &World, items: &[Item], is_mixed: bool) -> Result<()> {
        for (at, alike) in items.chunk_by(|a, b| a.of == b.of).enumerate() {
            let rows = Vec::from_iter(alike.iter().map(|item| self.row(world, item, is_mixed)));
            let head = Vec::from_iter(rows[0].iter().map(|column| column.0.to_owned()));
            let all = Vec::from_iter(
                [head].into_iter().chain(
                    rows.into_iter()
                        .map(|row| row.into_iter().map(|column| column.1).collect()),
                ),
            );
            if at > 0 && !self.no_headers {
                out::line("")?;
            }
            out::aligned(&all)
                .iter()
                .skip(self.no_headers.into())
                .try_for_each(|row| out::line(row))?;
        }
        Ok(())
    }

    fn print(&self, world: &World, selection: &Selection, items: &[Item]) -> Result<()> {
        let value = || match (
            &selection.wanted[..],
            Vec::from_iter(items.iter().filter_map(|item| shown::of(world, item))),
        ) {
            ([(_, Some(_))], mut one) if one.len() == 1 => one.remove(0),
            (_, all) => json!({ "apiVersion": "v1", "kind": "List", "items": all }),
        };
        match self.output {
            Some(Format::Json) => out::json(&value()),
            Some(Format::Yaml) => out::bytes(serde_saphyr::to_string(&value())?.as_bytes()),
            Some(Format::Name) => items
                .iter()
                .try_for_each(|item| out::line(&format!("{}/{}", item.of.word(), item.name))),
            _ => {
                if items.is_empty() {
                    out::note(&selection.nothing());
                }
                self.tables(
                    world,
                    items,
                    selection
                        .wanted
                        .windows(2)
                        .any(|pair| pair[0].0 != pair[1].0),
                )
            }
        }
    }

    pub fn run(mut self, which: &Which, goes_on: bool) -> Result<()> {
        let daemon = self.daemon;
        let (selection, mut watch, mut printed) =
            (Selection::parse(which)?, daemon.watch()?, Vec::new());
        selection.must_be_permitted(daemon)?;
        loop {
            let world = watch.wait()?;
            let (mut items, missing) = selection.find(world);
            let ageless = |item: &Item| match self.output {
                Some(Format::Json | Format::Yaml) => json!(shown::of(world, item)),
                _ => self
                    .row(world, item, true)
                    .into_iter()
                    .filter(|column| column.0 != AGE)
                    .collect(),
            };
            let before = std::mem::replace(&mut printed, items.iter().map(ageless).collect());
            items.retain(|item| !before.contains(&ageless(item)));
            if !items.is_empty() || missing.is_ok() && !goes_on {
                if goes_on && self.output == Some(Format::Yaml) {
                    out::line("---")?;
                }
                self.print(world, &selection, &items)?;
                self.no_headers = true;
            }
            if !goes_on || missing.is_err() {
                return missing;
            }
        }
    }
}
