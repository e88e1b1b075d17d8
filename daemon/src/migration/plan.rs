// SPDX-License-Identifier: MIT OR Apache-2.0

//! The plan of a move: the fate of each thing that its processes have, and the module's directions for that.
//!
//! The kinds in [`super::state`] write a plan. Dry runs print it, and moves carry it out. The files below this one measure what
//! a move needs, and answer for a target.

pub mod capacity;
pub(crate) mod counters;
pub mod cpus;
pub mod forked;
pub mod inodes;
pub mod memory;
pub mod objects;
pub mod parking_room;
pub mod paths;
pub mod port_names;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt::Display;

use ssi::proto::uapi::{Device, FileId};
use unum_api::failure::{Failure, bounded};
use unum_api::site::EDGE_NODE;

use crate::migration::intent::{Accepts, Intent, Medium};
use crate::process::object::Object;
use crate::transport::messages::plan::PlanItem;

/// Things that one warning names.
const MAX_NAMED: usize = 5;
/// Items that one answer lists.
const MAX_ITEMS: usize = 32;

/// The first of these things by their names, if there are some. Clients escape notes themselves.
pub fn named(things: &BTreeSet<impl Display>) -> Option<String> {
    let mut names = BTreeSet::from_iter(things.iter().map(ToString::to_string)).into_iter();
    let first = names.by_ref().take(MAX_NAMED);
    let mut named = Vec::from_iter(first);
    named.extend(names.next().map(|_| "and more".to_owned()));
    (!named.is_empty()).then(|| named.join(", "))
}

/// Like [`named`], and escaped for a warning.
pub fn listed(things: &BTreeSet<impl Display>) -> Option<String> {
    named(things).map(|names| names.escape_debug().to_string())
}

/// Adds a sentence to a note.
pub fn add_note(note: &mut String, more: &str) {
    if !note.is_empty() {
        note.push_str("; ");
    }
    note.push_str(more);
}

/// What becomes of a thing, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fate {
    /// The thing goes along, or the target has it.
    Kept,
    /// The thing stays open on the source, where the program goes on using it.
    Forwarded,
    /// The thing stays on the source, and the program is not known to use it.
    Left,
    /// The thing goes along, but the program may notice a difference. Balancing and moves across an edge refuse that.
    Changed,
    /// The program has to do without the thing. `--strict` refuses that.
    Lost,
}

impl Fate {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Kept => "kept",
            Self::Forwarded => "forwarded",
            Self::Left => "left",
            Self::Changed => "changed",
            Self::Lost => "lost",
        }
    }
}

/// One thing and its fate.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub kind: &'static str,
    /// The first process of the program that has the thing. `None` counts as the first program of a convoy.
    pub program: Option<u32>,
    pub object: Object,
    pub fate: Fate,
    /// A sentence about the program, like "it listens on n2".
    pub note: Option<String>,
}

/// What the module is told about a move.
#[derive(Clone, Debug, Default)]
pub(crate) struct Directions {
    /// Mapped files of which the target has the same contents.
    pub equal: Vec<FileId>,
    /// File systems that the target has mounted in the same places.
    pub devices: Vec<Device>,
    /// Open files that must stay on the source.
    pub forwarded: Vec<FileId>,
    /// The value of [`ssi::proto::uapi::Attr::NewNames`].
    pub new_names: Vec<u8>,
    /// Whether memory that outsiders use may become memory that nodes share.
    pub common_shm: bool,
}

/// What a drain weighs when it chooses a target.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cost {
    /// The room that the move takes in `/dev/shm`.
    pub shm_bytes: u64,
    /// The names of the ports that it takes.
    pub ports: BTreeSet<String>,
    /// How many loaded programs and libraries are different at the target.
    pub other_versions: usize,
    /// Whether another target might lose less.
    pub may_be_improved: bool,
}

/// The plan of one move.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub intent: Intent,
    pub items: Vec<Item>,
    pub directions: Directions,
    pub cost: Cost,
    /// The kind of state to which new items belong.
    kind: &'static str,
}

impl Plan {
    pub(crate) fn new(intent: Intent) -> Self {
        Self {
            intent,
            items: Vec::new(),
            directions: Directions::default(),
            cost: Cost::default(),
            kind: "",
        }
    }

    /// Names the kind of state of the following items.
    pub(crate) fn about(&mut self, kind: &'static str) -> &mut Self {
        self.kind = kind;
        self
    }

    /// Adds an item. People hear of it only if it is lost.
    pub(crate) fn add(&mut self, fate: Fate, object: impl Into<Object>) -> &mut Item {
        let index = self.items.len();
        self.items.push(Item {
            kind: self.kind,
            program: None,
            object: object.into(),
            fate,
            note: None,
        });
        &mut self.items[index]
    }

    /// Adds an item for each of these notes.
    pub(crate) fn tell(
        &mut self,
        fate: Fate,
        object: &str,
        notes: impl IntoIterator<Item = String>,
    ) {
        for note in notes {
            self.add(fate, object).note = Some(note);
        }
    }

    /// Adds an open file that does not go along.
    pub(crate) fn leave_open(&mut self, object: Object) -> &mut Item {
        match self.intent.forwards || self.intent.follows_listener {
            true => self.add(Fate::Forwarded, object),
            false if object.reconnects() => self.add(Fate::Kept, object),
            false => self.add(Fate::Lost, object),
        }
    }

    /// Refuses a plan with changes or losses that its intent does not accept.
    pub(crate) fn must_be_acceptable(&self) -> Result<(), Failure> {
        if self.intent.accepts > Accepts::Nothing
            || self.items.iter().all(|item| item.fate < Fate::Changed)
        {
            return Ok(());
        }
        let harm = self.sentences(Fate::Changed).join("; ");
        Err(match self.intent.to {
            Medium::Edge => Failure::declined(
                EDGE_NODE,
                format!(
                    "only a program like a tmux without clients moves to or from an edge node: {harm}"
                ),
            ),
            Medium::Node | Medium::Disk => Failure::declined("stays", harm),
        })
    }

    /// The part of a convoy's plan that concerns one of its programs.
    pub(crate) fn of_program(&self, root: u32, is_first: bool) -> Self {
        let owned = self.items.iter().filter(|item| item.program.is_some());
        let owned = BTreeSet::from_iter(owned.map(|item| &item.object));
        let is_its = |item: &&Item| match item.program {
            Some(program) => program == root,
            None => is_first && !owned.contains(&item.object),
        };
        Self {
            items: self.items.iter().filter(is_its).cloned().collect(),
            ..Self::new(self.intent)
        }
    }

    pub(crate) fn losses(&self) -> BTreeSet<Object> {
        let lost = self.items.iter().filter(|item| item.fate == Fate::Lost);
        lost.map(|item| item.object.clone()).collect()
    }

    /// The notes and losses with this fate or a worse one, each as a sentence.
    pub(crate) fn sentences(&self, least: Fate) -> Vec<String> {
        let sentence = |item: &Item| {
            item.note
                .clone()
                .or_else(|| (item.fate == Fate::Lost).then(|| format!("it loses {}", item.object)))
        };
        self.items
            .iter()
            .filter(|item| item.fate >= least)
            .filter_map(sentence)
            .collect()
    }

    /// The notes of a live move in one line. That includes losses if the source stays, because no drain warns of them then.
    pub(crate) fn note(&self) -> String {
        let mut notes = Vec::from_iter(self.items.iter().filter_map(|item| item.note.clone()));
        if self.intent.forwards || self.intent.follows_listener {
            notes.extend(named(&self.losses()).map(|names| format!("it may lose {names}")));
        }
        notes.join("; ")
    }

    /// The items for an answer, the worst first. A last one stands for those that do not fit.
    pub(crate) fn encode(&self) -> Vec<PlanItem> {
        let mut items = Vec::from_iter(&self.items);
        items.sort_by_key(|item| Reverse(item.fate));
        let mut encoded = Vec::from_iter(items.iter().take(MAX_ITEMS).map(|item| PlanItem {
            kind: item.kind.to_owned(),
            object: bounded(item.object.to_string()),
            fate: item.fate.name().to_owned(),
            note: item.note.clone().map(bounded),
        }));
        encoded.extend(items.get(MAX_ITEMS).map(|next| PlanItem {
            kind: "more".to_owned(),
            object: format!("{} more", items.len() - MAX_ITEMS),
            fate: next.fate.name().to_owned(),
            note: None,
        }));
        encoded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_plan_is_cut_behind_its_losses() {
        let mut plan = Plan::new(Intent::DRAIN);
        for _ in 0..40 {
            plan.leave_open(Object::client_of("/var/lib/sss/pipes/nss"));
        }
        plan.leave_open(Object::Pipe(7));
        let items = plan.encode();
        assert_eq!([&items[0].object, &items[0].fate], ["pipe:[7]", "lost"]);
        assert_eq!(
            [&items[MAX_ITEMS].object, &items[MAX_ITEMS].fate],
            ["9 more", "kept"]
        );
    }

    #[test]
    fn a_loss_of_no_known_program_counts_for_the_first() {
        let mut plan = Plan::new(Intent::DRAIN);
        for (ino, program) in [(1, None), (2, None), (2, Some(6))] {
            plan.leave_open(Object::Pipe(ino)).program = program;
        }
        assert_eq!(plan.of_program(5, true).losses(), [Object::Pipe(1)].into());
        assert_eq!(plan.of_program(6, false).losses(), [Object::Pipe(2)].into());
    }
}
