// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl scale` and `rollout`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use unum_pod_commands::Which;

use super::progress::{self, Counts};
use super::revise::{self, Finder};
use super::select::{DEPLOYMENT, Selection, must_be_administrator};
use super::{amend, out};
use crate::manifest::{Fault, Kind, names};
use crate::state::World;
use crate::state::daemon::{Daemon, Exit};
use crate::state::records::{Object, Revision};

/// A wait is explained after this time. Most end sooner.
const EXPLAIN_AFTER: Duration = Duration::from_secs(10);

fn deployments(daemon: &Daemon, which: &Which) -> Result<Vec<String>> {
    let mut selection = Selection::parse(which)?;
    selection.wanted.retain(|one| one.0 == DEPLOYMENT);
    let (items, missing) = selection.find(&daemon.read()?);
    missing?;
    ensure!(
        !items.is_empty(),
        Exit::NotFound.saying("that names no Deployment")
    );
    Ok(items.into_iter().map(|item| item.id).collect())
}

fn refused(fault: Fault) -> anyhow::Error {
    Exit::Refused.saying(fault.to_string())
}

fn change_each(
    daemon: &Daemon,
    which: &Which,
    done: &str,
    change: impl Fn(&World, &mut Object) -> Result<()>,
) -> Result<()> {
    for name in deployments(daemon, which)? {
        let key = Kind::Deployment.key(&name);
        amend(daemon, |world| {
            let mut object = world
                .object(Kind::Deployment, &name)
                .ok_or_else(|| DEPLOYMENT.not_found(&name))?
                .clone();
            change(world, &mut object)?;
            let value = revise::admit(&mut world.clone(), Kind::Deployment, &name, object)
                .map_err(refused)?;
            daemon.write(&key, Some(world.revision_of(&key)), Some(value), Some(done))
        })?;
        out::line(&format!(
            "{}/{} {done}",
            DEPLOYMENT.word(),
            names::split(&name).0
        ))?;
    }
    Ok(())
}

pub fn scale(daemon: &Daemon, which: &Which, replicas: u32) -> Result<()> {
    ensure!(
        which.words.is_empty() || !Selection::parse(which)?.takes_all(),
        Exit::Usage.saying("name a Deployment")
    );
    change_each(daemon, which, "scaled", |_, object| {
        object.manifest["spec"]["replicas"] = replicas.into();
        Ok(())
    })
}

pub fn undo(daemon: &Daemon, which: &Which, to: Option<u64>) -> Result<()> {
    change_each(daemon, which, "rolled back", |_, object| {
        let found = match to {
            None | Some(0) => object.revisions.iter().nth_back(1),
            Some(number) => object.revisions.iter().find(|old| old.number == number),
        };
        let found = found.cloned().ok_or_else(|| {
            Exit::NotFound.saying("there is no such earlier revision: see `ssictl rollout history`")
        })?;
        revise::push(object, found);
        Ok(())
    })
}

pub fn restart(daemon: &Daemon, which: &Which) -> Result<()> {
    change_each(daemon, which, "restarted", |world, object| {
        must_be_administrator(daemon, world)?;
        let Revision {
            template,
            mut images,
            cause,
            ..
        } = object.revisions.last().cloned().unwrap_or_default();
        images.retain(|_, image| image.is_local);
        let new = Finder::new(Some(daemon), world)
            .revision(template, &images)
            .map_err(refused)?;
        revise::push(object, Revision { cause, ..new });
        Ok(())
    })
}

pub fn history(daemon: &Daemon, which: &Which) -> Result<()> {
    let world = daemon.read()?;
    for name in deployments(daemon, which)? {
        let mut rows = vec![out::head("REVISION CHANGE-CAUSE")];
        rows.extend(
            world
                .history(&name)
                .iter()
                .map(|one| vec![one.number.to_string(), out::list(&one.cause)]),
        );
        out::line(&format!("{}/{}", DEPLOYMENT.word(), names::split(&name).0))
            .and_then(|()| out::table(&rows))?;
    }
    Ok(())
}

fn lack(
    Counts {
        desired,
        total,
        updated,
        available,
        ..
    }: Counts,
) -> Option<String> {
    if updated < desired {
        Some(format!(
            "{updated} out of {desired} new replicas have been updated"
        ))
    } else if total > updated {
        Some(format!(
            "{} old replicas are pending termination",
            total - updated
        ))
    } else {
        (available < desired)
            .then(|| format!("{available} of {updated} updated replicas are available"))
    }
}

fn follow(daemon: &Daemon, id: &str, until: Option<Instant>) -> Result<()> {
    let name = names::split(id).0;
    let (mut watch, mut said, mut progressed) = (daemon.watch()?, BTreeSet::new(), Instant::now());
    loop {
        let world = watch.wait()?;
        let deadline = world
            .deployments
            .get(id)
            .ok_or_else(|| DEPLOYMENT.not_found(name))?
            .deadline;
        let Some(lack) = lack(Counts::of(world, id)) else {
            return out::line(&format!("deployment \"{name}\" successfully rolled out"));
        };
        if said.insert(lack.clone()) {
            progressed = Instant::now();
            out::line(&format!(
                "Waiting for deployment \"{name}\" rollout to finish: {lack}..."
            ))?;
        }
        let is_late = until.is_some_and(|until| Instant::now() > until);
        if is_late || progressed.elapsed() > EXPLAIN_AFTER.min(deadline) {
            progress::why_deployment_waits(world, id)
                .iter()
                .filter(|why| said.insert((*why).clone()))
                .for_each(|why| out::note(why));
        }
        ensure!(
            !is_late,
            Exit::Late.saying("timed out waiting for the condition")
        );
        ensure!(
            progressed.elapsed() <= deadline,
            "deployment \"{name}\" exceeded its progress deadline; `ssictl rollout undo` goes back"
        );
    }
}

pub fn status(daemon: &Daemon, which: &Which, timeout: Option<Duration>) -> Result<()> {
    let until = timeout
        .filter(|time| !time.is_zero())
        .and_then(|time| Instant::now().checked_add(time));
    deployments(daemon, which)?
        .iter()
        .try_for_each(|name| follow(daemon, name, until))
}
