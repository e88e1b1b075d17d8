// SPDX-License-Identifier: MIT OR Apache-2.0

//! Judges a node by the affinities and spread constraints of pods. A domain is all nodes with one value of a label.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodAffinityTerm;

use crate::manifest::affinity::{allows_node, selects, shunned, sought, spreads};
use crate::manifest::template::Template;
use crate::manifest::{Labels, names};

/// The pods of one namespace, and where they are.
pub struct Neighbours<'a> {
    pub nodes: BTreeMap<u32, Labels>,
    /// Each with its node, and whether it is leaving.
    pub pods: Vec<(&'a Template, u32, bool)>,
}

impl Neighbours<'_> {
    fn domain(&self, node: u32, key: &str) -> Option<&String> {
        self.nodes.get(&node)?.get(key)
    }

    /// Why a pod cannot join them on this node.
    pub fn obstacle(&self, new: &Template, node: u32) -> Option<String> {
        let spec = &new.spec;
        let mut keys = spreads(spec)
            .map(|one| &one.topology_key)
            .chain(sought(spec).iter().map(|one| &one.topology_key));
        if let Some(key) = keys.find(|key| self.domain(node, key).is_none()) {
            return Some(format!(
                "lacks the label of a topologyKey: run `ssictl node label NODE {key}=VALUE`"
            ));
        }
        let is_near = |term: &PodAffinityTerm, other| {
            self.domain(node, &term.topology_key)
                .is_some_and(|own| Some(own) == self.domain(other, &term.topology_key))
        };
        let names = |term: &PodAffinityTerm, pod: &Template| {
            selects(term.label_selector.as_ref(), pod.labels())
        };
        let repels = |one: &Template, other, at| {
            shunned(&one.spec)
                .iter()
                .any(|term| names(term, other) && is_near(term, at))
        };
        let is_sought = |pod| sought(spec).iter().all(|term| names(term, pod));
        let found = || self.pods.iter().filter(|pod| is_sought(pod.0));
        // The first of several pods that seek each other may go anywhere.
        let has_company = is_sought(new) && found().next().is_none()
            || sought(spec)
                .iter()
                .all(|term| found().any(|pod| is_near(term, pod.1)));
        let is_skewed = spreads(spec).any(|one| {
            let counts = |pod: &Template| selects(one.label_selector.as_ref(), pod.labels());
            let mut domains = BTreeMap::new();
            for (at, labels) in &self.nodes {
                if allows_node(spec, labels)
                    && spec
                        .node_selector
                        .iter()
                        .all(|all| names::matches(all, labels))
                {
                    let here = self
                        .pods
                        .iter()
                        .filter(|pod| pod.1 == *at && !pod.2 && counts(pod.0));
                    *domains.entry(labels.get(&one.topology_key)).or_insert(0) += here.count();
                }
            }
            domains.remove(&None);
            let [own, least] = [
                domains.get(&self.domain(node, &one.topology_key)),
                domains.values().min(),
            ]
            .map(|count| *count.unwrap_or(&0));
            own + usize::from(counts(new)) > least + one.max_skew.unsigned_abs() as usize
        });
        let all = [
            (!allows_node(spec, &self.nodes[&node]), "nodeAffinity"),
            (
                self.pods
                    .iter()
                    .any(|&(old, at, _)| repels(new, old, at) || repels(old, new, at)),
                "podAntiAffinity",
            ),
            (!has_company, "podAffinity"),
            (is_skewed, "topologySpreadConstraints"),
        ];
        all.iter()
            .find(|one| one.0)
            .map(|one| format!("does not match the {}", one.1))
    }
}
