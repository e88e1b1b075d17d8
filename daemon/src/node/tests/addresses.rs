// SPDX-License-Identifier: MIT OR Apache-2.0

//! The network of the nodes gets other addresses.

use std::sync::atomic::{AtomicUsize, Ordering};

use unum_api::admin::SetAddressesReply;

use super::*;

/// Makes a machine reachable at 127.0.0.2 too. Returns the number of connections that arrive there.
fn second_address(machines: &Machines, machine: u16) -> Arc<AtomicUsize> {
    let own = machines.addr(machine);
    let listener = TcpListener::bind(("127.0.0.2", own.port())).unwrap();
    let arrived = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&arrived);
    std::thread::spawn(move || {
        for from in listener.incoming() {
            let mut from = from.unwrap();
            let Ok(mut to) = TcpStream::connect(own) else {
                continue;
            };
            count.fetch_add(1, Ordering::Relaxed);
            let (mut back_from, mut back_to) = (to.try_clone().unwrap(), from.try_clone().unwrap());
            std::thread::spawn(move || {
                let _ = io::copy(&mut back_from, &mut back_to);
                let _ = back_to.shutdown(Shutdown::Both);
            });
            std::thread::spawn(move || {
                let _ = io::copy(&mut from, &mut to);
                let _ = to.shutdown(Shutdown::Both);
            });
        }
    });
    arrived
}

#[test]
fn nodes_find_each_other_at_their_new_addresses() {
    let (machines, all) = formed::<3>();
    let [one, two, three] = all;
    let arrived = second_address(&machines, 2);
    drop((two, three));
    wait_for("no majority", || !one.membership().status().has_majority);
    let set = |on: &Running, ip: &str| -> Result<SetAddressesReply, _> {
        on.call("SetAddresses", json!({ "addresses": { "n2": ip } }))
    };
    for wrong in ["here", "::1"] {
        assert_eq!(reason(set(&one, wrong)), "bad-request");
    }
    assert_eq!(reason(set(&one, "0.0.0.0")), "addr-invalid");
    assert!(!set(&one, "127.0.0.2").unwrap().committed);
    let two = machines.start(2);
    wait_for("n1 finds it there", || {
        one.state(2) == "up" && arrived.load(Ordering::Relaxed) > 0
    });
    let addr = SocketAddr::from(([127, 0, 0, 2], machines.addr(2).port()));
    for node in [&one, &two] {
        wait_for("the cluster notes it", || {
            node.membership().state().nodes[&id(2)].addr == addr
        });
    }
    // It was off, and its own list of nodes is old.
    let three = machines.start(3);
    wait_for("the third learns it", || {
        let entry = three.cluster().node.peer_table().node(id(2));
        entry.is_some_and(|node| node.addr == addr)
    });
    wait_for("a majority", || three.membership().status().has_majority);
    assert!(set(&three, "127.0.0.1").unwrap().committed);
}
