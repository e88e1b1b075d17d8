// SPDX-License-Identifier: MIT OR Apache-2.0

//! Nodes of two releases in one cluster. A node of the first release says nothing about its release, and refuses
//! everything that this release has added: see `membership/first_release.rs`.

use unum_api::admin::SetAddressesReply;

use super::*;
use crate::base::release::Versions;

/// What `b62f3307` says about itself.
const LAST: OwnRelease = OwnRelease {
    versions: Versions {
        oldest: 14,
        newest: 15,
    },
    format: unum_state::Format::FOURTH,
    name: "0.4.0",
};

/// The configuration of a machine that runs `release`.
fn config(machines: &Machines, machine: u16, release: OwnRelease) -> Config {
    Config {
        release,
        finish_upgrade_after: Duration::from_secs(2),
        ..machines.config(machine)
    }
}

fn start(machines: &Machines, machine: u16, release: OwnRelease) -> Running {
    machines.start_with(config(machines, machine, release), machine::read().unwrap())
}

fn format(of: &Running) -> u32 {
    of.membership().state().format()
}

/// The remark about the upgrade in the answer of `Status`.
fn remark(of: &Running) -> Option<String> {
    let status: StatusReply = of.call("Status", json!({})).unwrap();
    let mut notes = status.notes.into_iter();
    notes.find(|n| n.kind == "upgrade").map(|n| n.text)
}

/// Waits until each of `all` sees all of them, and checks that each can change the replicated state.
fn work_together(all: &[Running], round: usize) {
    for (i, node) in all.iter().enumerate() {
        wait_for("all are up", || {
            let reply: NodesReply = node.call("Nodes", json!({})).unwrap();
            let up = reply.nodes.iter();
            let up = up.filter(|n| ["up", "self"].contains(&n.state.as_str()));
            up.count() == all.len() && node.membership().status().has_majority
        });
        let name = format!("v{i}-{round}");
        let value = json!({ "name": name, "value": "eA==" });
        let _: serde_json::Value = node.call("SetValue", value).unwrap();
        for other in all {
            wait_for("the others have the value", || {
                other.membership().state().kv.get(&name).is_some()
            });
        }
    }
}

#[test]
fn nodes_are_upgraded_one_after_the_other() {
    let machines = Machines::new(4);
    let mut all = Vec::from([1, 2, 3].map(|n| start(&machines, n, OwnRelease::FIRST)));
    let invitation = machines.found(&all[0], 1);
    for (node, n) in all.iter().zip(1..).skip(1) {
        machines.join(node, n, &invitation);
    }
    work_together(&all, 0);
    for (round, n) in [(1, 2), (2, 3), (3, 1)] {
        // Both daemons use the same port.
        drop(all.remove(n - 1));
        let machine = u16::try_from(n).unwrap();
        all.insert(n - 1, start(&machines, machine, OwnRelease::PRESENT));
        if round < 3 {
            work_together(&all, round);
            wait_for("it names those that are not upgraded", || {
                remark(&all[n - 1]).is_some_and(|text| text.contains("older release: n1"))
            });
            assert!(all.iter().all(|node| format(node) == 2));
        }
    }
    wait_for("the upgrade is finished", || {
        all.iter().all(|node| format(node) == 4)
    });
    work_together(&all, 3);
    assert_eq!(remark(&all[1]), None);
    let late = start(&machines, 4, OwnRelease::FIRST);
    let parameters = json!({
        "door": invitation.addr, "token": invitation.token, "ca_hash": invitation.ca_hash,
    });
    let refused = late.call::<JoinReply>("Join", parameters);
    assert_eq!(reason(refused), "version-differs");
}

#[test]
fn nodes_go_from_the_last_release_to_this_one_and_back() {
    let machines = Machines::new(3);
    let mut all = Vec::from([1, 2, 3].map(|n| start(&machines, n, LAST)));
    let invitation = machines.found(&all[0], 1);
    for (node, n) in all.iter().zip(1..).skip(1) {
        machines.join(node, n, &invitation);
    }
    let steps = [1, 2, 3].map(|n| (n, OwnRelease::PRESENT));
    for (round, (n, release)) in steps.into_iter().chain([(1, LAST)]).enumerate() {
        // Both daemons use the same port.
        drop(all.remove(usize::from(n) - 1));
        all.insert(usize::from(n) - 1, start(&machines, n, release));
        work_together(&all, round);
    }
}

#[test]
fn a_node_that_is_down_delays_the_end_of_an_upgrade() {
    let machines = Machines::new(3);
    let all = [1, 2, 3].map(|n| start(&machines, n, OwnRelease::FIRST));
    let invitation = machines.found(&all[0], 1);
    for (node, n) in all.iter().zip(1..).skip(1) {
        machines.join(node, n, &invitation);
    }
    work_together(&all, 0);
    // Both daemons use the same port.
    drop(all);
    let start = |machine: u16| {
        let config = Config {
            finish_upgrade_after: Duration::from_secs(8),
            ..machines.config(machine)
        };
        machines.start_with(config, machine::read().unwrap())
    };
    let [one, two, three] = [1, 2, 3].map(start);
    let all = [one, two, three];
    work_together(&all, 1);
    let [one, two, three] = all;
    drop(three);
    wait_for("n3 is down", || {
        remark(&one).is_some_and(|text| text.contains("down: n3"))
    });
    std::thread::sleep(Duration::from_secs(12));
    assert_eq!([format(&one), format(&two)], [2, 2]);
    let new = json!({ "addresses": { "n3": "127.0.0.1" } });
    let set: SetAddressesReply = one.call("SetAddresses", new).unwrap();
    assert!(!set.committed);
    let three = start(3);
    wait_for("the upgrade is finished", || format(&three) >= 3);
}

#[test]
fn machines_of_both_releases_join_while_an_upgrade_is_under_way() {
    let machines = Machines::new(4);
    let releases = [
        OwnRelease::FIRST,
        OwnRelease::PRESENT,
        OwnRelease::FIRST,
        OwnRelease::PRESENT,
    ];
    let all: Vec<Running> = (1..)
        .zip(releases)
        .map(|(machine, release)| start(&machines, machine, release))
        .collect();
    let mut invitation = machines.found(&all[0], 1);
    for (node, n) in all.iter().zip(1..).skip(1) {
        machines.join(node, n, &invitation);
        work_together(&all[..usize::from(n)], usize::from(n));
        // The next machine asks the node that has just joined.
        invitation = node.call("CreateToken", json!({ "ttl_s": 60 })).unwrap();
    }
    assert!(all.iter().all(|node| format(node) == 2));
}

#[test]
fn a_machine_of_a_release_before_the_last_is_refused() {
    let machines = Machines::new(2);
    let older = OwnRelease {
        versions: Versions {
            oldest: 13,
            newest: 14,
        },
        ..OwnRelease::PRESENT
    };
    let all = [(1, OwnRelease::PRESENT), (2, older)].map(|(n, is)| start(&machines, n, is));
    let invitation = machines.found(&all[0], 1);
    let parameters = json!({
        "door": invitation.addr, "token": invitation.token, "ca_hash": invitation.ca_hash,
    });
    assert_eq!(
        reason(all[1].call::<JoinReply>("Join", parameters)),
        "version-differs"
    );
}
