// SPDX-License-Identifier: MIT OR Apache-2.0

//! Drains that are refused, and families that cannot be detached.

use super::*;

/// The code with which a drain is refused, and whether the node is cordoned afterwards.
fn refusal(node: &Running, parameters: serde_json::Value) -> (String, bool) {
    let code = reason(node.call::<serde_json::Value>("Drain", parameters));
    let runtime = Runtime::new().unwrap();
    let state = runtime.block_on(node.membership().read()).unwrap();
    (code, state.nodes[&id(1)].cordoned)
}

/// The only node of a cluster.
fn alone(machines: &Machines) -> Running {
    let node = machines.start(1);
    machines.found(&node, 1);
    wait_for("a majority", || node.membership().status().has_majority);
    node
}

#[test]
fn a_refused_drain_leaves_the_node_as_it_was() {
    let machines = Machines::new(1);
    let node = alone(&machines);
    let refused = refusal(&node, json!({ "until_boot": true }));
    assert_eq!(refused, ("no-majority".to_owned(), false));
    let store = Store::open(&machines.config(1).state).unwrap();
    assert_eq!(store.drained().unwrap(), None);

    let cordon = json!({ "node": "1", "cordoned": true });
    let _: serde_json::Value = node.call("Cordon", cordon).unwrap();
    assert_eq!(refusal(&node, json!({})), ("no-majority".to_owned(), true));
}

#[test]
fn a_shutdown_with_nothing_away_needs_no_other_node() {
    let machines = Machines::new(1);
    let node = alone(&machines);
    let _: serde_json::Value = node.call("Detach", json!({})).unwrap();
}

#[test]
fn a_service_that_cannot_be_meant_is_refused_before_anything_happens() {
    let machines = Machines::new(1);
    let node = alone(&machines);
    for name in ["no-such-unit", "../x", "ssid"] {
        let refused = refusal(&node, json!({ "services": [name] }));
        assert_eq!(refused, ("no-service".to_owned(), false), "{name}");
    }
}

#[test]
fn the_numbers_of_a_family_stay_stored_until_its_host_answers() {
    let machines = Machines::new(1);
    let node = alone(&machines);
    let pid = std::process::id();
    node.add(pid, 1, 2, STATE_AWAY);
    let runtime = Runtime::new().unwrap();
    let detach = |errno| {
        *node.notes.untied.lock().unwrap() = errno;
        let asked = async {
            tokio::time::timeout(PATIENCE, node.cluster().drainer.detach_family(&[pid])).await
        };
        runtime.block_on(asked).expect("the wait ends")
    };
    let store = Store::open(&machines.config(1).state).unwrap();
    assert!(detach(libc::EINPROGRESS).is_err());
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(store.detached().unwrap().len(), 1);
    assert!(!detach(libc::EBUSY).unwrap());
    wait_for("it is forgotten", || store.detached().unwrap().is_empty());
}
