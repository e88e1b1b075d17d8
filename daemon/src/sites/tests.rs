// SPDX-License-Identifier: MIT OR Apache-2.0

use std::collections::BTreeSet;

use serde_json::json;
use unum_state::reach::Reach;
use unum_state::testing::{id, lock_of, of_nodes};
use unum_state::{Command, Outcome, Refusal, State, Unique, kv};

use super::{edge, invitation};
use crate::membership::local_state::Store;
use crate::membership::sites::key::Key;
use crate::membership::sites::loans::Loan;
use crate::membership::sites::plan::Plan;
use crate::membership::sites::{NODES, Record, Sites, Ticket};
use crate::membership::stored;

/// A word for each node: its site, with `+` for a gateway and `?` for an edge node.
fn cluster(words: &str) -> State {
    let mut state = of_nodes(words.split(' ').count().try_into().unwrap());
    let records = state.nodes.iter_mut().zip(words.split(' ')).map(|((node, member), word)| {
        let (site, is_edge) = (word.trim_end_matches(['+', '?']), word.ends_with('?'));
        if is_edge || site != "main" {
            member.addr.set_ip(if is_edge { Reach::Edge } else { Reach::Far }.in_tunnel(*node).into());
        }
        json!({
            "nonce": member.nonce, "made_ms": 0, "site": site, "users": {}, "key": Key::random().unwrap(), "secret": Key::random().unwrap(),
            "local": (!is_edge).then_some("10.0.0.1"), "endpoint": word.ends_with('+').then_some("gate.example:7400"),
        })
    });
    let value = Some(stored::encode(records.collect()).unwrap());
    state.apply(&Command::Kv(kv::Command {
        id: Unique(1),
        after: 0,
        name: NODES.into(),
        expected: None,
        value,
    }));
    state
}

#[test]
fn both_ends_of_a_way_agree() {
    let state = cluster("main main+ lab lab lab? home+ home main?");
    let plans = Vec::from_iter(
        state
            .nodes
            .keys()
            .map(|node| Plan::of(&state, *node).unwrap()),
    );
    let mut keys = BTreeSet::new();
    for plan in &plans {
        for peer in &plan.peers {
            let other = plans
                .iter()
                .find(|other| other.address == peer.address)
                .unwrap();
            let back = other
                .peers
                .iter()
                .find(|back| back.address == plan.address)
                .unwrap();
            assert!(
                back.preshared == peer.preshared
                    && (back.endpoint.is_some() || peer.endpoint.is_some())
            );
            assert_eq!(
                keys.insert(peer.preshared),
                plan.address.octets()[3] < peer.address.octets()[3]
            );
        }
    }
    let peers = |k: usize| {
        Vec::from_iter(
            plans[k - 1]
                .peers
                .iter()
                .map(|peer| peer.address.octets()[3]),
        )
    };
    assert_eq!(
        [peers(3), peers(5), peers(8)],
        [vec![2, 4, 6], vec![2, 6], vec![2, 6]]
    );
}

#[test]
fn voters_stay_at_one_site_unless_three_reach_each_other() {
    let voters = |words| {
        let state = cluster(words);
        let able = state.servers().map(|one| *one.0).collect();
        Vec::from_iter(
            Sites::of(&state)
                .electable(&able, id(1), |node| {
                    (node != id(6)).then_some(node == id(1))
                })
                .iter()
                .map(|node| node.get()),
        )
    };
    assert_eq!(voters("main+ main lab+ lab lab home main?"), [1, 2]);
    assert_eq!(voters("main+ main+ lab lab+ home+"), [1, 4, 5]);
    assert_eq!(voters("main+ main main lab lab+ down+"), [1, 2, 3]);
    assert_eq!(voters("lab+ home lab"), [1, 3]);
}

#[test]
fn an_edge_node_changes_only_what_is_its_own() {
    let mut state = cluster("main+ main?");
    let (node, since) = (id(2), state.nodes[&id(2)].epoch);
    assert!(
        edge::judge(&state, node, &lock_of(1, 2, since))
            .unwrap()
            .is_some()
    );
    let rise = Command::Readdress {
        node,
        since,
        addr: "10.9.9.9:7400".parse().unwrap(),
    };
    for command in [
        &lock_of(1, 1, 1),
        &Command::Cordon { node },
        &Command::SetSshLogins { on: true },
        &rise,
    ] {
        assert!(edge::judge(&state, node, command).is_err(), "{command:?}");
    }
    // Nor can a server make it one, not even by taking its address.
    for command in [
        rise,
        Command::Readdress {
            node: id(1),
            since: 1,
            addr: state.nodes[&node].addr,
        },
    ] {
        assert_eq!(
            state.apply(&command),
            Outcome::Refused(Refusal::AddrInvalid)
        );
    }
}

#[test]
fn an_edge_node_is_told_no_secrets() {
    let mut state = cluster("main+ main? main?");
    state.apply(&lock_of(1, 1, 1));
    let told = state.excerpt(id(2), |_, _| true);
    assert!(!state.tokens.is_empty() && !state.locks.sessions().is_empty());
    assert_eq!((told.kv, told.locks, told.tokens), Default::default());
    assert!(told.cluster.unwrap().authority.sealed_key.is_empty());
    assert_eq!(Vec::from_iter(told.nodes.into_keys()), [id(1), id(2)]);
}

#[test]
fn an_endpoint_is_one_word() {
    for (text, whole) in [
        ("Gate.example", "Gate.example:7"),
        ("192.0.2.1:9", "192.0.2.1:9"),
        ("2001:db8::1", "[2001:db8::1]:7"),
    ] {
        assert_eq!(invitation::endpoint(text, 7).unwrap(), whole);
    }
    for text in [
        "",
        "-x",
        "a b",
        "a\nb",
        "a;b",
        "a:0",
        "a:x",
        "1.2.3",
        "0.0.0.0",
        "169.254.198.1",
    ] {
        assert!(invitation::endpoint(text, 7).is_err(), "{text}");
    }
}

#[test]
fn the_first_formats_are_read_and_written_as_they_were() {
    let (nodes, tokens) = (
        include_bytes!("recorded/nodes-1.json"),
        include_bytes!("recorded/tokens-1.json"),
    );
    assert_eq!(
        stored::encode(stored::decode::<Record>(nodes).unwrap()).unwrap(),
        nodes.trim_ascii()
    );
    assert_eq!(
        stored::encode(stored::decode::<Ticket>(tokens).unwrap()).unwrap(),
        tokens.trim_ascii()
    );
    let loans = include_bytes!("recorded/loans-1.json");
    assert_eq!(
        stored::encode(stored::decode::<Loan>(loans).unwrap()).unwrap(),
        loans.trim_ascii()
    );
    let (dir, tunnel) = (
        tempfile::tempdir().unwrap(),
        include_str!("recorded/tunnel-1.json"),
    );
    let (store, file) = (Store::at(dir.path()), dir.path().join("tunnel.json"));
    std::fs::write(&file, tunnel).unwrap();
    store.save_tunnel(store.tunnel().unwrap()).unwrap();
    assert_eq!(std::fs::read_to_string(file).unwrap(), tunnel.trim());
}
