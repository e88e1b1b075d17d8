// SPDX-License-Identifier: MIT OR Apache-2.0

//! Replicated states for tests.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ssi::proto::id::NodeId;
use unum_api::hash::Hash;

use super::{Candidate, Command, Format, Outcome, State, Unique, lock};
use crate::accounts::User;
use crate::facts::Facts;

pub(crate) const DAY_MS: u64 = 24 * 3600 * 1000;
pub(crate) const NOW_MS: u64 = 1_800_000_000_000;

/// The node with the number `n`.
///
/// # Panics
/// If this is not a valid number of a node.
pub fn id(n: u16) -> NodeId {
    NodeId::new(n).unwrap()
}

/// A user with this number, without a password.
pub fn user(uid: u32) -> User {
    User {
        uid,
        gid: uid,
        first_group: None,
        real_name: String::new(),
        home: "/home/anna".to_owned(),
        shell: "/bin/sh".to_owned(),
        password: None,
        groups: BTreeSet::new(),
    }
}

pub(crate) fn hash(n: u32) -> Hash {
    Hash::of(&n.to_le_bytes())
}

pub(crate) fn facts() -> Facts {
    Facts {
        kernel: "7.3.3 #1".to_owned(),
        features: ["avx2".to_owned()].into(),
        dead_after_ms: 5_000,
        ..Facts::default()
    }
}

/// A candidate for the number `n`. Candidates with different values of `salt` are different machines.
pub(crate) fn candidate(n: u16, salt: u32) -> Candidate {
    Candidate {
        node: id(n),
        name: format!("host-{salt}"),
        addr: SocketAddr::from(([10, 0, salt.to_le_bytes()[1], salt.to_le_bytes()[0]], 7400)),
        fingerprint: hash(salt),
        ends_ms: None,
        facts: facts(),
        nonce: Unique(salt.into()),
    }
}

pub(crate) fn found() -> Command {
    Command::Found {
        name: "here".to_owned(),
        id: Unique(7),
        ca: "first authority".to_owned(),
        sealed_key: vec![1, 2, 3],
        first: candidate(1, 1),
        format: Format::NEWEST,
        now_ms: NOW_MS,
    }
}

pub(crate) fn token(id: &str, uses: u16, now_ms: u64) -> Command {
    Command::AddToken {
        id: id.to_owned(),
        secret: hash(1000),
        expires_ms: now_ms + DAY_MS,
        made_by_uid: 0,
        uses,
        now_ms,
    }
}

pub(crate) fn join(candidate: Candidate) -> Command {
    join_with("abcdef", candidate)
}

pub(crate) fn join_with(token: &str, candidate: Candidate) -> Command {
    Command::Join {
        token: token.to_owned(),
        secret: hash(1000),
        candidate,
        generation: 0,
        format: Format::NEWEST,
        now_ms: NOW_MS + 1,
    }
}

pub(crate) fn founded() -> State {
    let mut state = State::default();
    let outcome = state.apply(&found());
    assert_eq!(
        outcome,
        Outcome::Joined {
            node: id(1),
            epoch: 1
        }
    );
    assert_eq!(state.apply(&token("abcdef", 31, NOW_MS)), Outcome::Done);
    state
}

/// The state of a cluster with `n` nodes.
///
/// # Panics
/// If `n` is more than the maximum number of nodes.
pub fn of_nodes(n: u16) -> State {
    let mut state = founded();
    for n in 2..=n {
        let outcome = state.apply(&join(candidate(n, n.into())));
        let epoch = n.into();
        assert_eq!(outcome, Outcome::Joined { node: id(n), epoch });
    }
    state
}

/// The command by which a session of `node` is opened and acquires a lock that no other session wants. `since` is the
/// epoch in which the node joined.
pub fn lock_of(session: u128, node: u16, since: u64) -> Command {
    Command::Lock(lock::Command::Acquire {
        session: Unique(session),
        opening: Some(lock::Opening {
            owner: lock::Owner {
                node: id(node),
                since,
                uid: 0,
            },
            parent: None,
            ttl_ms: 60_000,
        }),
        serial: 1,
        name: format!("of-{session}"),
        mode: unum_api::lock::Mode::Write,
        wait: false,
    })
}
