// SPDX-License-Identifier: MIT OR Apache-2.0

//! The load of this node in the last weeks. Time is counted in quarters of an hour since 1970.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(super) const QUARTER_MS: u64 = 15 * 60_000;
pub(super) const HOUR: usize = 4;
pub(super) const DAY: usize = 24 * HOUR;
pub(super) const WEEK: usize = 7 * DAY;
const KEPT: usize = 5 * WEEK;

/// The demand in thousandths, and the used memory in MiB.
pub(super) type Sample = [u32; 2];

/// The mean of each quarter in which the node ran.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct History {
    quarters: BTreeMap<usize, Sample>,
}

impl History {
    /// Makes room by count and not by age, so that a wrong clock cannot erase everything.
    pub(super) fn add(&mut self, quarter: usize, mean: Sample) {
        self.quarters.insert(quarter, mean);
        while self.quarters.len() > KEPT {
            match self.quarters.last_key_value() {
                Some((last, _)) if *last > quarter => self.quarters.pop_last(),
                _ => self.quarters.pop_first(),
            };
        }
    }

    /// Each measure, from the first known quarter of the last weeks until before `now`.
    pub(super) fn series(&self, now: usize) -> [Vec<Option<f64>>; 2] {
        [0, 1].map(|measure| {
            (now.saturating_sub(KEPT)..now)
                .map(|quarter| Some(f64::from(self.quarters.get(&quarter)?[measure])))
                .skip_while(Option::is_none)
                .collect()
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::load::stored;

    const RECORDED: &str = include_str!("recorded/history-1.json");
    const NOW: usize = 1_998_003;

    #[test]
    fn the_first_format_is_read_and_a_later_one_is_not() {
        let history: History = stored::parse(RECORDED.as_bytes()).unwrap();
        let expected = [
            [Some(1500.0), None, Some(0.0)],
            [Some(2048.0), None, Some(512.0)],
        ];
        assert_eq!(history.series(NOW), expected);
        let later = RECORDED.replace(":1,", ":2,");
        assert_eq!(stored::parse::<History>(later.as_bytes()), None);
    }

    #[test]
    fn a_full_history_outlives_a_wrong_clock_and_a_restart() {
        let mut history = History::default();
        for quarter in (NOW - 2 * KEPT..NOW).chain([7, 2 * NOW, NOW]) {
            history.add(quarter, [u32::MAX; 2]);
        }
        assert_eq!(history.quarters.len(), KEPT);
        assert_eq!(
            history.series(NOW + 1)[0].iter().flatten().count(),
            KEPT - 1
        );
        let state = tempfile::tempdir().unwrap();
        let path = stored::path(state.path(), "load.json");
        stored::write(&path, &history).unwrap();
        assert_eq!(stored::read::<History>(&path), history);
    }

    proptest! {
        #[test]
        fn recording_goes_on_after_any_damage(at in 0..RECORDED.len(), damage in "[0-9]{1,14}|.{0,9}") {
            let text = [&RECORDED[..at], &damage, &RECORDED[at + 1..]].concat();
            let mut history: History = stored::parse(text.as_bytes()).unwrap_or_default();
            history.add(NOW, [1, 2]);
            let [demand, _] = history.series(NOW + 1);
            prop_assert!(demand.len() <= KEPT && demand.ends_with(&[Some(1.0)]));
        }
    }
}
