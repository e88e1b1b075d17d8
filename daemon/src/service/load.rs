// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for the load of the nodes, and for choosing a node for a program.

use ssi::proto::id::NodeId;
use unum_api::choice::Policy;
use unum_api::failure::Failure;
use unum_api::{ChooseParameters, ChooseReply};

use super::Caller;

use crate::load::nodes::Note;
use crate::load::part;
use crate::transport::messages::load::Anomaly;

impl Caller {
    pub(crate) async fn choose(&self, p: ChooseParameters) -> Result<ChooseReply, Failure> {
        let cluster = self.lifecycle.cluster()?;
        let policy = Policy::chosen(p.policy.as_deref())?;
        let about = match p.pid {
            Some(pid) => Some(
                self.about(&["move", unum_api::access::READ], pid, p.leave_children)
                    .await?,
            ),
            None => None,
        };
        let all = cluster
            .placement
            .choose(about.map_or(self.user, |about| about.user), about, policy)
            .await?;
        let considered = all.into_iter().map(|c| unum_api::Considered {
            node: c.node.get().into(),
            score: c.score,
            because: c.because,
            has_it: c.has_it,
        });
        Ok(ChooseReply {
            considered: considered.collect(),
        })
    }

    pub(crate) async fn loads(&self) -> Result<unum_api::LoadsReply, Failure> {
        self.may_look().await?;
        let loads = self.lifecycle.cluster()?.loads.all();
        let nodes = loads.into_iter().filter_map(|(node, load)| {
            let (l, age) = load?;
            Some(unum_api::NodeLoad {
                node: node.get().into(),
                age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
                processors: l.processors,
                demand: part(l.demand),
                wait_us: l.wait_us,
                slow_wait_us: l.is_probed.then_some(l.slow_wait_us),
                memory_bytes: l.memory_bytes,
                available_bytes: l.available_bytes,
                processor_stall: part(l.processor_stall),
                memory_stall: part(l.memory_stall),
                io_stall: part(l.io_stall),
                connections: l.connections,
                anomalies: l.anomalies.iter().map(Anomaly::to_string).collect(),
            })
        });
        Ok(unum_api::LoadsReply {
            nodes: nodes.collect(),
        })
    }

    pub(crate) async fn usage(&self) -> Result<unum_api::UsageReply, Failure> {
        let (mut processes, mut missing) = (Vec::new(), Vec::new());
        for (node, told) in self.lifecycle.cluster()?.loads.usage().await {
            let node = node.get().into();
            let Some(told) = told else {
                missing.push(node);
                continue;
            };
            let shown = self.unhidden(told.processes, |u| u.visibility).await?;
            processes.extend(shown.into_iter().map(|u| unum_api::ProcessUsage {
                pid: u.pid,
                node,
                ran_1s: part(u.ran_1s),
                ran_10s: part(u.ran_10s),
                ran_60s: part(u.ran_60s),
                waited_10s: part(u.waited_10s),
            }));
        }
        processes.sort_by(|a, b| b.ran_10s.total_cmp(&a.ran_10s));
        Ok(unum_api::UsageReply { processes, missing })
    }
}

/// Converts a note into the form of the interface.
pub(super) fn note((node, note): (NodeId, Note)) -> unum_api::Problem {
    let (kind, text) = match note {
        Note::Anomaly(a) => ("unusual-load", format!("{node}: {a}")),
        Note::Impossible => (
            "impossible-load",
            format!("{node} reports an impossible load, and is not chosen for programs"),
        ),
        Note::Accounts(text) => (
            "other-accounts",
            format!("accounts of {node} differ from those of this node: {text}"),
        ),
        Note::Failing(sign) => ("failing-hardware", format!("{node} may be failing: {sign}")),
        Note::NoProbes => (
            "no-ebpf",
            format!("{node} measures its load without eBPF; the log of its daemon says why"),
        ),
    };
    unum_api::Problem {
        kind: kind.to_owned(),
        node: node.get().into(),
        text,
    }
}
