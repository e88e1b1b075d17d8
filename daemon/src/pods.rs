// SPDX-License-Identifier: MIT OR Apache-2.0

//! Serves `ssi-pods`, which runs the pods and Services of manifests: see `pods/`. It gets its values and the loads from here, and
//! talks to other nodes through this daemon.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use unum_api::admin::NOT_SAFE;
use unum_api::failure::Failure;
use unum_api::parts::Part;
use unum_api::pods::{
    AGENT, AskPodsParameters, Evicted, LIB, Metric, PREFIX, PROGRAM, PodNode, PodsReply, SECRETS,
    WORK,
};
use unum_api::value::Value;
use unum_state::State;

use crate::base::command;
use crate::base::single_flight::SingleFlight;
use crate::load::nodes::Loads;
use crate::this_node::{ASK_IN, ThisNode, blocking};
use crate::transport::messages::pods::{PodsAnswer, PodsRequest};
use crate::transport::messages::{Answer, MAX_MESSAGE_BYTES, Request};

/// How often agents get new loads, and one that has ended is started again.
const TICK: Duration = Duration::from_secs(5);
/// Longest time for an answer. The pull of an image needs it.
const MAX_SECONDS: u64 = 3600;
/// Longest wait of a drain for pods. It is shorter than another node waits for a report.
const EVICT_IN: Duration = Duration::from_mins(12);

#[derive(Debug)]
pub(crate) struct Pods {
    node: Arc<ThisNode>,
    socket: PathBuf,
    metrics: SingleFlight<Vec<Metric>>,
}

pub(crate) fn is_secret(name: &str) -> bool {
    name.strip_prefix(PREFIX)
        .is_some_and(|rest| rest.starts_with(SECRETS))
}

fn has_work(state: &State) -> bool {
    WORK.iter()
        .any(|kind| state.kv.list(&format!("{PREFIX}{kind}")).next().is_some())
}

fn mark(state: &State) -> String {
    let mut all = DefaultHasher::new();
    for (_, value) in state.kv.list(PREFIX) {
        value.revision.hash(&mut all);
    }
    for (node, member) in &state.nodes {
        (
            node.get(),
            member.addr,
            member.liveness_epoch.current(),
            member.cordoned,
            state.is_quarantined(*node),
        )
            .hash(&mut all);
    }
    all.finish().to_string()
}

impl Pods {
    pub(crate) fn new(node: &Arc<ThisNode>, socket: PathBuf) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            socket,
            metrics: SingleFlight::default(),
        })
    }

    fn is_in_use(&self) -> bool {
        self.node
            .membership()
            .is_ok_and(|membership| has_work(&membership.state()))
            && Path::new(PROGRAM).exists()
    }

    /// Runs the program with these words, by a command that comes `before` it.
    async fn run(&self, seconds: u64, before: &[&str], words: &[&str]) -> Result<Vec<u8>, Failure> {
        let (seconds, socket) = (
            seconds.clamp(1, MAX_SECONDS).to_string(),
            self.socket.to_string_lossy(),
        );
        let line = [
            &["--kill-after=5", &seconds],
            before,
            &[PROGRAM, "--socket", &socket],
            words,
        ]
        .concat();
        let line = Vec::from_iter(line.into_iter().map(str::to_owned));
        blocking(|| command::output(line))
            .await?
            .map_err(|e| Failure::Unavailable(format!("cannot run {PROGRAM}: {e}")))
    }

    /// Keeps the agent running. Without manifests it sleeps.
    pub(crate) async fn tend(self: Arc<Self>) {
        let Ok(mut states) = self.node.membership().map(|membership| membership.watch()) else {
            return;
        };
        // The last manifest may have been deleted while this node was down.
        let mut has_remains = Path::new(LIB).exists();
        while std::mem::take(&mut has_remains)
            || states.wait_for(|state| has_work(state)).await.is_ok()
        {
            let runs = Path::new("/sys/fs/cgroup/system.slice")
                .join(AGENT)
                .exists();
            if !runs && Path::new(PROGRAM).exists() && Path::new("/run/systemd/system").exists() {
                drop(self.run(60, &[], &["start"]).await);
            }
            sleep(TICK).await;
        }
    }

    /// The first call needs a quorum. Later ones wait for a change.
    pub(crate) async fn look(
        &self,
        seen: Option<String>,
        is_admin: bool,
        loads: &Loads,
    ) -> Result<PodsReply, Failure> {
        let membership = self.node.membership()?;
        let state = match &seen {
            None => membership.read().await?,
            Some(seen) => {
                drop(
                    timeout(
                        TICK,
                        membership.watch().wait_for(|state| mark(state) != *seen),
                    )
                    .await,
                );
                membership.state()
            }
        };
        let (loads, mark) = (loads.all(), mark(&state));
        let nodes = state.main_site().map(|(node, member)| {
            let load = loads
                .iter()
                .find(|one| one.0 == *node)
                .and_then(|one| one.1.clone())
                .unwrap_or_default()
                .0;
            PodNode {
                node: node.get().into(),
                name: member.name.clone(),
                address: member.addr.ip().to_string(),
                joined: member.epoch,
                since: member
                    .liveness_epoch
                    .current()
                    .filter(|_| !state.is_quarantined(*node)),
                cordoned: member.cordoned,
                cpus: load.processors,
                demand: load.demand,
                memory_bytes: load.memory_bytes,
                available_bytes: load.available_bytes,
            }
        });
        let values = state
            .kv
            .list(PREFIX)
            .filter(|one| is_admin || !is_secret(one.0))
            .map(|(name, value)| Value {
                name: name[PREFIX.len()..].to_owned(),
                value: value.bytes.to_vec(),
                revision: value.revision,
            });
        Ok(PodsReply {
            own: self.node.own().get().into(),
            has_quorum: membership.status().has_majority && !self.node.is_fenced(),
            nodes: nodes.collect(),
            values: (seen.as_ref() != Some(&mark)).then(|| values.collect()),
            mark,
        })
    }

    /// A node of an older release would show a Secret to all its users. There is none once the cluster has a Secret.
    pub(crate) fn must_keep_secrets(&self) -> Result<(), Failure> {
        let is_first = !self
            .node
            .membership()?
            .state()
            .kv
            .list(PREFIX)
            .any(|one| is_secret(one.0));
        match self
            .node
            .peers()
            .iter()
            .find(|peer| is_first && peer.release().is_none())
        {
            Some(peer) => Err(Failure::Unavailable(format!(
                "{} is down, and may come back with a release that shows Secrets to all users",
                peer.node
            ))),
            None => Ok(()),
        }
    }

    pub(crate) async fn ask(&self, p: AskPodsParameters) -> Result<PodsAnswer, Failure> {
        let (node, ask) = (
            self.node.find(&p.node.to_string())?,
            PodsRequest {
                question: p.question,
                seconds: p.seconds,
            },
        );
        if node == self.node.own() {
            return self.serve(ask).await;
        }
        let peer = self
            .node
            .peer(node)
            .ok_or_else(|| Failure::unreachable(node))?;
        let limit = Duration::from_secs(MAX_SECONDS.min(p.seconds.into())) + ASK_IN;
        match peer.ask_once(Request::Pods(Box::new(ask)), limit).await? {
            Answer::Pods(answer) => Ok(answer),
            _ => Err(Failure::unreachable(node)),
        }
    }

    pub(crate) async fn serve(&self, ask: PodsRequest) -> Result<PodsAnswer, Failure> {
        Part::Pods.require()?;
        let data = self
            .run(ask.seconds.into(), &[], &["answer", "--", &ask.question])
            .await?;
        match data.len() < MAX_MESSAGE_BYTES * 3 / 4 {
            true => Ok(PodsAnswer { data }),
            false => Err(Failure::Unavailable("the answer is too long".into())),
        }
    }

    /// Has the pods and addresses of this node replaced on others, and returns what stays or is lost.
    pub(crate) async fn evict(
        &self,
        dry_run: bool,
        within: Option<Duration>,
    ) -> Result<Evicted, Failure> {
        if !self.is_in_use() {
            return Ok(Evicted::default());
        }
        let seconds = within.unwrap_or(EVICT_IN).min(EVICT_IN).as_secs();
        let said = self
            .run(
                seconds + 30,
                &[],
                &["drain", &dry_run.to_string(), &seconds.to_string()],
            )
            .await?;
        let mut evicted = serde_json::from_slice(&said).unwrap_or_else(|_| Evicted {
            error: Some(format!("{PROGRAM} gave no answer")),
            ..Evicted::default()
        });
        match evicted.error.take() {
            Some(text) if within.is_none() && !dry_run => Err(Failure::declined(NOT_SAFE, text)),
            late => {
                evicted.warnings.extend(late);
                Ok(evicted)
            }
        }
    }

    /// This node has left its cluster.
    pub(crate) async fn clear(&self) {
        if self.is_in_use() {
            drop(
                self.run(30, &["systemd-run", "--collect"], &["clear"])
                    .await,
            );
        }
    }

    pub(crate) async fn metrics(&self) -> Vec<Metric> {
        if !self.is_in_use() {
            return Vec::new();
        }
        let read = async {
            serde_json::from_slice(&self.run(5, &[], &["metrics"]).await.unwrap_or_default())
                .unwrap_or_default()
        };
        self.metrics.get(read).await
    }
}
