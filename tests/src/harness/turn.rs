// SPDX-License-Identifier: MIT OR Apache-2.0

//! Chooses the tests of `make test`: those of `tests/quick`, and the part of `tests/default` whose turn it is.

use super::changed;
use super::suite::Test;

/// Into how many parts `tests/default` is divided.
pub const TURNS: usize = 8;
/// How many more of its tests the changed files add at most.
const MAX_CONCERNED: usize = 12;
/// The changes of a fresh clone are those since this commit.
const RECENT: &str = "HEAD~10";

fn names(list: &str) -> impl Iterator<Item = &str> {
    list.lines().filter(|line| !line.starts_with('#'))
}

/// The turn of the present commit, from 1 to [`TURNS`]. A tree without history has the first.
pub fn of_commit() -> usize {
    let commits = changed::git(&["rev-list", "--count", "HEAD"]).unwrap_or_default();
    commits.trim().parse().unwrap_or(0) % TURNS + 1
}

/// The files that differ from the upstream, or else those of the last commits.
pub fn changed_files() -> Vec<String> {
    let mut tries = [None, Some(RECENT)].into_iter().flat_map(changed::paths);
    tries.find(|paths| !paths.is_empty()).unwrap_or_default()
}

/// The names of the tests of a turn, by the reason for which they run. `paths` are the changed files.
pub fn choose(turn: usize, paths: &[String], all: &[Test]) -> [(String, Vec<&'static str>); 3] {
    let default = || names(include_str!("../../default"));
    let own = Vec::from_iter(default().skip(turn - 1).step_by(TURNS));
    let is_concerned = |name: &&str| {
        let test = all.iter().find(|test| test.name == *name);
        test.is_some_and(|test| paths.iter().any(|path| changed::concerns(path, test, all)))
    };
    let concerned = Vec::from_iter(
        default()
            .filter(|name| !own.contains(name))
            .filter(is_concerned),
    );
    let step = concerned.len().div_ceil(MAX_CONCERNED).max(1);
    let some = concerned.iter().copied().skip(turn % step).step_by(step);
    [
        ("always".into(), names(changed::QUICK).collect()),
        (format!("turn {turn} of {TURNS}"), own),
        (
            format!("out of {} for the changed files", concerned.len()),
            some.collect(),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_test_has_one_turn_and_a_change_adds_a_few() {
        let all = crate::all();
        let mut had =
            Vec::from_iter((1..=TURNS).flat_map(|turn| choose(turn, &[], &all)[1].1.clone()));
        let mut listed = Vec::from_iter(names(include_str!("../../default")));
        had.sort_unstable();
        listed.sort_unstable();
        assert_eq!(had, listed);

        let [.., (_, added)] = choose(1, &["kmod/src/dsm.rs".into()], &all);
        assert!(added.len() <= MAX_CONCERNED && added.iter().any(|name| name.starts_with("shm-")));
        assert!(choose(1, &["README.md".into()], &all)[2].1.is_empty());
    }
}
