// SPDX-License-Identifier: MIT OR Apache-2.0

//! Which of the optional tests there is time for. How long a test takes is known from earlier runs on this machine. Those
//! that were not run for the longest time come first, so each has its turn.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result};

use crate::suite::{Leg, Test};

/// Number of tests that run in parallel. They mostly wait for the processor of a VM or for time to pass.
pub(crate) const SIDE_BY_SIDE: usize = 3;
/// A machine counts as slower than usual only after so many seconds of expected work.
const ENOUGH_S: f64 = 60.0;

/// What earlier runs tell about a test, or about the start of a cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Seen {
    seconds: f64,
    /// When it began last, in seconds since 1970.
    began: u64,
}

/// The durations of tests and of the starts of clusters.
#[derive(Debug, Default)]
pub(crate) struct Times {
    seen: BTreeMap<String, Seen>,
}

/// The name under which the start of a leg's cluster is noted.
fn start_of(leg: Leg) -> String {
    format!("(cluster of {})", leg.name())
}

/// Seconds that a cluster takes to start, and a test on it, if nothing is known. Measured on two processors.
fn usual(leg: Leg) -> (f64, f64) {
    match leg {
        Leg::Plain | Leg::Main | Leg::Lazy | Leg::Small | Leg::Update | Leg::Broken => (20.0, 14.0),
        Leg::Checkers | Leg::Apart => (90.0, 30.0),
        Leg::Nfs | Leg::Shm => (25.0, 30.0),
        Leg::Mixed => (40.0, 14.0),
        Leg::Apps => (30.0, 90.0),
        Leg::Systemd => (95.0, 35.0),
        Leg::Installed => (200.0, 300.0),
        Leg::Forming => (15.0, 45.0),
        Leg::Rounds => (15.0, 120.0),
    }
}

impl Times {
    /// The file that keeps them between runs, beside what else is kept outside the tree.
    pub(crate) fn path() -> Option<PathBuf> {
        let variable = |name: &str| env::var_os(name).filter(|value| !value.is_empty());
        let cache = variable("UNUM_CACHE").map(PathBuf::from);
        let user = || variable("XDG_CACHE_HOME").map(|path| Path::new(&path).join("unum"));
        let home = || variable("HOME").map(|path| Path::new(&path).join(".cache/unum"));
        Some(cache.or_else(user).or_else(home)?.join("test-times"))
    }

    /// Reads a file. One that is missing or damaged only makes the plan less exact.
    pub(crate) fn read(path: &Path) -> Self {
        Self::parse(&fs::read_to_string(path).unwrap_or_default())
    }

    fn parse(text: &str) -> Self {
        let one = |line: &str| {
            let (numbers, name) = line.trim().split_once("  ")?;
            let (seconds, began) = numbers.split_once(' ')?;
            let seconds = seconds.parse().ok().filter(|s| (0.0..1e6).contains(s))?;
            let began = began.parse().ok()?;
            Some((name.to_owned(), Seen { seconds, began }))
        };
        Self {
            seen: text.lines().filter_map(one).collect(),
        }
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for (name, seen) in &self.seen {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{:.1} {}  {name}", seen.seconds, seen.began);
        }
        text
    }

    /// Adds the durations of this run to those that the file has now. Another run may have changed it.
    pub(crate) fn add_to(&self, path: &Path) -> Result<()> {
        let mut all = Self::read(path);
        all.seen
            .extend(self.seen.iter().map(|(name, seen)| (name.clone(), *seen)));
        let new = path.with_extension(format!("{}", std::process::id()));
        fs::write(&new, all.text()).with_context(|| new.display().to_string())?;
        fs::rename(&new, path).with_context(|| path.display().to_string())
    }

    /// Notes how long a test took, which began at that time.
    pub(crate) fn note(&mut self, test: &str, seconds: f64, began: u64) {
        self.seen.insert(test.to_owned(), Seen { seconds, began });
    }

    /// Notes how long the start of a cluster took.
    pub(crate) fn note_start(&mut self, leg: Leg, seconds: f64, began: u64) {
        self.note(&start_of(leg), seconds, began);
    }

    /// Seconds that a test takes.
    pub(crate) fn alone(&self, test: &Test) -> f64 {
        let known = self.seen.get(&test.name);
        known.map_or(usual(test.leg).1, |seen| seen.seconds)
    }

    /// Seconds by which a test makes a run longer.
    pub(crate) fn of(&self, test: &Test) -> f64 {
        let parallel = if test.calm { SIDE_BY_SIDE } else { 1 };
        self.alone(test) / parallel as f64
    }

    /// Seconds that the start of a leg's cluster takes.
    pub(crate) fn of_start(&self, leg: Leg) -> f64 {
        let known = self.seen.get(&start_of(leg));
        known.map_or(usual(leg).0, |seen| seen.seconds)
    }

    /// Seconds that these tests take, with the start of each cluster but the one that is `up`.
    pub(crate) fn of_all<'t>(&self, tests: impl Iterator<Item = &'t Test>, up: Option<Leg>) -> f64 {
        let mut legs = BTreeSet::new();
        let mut seconds = 0.0;
        for test in tests {
            seconds += self.of(test);
            legs.insert(test.leg);
        }
        let starts = legs.iter().filter(|leg| Some(**leg) != up);
        seconds + starts.map(|leg| self.of_start(*leg)).sum::<f64>()
    }

    /// When a test began last. Those that were never run come first.
    fn last(&self, test: &Test) -> u64 {
        self.seen.get(&test.name).map_or(0, |seen| seen.began)
    }

    /// Seconds until an optional test would have ended, and with it all that must run, and those optional ones that have
    /// waited longer. Otherwise those that run last would be left out again and again. `rest` are the tests that have not
    /// begun.
    pub(crate) fn with_all_due<'t>(
        &self,
        test: &'t Test,
        rest: impl Iterator<Item = &'t Test>,
        up: Option<Leg>,
    ) -> f64 {
        let due = rest.filter(|other| !other.spare || self.last(other) < self.last(test));
        self.of_all(due.chain([test]), up)
    }

    /// Removes the optional tests for which there is no time within `seconds`, and returns their names. Those that were
    /// run last leave first.
    pub(crate) fn choose(&self, tests: &mut Vec<Test>, seconds: f64) -> Vec<String> {
        let due = tests.iter().filter(|test| !test.spare);
        let mut legs: BTreeSet<Leg> = due.clone().map(|test| test.leg).collect();
        let mut left = seconds - self.of_all(due, None);
        let mut spare: Vec<&Test> = tests.iter().filter(|test| test.spare).collect();
        spare.sort_by_key(|test| self.last(test));
        let mut out = Vec::new();
        for test in spare {
            let start = match legs.contains(&test.leg) {
                true => 0.0,
                false => self.of_start(test.leg),
            };
            let cost = self.of(test) + start;
            if cost <= left {
                left -= cost;
                legs.insert(test.leg);
            } else {
                out.push(test.name.clone());
            }
        }
        tests.retain(|test| !test.spare || !out.contains(&test.name));
        out
    }
}

/// How much slower than in earlier runs the machine is, after work that should have taken `expected` seconds. It never
/// counts as faster, because the next tests may be others.
pub(crate) fn slowness(expected: f64, took: f64) -> f64 {
    if expected < ENOUGH_S {
        return 1.0;
    }
    (took / expected).max(1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test(name: &str, leg: Leg, spare: bool) -> Test {
        let mut test = Test::new(name, |_| Ok(())).on(leg);
        test.spare = spare;
        test
    }

    fn known(all: &[(&str, f64, u64)]) -> Times {
        let mut times = Times::default();
        for (name, seconds, began) in all {
            times.note(name, *seconds, *began);
        }
        times
    }

    /// Optional tests of several legs, of which only some fit: each is run once in so many runs.
    #[test]
    fn each_optional_test_has_its_turn() {
        let mut times = known(&[
            ("main-always", 100.0, 0),
            ("(cluster of main)", 20.0, 0),
            ("(cluster of systemd)", 100.0, 0),
            ("main-one", 30.0, 0),
            ("main-two", 30.0, 0),
            ("systemd-three", 40.0, 0),
        ]);
        let mut seen = BTreeSet::new();
        for run in 1..=3 {
            let mut tests = vec![
                test("always", Leg::Main, false),
                test("one", Leg::Main, true),
                test("two", Leg::Main, true),
                test("three", Leg::Systemd, true),
            ];
            let out = times.choose(&mut tests, 270.0);
            assert_eq!(tests.len() + out.len(), 4);
            assert!(tests.iter().any(|test| test.name == "main-always"));
            let takes = times.of_all(tests.iter(), None);
            assert!(takes <= 270.0, "{takes} s in run {run}");
            for test in tests {
                let seconds = times.of(&test);
                times.note(&test.name, seconds, run);
                seen.insert(test.name);
            }
        }
        assert_eq!(seen.len(), 4, "{seen:?}");
    }

    #[test]
    fn without_time_only_optional_tests_are_left_out() {
        let times = Times::default();
        let mut tests = vec![test("a", Leg::Main, false), test("b", Leg::Main, true)];
        assert_eq!(times.choose(&mut tests, 1.0), ["main-b"]);
        assert_eq!(tests.len(), 1);
    }

    /// Optional tests at the end of a run are not left out for the sake of others that were run more recently.
    #[test]
    fn time_is_kept_for_those_that_have_waited_longer() {
        let times = known(&[
            ("(cluster of main)", 0.0, 0),
            ("main-a", 10.0, 5),
            ("main-b", 20.0, 4),
            ("main-c", 40.0, 6),
            ("main-d", 80.0, 1),
        ]);
        let new = |name, spare| test(name, Leg::Main, spare);
        let rest = [new("b", true), new("c", true), new("d", false)];
        let seconds = times.with_all_due(&new("a", true), rest.iter(), None);
        assert_eq!(seconds, 110.0);
    }

    #[test]
    fn the_start_of_a_cluster_counts_unless_it_is_up() {
        let times = known(&[("(cluster of systemd)", 95.0, 0), ("systemd-a", 5.0, 0)]);
        let tests = [test("a", Leg::Systemd, false)];
        assert_eq!(times.of_all(tests.iter(), Some(Leg::Main)), 100.0);
        assert_eq!(times.of_all(tests.iter(), Some(Leg::Systemd)), 5.0);
        // Tests that run in parallel share their time.
        let calm = test("b", Leg::Main, false).calm();
        assert_eq!(known(&[("main-b", 30.0, 0)]).of(&calm), 10.0);
    }

    #[test]
    fn times_are_read_as_they_were_written() {
        let times = known(&[("main-a", 1.5, 7), ("(cluster of main)", 20.0, 8)]);
        assert_eq!(Times::parse(&times.text()).seen, times.seen);
        let damaged = "x 7  a\n1.5 x  b\n1.5\n\n2.0 9  c\nNaN 1  d";
        let names: Vec<String> = Times::parse(damaged).seen.into_keys().collect();
        assert_eq!(names, ["c"]);
    }

    #[test]
    fn a_busy_machine_counts_as_slower_after_a_while() {
        assert_eq!(slowness(10.0, 100.0), 1.0);
        assert_eq!(slowness(100.0, 150.0), 1.5);
        assert_eq!(slowness(100.0, 50.0), 1.0);
    }
}
