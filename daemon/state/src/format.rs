// SPDX-License-Identifier: MIT OR Apache-2.0

//! The format of the replicated state: which commands and fields the cluster may use, and what applying a command does.
//!
//! Nodes are updated one after the other, and all of them must get the same state from the same commands. So a change
//! of the commands, of the fields or of their effects belongs to a new format. Code asks [`State::format`] before it
//! uses the change. The leader raises the format as soon as all nodes know the next one.

use serde::{Deserialize, Deserializer, Serialize};

use super::{Answer, Outcome, Refusal, State};

/// Number of a format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub struct Format(u32);

impl Format {
    /// The oldest format that this release knows. Its states and commands have no field for the format.
    pub const OLDEST: Self = Self(2);
    /// The newest format that this release knows. New clusters begin with it.
    pub const NEWEST: Self = Self(4);

    /// Since this format, the addresses of nodes and the lease times of sessions can change, and there are accounts.
    pub const THIRD: Self = Self(3);
    /// Since this format, accounts follow passwd(5) in their names, IDs and first groups, and volumes have records of format 2.
    pub const FOURTH: Self = Self(4);

    /// The number of the format.
    pub const fn number(self) -> u32 {
        self.0
    }

    /// The format with this number; none if this release does not know it.
    pub fn from_number(number: u32) -> Option<Self> {
        let known = Self::OLDEST..=Self::NEWEST;
        Some(Self(number)).filter(|format| known.contains(format))
    }

    /// The next format; none if this release knows no later one.
    pub fn next(self) -> Option<Self> {
        Self::from_number(self.0.saturating_add(1))
    }

    pub(super) fn is_oldest(&self) -> bool {
        *self == Self::OLDEST
    }
}

impl Default for Format {
    fn default() -> Self {
        Self::OLDEST
    }
}

impl<'de> Deserialize<'de> for Format {
    /// A state or command of a later format is not read at all, because it may mean something else there.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let number = u32::deserialize(deserializer)?;
        Self::from_number(number)
            .ok_or_else(|| serde::de::Error::custom(format!("unknown format {number}")))
    }
}

impl State {
    /// Number of the format that the cluster uses.
    pub fn format(&self) -> u32 {
        self.format.number()
    }

    /// Raises the format to `to`. The proposer has seen the nodes of `epoch`.
    pub(super) fn raise_format(&mut self, to: Format, epoch: u64) -> Answer {
        if self.format == to {
            return Ok(Outcome::Done);
        }
        // A node that joined since then may not know the format.
        if self.format.next() != Some(to) || self.epoch != epoch {
            return Err(Refusal::ChangedMeanwhile);
        }
        self.format = to;
        Ok(Outcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::testing::{candidate, founded, id, join, of_nodes};

    fn older() -> State {
        State {
            format: Format::OLDEST,
            ..of_nodes(2)
        }
    }

    fn raise(state: &State, to: Format) -> Command {
        let epoch = state.epoch;
        Command::RaiseFormat { to, epoch }
    }

    #[test]
    fn the_oldest_format_is_not_written() {
        let text = serde_json::to_string(&older()).unwrap();
        assert!(!text.contains("format"), "{text}");
        assert_eq!(serde_json::from_str::<State>(&text).unwrap(), older());
        assert_eq!(State::default().format(), 2);
    }

    #[test]
    fn a_later_format_cannot_be_read() {
        let mut state = serde_json::to_value(founded()).unwrap();
        assert_eq!(state["format"], Format::NEWEST.number());
        state["format"] = (Format::NEWEST.number() + 1).into();
        let e = serde_json::from_value::<State>(state).unwrap_err();
        assert!(e.to_string().contains("unknown format"), "{e}");
    }

    #[test]
    fn the_format_only_grows_by_one() {
        let mut state = older();
        let next = Format::OLDEST.next().unwrap();
        let command = raise(&state, next);
        assert_eq!(state.apply(&command), Outcome::Done);
        assert_eq!(state.format(), 3);
        assert_eq!(state.apply(&command), Outcome::Done);
        let meanwhile = Outcome::Refused(Refusal::ChangedMeanwhile);
        for wrong in [Format::OLDEST, Format(5)] {
            let command = raise(&state, wrong);
            assert_eq!(state.apply(&command), meanwhile);
        }
        assert_eq!(state.format(), 3);
    }

    #[test]
    fn a_machine_that_joins_at_the_same_time_must_know_the_format() {
        let mut state = older();
        let raise = raise(&state, Format::THIRD);
        let [old, new] = [Format::OLDEST, Format::THIRD].map(|known| {
            let mut command = join(candidate(3, 3));
            if let Command::Join { format, .. } = &mut command {
                *format = known;
            }
            command
        });
        let meanwhile = Outcome::Refused(Refusal::ChangedMeanwhile);
        // The join is first: the proposer of the new format did not see that node.
        let mut joined = state.clone();
        assert!(matches!(joined.apply(&old), Outcome::Joined { .. }));
        assert_eq!(joined.apply(&raise), meanwhile);
        // The new format is first: the machine was compared with the old one.
        assert_eq!(state.apply(&raise), Outcome::Done);
        assert_eq!(state.apply(&old), meanwhile);
        let outcome = state.apply(&new);
        assert!(matches!(outcome, Outcome::Joined { node, .. } if node == id(3)));
    }
}
