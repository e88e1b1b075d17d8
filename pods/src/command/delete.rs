// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl delete`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use unum_pod_commands::Which;

use super::select::{CLAIM, DEPLOYMENT, Item, NAMESPACE, Selection, Type};
use super::{amend, out, progress};
use crate::control;
use crate::manifest::{Kind, names};
use crate::state::World;
use crate::state::daemon::{Daemon, Exit};
use crate::state::records::encode;

const END_IN: Duration = Duration::from_mins(10);

pub struct Deletion {
    pub all: bool,
    pub ignore_not_found: bool,
    pub wait: bool,
}

fn delete_pod(daemon: &Daemon, world: &World, name: &str, selection: &Selection) -> Result<()> {
    let Some(replica) = world.pod_named(name) else {
        return Ok(());
    };
    let (key, mut plan) = (
        format!("plan/{}", replica.deployment),
        world.plans[replica.deployment].clone(),
    );
    for pod in plan.pods.iter_mut().filter(|pod| *pod == replica.pod) {
        pod.is_leaving = true;
        // An administrator who names the pod knows that its dead node writes no more.
        if selection.wanted.contains(&(Type::Pod, Some(name.into())))
            && pod.node.is_some_and(|node| !world.lives(node))
        {
            pod.claims.clear();
        }
    }
    daemon
        .write(
            &key,
            Some(world.revision_of(&key)),
            Some(encode(&plan)),
            Some(&format!("delete {name} of")),
        )
        .map(drop)
}

/// A namespace goes with all its objects, and after them.
fn with_contents(world: &World, named: Vec<Item>) -> Result<Vec<Item>> {
    let (namespaces, mut all): (Vec<_>, Vec<_>) =
        named.into_iter().partition(|item| item.of == NAMESPACE);
    for Item { name, .. } in &namespaces {
        ensure!(
            name != names::DEFAULT,
            Exit::Refused.saying("the namespace default cannot be deleted")
        );
        all.retain(|item| item.namespace != *name);
        let objects = Kind::ALL
            .into_iter()
            .rev()
            .flat_map(|kind| Type::Of(kind).all(world));
        all.extend(objects.filter(|item| item.namespace == *name));
    }
    all.extend(namespaces);
    Ok(all)
}

impl Deletion {
    pub fn run(&self, daemon: &Daemon, which: &Which) -> Result<()> {
        let (selection, mut watch) = (Selection::parse(which)?, daemon.watch()?);
        ensure!(
            self.all || !selection.takes_all(),
            Exit::Usage.saying("name what is to be deleted, or use -l or --all")
        );
        selection.must_be_permitted(daemon)?;
        let world = watch.wait()?;
        let (named, missing) = selection.find(world);
        let items = with_contents(world, named)?;
        let is_named = |of, name: &str| items.iter().any(|item| (item.of, &*item.id) == (of, name));
        let ending = BTreeSet::from_iter(
            world
                .replicas()
                .filter(|one| {
                    is_named(Type::Pod, &one.name) || is_named(DEPLOYMENT, one.deployment)
                })
                .map(|one| one.name),
        );
        for (id, present) in world
            .deployments
            .keys()
            .filter(|id| !is_named(DEPLOYMENT, id))
            .filter_map(|id| Some((id, world.history(id).last()?)))
        {
            let used = world.claims_of(id, &present.template);
            ensure!(
                used.iter().all(|(claim, _)| !is_named(CLAIM, claim)),
                Exit::Refused.saying(format!(
                    "deployment/{} uses that claim: delete it too",
                    names::split(id).0
                ))
            );
        }
        for Item { of, id, name, .. } in &items {
            match of {
                Type::Pod => amend(daemon, |world| delete_pod(daemon, world, name, &selection))?,
                Type::Of(kind) => daemon
                    .write(&kind.key(id), None, None, Some("delete"))
                    .map(drop)?,
                Type::Node => return Err(Exit::Usage.saying("`ssictl node remove` removes a node")),
            }
            out::line(&format!("{} \"{name}\" deleted", of.word()))?;
            if let Some(directory) = (*of == CLAIM)
                .then(|| progress::claim_directory(daemon, world, id))
                .flatten()
            {
                out::note(&format!("its files stay in {directory}"));
            }
        }
        // After the last Service, no controller may be left for this.
        amend(daemon, |world| control::write_routes(daemon, world))?;
        let begun = Instant::now();
        while self.wait
            && !ending.is_empty()
            && watch
                .wait()?
                .replicas()
                .any(|one| ending.contains(&one.name))
        {
            ensure!(
                begun.elapsed() < END_IN,
                Exit::Late.saying("the pods have not ended yet: see `ssictl get pods -o wide`")
            );
        }
        if self.ignore_not_found {
            Ok(())
        } else {
            missing
        }
    }
}
