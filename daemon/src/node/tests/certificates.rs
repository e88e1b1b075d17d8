// SPDX-License-Identifier: MIT OR Apache-2.0

//! Certificates expire, are renewed and are revoked.

use std::os::unix::fs::OpenOptionsExt;

use super::*;
use crate::transport::messages::Request;
use crate::transport::messages::membership::GiveSeal;

/// Lifetime of certificates in these tests.
const LIFE: Duration = Duration::from_secs(6);

#[test]
fn certificates_are_renewed_and_connections_do_not_outlive_them() {
    let machines = Machines::new(2);
    let start = |number| {
        let config = Config {
            certificate_life: LIFE,
            ..machines.config(number)
        };
        machines.start_with(config, machine::read().unwrap())
    };
    let (one, two) = (start(1), start(2));
    let invitation = machines.found(&one, 1);
    assert_eq!(machines.join(&two, 2, &invitation), 2);
    linked(&one, &two, 1);
    let fingerprint = |of: u16| one.membership().state().nodes[&id(of)].fingerprint;
    let ends_ms = || {
        let state = one.membership().state();
        state.ends_ms[&state.nodes[&id(2)].fingerprint]
    };
    let (first, first_end) = ([1, 2].map(fingerprint), ends_ms());
    let connections = || {
        let records = one.records();
        let all = records.lines().filter(|l| l.contains("node-admitted"));
        all.filter(|l| l.contains("\"daemon\"")).count()
    };
    let before = connections();
    wait_for("both have another, and a connection by it", || {
        for (of, other) in [(&one, 2), (&two, 1)] {
            assert_ne!(of.state(other), "dead");
        }
        fingerprint(1) != first[0] && fingerprint(2) != first[1] && connections() > before + 1
    });
    assert!(ends_ms() > first_end);
    wait_for("both are up", || {
        one.state(2) == "up" && two.state(1) == "up"
    });
    let deaths = [&one, &two].map(|of| *of.notes.deaths.lock().unwrap());
    assert_eq!(deaths, [0, 0]);
}

#[test]
fn a_cluster_that_was_off_until_all_certificates_ran_out_comes_back() {
    let machines = Machines::new(3);
    let start = |number, certificate_life| {
        let config = Config {
            certificate_life,
            ..machines.config(number)
        };
        machines.start_with(config, machine::read().unwrap())
    };
    let all = [1, 2, 3].map(|n| start(n, LIFE));
    let invitation = machines.found(&all[0], 1);
    for number in [2, 3] {
        machines.join(&all[usize::from(number) - 1], number, &invitation);
    }
    wait_for("three vote", || {
        all[0].membership().status().voters.len() == 3
    });
    drop(all);
    std::thread::sleep(LIFE + Duration::from_secs(2));
    let all = [1, 2, 3].map(|n| start(n, Duration::from_secs(3600)));
    for of in &all {
        wait_for(
            "it hears of a majority, and has another certificate",
            || {
                let (state, now_ms) = (of.membership().state(), crate::base::clock::now_ms());
                let good = |n: &u16| state.ends_ms[&state.nodes[&id(*n)].fingerprint] > now_ms;
                of.membership().status().has_majority && [1, 2, 3].iter().all(good)
            },
        );
    }
}

/// Simulates a disk on which writes never end. The files are pipes that nobody reads.
struct Stuck(Vec<PathBuf>);

impl Stuck {
    fn new(state: &std::path::Path) -> Self {
        let names = ["ca.pem", "node.pem", "seal.key", "node.json"];
        let files = names.map(|name| state.join(format!("{name}.new")));
        for file in &files {
            nix::unistd::mkfifo(file, nix::sys::stat::Mode::S_IRWXU).unwrap();
        }
        Self(files.into())
    }
}

impl Drop for Stuck {
    /// Makes the blocked writes fail, so that the daemon writes the files again.
    fn drop(&mut self) {
        for file in &self.0 {
            let mut reader = std::fs::File::options();
            reader.read(true).custom_flags(libc::O_NONBLOCK);
            // The pipe stays open, because the daemon may still be writing to it.
            std::mem::forget(reader.open(file));
            let _ = std::fs::remove_file(file);
        }
    }
}

#[test]
fn a_disk_that_stands_still_holds_up_nobody() {
    let (machines, [one, _two, three]) = formed();
    let stuck = Stuck::new(&machines.config(2).state);
    let _: serde_json::Value = one.call("RotateAuthority", json!({})).unwrap();
    // This is longer than it takes to give a node up.
    let until = Instant::now() + Duration::from_secs(8);
    while Instant::now() < until {
        assert_eq!((one.state(2), three.state(2)), ("up".into(), "up".into()));
        std::thread::sleep(Duration::from_millis(100));
    }
    let is_done = || {
        let state = one.membership().state();
        state.cluster.as_ref().unwrap().authority.previous.is_none()
    };
    assert!(!is_done(), "the second has nothing on its disk");
    drop(stuck);
    wait_for("all have another certificate", is_done);
}

#[test]
fn who_is_revoked_is_cut_off_before_it_would_count_as_dead() {
    const WITHIN: Duration = Duration::from_secs(4);
    let (_machines, [one, two, three]) = formed();
    let remove = json!({ "node": "n3", "force": true });
    let _: serde_json::Value = two.call("Remove", remove).unwrap();
    let said = Instant::now();
    for (of, name) in [(&two, "two"), (&one, "one")] {
        while *of.notes.deaths.lock().unwrap() == 0 {
            assert!(said.elapsed() < WITHIN, "{name} still has to do with it");
            std::thread::sleep(Duration::from_millis(5));
        }
        assert!(of.cluster().node.peer_table().peer(id(3)).is_none());
    }
    // No node answers it any more.
    let runtime = Runtime::new().unwrap();
    for other in [1, 2] {
        let way = way(&three, other);
        let asked = way.ask_once(Request::GiveSeal(GiveSeal {}), WITHIN);
        runtime.block_on(asked).unwrap_err();
    }
}
