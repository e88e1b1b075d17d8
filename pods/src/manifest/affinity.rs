// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a template requires of the labels of its node, and of the pods around it.

use k8s_openapi::api::core::v1::{PodAffinityTerm, PodSpec, TopologySpreadConstraint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use super::{Checked, Labels, demand, names};

/// One of the `matchExpressions` of a selector.
pub fn holds(key: &str, operator: &str, values: Option<&Vec<String>>, labels: &Labels) -> bool {
    let is_found = labels.get(key).is_some_and(|has| {
        !operator.ends_with("In") || values.is_some_and(|all| all.contains(has))
    });
    is_found != operator.contains("Not")
}

pub fn selects(selector: Option<&LabelSelector>, labels: &Labels) -> bool {
    selector.is_some_and(|it| {
        it.match_labels
            .iter()
            .all(|all| names::matches(all, labels))
            && it
                .match_expressions
                .iter()
                .flatten()
                .all(|one| holds(&one.key, &one.operator, one.values.as_ref(), labels))
    })
}

/// By the `nodeAffinity`. One of its terms is enough.
pub fn allows_node(spec: &PodSpec, labels: &Labels) -> bool {
    let required = || {
        spec.affinity
            .as_ref()?
            .node_affinity
            .as_ref()?
            .required_during_scheduling_ignored_during_execution
            .as_ref()
    };
    required().is_none_or(|it| {
        let mut terms = it
            .node_selector_terms
            .iter()
            .filter_map(|term| term.match_expressions.as_ref());
        terms.any(|all| {
            all.iter()
                .all(|one| holds(&one.key, &one.operator, one.values.as_ref(), labels))
        })
    })
}

/// The pods beside which it must run.
pub fn sought(spec: &PodSpec) -> &[PodAffinityTerm] {
    let all = || {
        spec.affinity
            .as_ref()?
            .pod_affinity
            .as_ref()?
            .required_during_scheduling_ignored_during_execution
            .as_deref()
    };
    all().unwrap_or_default()
}

/// The pods beside which it must not run.
pub fn shunned(spec: &PodSpec) -> &[PodAffinityTerm] {
    let all = || {
        spec.affinity
            .as_ref()?
            .pod_anti_affinity
            .as_ref()?
            .required_during_scheduling_ignored_during_execution
            .as_deref()
    };
    all().unwrap_or_default()
}

/// Those with `DoNotSchedule`, which is left out as a default.
pub fn spreads(spec: &PodSpec) -> impl Iterator<Item = &TopologySpreadConstraint> {
    spec.topology_spread_constraints
        .iter()
        .flatten()
        .filter(|one| one.when_unsatisfiable.is_empty())
}

/// An empty selector would mean all pods, and one that is left out none. They cannot be told apart here.
pub(super) fn check(spec: &PodSpec) -> Checked {
    demand(
        spreads(spec).all(|one| {
            one.label_selector.is_some() && !one.topology_key.is_empty() && one.max_skew > 0
        }),
        "spec.topologySpreadConstraints",
        "each needs a topologyKey, a labelSelector and a maxSkew above 0",
    )
}
