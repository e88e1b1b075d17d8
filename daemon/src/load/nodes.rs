// SPDX-License-Identifier: MIT OR Apache-2.0

//! Compares the load of the nodes, and reports which processes use their processors.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use ssi::proto::id::NodeId;
use unum_ebpf::record::{Machine, SPANS_NS};
use unum_raft::rhythm;

use crate::accounts::ClusterAccounts;
use crate::base::audit;
use crate::base::clock::now_ms;
use crate::base::single_flight::SingleFlight;
use crate::load::anomaly::Past;
use crate::load::forecast::Recorder;
use crate::load::measure::{self, Compared};
use crate::load::{outlook, probes};
use crate::process::hidepid;
use crate::this_node::{ThisNode, blocking};
use crate::transport::messages::load::Anomaly;
use crate::transport::messages::load::Load;
use crate::transport::messages::{Answer, Request, Usage, Usages, Uses};
use crate::transport::scatter_gather;

/// Pause between two comparisons of this node with the others.
const COMPARE_EVERY: Duration = Duration::from_secs(5);
/// Older loads are not used for the comparison.
const FRESH: Duration = Duration::from_secs(10);
/// Longest wait for another node's answer.
const ASK_IN: Duration = Duration::from_secs(3);
/// Number of processes that a node reports.
const MAX_USAGES: usize = 500;

/// Something noteworthy about the load of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// Something slows the node down more than usual.
    Anomaly(Anomaly),
    /// The load that the node reports is impossible.
    Impossible,
    /// The node measures its load without eBPF.
    NoProbes,
    /// Its accounts differ from those of this node.
    Accounts(String),
    /// Its hardware shows this sign of failure.
    Failing(String),
}

/// The loads of all nodes, as this one knows them.
#[derive(Debug)]
pub struct Loads {
    node: Arc<ThisNode>,
    accounts: Arc<ClusterAccounts>,
    used: SingleFlight<Usages>,
}

impl Loads {
    pub(crate) fn new(node: &Arc<ThisNode>, accounts: &Arc<ClusterAccounts>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            accounts: Arc::clone(accounts),
            used: SingleFlight::default(),
        })
    }

    /// The load of each node and its age; `None` if a node has not reported any.
    pub fn all(&self) -> Vec<(NodeId, Option<(Load, Duration)>)> {
        let load = |peer: Option<&crate::transport::peer::Peer>| match peer {
            Some(peer) => peer.load(),
            None => Some((measure::now(), Duration::ZERO)),
        };
        let entries = self.node.peer_table().entries();
        entries
            .iter()
            .filter(|e| !e.peer.as_ref().is_some_and(|peer| peer.is_edge))
            .map(|e| (e.node.id, load(e.peer.as_ref())))
            .collect()
    }

    /// Everything noteworthy about the loads of the nodes.
    pub fn notes(&self) -> Vec<(NodeId, Note)> {
        let mut notes = Vec::new();
        for (node, load) in self.all() {
            match load {
                Some((load, _)) => {
                    if !load.is_probed {
                        notes.push((node, Note::NoProbes));
                    }
                    notes.extend(load.anomalies.into_iter().map(|a| (node, Note::Anomaly(a))));
                }
                None if self.node.peer(node).is_some_and(|p| p.tells_nonsense()) => {
                    notes.push((node, Note::Impossible));
                }
                None => {}
            }
        }
        let accounts = self.accounts.account_notes().into_iter();
        notes.extend(accounts.map(|(node, text)| (node, Note::Accounts(text))));
        notes
    }

    /// The signs of failing machines. The nodes are asked only if a heartbeat says that there are some.
    pub async fn failing(&self) -> Vec<(NodeId, Note)> {
        let mut notes = Vec::new();
        if self
            .all()
            .into_iter()
            .filter_map(|(_, load)| load)
            .any(|(load, _)| load.is_failing)
        {
            for (node, outlook) in outlook::all(&self.node).await {
                notes.extend(
                    outlook
                        .plain_signs()
                        .map(|sign| (node, Note::Failing(sign))),
                );
            }
        }
        notes
    }

    /// Periodically compares the accounts and the load of this node with the others, and its load with its own past. The
    /// result becomes part of the node's load, and changes are written to the audit log.
    /// With a `state` directory, it also records the history for forecasts.
    pub async fn compare_loads(self: Arc<Self>, state: Option<PathBuf>) {
        let mut recorder = state.as_deref().map(Recorder::new);
        let (mut past, mut resent, mut told) = (Past::default(), 0, Vec::new());
        loop {
            rhythm::sleep(COMPARE_EVERY).await;
            self.accounts.compare_accounts().await;
            let heard = self.heard_of_peers();
            let now = heard.iter().map(|(_, machine)| machine.resent).sum::<u64>();
            let resent_before = std::mem::replace(&mut resent, now);
            let seconds = COMPARE_EVERY.as_secs();
            let a_second = resent.saturating_sub(resent_before) / seconds;
            let a_second = u32::try_from(a_second).unwrap_or(u32::MAX);

            let loads = self
                .all()
                .into_iter()
                .filter(|(node, _)| *node != self.node.own());
            let others: Vec<Load> = loads
                .filter_map(|(_, load)| load.filter(|(_, age)| *age < FRESH))
                .map(|(load, _)| load)
                .collect();
            let own = Load {
                resent: a_second,
                ..measure::now()
            };
            if let Some(recorder) = &mut recorder {
                recorder.add(&own, now_ms());
            }
            let anomalies = past.look(&own, &others);
            let kinds: Vec<i32> = anomalies.iter().map(|a| a.measure).collect();
            if kinds != told {
                let what = anomalies.iter().map(Anomaly::to_string);
                self.node.audit.record(audit::Event::Load {
                    unusual: what.collect::<Vec<_>>().join("; "),
                });
                told = kinds;
            }
            measure::compared(Compared {
                resent: a_second,
                anomalies,
            });
        }
    }

    /// The eBPF counters of the connections to each other node. From now on these connections are watched.
    pub fn heard_of_peers(&self) -> Vec<(NodeId, Machine)> {
        let Some(probes) = probes::get() else {
            return Vec::new();
        };
        let peers = self.node.peer_table().entries().into_iter();
        let peers: Vec<_> = peers
            .filter(|e| e.peer.is_some())
            .map(|e| (e.node.id, e.node.addr.ip()))
            .collect();
        probes.watch(&peers.iter().map(|p| p.1).collect::<Vec<_>>());
        let heard = |(node, addr)| Some((node, probes.machine(addr)?));
        peers.into_iter().filter_map(heard).collect()
    }

    /// The processes that use the processors of each node; `None` for nodes that do not answer.
    pub async fn usage(&self) -> BTreeMap<NodeId, Option<Usages>> {
        let others =
            scatter_gather::ask_all(self.node.peer_table(), &Request::Uses(Uses {}), ASK_IN).await;
        let told = others.into_iter().map(|(node, asked)| {
            let usages = asked.and_then(|a| match a.answer {
                Answer::Usages(usages) => Some(usages),
                _ => None,
            });
            (node, usages)
        });
        let own = self.own_usage().await;
        told.chain([(self.node.own(), Some(own))]).collect()
    }

    /// What uses the processors of this node. Thousands of entries of eBPF maps are read for that, so callers share the
    /// result, and the threads with the heartbeats do not read them.
    pub(crate) async fn own_usage(&self) -> Usages {
        let read = async { blocking(usage_here).await.unwrap_or_default() };
        self.used.get(read).await
    }
}

/// The processes of this node that use its processors most. Empty without eBPF.
fn usage_here() -> Usages {
    let (Some(probes), Ok(now)) = (probes::get(), clock_gettime(ClockId::CLOCK_MONOTONIC)) else {
        return Usages::default();
    };
    let now_ns = u64::try_from(Duration::from(now).as_nanos()).unwrap_or(u64::MAX);
    let mut all = probes.processes();
    // The time of a running process is counted only when it leaves its processor, so it is added here.
    for processor in probes.processors() {
        let pid = u32::try_from(processor.process).unwrap_or(0);
        if pid != 0 {
            let ran = now_ns.saturating_sub(processor.since_ns);
            let spans = all.entry(pid).or_default().ran.iter_mut().zip(SPANS_NS);
            spans.for_each(|(sliding, span)| sliding.add(span, now_ns, ran.min(span)));
        }
    }
    let part = |ns: u64, span: u64| u32::try_from(ns.saturating_mul(1000) / span).unwrap_or(0);
    let hiding = hidepid::of_machine();
    let mut processes: Vec<Usage> = all
        .into_iter()
        .map(|(pid, p)| {
            let ran = |n: usize| part(p.ran[n].sum(SPANS_NS[n], now_ns), SPANS_NS[n]);
            Usage {
                pid,
                ran_1s: ran(0),
                ran_10s: ran(1),
                ran_60s: ran(2),
                waited_10s: part(p.waited.sum(SPANS_NS[1], now_ns), SPANS_NS[1]),
                visibility: Some(hidepid::visibility(pid, hiding)),
            }
        })
        .filter(|u| u.ran_60s > 0 || u.ran_1s > 0 || u.waited_10s > 0)
        .collect();
    processes.sort_by_key(|u| std::cmp::Reverse((u.ran_10s, u.waited_10s)));
    processes.truncate(MAX_USAGES);
    Usages { processes }
}
