// SPDX-License-Identifier: MIT OR Apache-2.0

//! The PIDs of servers that programs have taken to edge nodes. They stay reserved, and an edge node can bring back no others.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use ssi::proto::id::NodeId;
use unum_api::failure::Failure;
use unum_state::{State, Unique};

use crate::membership::{Membership, stored};

/// The number of the edge node follows.
const LOANS: &str = "unum/sites/loans/";

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Loan {
    /// That of the edge node, whose number another one may get.
    pub nonce: Unique,
    /// The image in which the program went there.
    pub image: String,
    pub pid: u32,
    pub comm: String,
    pub uid: u32,
    /// Its supplementary groups, which the edge node may lack.
    pub groups: Vec<u32>,
    /// Those that have not come back.
    pub ids: BTreeSet<u32>,
}

fn name(edge: NodeId) -> String {
    format!("{LOANS}{}", edge.get())
}

fn is_current(state: &State, edge: NodeId, loan: &Loan) -> bool {
    state
        .nodes
        .get(&edge)
        .is_some_and(|member| member.nonce == loan.nonce)
}

pub(crate) fn of(state: &State, edge: NodeId) -> Vec<Loan> {
    let mut all = stored::read(state, &name(edge)).unwrap_or_default();
    all.retain(|loan| is_current(state, edge, loan));
    all
}

pub(crate) fn all(state: &State) -> impl Iterator<Item = (NodeId, Loan)> {
    let edges = state
        .kv
        .list(LOANS)
        .filter_map(|(name, _)| NodeId::new(name.strip_prefix(LOANS)?.parse().ok()?));
    edges.flat_map(|edge| of(state, edge).into_iter().map(move |loan| (edge, loan)))
}

/// The edge node that has this PID.
pub(crate) fn holder(state: &State, pid: u32) -> Option<NodeId> {
    all(state)
        .find(|one| one.1.ids.contains(&pid))
        .map(|one| one.0)
}

pub(crate) async fn change(
    membership: &Membership,
    edge: NodeId,
    edit: impl Fn(&mut Vec<Loan>),
) -> Result<(), Failure> {
    stored::change(membership, &name(edge), |state, all: &mut Vec<Loan>| {
        edit(all);
        all.retain(|loan| is_current(state, edge, loan) && !loan.ids.is_empty());
        Ok(())
    })
    .await
}
