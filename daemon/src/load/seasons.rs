// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds how a measure repeats in days and weeks, and tests whether that foretells anything. Pure functions.

use super::history::{DAY, HOUR, WEEK};

/// Number of days on which a forecast is tested.
const TESTED_DAYS: usize = 7;
/// Fewer tested forecasts prove nothing.
const MIN_TESTS: usize = 2 * DAY;
/// The squared error must be below this part of that of "as now". The margin keeps luck out.
const MAX_ERROR: f64 = 0.9;

/// The usual value in each quarter of a week. Its index is the time modulo [`WEEK`].
#[derive(Debug)]
pub(super) struct Seasons(Vec<f64>);

impl Seasons {
    /// The seasons of a series that ends before the quarter `now`, if their forecasts have beaten "as now". Each day is tested
    /// with seasons from the time before it, and only against measured values.
    pub(super) fn proven(series: &[Option<f64>], now: usize) -> Option<Self> {
        let filled = filled(series);
        let (mut tests, mut error, mut error_as_now) = (0, 0.0, 0.0);
        for day in (1..=TESTED_DAYS).filter_map(|n| series.len().checked_sub(n * DAY)) {
            let Some(seasons) = Self::fit(&filled[..day], day) else {
                break;
            };
            for (quarter, values) in (day..day + DAY).zip(series[day..].windows(1 + HOUR)) {
                let next: Option<f64> = values[1..].iter().copied().sum();
                if let (Some(value), Some(next)) = (values[0], next) {
                    let next = next / HOUR as f64;
                    error += (f64::from(seasons.next_hour(quarter, value)) - next).powi(2);
                    error_as_now += (value - next).powi(2);
                    tests += 1;
                }
            }
        }
        (tests >= MIN_TESTS && error < MAX_ERROR * error_as_now).then(|| Self::fit(&filled, now))?
    }

    /// Repeats the last cycle of each season. A season needs two cycles.
    fn fit(values: &[f64], now: usize) -> Option<Self> {
        let periods = Vec::from_iter([DAY, WEEK].into_iter().filter(|p| 2 * p <= values.len()));
        let parts = stlrs::Mstl::fit(values, &periods).ok()?;
        let mut week = vec![parts.trend().iter().sum::<f64>() / values.len() as f64; WEEK];
        for (season, period) in parts.seasonal().iter().zip(periods) {
            for (usual, part) in week
                .iter_mut()
                .zip(season[values.len() - period..].iter().cycle())
            {
                *usual += part;
            }
        }
        week.rotate_right(now % WEEK);
        Some(Self(week))
    }

    fn hour_from(&self, quarter: usize) -> f64 {
        (quarter..quarter + HOUR)
            .map(|q| self.0[q % WEEK])
            .sum::<f64>()
            / HOUR as f64
    }

    /// The mean of the hour after `quarter`: the present value, plus the change that is usual at this time.
    pub(super) fn next_hour(&self, quarter: usize, value: f64) -> u32 {
        whole(value + self.hour_from(quarter + 1) - self.0[quarter % WEEK])
    }

    /// The usual value in each hour of a week.
    pub(super) fn hours(&self) -> Vec<u32> {
        (0..WEEK)
            .step_by(HOUR)
            .map(|q| whole(self.hour_from(q)))
            .collect()
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "it saturates"
)]
fn whole(value: f64) -> u32 {
    value.round() as u32
}

/// Fills each gap from the past only, so that no test sees its own future.
fn filled(series: &[Option<f64>]) -> Vec<f64> {
    let mut values: Vec<f64> = Vec::new();
    for (at, value) in series.iter().enumerate() {
        let earlier = [WEEK, DAY, 1]
            .into_iter()
            .find_map(|ago| at.checked_sub(ago));
        values.push(value.or(earlier.map(|at| values[at])).unwrap_or(0.0));
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: usize = 3000 * WEEK + 123;

    fn noise(quarter: usize) -> f64 {
        use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
        (BuildHasherDefault::<DefaultHasher>::new().hash_one(quarter) % 1000) as f64
    }

    /// Busy from 9 to 17 on five days of seven.
    fn office(quarter: usize) -> Option<f64> {
        let works = quarter % WEEK < 5 * DAY && (9..17).contains(&(quarter % DAY / HOUR));
        Some(noise(quarter) + if works { 8000.0 } else { 0.0 })
    }

    fn proven(days: usize, value: impl FnMut(usize) -> Option<f64>) -> Option<Seasons> {
        Seasons::proven(&Vec::from_iter((NOW - days * DAY..NOW).map(value)), NOW)
    }

    #[test]
    fn mornings_evenings_and_weekends_are_foreseen_in_spite_of_gaps() {
        let seasons = proven(35, |q| office(q).filter(|_| q % 500 > 30)).unwrap();
        let before = |hour: usize, value| seasons.next_hour(hour * HOUR - 1, value);
        assert!(before(9, 500.0).abs_diff(8500) < 1000);
        assert!(before(17, 8500.0) < 1500);
        assert!(before(5 * 24 + 9, 500.0) < 1500);
        let hours = seasons.hours();
        assert!(hours[8] < 1500 && hours[9] > 7500, "{hours:?}");
    }

    #[test]
    fn it_takes_five_days() {
        assert!(proven(0, office).is_none());
        assert!(proven(4, |q| office(q % DAY)).is_none());
        assert!(proven(5, |q| office(q % DAY)).is_some());
    }

    #[test]
    fn what_does_not_repeat_has_no_forecast() {
        for days in [5, 15, 35] {
            assert!(proven(days, |_| Some(700.0)).is_none());
            assert!(proven(days, |q| Some(noise(q))).is_none());
            assert!(proven(days, |q| Some(noise(q / 13))).is_none());
        }
    }

    #[test]
    fn a_habit_that_has_ended_or_was_not_seen_lately_does_not_count() {
        let old = |q| office(q).filter(|_| q < NOW - WEEK);
        assert!(proven(35, old).is_none());
        assert!(proven(35, |q| old(q).or(Some(noise(q)))).is_none());
    }
}
