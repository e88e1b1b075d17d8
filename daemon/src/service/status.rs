// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods that tell how the cluster and its nodes are.

use unum_api::failure::Failure;
use unum_state::State;
use unum_state::health::Problem;

use super::{Caller, load, upgrade};
use crate::base::release::OwnRelease;
use crate::check;
use crate::transport::peer_table::Entry;

/// State name of a quarantined node.
const QUARANTINED: &str = "quarantined";

impl Caller {
    pub(crate) fn version(&self) -> unum_api::VersionReply {
        let cluster = self.lifecycle.cluster();
        unum_api::VersionReply {
            daemon: env!("CARGO_PKG_VERSION").to_owned(),
            netlink: match &cluster {
                Ok(cluster) => cluster.node.module.version(),
                Err(_) => ssi::proto::uapi::VERSION.into(),
            },
            protocol: OwnRelease::PRESENT.versions.newest,
            node: cluster.map_or(0, |c| c.node.own().get().into()),
        }
    }

    pub(crate) async fn status(&self) -> Result<unum_api::StatusReply, Failure> {
        let cluster = self.lifecycle.cluster()?;
        let (found, kernels, failing) = tokio::join!(
            cluster.health(),
            check::kernels(&cluster.node),
            cluster.loads.failing()
        );
        let found = found?;
        let state = &found.state;
        let entries = cluster.node.peer_table().entries();
        let nodes = entries.iter().map(|e| {
            let view = found.views.get(&e.node.id).and_then(Option::as_ref);
            let clock = view.and_then(|v| v.clock);
            unum_api::NodeStatus {
                id: e.node.id.get().into(),
                name: e.node.name.clone(),
                state: state_name(state, e).to_owned(),
                round_trip_us: clock.map(|c| c.round_trip_us),
                clock_offset_us: clock.map(|c| c.offset_us),
                release: upgrade::release(e),
            }
        });
        let health = if found.is_whole() {
            unum_api::WHOLE
        } else {
            unum_api::DEGRADED
        };
        let notes = failing
            .into_iter()
            .chain(cluster.loads.notes())
            .map(load::note);
        let notes = notes
            .chain(check::kernel_notes(state, &kernels))
            .chain(crate::volumes::status::notes(state));
        let upgrade = cluster.node.membership()?.upgrade(state);
        let notes = notes.chain(upgrade.map(|u| upgrade::note(cluster.node.own(), &u)));
        Ok(unum_api::StatusReply {
            health: health.to_owned(),
            leader: found.leader.map(|n| n.get().into()),
            problems: found.problems.iter().map(problem).collect(),
            notes: notes.chain(cluster.rebooter.note(state)).collect(),
            nodes: nodes.collect(),
        })
    }

    pub(crate) async fn nodes(&self) -> Result<unum_api::NodesReply, Failure> {
        self.may_look().await?;
        let cluster = self.lifecycle.cluster()?;
        let membership = cluster.node.membership()?;
        let state = membership.state();
        let entries = cluster.node.peer_table().entries();
        let sites = membership.sites();
        let nodes = entries.iter().map(|e| unum_api::Node {
            site: sites.0.get(&e.node.id).map(|record| record.site.clone()),
            id: e.node.id.get().into(),
            name: e.node.name.clone(),
            addr: e.node.addr.to_string(),
            state: state_name(&state, e).to_owned(),
            role: membership.role(e.node.id).to_owned(),
            cordoned: state.nodes.get(&e.node.id).is_some_and(|m| m.cordoned),
        });
        Ok(unum_api::NodesReply {
            nodes: nodes.collect(),
        })
    }
}

/// Name of a node's state for users.
pub(super) fn state_name(state: &State, entry: &Entry) -> &'static str {
    match state.is_quarantined(entry.node.id) {
        true => QUARANTINED,
        false => entry.state_name(),
    }
}

/// Converts a problem into the form of the interface.
fn problem(p: &Problem) -> unum_api::Problem {
    let (kind, node) = match p {
        Problem::Node { node, .. } => ("node-state", node),
        Problem::Volume { node, .. } => ("volume", node),
        Problem::NoAnswer(node) => ("no-answer", node),
        Problem::ClockSkew { node, .. } => ("clock-skew", node),
        Problem::OtherTime { node, .. } => ("other-time", node),
        Problem::NoMajority(node) => ("no-majority", node),
        Problem::Accused {
            node,
            quarantined: true,
            ..
        } => (QUARANTINED, node),
        Problem::Accused { node, .. } => ("accused", node),
    };
    unum_api::Problem {
        kind: kind.to_owned(),
        node: node.get().into(),
        text: p.to_string(),
    }
}
