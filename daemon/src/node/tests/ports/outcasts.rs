// SPDX-License-Identifier: MIT OR Apache-2.0

//! Nodes that the cluster has removed or quarantined hear nothing more, though their message servers go on.

use unum_state::misbehaviour::Offence;

use super::*;

/// Whether a program reaches who serves the squares.
fn can_call(ports: &Ports) -> bool {
    let timeout = Duration::from_secs(2);
    let how = Call { timeout, ..soon() };
    ports.call("squares", b"3", &how).is_ok()
}

/// A program on this node, as soon as it reaches who serves the squares.
fn caller(node: &Running) -> Ports {
    let ports = connect(node);
    wait_for("it is connected", || can_call(&ports));
    ports
}

#[test]
fn a_node_that_is_removed_hears_nothing_more() {
    let (_machines, [one, two, three]) = talking();
    let _server = squares(&one);
    wait_for("it serves", || servers(&three) == 1);
    let [member, removed] = [&two, &three].map(caller);
    let _: serde_json::Value = one
        .call("Remove", json!({ "node": "n3", "force": true }))
        .unwrap();
    wait_for("it is cut off", || !can_call(&removed));
    wait_for("the others are connected", || can_call(&member));
    assert!(!can_call(&removed));
}

#[test]
fn a_quarantined_node_stays_cut_off() {
    THERE_ARE_LIARS.set(true);
    let (_machines, [one, two, three]) = talking();
    let _server = squares(&one);
    wait_for("it serves", || servers(&three) == 1);
    let [member, quarantined] = [&two, &three].map(caller);
    let runtime = Runtime::new().unwrap();
    for (node, by) in [(&one, 1), (&two, 2)] {
        let accuse = unum_state::Command::Accuse {
            by: id(by),
            node: id(3),
            since: liveness_epoch(node, 3).since,
            offence: Offence::TwoEntries,
        };
        runtime.block_on(node.membership().propose(accuse)).unwrap();
    }
    wait_for("it is cut off", || !can_call(&quarantined));
    // Its daemon still answers when it is asked for its message server.
    thread::sleep(Duration::from_secs(7));
    wait_for("the others are connected", || can_call(&member));
    assert!(!can_call(&quarantined));
}

#[test]
fn a_daemon_cuts_off_who_was_removed_while_it_did_not_run() {
    let (machines, [one, two, three, four]) = talking();
    let _server = squares(&one);
    wait_for("it serves", || servers(&four) == 1);
    let [member, removed] = [&three, &four].map(caller);
    wait_for("the first three vote", || {
        let voters = two.membership().status().voters;
        voters.into_iter().eq([1, 2, 3].map(id))
    });
    let process = machines.server(1);
    // Their message servers go on.
    drop((one, four));
    wait_for("it is removed", || {
        let remove = json!({ "node": "n4", "force": true });
        let _ = two.call::<serde_json::Value>("Remove", remove);
        two.membership().state().gone.contains_key(&id(4))
    });
    assert_eq!(machines.server(1), process);
    let _one = machines.start(1);
    wait_for("its message server is started again", || {
        machines.server(1) != process
    });
    wait_for("the others are connected", || can_call(&member));
    assert!(!can_call(&removed));
}
