// SPDX-License-Identifier: MIT OR Apache-2.0

//! Makes the revisions of a Deployment, and keeps all objects within the limits.

use std::cell::RefCell;
use std::collections::btree_map::{BTreeMap, Entry};

use anyhow::{Result, anyhow};
use k8s_openapi::api::core::v1::Container;
use unum_api::value::MAX_VALUE_BYTES;

use super::out;
use crate::control::routes::MAX_SERVICES;
use crate::machine::ask::Question;
use crate::manifest::deployment::Deployment;
use crate::manifest::ingress::MAX_RULES;
use crate::manifest::template::{self, Template};
use crate::manifest::{Checked, Fault, Kind, demand};
use crate::state::World;
use crate::state::daemon::Daemon;
use crate::state::records::{Image, Object, Revision};

/// Of all Deployments.
const MAX_REPLICAS: usize = 1000;
/// Of all kinds. They share the values of the cluster with plans, reports, and other subjects.
const MAX_OBJECTS: usize = 500;
const MAX_BYTES: usize = 1 << 20;

/// Finds out what the names of images mean now.
pub struct Finder<'a> {
    /// Without it, nobody is asked, and each image is supposed to be right.
    daemon: Option<&'a Daemon>,
    pub world: &'a World,
    /// By name, pull policy and former ID, so that a command asks once.
    found: RefCell<BTreeMap<String, Image>>,
}

impl<'a> Finder<'a> {
    pub fn new(daemon: Option<&'a Daemon>, world: &'a World) -> Self {
        Self {
            daemon,
            world,
            found: RefCell::default(),
        }
    }

    fn image(&self, container: &Container, had: Option<&Image>) -> Result<Image> {
        let question = format!(
            "{:?}",
            (
                &container.image,
                &container.image_pull_policy,
                had.map(|had| had.id)
            )
        );
        Ok(match self.found.borrow_mut().entry(question) {
            Entry::Occupied(known) => known.get().clone(),
            Entry::Vacant(new) => new.insert(self.look_up(container, had)?).clone(),
        })
    }

    /// The newest image of this name on any node. `had` is that of an unchanged template, for which no registry is asked.
    fn look_up(&self, container: &Container, had: Option<&Image>) -> Result<Image> {
        let Some(daemon) = self.daemon else {
            return Ok(Image {
                user: "65534".into(),
                ..Image::default()
            });
        };
        let name = template::image(container);
        let answers =
            Question::FindImage(name.into()).ask_all::<Option<Image>>(daemon, self.world.living());
        let found = answers.iter().filter_map(|(node, said)| {
            Some(Image {
                node: *node,
                ..said.as_ref().ok()?.clone()?
            })
        });
        // The node with the newest one may be down.
        let absent = had.filter(|had| {
            !answers
                .iter()
                .any(|(node, said)| *node == had.node && matches!(said, Ok(Some(_))))
        });
        let newest = found
            .chain(absent.cloned())
            .max_by_key(|image| (image.created_ms, had == Some(image)));
        let policy = container
            .image_pull_policy
            .as_deref()
            .unwrap_or(template::default_pull_policy(name));
        if let Some(image) = newest
            .clone()
            .filter(|image| image.is_local || had.is_some() || policy != "Always")
        {
            return Ok(image);
        }
        let lack =
            format!("no node has the image {name}: run `podman build -t {name} .` as root on one");
        let Some((node, answer)) = answers
            .into_iter()
            .min_by_key(|(node, said)| (said.is_err(), *node != self.world.own))
        else {
            return Err(anyhow!(lack));
        };
        answer?;
        if policy == "Never" || name.starts_with("localhost/") {
            return Err(anyhow!(lack));
        }
        out::note(&format!("pulling {name} on {}", self.world.name_of(node)));
        Question::PullImage(name.into())
            .ask(daemon, node)
            .map(|image| Image { node, ..image })
            .or_else(|e| {
                let old = newest.ok_or_else(|| anyhow!("{lack}. It cannot be pulled: {e:#}"))?;
                out::note(&format!(
                    "warning: the image of {} is used, because {e:#}",
                    self.world.name_of(old.node)
                ));
                Ok(old)
            })
    }

    /// A new revision. `known` has images for which no registry is to be asked.
    pub fn revision(
        &self,
        template: Template,
        known: &BTreeMap<String, Image>,
    ) -> Checked<Revision> {
        let mut images = BTreeMap::<String, Image>::new();
        for (path, container) in template.all_containers() {
            let (name, path) = (template::image(container), format!("spec.template.{path}"));
            let image = images
                .remove(name)
                .map_or_else(|| self.image(container, known.get(name)), Ok);
            let (image, who) = (
                image.map_err(|e| Fault::at(format!("{path}.image"), format!("{e:#}")))?,
                template.run_as(container),
            );
            let user = who
                .user
                .or_else(|| image.user.split(':').next()?.parse().ok());
            demand(
                !who.shuns_root || user > Some(0),
                format!("{path}.securityContext.runAsNonRoot"),
                "the image may run as root: set runAsUser",
            )?;
            images.insert(name.into(), image);
        }
        Ok(Revision {
            hash: format!("{:010x}", fastrand::u64(..1 << 40)),
            template,
            images,
            ..Revision::default()
        })
    }
}

/// Makes it the present revision.
pub fn push(object: &mut Object, revision: Revision) {
    let number = object.revisions.last().map_or(1, |last| {
        last.number + u64::from(last.hash != revision.hash)
    });
    object.revisions.retain(|old| old.hash != revision.hash);
    revision.template.put_into(&mut object.manifest);
    object.revisions.push(Revision { number, ..revision });
}

/// Forgets the oldest revisions that no pod has.
fn shorten(world: &World, name: &str, object: &mut Object) -> Checked {
    let (kept, plan) = (
        Deployment::of(&object.manifest)?.history,
        world.plans.get(name).cloned().unwrap_or_default(),
    );
    let is_used = |hash: &String| {
        plan.pods.iter().any(|pod| pod.hash == *hash)
            || plan.stable.iter().any(|stable| stable.0 == *hash)
    };
    while (object.revisions.len() > kept + 1 || object.encode().len() > MAX_VALUE_BYTES)
        && let Some(at) = object
            .revisions
            .split_last()
            .and_then(|(_, old)| old.iter().position(|old| !is_used(&old.hash)))
    {
        object.revisions.remove(at);
    }
    Ok(())
}

/// Puts an object into this copy of the state, if it fits. Returns its value.
pub fn admit(world: &mut World, kind: Kind, name: &str, mut object: Object) -> Checked<Vec<u8>> {
    if kind == Kind::Deployment {
        shorten(world, name, &mut object)?;
    }
    let (value, it) = (object.encode(), "metadata.name");
    demand(
        value.len() <= MAX_VALUE_BYTES,
        it,
        format!(
            "this {kind} has more than {} KiB: put large files into the image or a volume",
            MAX_VALUE_BYTES >> 10
        ),
    )?;
    world
        .put(kind, name, object, value.len())
        .map_err(|e| Fault::at(it, e))?;
    let replicas: usize = world.deployments.values().map(|one| one.replicas).sum();
    demand(
        replicas <= MAX_REPLICAS,
        "spec.replicas",
        format!("all Deployments together have at most {MAX_REPLICAS} replicas"),
    )?;
    demand(
        world.services.len() <= MAX_SERVICES.into(),
        it,
        format!("a cluster has at most {MAX_SERVICES} Services"),
    )?;
    demand(
        world.ingress_rules().len() <= MAX_RULES,
        "spec.rules",
        format!("all Ingresses together have at most {MAX_RULES} paths"),
    )?;
    let fits = world.sizes.len() <= MAX_OBJECTS && world.sizes.values().sum::<usize>() <= MAX_BYTES;
    demand(
        fits,
        it,
        format!(
            "a cluster has at most {MAX_OBJECTS} objects with {} MiB: delete some, or lower revisionHistoryLimit",
            MAX_BYTES >> 20
        ),
    )?;
    Ok(value)
}
