// SPDX-License-Identifier: MIT OR Apache-2.0

//! Migration of processes.

use super::*;

/// Starts a process on this machine whose number is in the range of node `node`.
fn process(node: NodeId, offset: u32) -> u32 {
    use std::os::fd::AsFd;
    let pid = node.first_pid() + offset;
    let sleep = std::fs::File::open("/bin/sleep").unwrap();
    let null = std::fs::File::open("/dev/null").unwrap();
    crate::sys::spawn_as(
        pid,
        sleep.as_fd(),
        null.as_fd(),
        "sleep",
        "60",
        "monotonic 0 0\n",
        crate::sys::Within::default(),
    )
    .unwrap();
    pid
}

#[test]
#[ignore = "`tests/run plain-unit` runs it"]
fn a_move_is_asked_for_anywhere_and_carried_out_where_the_process_runs_in_a_vm() {
    let pair = Pair::new();
    let n1 = pair.start(1);
    let n2 = pair.start(2);
    linked(&n1, &n2, 1);
    let home = NodeId::new(2).unwrap();
    let pid = process(home, 4_242);
    // Simulates a process that was created on n2 and runs on n1.
    n1.add(pid, 2, 1, STATE_GUEST);
    n2.add(pid, 2, 1, STATE_AWAY);

    let ps: PsReply = n2.call("Ps", json!({})).unwrap();
    assert!(ps.missing.is_empty());
    let row: Vec<_> = ps.processes.iter().filter(|p| p.pid == pid).collect();
    assert_eq!(row.len(), 1);
    assert_eq!(
        (row[0].node, row[0].home, &*row[0].state, &*row[0].comm),
        (1, 2, "away", "sleep")
    );

    let why: WhyReply = n2.call("Why", json!({ "pid": pid })).unwrap();
    assert_eq!(why.node, 1);

    let refused = |r: Result<MigrateReply, varlink::Error>| match r {
        Err(varlink::Error::Reply { name, parameters }) => (
            name.rsplit('.').next().unwrap().to_owned(),
            parameters["reason"].as_str().unwrap_or("").to_owned(),
        ),
        r => panic!("{r:?}"),
    };
    let migrate =
        |node: &Running, pid: u32, to: &str| node.call("Migrate", json!({ "pid": pid, "to": to }));
    assert_eq!(
        refused(migrate(&n2, pid, "n1")),
        ("Refused".to_owned(), "already-there".to_owned())
    );
    assert_eq!(refused(migrate(&n2, pid, "n7")).0, "NotFound");
    assert_eq!(
        refused(migrate(&n1, home.first_pid() + 99_999, "n1")).0,
        "NotFound"
    );
    assert_eq!(
        refused(migrate(&n1, 1, "n2")),
        ("Refused".to_owned(), "too-old".to_owned())
    );

    // The process returns to its home node, and the request is made there. The deputy waits there, so no stub is
    // needed. The source waits while the link is being replaced.
    *n1.notes.unlinked.lock().unwrap() = 2;
    let mut phases = Vec::new();
    let mut client = Client::connect(&n2.socket, Some(PATIENCE)).unwrap();
    let done: MigrateReply = client
        .call(
            "io.unum.Cluster.Migrate",
            &json!({ "pid": pid, "to": "2" }),
            |r: MigrateReply| {
                phases.extend(r.phase);
            },
        )
        .unwrap();
    let m = done.migration.unwrap();
    assert_eq!(
        (m.pid, m.from, m.to, m.times.committed_us),
        (pid, 1, 2, 1234)
    );
    assert_eq!(phases, ["reading", "preparing", "moving"]);
    assert_eq!(*n1.notes.unlinked.lock().unwrap(), 0);

    // The target refuses a process whose number is in use there, before anything has started.
    let other = process(NodeId::new(1).unwrap(), 4_243);
    let message = match migrate(&n2, other, "n2") {
        Err(varlink::Error::Reply { parameters, .. }) => {
            parameters["text"].as_str().unwrap().to_owned()
        }
        r => panic!("{r:?}"),
    };
    assert!(message.contains("taken"), "{message}");
    for child in [pid, other] {
        let child = nix::unistd::Pid::from_raw(child.cast_signed());
        nix::sys::signal::kill(child, nix::sys::signal::Signal::SIGKILL).unwrap();
    }
}
