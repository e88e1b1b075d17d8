// SPDX-License-Identifier: MIT OR Apache-2.0

//! State that the daemons of earlier releases stored: see `daemon/tests/stored/README.md`.

use std::fs;
use std::path::Path;

use serde_json::Value;

use super::*;
use crate::ports::engine::Engine;
use crate::process::hold::Hold;
use crate::process::proc::started;

/// Three machines with what a release stored, and what it said about the cluster. The nodes listen at the ports after
/// `port`.
fn stored(release: &str, port: u16) -> (Machines, Value) {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/stored")
        .join(release);
    let machines = Machines {
        ports: (port + 1..port + 4).collect(),
        ..Machines::new(3)
    };
    for machine in 1..=3 {
        let Config { state, audit, .. } = machines.config(machine);
        fs::create_dir_all(&state).unwrap();
        let mut tar = std::process::Command::new("tar");
        tar.arg("-C").arg(&state).arg("-xzf");
        tar.arg(stored.join(format!("n{machine}.tar.gz")));
        assert!(tar.status().unwrap().success());
        fs::rename(state.join("audit"), audit).unwrap();
        if state.join("userdb").exists() {
            fs::rename(state.join("userdb"), machines.records(machine)).unwrap();
            fs::rename(state.join("ssh"), machines.ssh(machine)).unwrap();
            // It names the machine that made the recording.
            fs::remove_file(state.join("machine.json")).unwrap();
            let drained = Store::open(&state).unwrap().drained().unwrap();
            assert_eq!(drained.is_some(), machine == 2);
        }
    }
    let expected = fs::read(stored.join("expected.json")).unwrap();
    (machines, serde_json::from_slice(&expected).unwrap())
}

/// The named fields of each object in a list.
fn fields(list: &Value, names: &[&str]) -> Vec<Vec<Value>> {
    let all = list.as_array().unwrap().iter();
    all.map(|o| names.iter().map(|name| o[name].clone()).collect())
        .collect()
}

/// Starts three nodes of this release with what an earlier one stored. Returns the locks that are held then, and those
/// that were.
fn open(release: &str, port: u16) -> [Value; 2] {
    let (machines, expected) = stored(release, port);
    let all = [1, 2, 3].map(|machine| {
        let config = Config {
            finish_upgrade_after: Duration::from_secs(4),
            ..machines.config(machine)
        };
        machines.start_with(config, machine::read().unwrap())
    });
    for node in &all {
        wait_for("all are up", || {
            let reply: NodesReply = node.call("Nodes", json!({})).unwrap();
            let states = reply.nodes.iter().map(|n| n.state.as_str());
            node.membership().status().has_majority
                && states.filter(|s| ["up", "self"].contains(s)).count() == 3
        });
    }
    let [one, ..] = &all;
    let ask = |method: &str, parameters: Value| -> Value { one.call(method, parameters).unwrap() };

    let values = ask("ListValues", json!({ "prefix": "" }));
    assert!(values["values"].as_array().unwrap().len() > 60);
    assert_eq!(values["values"], expected["ListValues"]["values"]);
    let names = ["id", "name", "addr", "cordoned"];
    wait_for("the fourth one, which was just leaving, has left", || {
        fields(&ask("Nodes", json!({}))["nodes"], &names).len() == 3
    });
    let nodes = ask("Nodes", json!({}));
    let mut before = fields(&expected["Nodes"]["nodes"], &names);
    before.truncate(3);
    assert_eq!(fields(&nodes["nodes"], &names), before);
    let names = ["joined_ms", "epoch", "generation"];
    let shown: Value = (1..4)
        .map(|n: u32| ask("ShowNode", json!({ "node": n.to_string() })))
        .collect();
    assert_eq!(
        fields(&shown, &names),
        fields(&expected["ShowNode"], &names)
    );
    let tokens = expected["Tokens"]["tokens"].as_array().unwrap();
    let state = one.membership().state();
    for token in tokens {
        assert!(state.tokens.contains_key(token["id"].as_str().unwrap()));
    }
    let locks = [ask("Locks", json!({})), expected["Locks"].clone()];

    // It can be changed, and gets the present format.
    let value = json!({ "name": "new", "value": "eA==" });
    let _: Value = one.call("SetValue", value).unwrap();
    for node in &all {
        wait_for("the present format", || {
            let state = node.membership().state();
            state.format() == 4 && state.kv.get("new").is_some()
        });
    }
    if let Some(accounts) = expected.get("Accounts") {
        assert_eq!(ask("Accounts", json!({})), *accounts);
        assert_eq!(ask("SshAuthority", json!({})), expected["SshAuthority"]);
        // The files of that release count as this daemon's own.
        let record = machines.records(2).join("anna.user");
        let hosts = || fs::read_to_string(machines.ssh(2).join("shosts.equiv")).unwrap_or_default();
        assert!(record.exists() && !hosts().is_empty());
        ask("RemoveUser", json!({ "name": "anna" }));
        ask("SetSshLogins", json!({ "on": false }));
        wait_for("the files are gone", || {
            !record.exists() && hosts().is_empty()
        });
    }
    locks.map(|mut reply| reply["locks"].take())
}

#[test]
fn state_of_the_first_release_opens_whole() {
    let [now, _] = open("5106eff", 27410);
    // No lock of this release outlives the daemon that held it.
    assert_eq!(now, json!([]));
}

#[test]
fn state_of_the_second_release_opens_whole() {
    lock_is_still_held(open("66bfb74", 27420));
}

#[test]
fn state_of_the_third_release_opens_whole() {
    lock_is_still_held(open("ab988b61", 27430));
}

#[test]
fn state_of_the_fourth_release_opens_whole() {
    lock_is_still_held(open("15ed100b", 27440));
}

#[test]
fn state_of_the_fifth_release_opens_whole() {
    lock_is_still_held(open("b62f3307", 27450));
}

fn lock_is_still_held([now, before]: [Value; 2]) {
    assert_eq!(
        (now.as_array().unwrap().len(), &now[0]["name"]),
        (1, &json!("held"))
    );
    let names = ["node", "uid", "mode", "token"];
    let holder = |locks: &Value| fields(&locks[0]["holders"], &names);
    assert_eq!(holder(&now), holder(&before));
}

#[test]
fn a_service_that_the_third_release_holds_is_found() {
    let units = tempfile::tempdir().unwrap();
    let dir = units.path().join("user/job.service.d");
    fs::create_dir_all(&dir).unwrap();
    let text = "# This service has moved in a drain. ssid removes this file when its processes have ended.\n\
        # Processes: 163841 163850\n[Service]\nExecCondition=+/usr/bin/test %U != 1000\n";
    fs::write(dir.join("ssid-moved-1000.conf"), text).unwrap();
    let Hold { service, pids, .. } = &Hold::all(units.path())[0];
    assert_eq!(service.user, Some(1000));
    assert_eq!(service.unit(), "job.service");
    assert_eq!(*pids, [163_841, 163_850]);
}

#[test]
fn the_message_server_of_the_third_release_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = std::process::Command::new("sleep")
        .arg("60")
        .spawn()
        .unwrap();
    let pid = server.id();
    let line = format!("{pid} {} 7402 340\n", started(pid).unwrap());
    fs::write(dir.path().join("process"), line).unwrap();
    let found = Engine::new(dir.path().to_owned(), Default::default()).find();
    server.kill().unwrap();
    server.wait().unwrap();
    assert_eq!(found.map(|process| process.pid), Some(pid));
}
