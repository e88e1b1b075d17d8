// SPDX-License-Identifier: MIT OR Apache-2.0

//! Users and groups that exist on all nodes.

use std::fs;

use unum_api::account::{AccountsReply, AddedReply, SshAuthorityReply};

use super::*;

type Nothing = serde_json::Value;

fn record(pair: &Pair, machine: u16, file: &str) -> Option<serde_json::Value> {
    let text = fs::read(pair.records(machine).join(file)).ok()?;
    Some(serde_json::from_slice(&text).unwrap())
}

/// The homes of these users exist, because a test must not make any.
fn add(name: &str) -> serde_json::Value {
    json!({ "name": name, "home": "/tmp", "shell": "/bin/sh" })
}

#[test]
fn a_user_gets_the_same_records_on_all_nodes() {
    let pair = Pair::new();
    let (one, two) = (pair.start(1), pair.start(2));
    linked(&one, &two, 1);
    wait_for("both up", || one.state(2) == "up" && two.state(1) == "up");
    let lab: AddedReply = two.call("AddGroup", json!({ "name": "lab" })).unwrap();
    let mut anna = add("anna");
    anna["groups"] = json!(["lab"]);
    let added: AddedReply = one.call("AddUser", anna).unwrap();
    assert_eq!((lab.number, added.number), (20_000, 20_001));
    assert!(added.missing.is_empty());
    // The node that was asked knows the user at once.
    assert_eq!(record(&pair, 1, "anna.user").unwrap()["uid"], 20_001);
    wait_for("the records", || {
        record(&pair, 2, "20001.user").is_some_and(|user| user["userName"] == "anna")
            && record(&pair, 2, "anna:lab.membership").is_some()
    });
    let password = json!({ "name": "anna", "password": "$y$j9T$salt$hash" });
    let _: Nothing = two.call("SetPassword", password).unwrap();
    wait_for("the password", || {
        let secret = record(&pair, 1, "anna.user-privileged").unwrap();
        secret["privileged"]["hashedPassword"][0] == "$y$j9T$salt$hash"
    });
    let all: AccountsReply = one.call("Accounts", json!({})).unwrap();
    assert!(all.users[0].has_password);
    assert_eq!(all.groups[0].members, ["anna"]);
    // A node records a change a moment after it has applied it.
    wait_for("the audit logs", || {
        one.records().contains("anna") && two.records().contains("anna")
    });
    for said in [format!("{all:?}"), one.records(), two.records()] {
        assert!(said.contains("anna") && !said.contains("$y$"), "{said}");
    }

    // The records follow what changed while a node was down.
    drop(two);
    let _: Nothing = one.call("RemoveUser", json!({ "name": "anna" })).unwrap();
    assert!(record(&pair, 1, "anna.user").is_none());
    let two = pair.start(2);
    wait_for("the end of the user", || {
        record(&pair, 2, "anna.user").is_none() && record(&pair, 2, "lab.group").is_some()
    });
    let again: AddedReply = two.call("AddUser", add("anna")).unwrap();
    assert_eq!(again.number, 20_002, "her files have the other number");
}

#[test]
fn accounts_that_nodes_have_of_their_own_are_not_taken() {
    let pair = Pair::new();
    let (one, two) = (pair.start(1), pair.start(2));
    linked(&one, &two, 1);
    wait_for("both up", || one.state(2) == "up" && two.state(1) == "up");
    fs::create_dir_all(pair.records(2)).unwrap();
    let own = |name: &str| pair.records(2).join(name);
    fs::write(own("carl.user"), "{}").unwrap();
    std::os::unix::fs::symlink("carl.user", own("20000.user")).unwrap();
    let refused = |method: &str, parameters: serde_json::Value| {
        reason(one.call::<serde_json::Value>(method, parameters))
    };
    assert_eq!(refused("AddUser", add("carl")), "exists-on-node");
    assert_eq!(refused("AddUser", add("root")), "exists-on-node");
    let mut anna = add("anna");
    anna["uid"] = json!(20_000);
    assert_eq!(refused("AddUser", anna.clone()), "number-taken-on-node");
    anna["uid"] = json!(0);
    assert_eq!(refused("AddUser", anna), "account-number-invalid");
    let mut shell = add("anna");
    shell["shell"] = json!("/bin/nothing");
    assert_eq!(refused("AddUser", shell), "no-shell");
    assert_eq!(refused("AddUser", add("an/na")), "account-name-invalid");
    let member = json!({ "user": "anna", "group": "nobodys", "member": true });
    assert_eq!(refused("SetMember", member), "no-group");
    let nobody = json!({ "name": "anna" });
    assert_eq!(refused("RemoveUser", nobody.clone()), "no-user");
    assert_eq!(refused("SetPassword", nobody.clone()), "no-user");
    assert_eq!(refused("RemoveGroup", nobody), "no-group");
    let added: AddedReply = one.call("AddUser", add("anna")).unwrap();
    assert_eq!(added.number, 20_001);
}

#[test]
fn a_node_that_leaves_loses_the_trust_of_sshd_and_keeps_the_accounts() {
    let pair = Pair::new();
    let (one, two) = (pair.start(1), pair.start(2));
    linked(&one, &two, 1);
    wait_for("both up", || one.state(2) == "up" && two.state(1) == "up");
    for machine in [1, 2] {
        let key = format!("ssh-ed25519 KEY{machine} root@here\n");
        fs::create_dir_all(pair.ssh(machine)).unwrap();
        fs::write(pair.ssh(machine).join("ssh_host_ed25519_key.pub"), key).unwrap();
    }
    let file = |machine, name: &str| {
        let text = fs::read_to_string(pair.ssh(machine).join(name));
        text.unwrap_or_default()
    };
    let _: Nothing = one.call("SetSshLogins", json!({ "on": true })).unwrap();
    let _: AddedReply = one.call("AddUser", add("anna")).unwrap();
    for machine in [1, 2] {
        wait_for("the keys of both", || {
            let keys = file(machine, "ssh_known_hosts2");
            keys.contains("KEY1\n") && keys.contains("KEY2\n")
        });
        wait_for("trust", || {
            file(machine, "shosts.equiv").matches("127.0.0.1").count() == 2
        });
        wait_for("the settings of sshd", || {
            file(machine, "sshd_config.d/unum-hosts.conf").contains("User anna\n")
        });
    }
    let _: Nothing = two.call("Leave", json!({ "force": true })).unwrap();
    wait_for("the end of its key", || {
        let keys = file(1, "ssh_known_hosts2");
        keys.contains("KEY1") && !keys.contains("KEY2")
    });
    assert_eq!(file(2, "ssh_known_hosts2") + &file(2, "shosts.equiv"), "");
    assert!(record(&pair, 2, "anna.user").is_some());
    let _: Nothing = one.call("SetSshLogins", json!({ "on": false })).unwrap();
    wait_for("the end of all", || file(1, "shosts.equiv").is_empty());
    let gone = json!({ "force": true, "remove_accounts": true });
    let _: Nothing = one.call("Leave", gone).unwrap();
    assert!(record(&pair, 1, "anna.user").is_none());

    // A removal that has failed can be repeated, although the machine has left.
    let gone = json!({ "remove_accounts": true });
    let obstacle = pair.records(2).join("anna.user");
    fs::remove_file(&obstacle).unwrap();
    fs::create_dir(&obstacle).unwrap();
    assert!(two.call::<Nothing>("Leave", gone.clone()).is_err());
    fs::remove_dir(&obstacle).unwrap();
    fs::write(&obstacle, "{}").unwrap();
    let _: Nothing = two.call("Leave", gone.clone()).unwrap();
    assert!(!obstacle.exists());
    assert_eq!(reason(two.call::<Nothing>("Leave", gone)), "no-cluster");
}

#[test]
fn a_node_has_a_host_certificate_of_the_present_authority_until_it_leaves() {
    const KEYS: [&str; 2] = [
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAILi7axADMWfOcrne2pEb/aED4KUmFHiGq0U3aICFQHzH",
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAINhW6589+2EZaAmBobkUsBM/PqyAMQJ5wOMs5xFguZ0/",
    ];
    let pair = Pair::new();
    let (one, two) = (pair.start(1), pair.start(2));
    linked(&one, &two, 1);
    wait_for("both up", || one.state(2) == "up" && two.state(1) == "up");
    for (machine, key) in [1, 2].into_iter().zip(KEYS) {
        fs::create_dir_all(pair.ssh(machine)).unwrap();
        fs::write(pair.ssh(machine).join("ssh_host_ed25519_key.pub"), key).unwrap();
    }
    let certificate = |machine| crate::base::ssh::certificate(&pair.ssh(machine));
    let known_hosts = || {
        let reply: SshAuthorityReply = one.call("SshAuthority", json!({})).unwrap();
        reply.known_hosts
    };
    // The second node does not vote, so it has to ask for its certificate.
    let _: Nothing = one.call("SetSshLogins", json!({ "on": true })).unwrap();
    wait_for("certificates", || {
        certificate(1).is_some() && certificate(2).is_some()
    });
    let (first, before) = (certificate(2), known_hosts());
    assert!(
        before.len() == 1 && before[0].starts_with("@cert-authority n1,"),
        "{before:?}"
    );

    let _: Nothing = one.call("RotateAuthority", json!({})).unwrap();
    wait_for("the next certificate", || certificate(2) != first);
    assert_ne!(known_hosts(), before);
    wait_for("the end of the first authority", || {
        one.membership().state().authorities().count() == 1
    });

    let _: Nothing = two.call("Leave", json!({ "force": true })).unwrap();
    assert_eq!(certificate(2), None);
    wait_for("the end of its name", || !known_hosts()[0].contains(",n2,"));
    assert_eq!(known_hosts().len(), 1, "people may still log in to it");
    let _: Nothing = one.call("SetSshLogins", json!({ "on": false })).unwrap();
    wait_for("the end of all", || certificate(1).is_none());
}
