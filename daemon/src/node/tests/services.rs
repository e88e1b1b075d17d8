// SPDX-License-Identifier: MIT OR Apache-2.0

//! Locks and values, used on both nodes.

use std::thread;

use unum_api::lock::{AcquireReply, LocksReply};
use unum_api::value::{ListValuesReply, RevisionReply, Value, WatchValuesReply};

use super::*;

/// Starts both daemons, and waits until they have contact with a majority.
fn both(pair: &Pair) -> (Running, Running) {
    let (one, two) = (pair.start(1), pair.start(2));
    let agrees = |daemon: &Running| {
        let cluster = daemon.lifecycle.cluster();
        let status = cluster
            .ok()
            .and_then(|c| Some(c.node.membership().ok()?.status()));
        status.is_some_and(|s| s.has_majority)
    };
    wait_for("both agree", || agrees(&one) && agrees(&two));
    (one, two)
}

fn connect(daemon: &Running) -> Client {
    Client::connect(&daemon.socket, Some(PATIENCE)).unwrap()
}

fn ask<T: serde::de::DeserializeOwned>(
    client: &mut Client,
    method: &str,
    parameters: serde_json::Value,
) -> Result<T, varlink::Error> {
    client.call(
        &format!("{}.{method}", unum_api::INTERFACE),
        &parameters,
        drop,
    )
}

#[test]
fn a_lock_goes_to_who_waits_when_its_holder_hangs_up() {
    let pair = Pair::new();
    let (one, two) = both(&pair);
    let acquire = json!({ "name": "a", "mode": "write" });
    let mut holder = connect(&one);
    let held: AcquireReply = ask(&mut holder, "Acquire", acquire.clone()).unwrap();
    let mut other = connect(&two);
    let refused = ask::<AcquireReply>(&mut other, "Acquire", acquire.clone());
    assert_eq!(reason(refused), "held");
    let again = ask::<AcquireReply>(&mut holder, "Acquire", acquire);
    assert_eq!(reason(again), "already-held");
    let soon = json!({ "name": "a", "mode": "write", "wait_ms": 100 });
    let refused = ask::<AcquireReply>(&mut other, "Acquire", soon);
    assert_eq!(reason(refused), "lock-timeout");
    let wait = json!({ "name": "a", "mode": "read", "wait_ms": 60_000 });
    let waiter = thread::spawn(move || {
        let reply: AcquireReply = ask(&mut other, "Acquire", wait).unwrap();
        (other, reply)
    });
    wait_for("the other waits", || {
        let locks: LocksReply = one.call("Locks", json!({})).unwrap();
        locks.locks.iter().any(|l| l.waiting.len() == 1)
    });
    let _: serde_json::Value = ask(&mut holder, "Renew", json!({})).unwrap();
    drop(holder);
    let (mut other, next) = waiter.join().unwrap();
    assert!(next.token > held.token);
    let locks: LocksReply = one.call("Locks", json!({})).unwrap();
    let holder = &locks.locks[0].holders[0];
    assert_eq!((holder.node, holder.token), (2, next.token));
    let _: serde_json::Value = ask(&mut other, "Release", json!({ "name": "a" })).unwrap();
    let locks: LocksReply = two.call("Locks", json!({})).unwrap();
    assert!(locks.locks.is_empty());
}

#[test]
fn a_lock_that_cannot_be_had_now_costs_no_other() {
    let pair = Pair::new();
    let (one, two) = both(&pair);
    let mut holder = connect(&two);
    let acquire = |name: &str| json!({ "name": name, "mode": "write", "ttl_ms": 60_000 });
    let _: AcquireReply = ask(&mut holder, "Acquire", acquire("a")).unwrap();
    drop(one);
    // Without the only voter, nothing can be decided.
    ask::<AcquireReply>(&mut holder, "Acquire", acquire("b")).unwrap_err();
    let one = pair.start(1);
    wait_for("the cluster says who has the first", || {
        let refused = ask::<AcquireReply>(&mut connect(&one), "Acquire", acquire("a"));
        let error = refused.unwrap_err();
        matches!(&error, varlink::Error::Reply { parameters, .. } if parameters["reason"] == "held")
    });
    let _: serde_json::Value = ask(&mut holder, "Release", json!({ "name": "a" })).unwrap();
}

#[test]
fn a_lock_stays_until_the_process_has_ended_that_it_guards() {
    let pair = Pair::new();
    let (one, two) = both(&pair);
    let acquire = json!({ "name": "a", "mode": "write", "ttl_ms": 2000 });
    let mut holder = connect(&one);
    let _: AcquireReply = ask(&mut holder, "Acquire", acquire.clone()).unwrap();
    let sleep = std::process::Command::new("sleep").arg("1000").spawn();
    let mut command = sleep.unwrap();
    let guard = json!({ "pid": command.id() });
    let _: serde_json::Value = ask(&mut holder, "Guard", guard).unwrap();
    // As when `ssictl lock` is killed.
    drop(holder);
    let mut other = connect(&two);
    let until = Instant::now() + Duration::from_secs(5);
    while Instant::now() < until {
        let refused = ask::<AcquireReply>(&mut other, "Acquire", acquire.clone());
        assert_eq!(reason(refused), "held");
        thread::sleep(Duration::from_millis(200));
    }
    command.kill().unwrap();
    command.wait().unwrap();
    wait_for("it is free", || {
        ask::<AcquireReply>(&mut other, "Acquire", acquire.clone()).is_ok()
    });
}

#[test]
fn a_lock_outlasts_a_restart_of_the_daemon() {
    let pair = Pair::new();
    let (one, two) = both(&pair);
    let acquire = json!({ "name": "a", "mode": "write", "ttl_ms": 60_000 });
    let mut holder = connect(&one);
    let held: AcquireReply = ask(&mut holder, "Acquire", acquire.clone()).unwrap();
    let one = restart(&pair, one);
    let resume = json!({ "session": held.session });
    let elsewhere = ask::<serde_json::Value>(&mut connect(&two), "Resume", resume.clone());
    assert_eq!(reason(elsewhere), "session-ended");
    let mut holder = connect(&one);
    let _: serde_json::Value = ask(&mut holder, "Resume", resume.clone()).unwrap();
    let twice = ask::<serde_json::Value>(&mut holder, "Resume", resume);
    assert_eq!(reason(twice), "bad-request");
    let refused = ask::<AcquireReply>(&mut connect(&two), "Acquire", acquire.clone());
    assert_eq!(reason(refused), "held");
    // Its requests go on with higher numbers, and its end releases the lock.
    let other = json!({ "name": "b", "mode": "write" });
    let next: AcquireReply = ask(&mut holder, "Acquire", other).unwrap();
    assert!(next.token > held.token);
    drop(holder);
    wait_for("it is free", || {
        ask::<AcquireReply>(&mut connect(&two), "Acquire", acquire.clone()).is_ok()
    });
}

/// Restarts the daemon of the first node.
fn restart(pair: &Pair, one: Running) -> Running {
    drop(one);
    let one = pair.start(1);
    wait_for("a majority", || one.membership().status().has_majority);
    one
}

#[test]
fn a_lock_that_guards_a_process_outlasts_its_client_and_a_restart() {
    let pair = Pair::new();
    let (one, two) = both(&pair);
    let (mut holders, mut commands) = (Vec::new(), Vec::new());
    for (name, ttl_ms) in [("a", 2000), ("b", 5000)] {
        let mut holder = connect(&one);
        let acquire = json!({ "name": name, "mode": "write", "ttl_ms": ttl_ms });
        let _: AcquireReply = ask(&mut holder, "Acquire", acquire).unwrap();
        let sleep = std::process::Command::new("sleep").arg("1000").spawn();
        let command = sleep.unwrap();
        let guard = json!({ "pid": command.id() });
        let _: serde_json::Value = ask(&mut holder, "Guard", guard).unwrap();
        holders.push(holder);
        commands.push(command);
    }
    // The second one ends while the daemon does not run. Its client may still rely on the lease.
    drop(one);
    commands[1].kill().unwrap();
    commands[1].wait().unwrap();
    drop(holders);
    let _one = pair.start(1);
    let mut other = connect(&two);
    let mut acquire = |name: &str| {
        let acquire = json!({ "name": name, "mode": "write" });
        ask::<AcquireReply>(&mut other, "Acquire", acquire)
    };
    wait_for("the second is free", || acquire("b").is_ok());
    let until = Instant::now() + Duration::from_secs(6);
    while Instant::now() < until {
        assert_eq!(reason(acquire("a")), "held");
        thread::sleep(Duration::from_millis(200));
    }
    commands[0].kill().unwrap();
    commands[0].wait().unwrap();
    wait_for("the first is free", || acquire("a").is_ok());
}

#[test]
fn who_waited_for_a_lock_does_not_get_it_after_a_restart() {
    let pair = Pair::new();
    let (one, two) = both(&pair);
    let acquire = json!({ "name": "a", "mode": "write", "wait_ms": 600_000, "ttl_ms": 600_000 });
    let mut holder = connect(&two);
    let _: AcquireReply = ask(&mut holder, "Acquire", acquire.clone()).unwrap();
    let mut waiter = connect(&one);
    let wait = acquire.clone();
    let waits = thread::spawn(move || ask::<AcquireReply>(&mut waiter, "Acquire", wait));
    let waiting = || {
        let locks: LocksReply = two.call("Locks", json!({})).unwrap();
        locks.locks.iter().map(|l| l.waiting.len()).sum::<usize>()
    };
    wait_for("it waits", || waiting() == 1);
    let one = restart(&pair, one);
    assert!(waits.join().unwrap().is_err());
    wait_for("nobody waits", || waiting() == 0);
    drop(holder);
    let _: AcquireReply = ask(&mut connect(&one), "Acquire", acquire).unwrap();
}

#[test]
fn two_connections_can_use_one_session() {
    let pair = Pair::new();
    let (one, two) = both(&pair);
    let acquire = |on: &mut Client, name: &str| {
        let acquire = json!({ "name": name, "mode": "write" });
        ask::<AcquireReply>(on, "Acquire", acquire)
    };
    let (mut first, mut second) = (connect(&one), connect(&one));
    let held = acquire(&mut first, "a").unwrap();
    let resume = json!({ "session": held.session });
    let _: serde_json::Value = ask(&mut second, "Resume", resume).unwrap();
    acquire(&mut first, "b").unwrap();
    acquire(&mut second, "c").unwrap();
    // The end of one connection is not the end of the session.
    drop(first);
    thread::sleep(Duration::from_secs(1));
    let _: serde_json::Value = ask(&mut second, "Renew", json!({})).unwrap();
    let locks: LocksReply = two.call("Locks", json!({})).unwrap();
    let names: Vec<&str> = locks.locks.iter().map(|l| &*l.name).collect();
    assert_eq!(names, ["a", "b", "c"]);
    drop(second);
    wait_for("all are free", || {
        let locks: LocksReply = two.call("Locks", json!({})).unwrap();
        locks.locks.is_empty()
    });
}

#[test]
fn an_administrator_ends_the_sessions_that_hold_a_lock() {
    let pair = Pair::new();
    let (one, two) = both(&pair);
    let mut holder = connect(&one);
    for name in ["a", "b"] {
        let acquire = json!({ "name": name, "mode": "write" });
        let _: AcquireReply = ask(&mut holder, "Acquire", acquire).unwrap();
    }
    let end = |on: &Running, name: &str| {
        on.call::<serde_json::Value>("EndHolders", json!({ "name": name }))
    };
    assert_eq!(reason(end(&one, "c")), "not-held");
    assert_eq!(reason(end(&two, "a")), "other-node");
    end(&one, "a").unwrap();
    let locks: LocksReply = one.call("Locks", json!({})).unwrap();
    assert!(locks.locks.is_empty());
    let renewed = ask::<serde_json::Value>(&mut holder, "Renew", json!({}));
    assert_eq!(reason(renewed), "session-ended");
}

#[test]
fn a_command_that_waits_for_what_its_starter_holds_is_refused() {
    let pair = Pair::new();
    let (one, two) = both(&pair);
    let mut outer = connect(&one);
    let held: AcquireReply = ask(
        &mut outer,
        "Acquire",
        json!({ "name": "a", "mode": "write" }),
    )
    .unwrap();
    let inner = json!({ "name": "a", "mode": "read", "wait_ms": 60_000, "parent": held.session });
    let refused = ask::<AcquireReply>(&mut connect(&two), "Acquire", inner);
    assert_eq!(reason(refused), "deadlock");
}

#[test]
fn values_are_set_on_one_node_and_seen_on_the_other() {
    let pair = Pair::new();
    let (one, two) = both(&pair);
    let mut watcher = connect(&two);
    let told = thread::spawn(move || {
        let mut told = Vec::new();
        // The call ends when the daemon does.
        let _ = watcher.call(
            &format!("{}.WatchValues", unum_api::INTERFACE),
            &json!({ "prefix": "k/", "after": 0 }),
            |reply: WatchValuesReply| told.extend(reply.changes),
        );
        told
    });
    let set = |daemon: &Running, expected: Option<u64>, value: &str| {
        let parameters = json!({ "name": "k/a", "value": value, "expected": expected });
        daemon.call::<RevisionReply>("SetValue", parameters)
    };
    // "eA==" is base64 for x, "eQ==" for y.
    assert_eq!(set(&one, Some(0), "eA==").unwrap().revision, 1);
    assert_eq!(reason(set(&two, Some(0), "eQ==")), "value-differs");
    let value: Value = two.call("GetValue", json!({ "name": "k/a" })).unwrap();
    assert_eq!((value.value.as_slice(), value.revision), (&b"x"[..], 1));
    assert_eq!(set(&two, Some(1), "eQ==").unwrap().revision, 2);
    let list: ListValuesReply = one.call("ListValues", json!({ "prefix": "k" })).unwrap();
    assert_eq!((list.revision, list.values.len()), (2, 1));
    let long = "eHh4".repeat(64 * 1024 / 3);
    assert_eq!(set(&two, None, &long).unwrap().revision, 3);
    let gone: RevisionReply = one.call("DeleteValue", json!({ "name": "k/a" })).unwrap();
    assert_eq!(gone.revision, 4);
    let none = two.call::<Value>("GetValue", json!({ "name": "k/a" }));
    assert_eq!(reason(none), "no-value");
    wait_for("the second knows", || {
        two.membership().state().kv.revision() == 4
    });
    thread::sleep(Duration::from_millis(200));
    drop(two);
    let told = told.join().unwrap();
    assert_eq!(
        told.iter().map(|c| c.revision).collect::<Vec<_>>(),
        [1, 2, 3, 4]
    );
    assert!(told[3].value.is_none());
}

#[test]
fn one_that_was_away_is_told_more_than_fits_into_a_message() {
    let pair = Pair::new();
    let (one, two) = both(&pair);
    drop(two);
    let long = "eHh4".repeat(60 * 1024 / 3);
    for i in 0..24 {
        let parameters = json!({ "name": format!("k/{i}"), "value": long });
        let set = one.call::<RevisionReply>("SetValue", parameters);
        assert_eq!(set.unwrap().revision, i + 1);
    }
    let two = pair.start(2);
    wait_for("the second knows", || {
        two.membership().state().kv.revision() == 24
    });
    assert!(
        serde_json::to_vec(&*two.membership().state())
            .unwrap()
            .len()
            > messages::MAX_MESSAGE_BYTES
    );
}
