// SPDX-License-Identifier: MIT OR Apache-2.0

//! The results of earlier runs, so that all tests can be run in pieces. All trees of a machine append to one file.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use std::{fmt, fs, io};

use anyhow::{Context, Result};

use super::suite::Test;

/// Tests that were last seen within one such period are equally old, so that they share their clusters.
const PERIOD_S: u64 = 3600;

/// One run of one test.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Entry {
    /// When it has ended, since 1970.
    at_s: u64,
    test: String,
    /// The hash of the sources of product and tests.
    tree: String,
    passed: bool,
    wall_ms: u128,
    cpu_ms: u128,
}

impl Entry {
    fn parse(line: &str) -> Option<Self> {
        let [at, test, tree, result @ ("ok" | "FAIL"), wall, cpu] =
            Vec::from_iter(line.split_whitespace())[..]
        else {
            return None;
        };
        Some(Self {
            at_s: at.parse().ok()?,
            test: test.into(),
            tree: tree.into(),
            passed: result == "ok",
            wall_ms: wall.parse().ok()?,
            cpu_ms: cpu.parse().ok()?,
        })
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let result = if self.passed { "ok" } else { "FAIL" };
        writeln!(
            f,
            "{}\t{}\t{}\t{result}\t{}\t{}",
            self.at_s, self.test, self.tree, self.wall_ms, self.cpu_ms
        )
    }
}

/// The file of results, as one tree sees it.
pub struct Ledger {
    /// Where it is.
    pub path: PathBuf,
    /// The hash of this tree's sources.
    pub tree: String,
}

impl Ledger {
    /// All entries, the oldest first. A line that a crash has damaged is left out.
    fn entries(&self) -> Result<Vec<Entry>> {
        let bytes = match fs::read(&self.path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.with_context(|| self.path.display().to_string())?,
        };
        let mut all = Vec::from_iter(
            String::from_utf8_lossy(&bytes)
                .lines()
                .filter_map(Entry::parse),
        );
        all.sort_by_key(|entry| entry.at_s);
        Ok(all)
    }

    /// For each test, the last of the entries that count.
    fn last(&self, counts: impl Fn(&Entry) -> bool) -> Result<HashMap<String, Entry>> {
        let all = self.entries()?.into_iter().filter(counts);
        Ok(all.map(|entry| (entry.test.clone(), entry)).collect())
    }

    fn append(&self, entries: &[Entry]) -> Result<()> {
        let mut lines = String::from_iter(entries.iter().map(Entry::to_string));
        // A crash may have torn the last line.
        if fs::read(&self.path).is_ok_and(|old| old.last().is_some_and(|end| *end != b'\n')) {
            lines.insert(0, '\n');
        }
        let file = fs::File::options()
            .create(true)
            .append(true)
            .open(&self.path);
        file.and_then(|mut file| file.write_all(lines.as_bytes()))
            .with_context(|| self.path.display().to_string())
    }

    /// Adds the result of a test that has just ended.
    pub fn record(&self, test: &str, passed: bool, wall: Duration, cpu: Duration) -> Result<()> {
        self.append(&[Entry {
            at_s: SystemTime::UNIX_EPOCH.elapsed()?.as_secs(),
            test: test.into(),
            tree: self.tree.clone(),
            passed,
            wall_ms: wall.as_millis(),
            cpu_ms: cpu.as_millis(),
        }])
    }

    /// All entries, as [`Ledger::import`] reads them.
    pub fn export(&self) -> Result<String> {
        Ok(self.entries()?.iter().map(Entry::to_string).collect())
    }

    /// Adds the entries that are new here, and returns their number. Adds none if a line is invalid.
    pub fn import(&self, text: &str) -> Result<usize> {
        let mut known: HashSet<_> = self.entries()?.into_iter().collect();
        let mut new = Vec::new();
        let lines = text.trim_start_matches('\u{feff}').lines().zip(1..);
        for (line, number) in lines.filter(|(line, _)| !line.trim().is_empty()) {
            let entry = Entry::parse(line)
                .with_context(|| format!("line {number} is not from `tests/run --export`"))?;
            // It would hide the results of the next runs.
            anyhow::ensure!(
                entry.at_s <= SystemTime::UNIX_EPOCH.elapsed()?.as_secs(),
                "line {number} is from the future: compare the clocks"
            );
            new.extend(known.insert(entry.clone()).then_some(entry));
        }
        self.append(&new).map(|()| new.len())
    }

    /// Those of the tests whose last run with this tree was no pass, the longest unseen first.
    pub fn due(&self, mut tests: Vec<Test>) -> Result<Vec<Test>> {
        let (own, any) = (self.last(|e| e.tree == self.tree)?, self.last(|_| true)?);
        tests.retain(|test| !own.get(&test.name).is_some_and(|entry| entry.passed));
        let seen = |test: &Test| any.get(&test.name).map(|entry| entry.at_s / PERIOD_S);
        let mut of_leg = BTreeMap::new();
        for test in tests.iter().filter(|test| test.leg.keeps_order()) {
            let oldest = of_leg.entry(test.leg).or_insert(seen(test));
            *oldest = seen(test).min(*oldest);
        }
        tests.sort_by_key(|test| of_leg.get(&test.leg).copied().unwrap_or(seen(test)));
        Ok(tests)
    }

    /// A line for each test with its last result, and then the sums.
    pub fn status(&self, tests: &[Test]) -> Result<String> {
        let own = self.last(|e| e.tree == self.tree)?;
        let any = self.last(|e| !e.tree.contains('+'))?;
        let (mut text, mut sums) = (String::new(), BTreeMap::new());
        for Test { name, .. } in tests {
            let last = own.get(name).or(any.get(name));
            let state = match last {
                None => "unseen",
                Some(entry) if !entry.passed => "failed",
                Some(entry) if entry.tree == self.tree => "ok",
                Some(_) => "ok-earlier",
            };
            *sums.entry(state).or_insert(0) += 1;
            let times =
                last.map(|e| format!(" ({} s, CPU {} s)", e.wall_ms / 1000, e.cpu_ms / 1000));
            text += &format!("{state:11}{name}{}\n", times.unwrap_or_default());
        }
        let sums = Vec::from_iter(sums.iter().map(|(state, sum)| format!("{state} {sum}")));
        Ok(format!("{text}tree {}: {}\n", self.tree, sums.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::suite::Leg;

    fn with_ledger(name: &str, test: impl FnOnce(&Ledger)) {
        let path = std::env::temp_dir().join(format!("unum-{name}-{}", std::process::id()));
        let ledger = Ledger {
            path,
            tree: "new".into(),
        };
        test(&ledger);
        fs::remove_file(ledger.path).unwrap();
    }

    #[test]
    fn what_has_not_passed_with_this_tree_is_due() {
        with_ledger("due", |ledger| {
            let lines = "90000 flaky new FAIL 1 1\n80000 flaky new ok 1 1\n10000 good new ok 1 1\n95000 good other FAIL 1 1\n\
                50000 stale old ok 1 1\n99000 pods-first old ok 1 1\n20000 pods-second old ok 1 1\n1 unseen new+SHRINK ok 1 1";
            ledger.import(lines).unwrap();
            let test = |name| Test::new(name, |_| Ok(()));
            let mut tests = Vec::from(["flaky", "good", "stale", "unseen"].map(test));
            tests.extend(["first", "second"].map(|name| test(name).on(Leg::Pods)));
            let sums = "failed 1, ok 1, ok-earlier 3, unseen 1\n";
            assert!(ledger.status(&tests).unwrap().ends_with(sums));
            let due = Vec::from_iter(ledger.due(tests).unwrap().into_iter().map(|t| t.name));
            assert_eq!(
                due,
                ["unseen", "pods-first", "pods-second", "stale", "flaky"]
            );
        });
    }

    #[test]
    fn an_import_adds_all_that_is_new_or_nothing() {
        with_ledger("import", |ledger| {
            fs::write(&ledger.path, "1 torn").unwrap();
            ledger
                .record("a", true, Duration::ZERO, Duration::ZERO)
                .unwrap();
            let before = ledger.export().unwrap();
            assert!(before.contains("\ta\t") && ledger.import("99999999999 a new ok 1 1").is_err());
            let refusal = ledger.import("1 b new ok 1 1\n1 c new maybe 1 1");
            assert!(refusal.unwrap_err().to_string().starts_with("line 2 "));
            assert_eq!(ledger.export().unwrap(), before);
            let mailed = format!("\u{feff}{before}\n1 b new ok 1 1\n").replace('\n', "\r\n");
            assert_eq!(ledger.import(&mailed).unwrap(), 1);
        });
    }
}
