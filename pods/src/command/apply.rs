// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl apply`. All is checked before anything changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Result, ensure};
use unum_pod_commands::DryRun;

use super::revise::{self, Finder};
use super::select::{Type, must_be_administrator};
use super::{amend, files, out, progress};
use crate::control::{self, routes};
use crate::machine::ask::Question;
use crate::manifest::deployment::Strategy;
use crate::manifest::service::{self, Service};
use crate::manifest::{Checked, Kind, Manifest, claim, demand, deployment, names};
use crate::state::daemon::{Daemon, Exit, NO_VOLUME};
use crate::state::records::{Object, Revision};
use crate::state::{World, now_ms};

fn add_revision(finder: &Finder, object: &mut Object) -> Checked {
    let template = deployment::template(&object.manifest)?;
    let mut known = object
        .revisions
        .last()
        .map(|last| last.images.clone())
        .unwrap_or_default();
    known.retain(|_, image| {
        image.is_local
            || object
                .revisions
                .last()
                .is_some_and(|last| last.template == template)
    });
    let new = finder.revision(template, &known)?;
    let ids = |one: &Revision| Vec::from_iter(one.images.values().map(|image| image.id));
    let same = object
        .revisions
        .iter()
        .rfind(|old| old.template == new.template && ids(old) == ids(&new))
        .cloned();
    let cause = object.manifest["metadata"]["annotations"]["kubernetes.io/change-cause"]
        .as_str()
        .map(str::to_owned);
    revise::push(
        object,
        Revision {
            cause,
            ..same.unwrap_or(new)
        },
    );
    Ok(())
}

/// A port that gets another number is known by its name.
fn keep_node_ports(world: &World, name: &str, object: &mut Object) -> Checked {
    let Some((old, route)) = world.services.get(name).zip(world.routes.get(name)) else {
        return Ok(());
    };
    let new = Service::of(&object.manifest)?;
    for (at, port) in new
        .ports
        .iter()
        .enumerate()
        .filter(|one| one.1.node_port.is_none() && new.kind != service::Type::ClusterIP)
    {
        let was = old.ports.iter().find(|was| {
            was.name == port.name
                && was.number != port.number
                && (port.name.is_some() || new.ports.len() + old.ports.len() == 2)
        });
        let had = was.and_then(|was| route.node_ports.get(&was.number).copied());
        if let Some(had) = had.filter(|_| new.ports.iter().all(|other| other.node_port != had)) {
            object.manifest["spec"]["ports"][at]["nodePort"] = had.into();
        }
    }
    Ok(())
}

fn updated(finder: &Finder, new: &Manifest) -> Checked<Object> {
    let mut object = finder
        .world
        .object(new.kind, &new.id)
        .cloned()
        .unwrap_or(Object {
            created_ms: now_ms(),
            ..Object::default()
        });
    let old = std::mem::replace(&mut object.manifest, new.body.clone());
    let immutable = "this field is immutable: delete the object first";
    for field in ["data", "binaryData", "immutable"] {
        demand(
            old["immutable"] != true || old[field] == new.body[field],
            field,
            immutable,
        )?;
    }
    demand(
        old.is_null() || claim::modes(&old) == claim::modes(&new.body),
        "spec.accessModes",
        immutable,
    )?;
    if new.kind == Kind::Service {
        keep_node_ports(finder.world, &new.id, &mut object)?;
    }
    if new.kind == Kind::Deployment {
        demand(
            old.is_null() || old["spec"]["selector"] == new.body["spec"]["selector"],
            "spec.selector",
            immutable,
        )?;
        object.manifest["spec"]["replicas"] = [&new.body, &old]
            .iter()
            .find_map(|one| one["spec"]["replicas"].as_u64())
            .unwrap_or(1)
            .into();
        add_revision(finder, &mut object)?;
    }
    Ok(object)
}

/// Whether a Service gets the ports and the address that it asks for.
fn check_wishes(world: &World, name: &str) -> Checked {
    let Some((service, route)) = world.services.get(name).zip(world.routes.get(name)) else {
        return Ok(());
    };
    for (at, port) in service
        .ports
        .iter()
        .enumerate()
        .filter(|one| one.1.node_port.is_some())
    {
        demand(
            port.node_port == route.node_ports.get(&port.number).copied(),
            format!("spec.ports[{at}].nodePort"),
            "another Service has this port",
        )?;
    }
    let is_taken = service
        .address
        .is_some_and(|wanted| world.pool.contains(&wanted) && route.address != Some(wanted));
    demand(
        !is_taken,
        "spec.loadBalancerIP",
        "another Service has this address",
    )
}

fn warnings(daemon: &Daemon, world: &World, new: &Manifest) -> Vec<String> {
    let (name, namespace) = names::split(&new.id);
    match (new.kind, world.history(&new.id).last()) {
        (Kind::Service, _) => Vec::from_iter(
            progress::why_no_address(world, &new.id).map(|why| format!("service/{name} {why}")),
        ),
        (Kind::Ingress, _) => Vec::from_iter(
            progress::why_ingress_waits(world, &new.id)
                .iter()
                .map(|why| format!("ingress/{name} {why}")),
        ),
        (Kind::Deployment, Some(present)) => {
            let missing = present.template.references().into_iter().filter(|to| {
                !to.is_optional
                    && world
                        .object(to.kind, &names::id(to.name, namespace))
                        .is_none()
            });
            let mut all = Vec::from_iter(
                missing.map(|to| format!("the pods of {name} wait for {}", to.kind.key(to.name))),
            );
            all.dedup();
            let claims = world.claims_of(&new.id, &present.template).into_iter();
            all.extend(claims.filter(|one| one.1.is_none()).map(|(id, _)| {
                format!(
                    "the pods of {name} wait for persistentvolumeclaim/{}",
                    names::split(&id).0
                )
            }));
            if world.deployments[&new.id].strategy != Strategy::Recreate
                && !world
                    .exclusive_claims(&new.id, &present.template)
                    .is_empty()
            {
                all.push(format!("deployment/{name} has a claim with ReadWriteOnce, so it is updated with the strategy Recreate"));
            }
            all
        }
        (Kind::PersistentVolumeClaim, _) if daemon.claims_volume().is_ok_and(|it| it.is_none()) => {
            vec![NO_VOLUME.into()]
        }
        _ => Vec::new(),
    }
}

/// Takes back what it has written if it cannot write all.
fn write_all(
    daemon: &Daemon,
    before: &World,
    changes: BTreeMap<(Kind, &str), Vec<u8>>,
) -> Result<()> {
    let mut written = Vec::<(String, _, _)>::new();
    for ((kind, name), value) in changes {
        let key = kind.key(name);
        match daemon.write(
            &key,
            Some(before.revision_of(&key)),
            Some(value),
            Some("apply"),
        ) {
            Ok(revision) => written.push((key, revision, before.object(kind, name))),
            Err(e) => {
                let undone = written.iter().rev().all(|(key, revision, old)| {
                    daemon
                        .write(
                            key,
                            Some(*revision),
                            old.map(Object::encode),
                            Some("take back"),
                        )
                        .is_ok()
                });
                return Err(e.context(if undone {
                    key
                } else {
                    format!("only a part is applied, so run this again: {key}")
                }));
            }
        }
    }
    Ok(())
}

/// A node that cannot read a value stops following the cluster. One that is down now starts no pods until it is upgraded.
fn must_be_understood(daemon: &Daemon, world: &World) -> Result<()> {
    for (node, answer) in Question::Format.ask_all::<u64>(daemon, world.living()) {
        ensure!(
            !answer.is_err_and(|e| e.to_string().contains("unknown variant")),
            Exit::Refused.saying(format!("{} has an older release, which does not support all of these manifests: upgrade it first", world.name_of(node)))
        );
    }
    Ok(())
}

/// What an `apply` would do.
struct Outcome<'a> {
    after: World,
    changes: BTreeMap<(Kind, &'a str), Vec<u8>>,
    /// One for each object.
    words: Vec<&'static str>,
}

fn work_out<'a>(finder: &Finder, all: &'a [Manifest]) -> Result<Outcome<'a>> {
    let before = finder.world;
    let (mut after, mut changes, mut words) = (before.clone(), BTreeMap::new(), Vec::new());
    for new in all {
        let refused = |fault| Exit::Refused.saying(new.locate(&fault));
        let (old, object) = (
            before.object(new.kind, &new.id),
            updated(finder, new).map_err(refused)?,
        );
        words.push(old.map_or("created", |old| {
            if *old == object {
                "unchanged"
            } else {
                "configured"
            }
        }));
        if old != Some(&object) {
            changes.insert(
                (new.kind, &*new.id),
                revise::admit(&mut after, new.kind, &new.id, object).map_err(refused)?,
            );
        }
    }
    after.routes = routes::next(&after);
    for new in all.iter().filter(|new| new.kind == Kind::Service) {
        check_wishes(&after, &new.id).map_err(|fault| Exit::Refused.saying(new.locate(&fault)))?;
    }
    Ok(Outcome {
        after,
        changes,
        words,
    })
}

/// Returns a word for each.
fn apply_all(
    daemon: &Daemon,
    before: &World,
    all: &[Manifest],
    is_dry: bool,
) -> Result<Vec<&'static str>> {
    must_be_administrator(daemon, before)?;
    let Outcome {
        after,
        changes,
        words,
    } = work_out(&Finder::new(Some(daemon), before), all)?;
    if changes
        .keys()
        .any(|(kind, id)| after.object(*kind, id).is_some_and(|new| new.format() > 1))
    {
        must_be_understood(daemon, before)?;
    }
    if !is_dry {
        write_all(daemon, before, changes)?;
        // The controller would do this too, but the next command should see the address.
        drop(amend(daemon, |world| control::write_routes(daemon, world)));
    }
    all.iter()
        .flat_map(|new| warnings(daemon, &after, new))
        .for_each(|text| out::note(&format!("warning: {text}")));
    Ok(words)
}

pub fn apply(
    daemon: &Daemon,
    paths: &[PathBuf],
    dry_run: Option<DryRun>,
    namespace: Option<&str>,
) -> Result<()> {
    let found = files::read(paths, namespace)?;
    let mut all = found.objects;
    found
        .warnings
        .iter()
        .for_each(|text| out::note(&format!("warning: {text}")));
    if dry_run != Some(DryRun::Client) {
        let (world, used) = (
            daemon.read()?,
            BTreeSet::from_iter(all.iter().map(|one| names::split(&one.id).1)),
        );
        let is_new = |name: &&str| {
            world.object(Kind::Namespace, name).is_none()
                && all
                    .iter()
                    .all(|one| (one.kind, &*one.id) != (Kind::Namespace, name))
        };
        let new = Vec::from_iter(used.into_iter().filter(is_new).map(Manifest::of_namespace));
        all.splice(..0, new);
    }
    let (words, end) = match dry_run {
        Some(DryRun::Client) => (
            work_out(&Finder::new(None, &World::default()), &all)?.words,
            " (dry run)",
        ),
        _ => (
            amend(daemon, |world| {
                apply_all(daemon, world, &all, dry_run.is_some())
            })?,
            dry_run.map_or("", |_| " (server dry run)"),
        ),
    };
    all.iter().zip(words).try_for_each(|(one, word)| {
        out::line(&format!(
            "{}/{} {word}{end}",
            Type::Of(one.kind).word(),
            names::split(&one.id).0
        ))
    })
}
