// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the administrator gives the nodes: `ssictl node label` and `pool`.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::{Result, ensure};
use unum_api::pods::POOL;
use unum_pod_commands::{Addresses, Label, Pool};

use super::select::{Type, must_be_administrator};
use super::{amend, out};
use crate::control;
use crate::machine::ask::Question;
use crate::manifest::names;
use crate::state::World;
use crate::state::daemon::{Daemon, Exit};
use crate::state::records::{NodeLabels, encode};

const MAX_ADDRESSES: usize = 128;
const MAX_LABELS: usize = 64;

pub fn label(daemon: &Daemon, asked: &Label) -> Result<()> {
    amend(daemon, |world| {
        let node = world
            .node_named(&asked.node)
            .ok_or_else(|| Type::Node.not_found(&asked.node))?;
        let (had, mut labels) = (
            world.labels_of(node.node),
            world.labels.get(&node.node).cloned().unwrap_or_default(),
        );
        if asked.changes.is_empty() {
            return had
                .iter()
                .try_for_each(|(key, value)| out::line(&format!("{key}={value}")));
        }
        for change in &asked.changes {
            match (change.split_once('='), change.strip_suffix('-')) {
                (Some((key, value)), _) => {
                    names::label(key, value)
                        .map_err(|fault| Exit::Refused.saying(fault.to_string()))?;
                    ensure!(
                        asked.overwrite || had.get(key).is_none_or(|old| old == value),
                        Exit::Refused.saying(format!("{key} already has a value: use --overwrite"))
                    );
                    labels.insert(key.into(), value.into())
                }
                (_, Some(key)) => labels.remove(key),
                _ => {
                    return Err(
                        Exit::Usage.saying(format!("\"{change}\" is neither KEY=VALUE nor KEY-"))
                    );
                }
            };
        }
        ensure!(
            labels.len() <= MAX_LABELS,
            Exit::Refused.saying(format!("a node has at most {MAX_LABELS} labels"))
        );
        let (key, value) = (
            format!("labels/{}", node.node),
            (!labels.is_empty()).then(|| {
                encode(&NodeLabels {
                    joined: node.joined,
                    labels,
                })
            }),
        );
        daemon.write(&key, Some(world.revision_of(&key)), value, Some("label"))?;
        out::line(&format!(
            "node/{} {}",
            node.name,
            if asked.changes.iter().any(|one| one.contains('=')) {
                "labeled"
            } else {
                "unlabeled"
            }
        ))
    })
}

fn parse(given: &Addresses) -> Result<BTreeSet<Ipv4Addr>> {
    let mut all = BTreeSet::new();
    for text in &given.ranges {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let ends = first
            .parse::<Ipv4Addr>()
            .ok()
            .zip(last.parse().ok())
            .filter(|(first, last)| first <= last);
        let (first, last) = ends.ok_or_else(|| {
            Exit::Usage.saying(format!(
                "\"{text}\" is neither an IPv4 address nor FIRST-LAST"
            ))
        })?;
        all.extend((first..=last).take(MAX_ADDRESSES + 1));
    }
    Ok(all)
}

fn must_be_free(daemon: &Daemon, world: &World, new: &BTreeSet<Ipv4Addr>) -> Result<()> {
    ensure!(
        world.pool.len() + new.len() <= MAX_ADDRESSES,
        "the pool has at most {MAX_ADDRESSES} addresses"
    );
    let answers =
        Question::TakenAddresses(new.clone()).ask_all::<BTreeSet<Ipv4Addr>>(daemon, world.living());
    let of_nodes = world
        .nodes
        .keys()
        .filter_map(|node| world.address_of(*node))
        .filter(|address| new.contains(address));
    let taken = BTreeSet::from_iter(
        answers
            .iter()
            .flat_map(|one| &one.1)
            .flatten()
            .copied()
            .chain(of_nodes),
    );
    ensure!(
        taken.is_empty(),
        "a machine has the address {}",
        out::list(&taken)
    );
    answers
        .into_iter()
        .map(|one| one.1.map(drop))
        .reduce(Result::or)
        .unwrap_or(Ok(()))
}

pub fn pool(daemon: &Daemon, command: Pool) -> Result<()> {
    let world = daemon.read()?;
    let user = |address: Ipv4Addr| {
        world
            .routes
            .iter()
            .find(|one| one.1.address == Some(address))
    };
    let (addresses, value, deed) = match command {
        Pool::Ls => {
            let row = |address: &Ipv4Addr| {
                vec![
                    address.to_string(),
                    out::list(user(*address).map(|one| one.0)),
                    out::list(user(*address).and_then(|one| Some(world.name_of(one.1.holder?)))),
                ]
            };
            return out::table(&Vec::from_iter(
                [out::head("ADDRESS SERVICE NODE")]
                    .into_iter()
                    .chain(world.pool.iter().map(row)),
            ));
        }
        Pool::Add(given) => {
            let new = &parse(&given)? - &world.pool;
            must_be_administrator(daemon, &world)?;
            must_be_free(daemon, &world, &new)
                .map_err(|e| Exit::Refused.saying(format!("{e:#}")))?;
            (new, Some(Vec::new()), "added")
        }
        Pool::Rm(given) => {
            let all = parse(&given)?;
            for address in &all {
                ensure!(
                    world.pool.contains(address),
                    Exit::NotFound.saying(format!("{address} is not in the pool"))
                );
                user(*address).map_or(Ok(()), |(name, _)| {
                    Err(Exit::Refused.saying(format!("service/{name} has {address}")))
                })?;
            }
            (all, None, "removed")
        }
    };
    for address in addresses {
        daemon.write(&format!("{POOL}{address}"), None, value.clone(), Some(deed))?;
        out::line(&format!("{address} {deed}"))?;
    }
    amend(daemon, |world| control::write_routes(daemon, world))
}
