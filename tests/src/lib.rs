// SPDX-License-Identifier: MIT OR Apache-2.0

//! Runs programs on a cluster of test VMs, moves them, and asks each kernel where they really run.
//!
//! [`harness`] does that. Every other folder has the tests of one subject, whose programs are in the same folder of `tests/guest`.

#![forbid(unsafe_code)]

pub mod access;
pub mod checkpoint;
pub mod cluster;
pub mod drain;
pub mod files;
pub mod harness;
pub mod install;
pub mod memory;
pub mod moves;
pub mod pods;
pub mod process;
pub mod shm;
pub mod sites;
pub mod twins;
pub mod view;
pub mod volumes;

use harness::suite::{Leg, Test};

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
    "refuse-zerocopy",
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
            process::state::tests(),
            process::sleep::tests(),
            process::status::tests(),
            process::program::tests(),
            process::exec::tests(),
            moves::programs::tests(),
            files::forwarded::answers(),
            files::terminal::tests(),
            process::signal::tests(),
        ];
        parts.into_iter().flatten()
    };
    let others = || {
        let parts = [
            cluster::tool::tests(),
            cluster::tool::rights::tests(),
            process::attack::tests(),
            view::tests(),
            view::remote::tests(),
            view::others::tests(),
            cluster::load::tests(),
            cluster::load::ahead::tests(),
            moves::refuse::tests(),
            install::module::tests(),
            cluster::garbage::tests(),
            cluster::service::tests(),
            moves::fail::tests(),
            drain::tests(),
            drain::untied::tests(),
            process::family::tests(),
            process::host_name::tests(),
            process::tests(),
            files::held::tests(),
            files::mqueue::tests(),
            files::handles::tests(),
            files::ring::tests(),
            memory::following::tests(),
            files::address::tests(),
            files::socket::tests(),
            files::forwarded::tests(),
            moves::fail::in_flight::tests(),
            moves::fail::family::tests(),
            cluster::silent::tests(),
            moves::long::tests(),
            moves::scale::tests(),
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
        // These need a second node.
        .filter(|test| !matches!(&*test.name, "signal-kill-frozen" | "terminal-many"))
        .map(|test| test.on(Leg::Plain))
        .chain(moves::tests())
        .chain(unmoved())
        .chain(others())
        .chain(again(Leg::Lazy, &LAZY))
        .chain(memory::following::lazy())
        .chain(memory::missing::tests())
        .chain(memory::paging::tests())
        .chain(files::nfs::tests())
        .chain(cluster::balance::tests())
        .chain(cluster::features::tests())
        .chain(checkpoint::tests())
        .chain(install::selftest::tests())
        .chain(volumes::tests())
        .chain(pods::tests())
        .chain(access::tests())
        .chain(sites::tests())
        .chain(shm::tests())
        .chain(shm::convert::tests())
        .chain(memory::copies::tests())
        .chain(shm::convert::aliases::tests())
        .chain(twins::tests())
        .chain(memory::pressure::tests())
        .chain(memory::large::tests())
        .chain(memory::lanes::tests())
        .chain(again(Leg::Checkers, &CHECKED))
        .chain(again(Leg::Apart, &APART))
        .chain(again(Leg::Mixed, &MIXED))
        .chain(moves::mixed::tests())
        .chain(moves::apps::tests())
        .chain(files::apps::tests())
        .chain(drain::locks::tests())
        .chain(drain::ways::tests())
        .chain(drain::fates::tests())
        .chain(cluster::forming::tests())
        .chain(cluster::forming::voters::tests())
        .chain(cluster::rounds::tests())
        .chain([cluster::many::test()])
        .chain(again(Leg::Systemd, &WITH_LOGIND))
        .chain(install::foreign::tests())
        .chain(install::systemd::tests())
        .chain(view::session::tests())
        .chain(cluster::accounts::tests())
        .chain(cluster::limits::tests())
        .chain([install::systemd::last_test()])
        .chain(cluster::cockpit::tests())
        .chain(install::installed::tests())
        .chain(install::update::tests())
        .chain(moves::broken::tests())
        .chain(cluster::worn::tests())
        .chain([cluster::unit::test()])
        .chain(install::next_release::tests())
        .chain(moves::scarce::tests())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::suite;

    #[test]
    fn names_are_distinct_and_lists_name_tests() {
        let all = all();
        suite::verify(&all).unwrap();
        let count = |leg| all.iter().filter(|test| test.leg == leg).count();
        // `memory::paging` and `checkpoint` have one more each.
        assert_eq!(count(Leg::Checkers), CHECKED.len() + 2);
        assert_eq!(count(Leg::Apart), APART.len());
        assert_eq!(count(Leg::Mixed), MIXED.len() + moves::mixed::tests().len());
        let own = [
            memory::following::lazy(),
            memory::missing::tests(),
            memory::paging::tests(),
            drain::tests(),
            checkpoint::tests(),
        ];
        let own = own.iter().flatten().filter(|test| test.leg == Leg::Lazy);
        assert_eq!(count(Leg::Lazy), LAZY.len() + own.count());
    }

    /// `.ci/run` runs the tests of three lists. For all others, `tests/changed` says when to run them.
    #[test]
    fn every_test_is_in_one_list_or_in_the_table() {
        let read = |name: &str| {
            let path = format!("{}/{name}", env!("CARGO_MANIFEST_DIR"));
            std::fs::read_to_string(path).unwrap()
        };
        let lists = read("quick") + &read("default") + &read("promises");
        let listed: Vec<&str> = lists.lines().filter(|l| !l.starts_with('#')).collect();
        let rows = harness::changed::rows();
        let words: Vec<&str> = rows.flat_map(|row| row.1.split(' ')).collect();
        let all = all();
        for test in &all {
            let times = listed.iter().filter(|name| **name == test.name).count();
            let in_table = words.iter().any(|word| suite::is_meant(&test.name, word));
            assert!(times == 1 || times == 0 && in_table, "{}", test.name);
        }
        let trial = read("new-kernel");
        for name in trial.lines().filter(|l| !l.starts_with('#')).chain(listed) {
            assert!(all.iter().any(|test| test.name == name), "no test {name}");
        }
    }
}
