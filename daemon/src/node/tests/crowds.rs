// SPDX-License-Identifier: MIT OR Apache-2.0

//! Many concurrent requests, and requests that are never answered, must not delay anything else.

use std::thread;

use super::*;
use crate::transport::messages::{Answer, Look, Request};

/// Makes a module leave one kind of command unanswered until this value is dropped. Otherwise the blocked threads would
/// keep the test from ending.
struct Hanging<'a>(&'a Notes);

impl<'a> Hanging<'a> {
    fn new(notes: &'a Notes, cmd: Cmd) -> Self {
        notes.hangs.lock().unwrap().push(cmd);
        Self(notes)
    }
}

impl Drop for Hanging<'_> {
    fn drop(&mut self) {
        self.0.hangs.lock().unwrap().clear();
    }
}

/// Breaks a link, so that the nodes have to replace it.
fn break_link(one: &Running, two: &Running) {
    two.link(Class::Memory).shutdown(Shutdown::Both).unwrap();
    for (of, peer) in [(one, 2), (two, 1)] {
        let event = Event::LinkDown {
            peer: id(peer),
            class: Class::Memory,
            errno: 104,
        };
        of.notes.report(event);
    }
}

/// Waits until the broken link was replaced.
fn relinked(one: &Running, two: &Running) {
    wait_for("another link", || {
        [one, two].iter().all(|of| of.links(Class::Memory) == 2)
    });
}

#[test]
fn a_module_that_is_slow_to_take_a_link_silences_nobody() {
    let pair = Pair::new();
    let (one, two) = (pair.start(1), pair.start(2));
    linked(&one, &two, 1);
    wait_for("both up", || one.state(2) == "up" && two.state(1) == "up");
    let hanging = Hanging::new(&one.notes, Cmd::Link);
    break_link(&one, &two);
    // This is longer than it takes to give a node up.
    let until = Instant::now() + Duration::from_secs(8);
    while Instant::now() < until {
        for state in [one.state(2), two.state(1)] {
            assert!(["up", "linking"].contains(&state.as_str()), "{state}");
        }
        thread::sleep(Duration::from_millis(100));
    }
    drop(hanging);
    relinked(&one, &two);
    wait_for("both up", || one.state(2) == "up" && two.state(1) == "up");
    let deaths = [&one, &two].map(|of| *of.notes.deaths.lock().unwrap());
    assert_eq!(deaths, [0, 0]);
}

#[test]
fn questions_that_the_module_does_not_answer_hold_up_no_link() {
    let pair = Pair::new();
    let (one, two) = (pair.start(1), pair.start(2));
    linked(&one, &two, 1);
    let _hanging = Hanging::new(&one.notes, Cmd::Why);
    let pid = std::process::id();
    let module = one.cluster().node.module.clone();
    for _ in 0..32 {
        let module = module.clone();
        one._runtime
            .spawn(async move { module.why((pid, &[], &[]), None, &[], &[]).await });
    }
    thread::sleep(Duration::from_millis(200));
    let begun = Instant::now();
    break_link(&one, &two);
    relinked(&one, &two);
    assert!(begun.elapsed() < Duration::from_secs(10));
}

#[test]
fn calls_wait_for_room_and_none_is_lost() {
    let pair = Pair::new();
    let (one, two) = (pair.start(1), pair.start(2));
    linked(&one, &two, 1);
    let to_second = way(&one, 2);
    let asked = (0..500).map(|_| {
        let peer = to_second.clone();
        let ask = async move {
            peer.ask_once(Request::Look(Look::default()), PATIENCE)
                .await
        };
        one._runtime.spawn(ask)
    });
    for asked in asked.collect::<Vec<_>>() {
        let answer = Runtime::new().unwrap().block_on(asked).unwrap();
        assert!(matches!(answer, Ok(Answer::Seen(_))), "{answer:?}");
    }
}

#[test]
fn many_who_want_the_list_of_processes_have_few_made() {
    let pair = Pair::new();
    let (one, two) = (pair.start(1), pair.start(2));
    linked(&one, &two, 1);
    let lists = || [&one, &two].map(|of| *of.notes.lists.lock().unwrap());
    let before = lists();
    thread::scope(|scope| {
        for _ in 0..60 {
            scope.spawn(|| one.call::<PsReply>("Ps", json!({})).unwrap());
        }
    });
    for (now, before) in lists().into_iter().zip(before) {
        assert!(now - before < 20, "{} lists", now - before);
    }
}

/// Idle connections from one address must not keep a machine with another address from joining.
#[test]
fn one_stranger_does_not_take_the_room_of_others() {
    let machines = Machines::new(1);
    let one = machines.start(1);
    let invitation = machines.found(&one, 1);
    let pin = invitation.ca_hash.parse().unwrap();
    let runtime = Runtime::new().unwrap();
    let connect = async |from: &str| {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
        socket.connect(machines.addr(1)).await.unwrap()
    };
    runtime.block_on(async {
        let mut idle = Vec::new();
        for _ in 0..100 {
            idle.push(connect("127.0.0.9").await);
        }
        let stream = connect("127.0.0.10").await;
        let name = tls::server_name(id(1));
        let joined = TlsStream::connect(stream, tls::join_client(pin).unwrap(), name);
        let joined = tokio::time::timeout(Duration::from_secs(5), joined).await;
        joined.expect("it is answered").unwrap();
        drop(idle);
    });
}
