// SPDX-License-Identifier: MIT OR Apache-2.0

//! Runs programs on a cluster of test VMs, moves them, and asks each kernel where they really run.
//!
//! - [`host`]: commands on this host, with a time limit; [`cluster`]: controls `vm/cluster`; [`ssictl`]: parses its
//!   answers;
//! - [`proc`]: a program under test; [`place`]: proves on which node it runs;
//! - [`suite`]: tests and their clusters; [`runner`]: runs them. Every other module is a table of tests.
//!
//! The programs under test are in `tests/guest`.

#![forbid(unsafe_code)]

pub mod accounts;
pub mod aliases;
pub mod attacks;
pub mod cluster;
pub mod connections;
pub mod controls;
pub mod conversion;
mod copies;
pub mod drain;
pub mod everyday;
pub mod failures;
pub mod families;
pub mod family_faults;
mod following;
pub mod forming;
mod forwarded;
pub mod garbage;
mod guide;
pub mod held;
pub mod host;
pub mod in_flight;
pub mod installed;
pub mod limits;
pub mod lines;
pub mod load;
pub mod long;
mod members;
mod missing;
pub mod mixed;
pub mod module;
pub mod moves;
pub mod next;
pub mod nfs;
pub mod others;
mod packages;
pub mod place;
pub mod pressure;
pub mod proc;
mod process;
pub mod programs;
pub mod refusals;
pub mod remote;
pub mod rights;
pub mod rounds;
pub mod runner;
pub mod scarce;
pub mod segments;
pub mod servers;
pub mod service;
pub mod session;
pub mod silent;
pub mod ssictl;
pub mod state;
pub mod suite;
pub mod systemd;
pub mod terminal;
pub mod tool;
pub mod twins;
pub mod untied;
pub mod update;
pub mod view;
pub mod voters;
pub mod work;
pub mod worn;

use suite::{Leg, Test};

/// Tests that also run with kernels that check themselves.
const CHECKED: [&str; 23] = [
    "static",
    "dynamic",
    "regs",
    "memory-hold",
    "memory-discard",
    "memory-fork",
    "signals-state",
    "threads-mixed",
    "files",
    "exec",
    "status-signal",
    "python-pipe",
    "terminal-shell",
    "refuse-filter",
    "held-socket",
    "held-epoll",
    "held-clocks",
    "following-mappings",
    "family-pool",
    "fail-power-cut",
    "fail-moving-cut",
    "garbage-device",
    "module-cycles",
];

/// Tests that also run where every node booted by itself. They depend on addresses and clocks.
const APART: [&str; 7] = [
    "dynamic",
    "memory-hold",
    "clock",
    "sleep-futex",
    "sleep-others",
    "threads-mixed",
    "python-pipe",
];

/// Tests that also run where kernels differ. They depend on what is specific to a kernel in a process.
const MIXED: [&str; 6] = [
    "regs",
    "handler",
    "clock",
    "sleep-others",
    "threads-mixed",
    "python-pipe",
];

/// Tests that also run where pages are transferred only on request, one at a time. Each of them has one migration.
const LAZY: [&str; 13] = [
    "following-mappings",
    "following-descriptors",
    "following-needed",
    "memory-hold",
    "memory-grow",
    "memory-discard",
    "memory-remap",
    "memory-protect",
    "memory-kernel",
    "memory-fork",
    "memory-beside",
    "threads-mixed",
    "shared",
];

/// The tests that are repeated with systemd, whose logins have sessions of logind, and whose mounts are shared.
const WITH_LOGIND: [&str; 2] = ["view-inside", "view-login"];

/// All tests, the simplest first.
pub fn all() -> Vec<Test> {
    // Tests that also make sense without a migration.
    let unmoved = || {
        let parts = [
            moves::simple(),
            state::tests(),
            programs::tests(),
            forwarded::answers(),
            terminal::tests(),
        ];
        parts.into_iter().flatten()
    };
    let others = || {
        let parts = [
            tool::tests(),
            rights::tests(),
            attacks::tests(),
            view::tests(),
            remote::tests(),
            others::tests(),
            load::tests(),
            refusals::tests(),
            module::tests(),
            garbage::tests(),
            service::tests(),
            failures::tests(),
            drain::tests(),
            untied::tests(),
            families::tests(),
            process::tests(),
            held::tests(),
            following::tests(),
            connections::tests(),
            forwarded::tests(),
            in_flight::tests(),
            family_faults::tests(),
            silent::tests(),
            long::tests(),
        ];
        parts.into_iter().flatten()
    };
    let again = |leg: Leg, names: &'static [&str]| {
        unmoved()
            .chain(others())
            .filter(|test| names.contains(&test.name.as_str()))
            .map(move |test| test.on(leg))
    };
    unmoved()
        .map(|test| test.on(Leg::Plain))
        .chain(moves::tests())
        .chain(unmoved())
        .chain(others())
        .chain(again(Leg::Lazy, &LAZY))
        .chain(following::lazy())
        .chain(missing::tests())
        .chain(nfs::tests())
        .chain(segments::tests())
        .chain(conversion::tests())
        .chain(copies::tests())
        .chain(aliases::tests())
        .chain(twins::tests())
        .chain(pressure::tests())
        .chain(again(Leg::Checkers, &CHECKED))
        .chain(again(Leg::Apart, &APART))
        .chain(again(Leg::Mixed, &MIXED))
        .chain(mixed::tests())
        .chain(everyday::tests())
        .chain(servers::tests())
        .chain(forming::tests())
        .chain(voters::tests())
        .chain(rounds::tests())
        .chain(again(Leg::Systemd, &WITH_LOGIND))
        .chain(systemd::tests())
        .chain(session::tests())
        .chain(accounts::tests())
        .chain(limits::tests())
        .chain([systemd::last_test()])
        .chain(installed::tests())
        .chain(update::tests())
        .chain(controls::tests())
        .chain(worn::tests())
        .chain(next::tests())
        .chain(scarce::tests())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_distinct_and_lists_name_tests() {
        let all = all();
        suite::verify(&all).unwrap();
        let count = |leg| all.iter().filter(|test| test.leg == leg).count();
        assert_eq!(count(Leg::Checkers), CHECKED.len());
        assert_eq!(count(Leg::Apart), APART.len());
        assert_eq!(count(Leg::Mixed), MIXED.len() + mixed::tests().len());
        let own = [following::lazy(), missing::tests(), drain::tests()];
        let own = own.iter().flatten().filter(|test| test.leg == Leg::Lazy);
        assert_eq!(count(Leg::Lazy), LAZY.len() + own.count());
    }

    /// `make test` runs the tests of two lists. For all others, a table in README.md says when to run them.
    #[test]
    fn every_test_is_in_one_list_or_in_the_table() {
        let read = |name: &str| {
            let path = format!("{}/{name}", env!("CARGO_MANIFEST_DIR"));
            std::fs::read_to_string(path).unwrap()
        };
        let lists = read("quick") + &read("default");
        let listed: Vec<&str> = lists.lines().filter(|l| !l.starts_with('#')).collect();
        let readme = read("README.md");
        let rows = readme.lines().filter(|line| line.starts_with("| `"));
        let words: Vec<&str> = rows.flat_map(|row| row.split([' ', '`', '\''])).collect();
        let all = all();
        for test in &all {
            let times = listed.iter().filter(|name| **name == test.name).count();
            let in_table = words.iter().any(|word| suite::is_meant(&test.name, word));
            assert!(times == 1 || times == 0 && in_table, "{}", test.name);
        }
        for name in listed {
            assert!(all.iter().any(|test| test.name == name), "no test {name}");
        }
    }
}
