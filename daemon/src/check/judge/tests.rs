// SPDX-License-Identifier: MIT OR Apache-2.0

//! Each test breaks one thing in a cluster that is ready.

use unum_state::testing::{id, of_nodes};

use super::*;
use crate::base::accounts::Account;
use crate::placement::reports::warns;
use crate::transport::messages::Drained;
use crate::transport::messages::check::{self, MessagePort};

fn ready() -> Seen {
    let mut seen = Seen {
        state: Arc::new(of_nodes(3)),
        mounts: vec![Mount::default()],
        ..Seen::default()
    };
    for node in [1, 2, 3].map(id) {
        let kernel = Kernel {
            running: "9.1".to_owned(),
            next: Some("9.1".to_owned()),
            next_has_module: true,
            ..Kernel::default()
        };
        let machine = Inspected {
            kernel: Some(kernel.into()),
            host_keys: vec![node.to_string(); 2],
            packages: format!("libc6 1\npython3-numpy 2\nonly-{node} 3\n"),
            message_port: Some(MessagePort {
                refusing: vec![1, 2, 3],
                ..MessagePort::default()
            }),
            mounted: vec![true],
            ..Inspected::default()
        };
        seen.machines.insert(node, machine);
        seen.accounts.insert(node, Accounts::default());
        seen.drains.insert(node, Ok(Vec::new()));
    }
    seen
}

/// Compares the lines that are not `ok`.
#[track_caller]
fn finds(seen: &Seen, expected: &str) {
    let reply = judge(seen);
    let lines = reply
        .checks
        .iter()
        .filter(|line| line.result != OK)
        .map(|line| {
            assert!(
                line.remedy.as_ref().is_some_and(|r| !r.is_empty()),
                "{line:?}"
            );
            format!(
                "{} {} {}",
                line.result,
                line.check,
                line.node.as_deref().unwrap_or("-")
            )
        });
    assert_eq!(Vec::from_iter(lines).join(", "), expected, "{reply:#?}");
    assert_eq!(
        reply.ready,
        !expected.contains(FAILED) && !expected.contains(UNKNOWN)
    );
}

fn two(seen: &mut Seen) -> &mut Inspected {
    seen.machines.get_mut(&id(2)).unwrap()
}

fn its_kernel(seen: &mut Seen) -> &mut check::Kernel {
    two(seen).kernel.as_mut().unwrap()
}

fn member(seen: &mut Seen, node: u16) -> &mut unum_state::Member {
    Arc::make_mut(&mut seen.state)
        .nodes
        .get_mut(&id(node))
        .unwrap()
}

#[test]
fn a_node_that_tells_nothing_is_never_ok() {
    let seen = &mut ready();
    finds(seen, "");
    seen.machines.remove(&id(2));
    let rest = [
        "kernel",
        "secure-boot",
        "selftest",
        "packages",
        "ports",
        "mounts",
        "host-keys",
    ];
    let rest = rest.map(|check| format!("unknown {check} -")).join(", ");
    finds(seen, &format!("failed nodes n2, {rest}"));
}

#[test]
fn an_untested_module_is_a_warning() {
    let seen = &mut ready();
    its_kernel(seen).untested = Some(true);
    finds(seen, "warning selftest n2");
}

#[test]
fn an_outdated_kernel_counts_if_it_boots_again() {
    let seen = &mut ready();
    its_kernel(seen).outdated = true;
    finds(seen, "warning kernel n2");
    its_kernel(seen).next = Some("9.2".to_owned());
    finds(seen, "");
    member(seen, 3).facts.kernel = "9.10-amd64 #1".to_owned();
    finds(seen, "warning kernel n1");
}

#[test]
fn a_reboot_into_an_older_kernel_is_named() {
    let seen = &mut ready();
    its_kernel(seen).next = Some("9.0".to_owned());
    finds(seen, "warning kernel n2");
}

#[test]
fn a_single_node_is_not_ready() {
    let seen = &mut ready();
    seen.state = Arc::new(of_nodes(1));
    finds(seen, "failed nodes -");
}

#[test]
fn an_obstacle_is_named_once() {
    let seen = &mut ready();
    its_kernel(seen).obstacle = Some("why".to_owned());
    its_kernel(seen).remedy = Some("how".to_owned());
    let warning = Progress {
        reason: NEXT_KERNEL.to_owned(),
        ..warns("in other words".to_owned())
    };
    seen.drains.insert(id(2), Ok(vec![warning]));
    finds(seen, "failed kernel n2");
    its_kernel(seen).reason = Some(SIGNATURE.to_owned());
    finds(seen, "failed secure-boot n2");
}

#[test]
fn packages_may_differ_or_be_missing() {
    let seen = &mut ready();
    for packages in ["libc6 2\npython3-numpy 2", "libc6 1", ""] {
        two(seen).packages = packages.to_owned();
        finds(seen, "warning packages n2");
    }
}

#[test]
fn one_other_node_with_such_a_cpu_is_enough() {
    let seen = &mut ready();
    member(seen, 2).facts.features.insert("sha512".to_owned());
    finds(seen, "warning cpu n2");
    member(seen, 3).facts.features.insert("sha512".to_owned());
    finds(seen, "");
}

#[test]
fn a_closed_port_fails_if_it_is_needed() {
    let seen = &mut ready();
    two(seen).message_port.as_mut().unwrap().refusing.pop();
    finds(seen, "warning ports n3");
    two(seen).message_port.as_mut().unwrap().runs = true;
    finds(seen, "failed ports n2, failed ports n3");
    two(seen).message_port = None;
    seen.problems = vec![Problem::Node {
        node: id(3),
        state: "dead".to_owned(),
        seen_by: vec![id(2)],
    }];
    finds(seen, "failed nodes n3, failed ports n3");
}

#[test]
fn homes_must_be_mounted() {
    let seen = &mut ready();
    two(seen).mounted = vec![false];
    finds(seen, "warning mounts n2");
    seen.mounts[0].path = b"/home".to_vec();
    finds(seen, "failed mounts n2");
    two(seen).mounted.clear();
    finds(seen, "failed mounts n2");
}

#[test]
fn accounts_are_compared_between_all_nodes() {
    let seen = &mut ready();
    for (node, uid) in [(2, 1000), (3, 1001)] {
        let anna = Account {
            name: "anna".to_owned(),
            is_for_people: true,
        };
        seen.accounts
            .get_mut(&id(node))
            .unwrap()
            .users
            .insert(uid, anna);
    }
    finds(seen, "warning accounts n1, failed accounts n3");
}

#[test]
fn a_cloned_host_key_fails_once_ssh_relies_on_it() {
    let seen = &mut ready();
    two(seen).host_keys.push("n3".to_owned());
    finds(seen, "warning host-keys n2, warning host-keys n3");
    Arc::make_mut(&mut seen.state).ssh_logins = true;
    finds(seen, "failed host-keys n2, failed host-keys n3");
}

#[test]
fn dry_runs_tell_of_room_and_programs() {
    let seen = &mut ready();
    let stays = |reason: &str| {
        Progress::from(Drained {
            why: "file-lock (/home/a has no room for its b)".to_owned(),
            reason: reason.to_owned(),
            ..Drained::default()
        })
    };
    for (report, expected) in [
        (stays(NO_ROOM), "failed room n2"),
        (stays(""), "failed programs n2"),
        (
            warns("7 job loses a file".to_owned()),
            "warning programs n2",
        ),
    ] {
        seen.drains.insert(id(2), Ok(vec![report; 9]));
        finds(seen, expected);
    }
    seen.drains.remove(&id(2));
    finds(
        seen,
        "unknown room -, unknown programs n2, unknown programs -",
    );
}
