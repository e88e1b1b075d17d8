// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the cluster knows about manifests and their pods.

pub mod daemon;
pub mod records;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use unum_api::pods::{PREFIX, PodNode, PodsReply};

use self::records::{NodeLabels, Object, Plan, Pod, Report, Revision, Routes, Status, decode};
use crate::manifest::deployment::Deployment;
use crate::manifest::ingress::{self, Rule};
use crate::manifest::service::{Port, Service};
use crate::manifest::template::Template;
use crate::manifest::{Kind, Labels, Manifest, claim, names};

pub const ROUTES: &str = "routes";

pub fn now_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |time| time.as_millis().try_into().unwrap_or(u64::MAX))
}

#[derive(Clone, Debug, Default)]
pub struct World {
    pub own: u32,
    pub has_quorum: bool,
    pub nodes: BTreeMap<u32, PodNode>,
    /// This and the next four are by IDs.
    pub objects: BTreeMap<(Kind, String), Object>,
    pub deployments: BTreeMap<String, Deployment>,
    pub services: BTreeMap<String, Service>,
    pub plans: BTreeMap<String, Plan>,
    pub routes: Routes,
    /// Only those of living nodes.
    pub reports: BTreeMap<u32, Report>,
    pub labels: BTreeMap<u32, Labels>,
    pub pool: BTreeSet<Ipv4Addr>,
    pub draining: BTreeSet<u32>,
    /// Of the value of each object.
    pub sizes: BTreeMap<String, usize>,
    /// Of each value.
    pub revisions: BTreeMap<String, u64>,
}

/// A pod with all that is known of it.
pub struct Replica<'a> {
    pub name: String,
    pub deployment: &'a str,
    pub pod: &'a Pod,
    /// None once its Deployment is deleted.
    pub revision: Option<&'a Revision>,
    pub status: Option<&'a Status>,
}

impl<'a> Replica<'a> {
    pub fn template(&self) -> Option<&'a Template> {
        Some(&self.revision?.template)
    }

    pub fn is_ready(&self) -> bool {
        !self.pod.is_leaving && self.status.is_some_and(|status| status.is_ready)
    }

    pub fn is_available(&self) -> bool {
        !self.pod.is_leaving && self.status.is_some_and(|status| status.is_available)
    }

    pub fn namespace(&self) -> &'a str {
        names::split(self.deployment).1
    }

    pub fn is_in(&self, service: &Service) -> bool {
        self.namespace() == service.namespace
            && self
                .template()
                .is_some_and(|template| names::matches(&service.selector, template.labels()))
    }
}

impl World {
    /// One value that is not understood spoils all, because pods would be ended for its absence.
    pub fn update(&mut self, reply: PodsReply) -> Result<()> {
        let nodes = reply
            .nodes
            .into_iter()
            .map(|node| (node.node, node))
            .collect();
        let Some(values) = reply.values else {
            (self.nodes, self.has_quorum) = (nodes, reply.has_quorum);
            return Ok(());
        };
        let mut new = Self {
            own: reply.own,
            has_quorum: reply.has_quorum,
            nodes,
            ..Self::default()
        };
        for value in values {
            new.take(&value.name, &value.value)
                .with_context(|| format!("cannot read the value {PREFIX}{}", value.name))?;
            new.revisions.insert(value.name, value.revision);
        }
        let oldest = new.objects.values().map(|one| one.created_ms).min();
        new.objects
            .entry((Kind::Namespace, names::DEFAULT.into()))
            .or_insert(Object {
                created_ms: oldest.unwrap_or_else(now_ms),
                manifest: Manifest::of_namespace(names::DEFAULT).body,
                revisions: Vec::new(),
            });
        *self = new;
        Ok(())
    }

    pub fn take(&mut self, key: &str, bytes: &[u8]) -> Result<()> {
        let (folder, name) = key.split_once('/').unwrap_or((key, ""));
        match (
            folder,
            name.parse().ok().and_then(|node| self.nodes.get(&node)),
        ) {
            (ROUTES, _) => self.routes = decode(bytes)?,
            ("plan", _) => drop(self.plans.insert(name.into(), decode(bytes)?)),
            ("pool", _) => drop(self.pool.insert(name.parse()?)),
            ("draining", Some(node)) if node.cordoned => drop(self.draining.insert(node.node)),
            ("report", Some(node)) => {
                let report: Report = decode(bytes)?;
                self.reports
                    .extend((Some(report.since) == node.since).then_some((node.node, report)));
            }
            ("labels", Some(node)) => {
                let NodeLabels { joined, labels } = decode(bytes)?;
                self.labels
                    .extend((joined == node.joined).then_some((node.node, labels)));
            }
            _ => {
                if let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.key(name) == key) {
                    self.put(kind, name, decode(bytes)?, bytes.len())?;
                }
            }
        }
        Ok(())
    }

    pub fn put(&mut self, kind: Kind, name: &str, object: Object, bytes: usize) -> Result<()> {
        names::check_id(name)?;
        ensure!(
            object.revisions.is_empty() != (kind == Kind::Deployment),
            "it has wrong revisions"
        );
        match kind {
            Kind::Deployment => drop(
                self.deployments
                    .insert(name.into(), Deployment::of(&object.manifest)?),
            ),
            Kind::Service => drop(
                self.services
                    .insert(name.into(), Service::of(&object.manifest)?),
            ),
            Kind::Ingress => {
                let mut rules = self.ingress_rules().to_vec();
                rules.retain(|rule| rule.ingress != name);
                rules.extend(ingress::rules(name, &object.manifest)?);
                // Of equal ones, that of the oldest Ingress wins.
                let created = |id| self.object(kind, id).unwrap_or(&object).created_ms;
                let mut ranked = Vec::from_iter(rules.iter());
                ranked.sort_by_cached_key(|rule| {
                    (rule.rank(), created(&rule.ingress), &rule.ingress)
                });
                let shared = Service::for_ingresses(ranked.into_iter().cloned().collect())?;
                self.services.insert(ingress::SHARED.into(), shared);
            }
            _ => {}
        }
        self.sizes.insert(kind.key(name), bytes);
        self.objects.insert((kind, name.into()), object);
        Ok(())
    }

    pub fn object(&self, kind: Kind, name: &str) -> Option<&Object> {
        self.objects.get(&(kind, name.into()))
    }

    /// The revision of a value; 0 if there is none.
    pub fn revision_of(&self, key: &str) -> u64 {
        self.revisions.get(key).copied().unwrap_or(0)
    }

    pub fn history(&self, deployment: &str) -> &[Revision] {
        self.object(Kind::Deployment, deployment)
            .map_or(&[], |object| &object.revisions)
    }

    /// The claims that a template of this Deployment names, each with its ID.
    pub fn claims_of(
        &self,
        deployment: &str,
        template: &Template,
    ) -> Vec<(String, Option<&Object>)> {
        let ids = template
            .claims()
            .map(|name| names::id(name, names::split(deployment).1));
        ids.map(|id| (id.clone(), self.object(Kind::PersistentVolumeClaim, &id)))
            .collect()
    }

    /// The IDs of those that only one node at a time may use.
    pub fn exclusive_claims(&self, deployment: &str, template: &Template) -> Vec<String> {
        let all = self.claims_of(deployment, template).into_iter();
        all.filter(|one| one.1.is_some_and(|it| claim::is_exclusive(&it.manifest)))
            .map(|one| one.0)
            .collect()
    }

    pub fn ingress_rules(&self) -> &[Rule] {
        self.services
            .get(ingress::SHARED)
            .map_or(&[], |shared| &shared.rules)
    }

    /// Where a rule of an Ingress leads, if that exists.
    pub fn target(&self, rule: &Rule) -> Option<(&Service, &Port)> {
        let service = self.services.get(&rule.service)?;
        let port = service.ports.iter().find(|port| match &rule.port {
            IntOrString::Int(number) => *number == i32::from(port.number),
            IntOrString::String(name) => port.name.as_ref() == Some(name),
        });
        Some((service, port?))
    }

    /// As `ssid` sees it, which starts no agents for an Ingress alone.
    pub fn has_work(&self) -> bool {
        !(self.deployments.is_empty()
            && self.services.keys().all(|id| id == ingress::SHARED)
            && self.plans.is_empty())
    }

    pub fn lives(&self, node: u32) -> bool {
        self.nodes
            .get(&node)
            .is_some_and(|node| node.since.is_some())
    }

    pub fn living(&self) -> Vec<u32> {
        self.nodes
            .keys()
            .copied()
            .filter(|node| self.lives(*node))
            .collect()
    }

    pub fn address_of(&self, node: u32) -> Option<Ipv4Addr> {
        self.nodes.get(&node)?.address.parse().ok()
    }

    pub fn name_of(&self, node: u32) -> String {
        self.nodes
            .get(&node)
            .map_or_else(|| format!("n{node}"), |node| node.name.clone())
    }

    /// With those that Kubernetes gives every node.
    pub fn labels_of(&self, node: u32) -> Labels {
        let given = [
            ("arch", "amd64".into()),
            ("os", "linux".into()),
            ("hostname", self.name_of(node)),
        ];
        let mut all =
            Labels::from(given.map(|(key, value)| (format!("kubernetes.io/{key}"), value)));
        all.extend(
            [("os", "linux"), ("arch", "amd64")]
                .map(|(key, value)| (format!("beta.kubernetes.io/{key}"), value.into())),
        );
        all.extend(self.labels.get(&node).cloned().unwrap_or_default());
        all
    }

    pub fn replica<'a>(&'a self, deployment: &'a str, pod: &'a Pod) -> Replica<'a> {
        let name = pod.name(deployment);
        let status = pod
            .node
            .and_then(|node| self.reports.get(&node)?.pods.get(&name));
        Replica {
            name,
            deployment,
            pod,
            status,
            revision: self
                .history(deployment)
                .iter()
                .find(|one| one.hash == pod.hash),
        }
    }

    pub fn replicas_of<'a>(&'a self, deployment: &'a str) -> impl Iterator<Item = Replica<'a>> {
        self.plans
            .get(deployment)
            .into_iter()
            .flat_map(|plan| &plan.pods)
            .map(move |pod| self.replica(deployment, pod))
    }

    pub fn replicas(&self) -> impl Iterator<Item = Replica<'_>> {
        self.plans
            .keys()
            .flat_map(|deployment| self.replicas_of(deployment))
    }

    pub fn pod_named(&self, name: &str) -> Option<Replica<'_>> {
        let mut all = self
            .plans
            .iter()
            .flat_map(|(deployment, plan)| plan.pods.iter().map(move |pod| (deployment, pod)));
        all.find(|(deployment, pod)| name.ends_with(&pod.id) && pod.name(deployment) == name)
            .map(|(deployment, pod)| self.replica(deployment, pod))
    }

    /// Also `2` and `n2`.
    pub fn node_named(&self, name: &str) -> Option<&PodNode> {
        self.nodes
            .values()
            .find(|node| node.name == name)
            .or_else(|| {
                self.nodes
                    .get(&name.strip_prefix('n').unwrap_or(name).parse().ok()?)
            })
    }

    /// Why a pod is not ready, or last was not.
    pub fn why(&self, replica: &Replica) -> Option<String> {
        match (replica.pod.node, replica.status) {
            (Some(node), _) if !self.lives(node) && !replica.pod.claims.is_empty() => {
                Some(format!(
                    "{} is dead, but may still write to the claim: make sure that it is off, and then delete this pod",
                    self.name_of(node)
                ))
            }
            _ if replica.pod.is_leaving => {
                Some("it waits for its connections, and then for its containers to end".into())
            }
            (None, _) => self.plans.get(replica.deployment)?.why.clone(),
            (Some(node), None) if !self.reports.contains_key(&node) => {
                Some(format!("{} {SILENT}", self.name_of(node)))
            }
            (_, status) => Some(status?.why.clone()).filter(|why| !why.is_empty()),
        }
    }
}

pub const SILENT: &str = "has no agent yet: see `journalctl -u ssid-pods` there";
