// SPDX-License-Identifier: MIT OR Apache-2.0

//! Directories that all nodes have. This daemon keeps their records, and an agent on each node acts on them: see `daemon/volume`.

pub(crate) mod change;
pub(crate) mod create;
pub(crate) mod leaving;
mod removals;
pub(crate) mod status;
pub(crate) mod views;

use std::collections::BTreeMap;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::time::{Instant, timeout_at};
use unum_api::failure::Failure;
use unum_state::State;
use unum_state::reach::Reach;
use unum_volume::{Answer, Question, RECORDS, REPORTS, Record, Report};

use crate::this_node::ThisNode;

const AGENT: &str = "/usr/libexec/ssi-volume";
/// How long the agents may make no progress.
const PATIENCE: Duration = Duration::from_mins(3);

type Result<T> = std::result::Result<T, Failure>;

fn number(node: NodeId) -> u32 {
    node.get().into()
}

fn random() -> Result<u64> {
    // Other programs read JSON numbers as floats.
    crate::base::random::number()
        .map(|all| all >> 11)
        .ok_or_else(|| Failure::Unavailable("no random numbers".into()))
}

fn unfit(text: impl Into<String>) -> Failure {
    Failure::declined("volume-unfit", text)
}

/// Whether a server mounts a volume. The name of a foreign file server may mean another machine at another site.
fn has(state: &State, node: NodeId, record: &Record) -> bool {
    record.source.is_none() || state.reach(node) == Some(Reach::Main)
}

/// What the replicated state says of a volume.
#[derive(Clone, Debug, Default)]
struct Known {
    record: Record,
    revision: u64,
    /// For each living member, what it has said since it last came back.
    reports: BTreeMap<u32, Option<Report>>,
}

impl Known {
    fn all(state: &State) -> impl Iterator<Item = Self> {
        state
            .kv
            .list(RECORDS)
            .filter_map(|(key, _)| Self::of(state, key.strip_prefix(RECORDS)?).ok())
    }

    fn of(state: &State, name: &str) -> Result<Self> {
        let none = || {
            Failure::declined(
                "no-volume",
                format!("there is no volume {}", name.escape_debug()),
            )
        };
        let value = state.kv.get(&format!("{RECORDS}{name}")).ok_or_else(none)?;
        let record = Record::parse(&value.bytes)
            .filter(|record| record.name == name)
            .ok_or_else(none)?;
        let reports = state
            .servers()
            .filter(|one| has(state, *one.0, &record))
            .filter_map(|(node, member)| {
                let (node, since) = (number(*node), member.liveness_epoch.current()?);
                let said = state.kv.get(&format!("{REPORTS}{name}/{node}"));
                let said = said.and_then(|said| serde_json::from_slice::<Report>(&said.bytes).ok());
                Some((
                    node,
                    said.filter(|said| (said.id, said.since) == (record.id, since)),
                ))
            });
        Ok(Self {
            reports: reports.collect(),
            revision: value.revision,
            record,
        })
    }

    fn report(&self, node: u32) -> Option<&Report> {
        self.reports.get(&node)?.as_ref()
    }

    fn server(&self) -> Option<u32> {
        Some(self.record.server).filter(|node| self.report(*node).is_some_and(|said| said.serves))
    }

    /// Names a living node of which this is not true.
    fn straggler(&self, is_done: impl Fn(&Report) -> bool) -> Option<String> {
        let (node, said) = self
            .reports
            .iter()
            .find(|(_, said)| !said.as_ref().is_some_and(&is_done))?;
        Some(format!(
            "n{node}: {}",
            said.as_ref()
                .and_then(|said| said.trouble.clone())
                .unwrap_or_else(|| self.silence())
        ))
    }

    fn silence(&self) -> String {
        format!(
            "its agent does not answer: see `systemctl status ssid-volume@{}` there",
            self.record.name
        )
    }
}

/// The volume that a command is about.
#[derive(Clone, Copy)]
pub(crate) struct Named<'a> {
    pub node: &'a ThisNode,
    pub name: &'a str,
}

impl Named<'_> {
    async fn read(self) -> Result<Known> {
        Known::of(&*self.node.membership()?.read().await?, self.name)
    }

    async fn write(self, revision: u64, record: &Record) -> Result<()> {
        if let Some(fault) = record.fault() {
            return Err(Failure::declined("bad-request", fault));
        }
        let bytes = serde_json::to_vec(record).map_err(|e| Failure::Unavailable(e.to_string()))?;
        self.node
            .membership()?
            .write(
                format!("{RECORDS}{}", self.name),
                Some(revision),
                Some(bytes),
            )
            .await
            .map(drop)
    }

    async fn amend(self, change: impl Fn(&mut Known) -> Result<()>) -> Result<()> {
        let mut result = Ok(());
        for _ in 0..4 {
            let mut known = self.read().await?;
            change(&mut known)?;
            result = self.write(known.revision, &known.record).await;
            if !matches!(result, Err(Failure::Declined { .. })) {
                break;
            }
        }
        result
    }

    /// Waits for as long as `lack` names something, and the agents make progress.
    async fn wait(self, lack: impl Fn(&Known) -> Option<String>) -> Result<Known> {
        let (mut states, mut known) = (self.node.membership()?.watch(), self.read().await?);
        let (mut until, mut synced) = (Instant::now() + PATIENCE, None);
        while let Some(why) = lack(&known) {
            let said = || known.reports.values().flatten();
            let (now, is_busy) = (
                said().filter_map(|said| said.synced).max(),
                said().any(|said| said.is_busy),
            );
            let changed = timeout_at(until, states.changed()).await;
            if !matches!(changed, Ok(Err(_))) && (is_busy && !self.node.is_fenced() || now > synced)
            {
                (until, synced) = (Instant::now() + PATIENCE, now);
            } else if !matches!(changed, Ok(Ok(()))) || Instant::now() > until {
                return Err(Failure::Unavailable(why));
            }
            known = Known::of(&states.borrow_and_update(), self.name)?;
        }
        Ok(known)
    }

    /// Asks the agents of all living nodes, none of which may object.
    async fn ask(self, question: Question) -> Result<BTreeMap<u32, Answer>> {
        let number = random()?;
        self.amend(|known| {
            known.record.question = Some((number, question.clone()));
            Ok(())
        })
        .await?;
        let known = self
            .wait(|known| {
                let mut known = known.clone();
                if let Question::Repair(copy) = &question {
                    known.reports.retain(|node, _| *node == copy.node);
                }
                known.straggler(|said| {
                    said.answer
                        .as_ref()
                        .is_some_and(|answer| answer.to == number)
                })
            })
            .await;
        self.amend(|known| {
            known
                .record
                .question
                .take_if(|question| question.0 == number);
            Ok(())
        })
        .await?;
        let answers = BTreeMap::from_iter(known?.reports.into_iter().filter_map(|(node, said)| {
            Some((node, said?.answer.filter(|answer| answer.to == number)?))
        }));
        let mut obstacles = BTreeMap::<_, Vec<_>>::new();
        for (node, answer) in &answers {
            answer
                .obstacle
                .iter()
                .for_each(|why| obstacles.entry(why).or_default().push(format!("n{node}")));
        }
        match Vec::from_iter(
            obstacles
                .iter()
                .map(|(why, nodes)| format!("{}: {why}", nodes.join(", "))),
        )
        .join("; ")
        {
            text if text.is_empty() => Ok(answers),
            text => Err(unfit(text)),
        }
    }

    async fn forget(self) -> Result<()> {
        let membership = self.node.membership()?;
        membership
            .write(format!("{RECORDS}{}", self.name), None, None)
            .await?;
        let prefix = format!("{REPORTS}{}/", self.name);
        let keys = Vec::from_iter(
            membership
                .read()
                .await?
                .kv
                .list(&prefix)
                .map(|one| one.0.to_owned()),
        );
        for key in keys {
            membership.write(key, None, None).await?;
        }
        Ok(())
    }
}
