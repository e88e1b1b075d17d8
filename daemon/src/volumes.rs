// SPDX-License-Identifier: MIT OR Apache-2.0

//! Directories that all nodes have. This daemon keeps their records, and an agent on each node acts on them: see `daemon/volume`.

mod adopt;
pub(crate) mod change;
pub(crate) mod create;
mod ids;
pub(crate) mod leaving;
mod removals;
pub(crate) mod status;
mod upkeep;
pub(crate) mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::time::{Instant, timeout};
use unum_api::Transfer;
use unum_api::failure::Failure;
use unum_api::volume::{Volume, VolumeReply};
use unum_state::reach::Reach;
use unum_state::{Format, State};
use unum_volume::{Answer, FORMAT, Phase, Question, RECORDS, REPORTS, Record, Report, Task};

use crate::this_node::ThisNode;

const AGENT: &str = "/usr/libexec/ssi-volume";
/// How long the agents may make no progress.
const PATIENCE: Duration = Duration::from_mins(3);
/// How long a command waits for the question of another one. Then that counts as abandoned, unless an agent works on it.
const TURN_IN: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_secs(1);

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

    fn is_busy(&self) -> bool {
        self.reports.values().flatten().any(|said| said.is_busy)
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
            "its agent does not answer: see `systemctl status ssid-volume@{}` there, which needs the package unum-volumes",
            self.record.name
        )
    }
}

/// The client that waits for a long command.
#[derive(Default)]
pub(crate) struct Audience {
    news: Mutex<Option<VolumeReply>>,
    has_left: AtomicBool,
}

impl Audience {
    /// What it has not been told yet.
    pub(crate) fn news(&self) -> Option<VolumeReply> {
        self.news
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take()
    }

    /// Cancels the command, unless it is too late for that.
    pub(crate) fn leave(&self) {
        self.has_left.store(true, Ordering::Relaxed);
    }

    fn tell(&self, change: impl FnOnce(&mut VolumeReply)) {
        let mut news = self.news.lock().unwrap_or_else(PoisonError::into_inner);
        change(news.get_or_insert_default());
    }
}

/// The notes of answers, each with its nodes.
fn notes(answers: &BTreeMap<u32, Answer>) -> Vec<String> {
    by_text(answers, |answer| &answer.notes)
}

fn by_text(answers: &BTreeMap<u32, Answer>, texts: fn(&Answer) -> &[String]) -> Vec<String> {
    let mut all = Vec::<(&String, Vec<String>)>::new();
    for (node, answer) in answers {
        for text in texts(answer) {
            match all.iter_mut().find(|one| one.0 == text) {
                Some((_, nodes)) => nodes.push(format!("n{node}")),
                None => all.push((text, vec![format!("n{node}")])),
            }
        }
    }
    let line = |(text, nodes): &(_, Vec<_>)| format!("{}: {text}", nodes.join(", "));
    all.iter().map(line).collect()
}

/// The volume that a command is about.
#[derive(Clone, Copy)]
pub(crate) struct Named<'a> {
    node: &'a ThisNode,
    name: &'a str,
    audience: Option<&'a Audience>,
}

impl<'a> Named<'a> {
    pub(crate) fn new(node: &'a ThisNode, name: &'a str) -> Self {
        let audience = None;
        Self {
            node,
            name,
            audience,
        }
    }

    pub(crate) fn before(self, audience: &'a Audience) -> Self {
        let audience = Some(audience);
        Self { audience, ..self }
    }

    /// For the steps that must not be cancelled.
    fn alone(self) -> Self {
        Self::new(self.node, self.name)
    }

    fn must_be_wanted(self) -> Result<()> {
        match self.audience {
            Some(one) if one.has_left.load(Ordering::Relaxed) => Err(unfit("it was cancelled")),
            _ => Ok(()),
        }
    }

    /// Fails until all nodes know records of this release.
    fn must_be_upgraded(self) -> Result<()> {
        let membership = self.node.membership()?;
        membership.must_have_format(&membership.state(), Format::FOURTH)
    }

    /// The volume as it is now, with these notes first.
    async fn shown(self, mut notes: Vec<String>) -> Result<Volume> {
        let mut volume = self.read().await?.shown();
        notes.append(&mut volume.notes);
        Ok(Volume { notes, ..volume })
    }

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
            if known.record.phase == Phase::Ready && self.must_be_upgraded().is_ok() {
                known.record.format = FORMAT;
            }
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
            self.must_be_wanted()?;
            let said = || known.reports.values().flatten();
            if let (Some(audience), Some((done, all))) =
                (self.audience, said().find_map(|said| said.progress))
            {
                let transfer = Transfer {
                    node: known.record.server,
                    done_bytes: done,
                    left_bytes: all.saturating_sub(done),
                };
                audience.tell(|news| news.transfer = Some(transfer));
            }
            let now = said().filter_map(|said| said.synced).max();
            let is_ending = matches!(timeout(LOOK_EVERY, states.changed()).await, Ok(Err(_)));
            if known.is_busy() && !self.node.is_fenced() || now > synced {
                (until, synced) = (Instant::now() + PATIENCE, now);
            }
            if is_ending || Instant::now() > until {
                return Err(Failure::Unavailable(why));
            }
            known = Known::of(&states.borrow_and_update(), self.name)?;
        }
        Ok(known)
    }

    /// Puts a question into the record, which has room for one.
    async fn pose(self, number: u64, question: &Question) -> Result<()> {
        let begun = Instant::now();
        loop {
            let is_late = begun.elapsed() > TURN_IN;
            let posed = self.amend(|known| {
                if known.record.question.is_some() && (!is_late || known.is_busy()) {
                    return Err(self.occupied());
                }
                known.record.question = Some((number, question.clone()));
                Ok(())
            });
            match posed.await {
                Err(f) if f == self.occupied() && !is_late => tokio::time::sleep(LOOK_EVERY).await,
                posed => return posed,
            }
        }
    }

    fn occupied(self) -> Failure {
        unfit(format!("another command works on {}", self.name))
    }

    /// Asks the agents that it concerns, none of which may object.
    async fn ask(self, question: Question) -> Result<BTreeMap<u32, Answer>> {
        let (number, nodes) = match &question {
            Question::Repair(copy) => (random()?, Some(BTreeSet::from([copy.node]))),
            Question::Do(nodes, _) => (random()?, Some(nodes.clone())),
            Question::Create | Question::Remove => (random()?, None),
        };
        let is_asked = |node: &u32| nodes.as_ref().is_none_or(|all| all.contains(node));
        let is_open = |known: &Known| {
            known
                .record
                .question
                .as_ref()
                .is_some_and(|one| one.0 == number)
        };
        self.pose(number, &question).await?;
        let known = self
            .wait(|known| {
                let mut known = is_open(known).then(|| known.clone())?;
                known.reports.retain(|node, _| is_asked(node));
                known.straggler(|said| said.answer.as_ref().is_some_and(|one| one.to == number))
            })
            .await;
        self.amend(|known| {
            known.record.question.take_if(|one| one.0 == number);
            Ok(())
        })
        .await?;
        let known = known?;
        if !is_open(&known) {
            return Err(self.occupied());
        }
        let answers = known.reports.into_iter().filter(|one| is_asked(&one.0));
        let answers =
            BTreeMap::from_iter(answers.filter_map(|(node, said)| Some((node, said?.answer?))));
        if let Some(node) = nodes
            .iter()
            .flatten()
            .find(|node| !answers.contains_key(node))
        {
            return Err(unfit(format!("n{node} is down")));
        }
        match by_text(&answers, |answer| answer.obstacle.as_slice()).join("; ") {
            text if text.is_empty() => Ok(answers),
            text => Err(unfit(text)),
        }
    }

    /// Has these nodes carry out a task.
    async fn order(
        self,
        nodes: impl IntoIterator<Item = u32>,
        task: Task,
    ) -> Result<BTreeMap<u32, Answer>> {
        let question = Question::Do(nodes.into_iter().collect(), task);
        self.must_be_upgraded()?;
        self.ask(question).await
    }

    /// Sets the phase, and waits until all living nodes have done its work.
    async fn enter(self, phase: Phase) -> Result<Known> {
        self.amend(|known| {
            known.record.phase = phase;
            Ok(())
        })
        .await?;
        self.wait(|known| known.straggler(|said| said.done == phase))
            .await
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
