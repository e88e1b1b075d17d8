// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the cluster stores about its reboots.
//!
//! It is one of the values of the replicated state. So it can be used during an upgrade, before the format of the state is raised.
//! Every user can read it: it names no files.

use serde::{Deserialize, Serialize};
use ssi::proto::id::NodeId;
use unum_api::failure::Failure;
use unum_state::{State, json};

use super::window::Window;

/// The name of the value.
pub(super) const NAME: &str = "unum/reboot";
/// Longest reason or note.
const MAX_TEXT_BYTES: usize = 600;

/// The formats of the value that this release knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Format {
    #[default]
    #[serde(rename = "1")]
    First,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Record {
    pub(super) format: Format,
    pub(super) schedule: Option<Schedule>,
    /// The present or last reboot of the cluster.
    pub(super) run: Option<Run>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Schedule {
    pub(super) window: Window,
    pub(super) options: Options,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Options {
    /// The administrator who has asked.
    pub(super) uid: u32,
    pub(super) if_needed: bool,
    pub(super) accept: Accept,
    pub(super) timeout_s: u64,
    pub(super) services: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) park: bool,
}

/// The harm in spite of which a node reboots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Accept {
    Nothing,
    Warnings,
    Losses,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Run {
    pub(super) options: Options,
    pub(super) started_ms: u64,
    pub(super) changed_ms: u64,
    /// If the window has started it: [`Window::opened`].
    pub(super) opened: Option<u64>,
    pub(super) turns: Vec<Turn>,
    /// Why no other turn begins. One that has begun is still brought to an end.
    pub(super) halt: Option<(Halt, String)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Halt {
    /// The next window tries again.
    Stopped,
    /// A reboot has gone wrong. No window starts another one until an administrator has reacted.
    Failed,
    Cancelled,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Turn {
    #[serde(with = "json::node")]
    pub(super) node: NodeId,
    /// The epoch in which the node joined. Numbers are reused.
    pub(super) since: u64,
    pub(super) step: Step,
    /// The boot ID with which the node began its turn. It reboots only as long as it has that one.
    pub(super) boot: String,
    pub(super) was_cordoned: bool,
    pub(super) note: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Step {
    Waiting,
    Draining,
    Rebooting,
    Returning,
    Done,
    Skipped,
}

/// The revision of the value; 0 if there is none.
pub(super) fn revision(state: &State) -> u64 {
    state.kv.get(NAME).map_or(0, |value| value.revision)
}

pub(super) fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned()
}

impl Record {
    pub(super) fn of(state: &State) -> Result<Self, Failure> {
        let value = state.kv.get(NAME);
        value.map_or(Ok(Self::default()), |value| Self::parse(&value.bytes))
    }

    pub(super) fn parse(bytes: &[u8]) -> Result<Self, Failure> {
        serde_json::from_slice(bytes).map_err(|e| {
            let text = format!("this release does not understand the value {NAME} ({e}): see `ssictl kv get {NAME}`");
            Failure::declined("reboot-unreadable", text)
        })
    }

    /// The run and the turn that it is at, if there are steps to take.
    pub(super) fn active(&self) -> Option<(&Run, &Turn)> {
        let run = self.run.as_ref()?;
        Some((run, &run.turns[run.position()?]))
    }

    /// Lets no other turn begin, or takes note of a halt. Returns whether there was anything to cancel.
    pub(super) fn cancel(&mut self, uid: u32, now_ms: u64) -> bool {
        let run = self.run.as_mut();
        let Some(run) = run.filter(|run| run.position().is_some() || run.halt.is_some()) else {
            return false;
        };
        run.halt = Some((Halt::Cancelled, format!("user {uid} has cancelled it")));
        run.changed_ms = now_ms;
        true
    }
}

impl Run {
    /// A reboot of all nodes in the order of their numbers, except for `last`.
    pub(super) fn new(state: &State, last: NodeId, options: Options, now_ms: u64) -> Self {
        let mut turns = Vec::from_iter(state.servers().map(|(node, member)| Turn {
            node: *node,
            since: member.epoch,
            step: Step::Waiting,
            boot: String::new(),
            was_cordoned: false,
            note: None,
        }));
        turns.sort_by_key(|turn| turn.node == last);
        Self {
            options,
            started_ms: now_ms,
            changed_ms: now_ms,
            opened: None,
            turns,
            halt: None,
        }
    }

    /// The index of the only turn that may take a step.
    pub(super) fn position(&self) -> Option<usize> {
        let at = self.turns.iter().position(Turn::is_open)?;
        (self.halt.is_none() || self.turns[at].step != Step::Waiting).then_some(at)
    }

    pub(super) fn has_failed(&self) -> bool {
        matches!(self.halt, Some((Halt::Failed, _)))
    }

    pub(super) fn state(&self) -> &'static str {
        match self.halt {
            Some((Halt::Stopped, _)) => "stopped",
            Some((Halt::Failed, _)) => "failed",
            Some((Halt::Cancelled, _)) => "cancelled",
            None if self.position().is_some() => "running",
            None => "done",
        }
    }
}

impl Turn {
    pub(super) fn is_open(&self) -> bool {
        !matches!(self.step, Step::Done | Step::Skipped)
    }
}

impl Step {
    pub(super) fn name(self) -> &'static str {
        match self {
            Step::Waiting => "waiting",
            Step::Draining => "draining",
            Step::Rebooting => "rebooting",
            Step::Returning => "returning",
            Step::Done => "done",
            Step::Skipped => "skipped",
        }
    }
}
