// SPDX-License-Identifier: MIT OR Apache-2.0

//! Commands that earlier releases wrote, with what came of them there. **If a test in this file fails, do not change the
//! recording:** a node of this release would get another state from the same log than a node of that release, or would
//! not be able to read it. Make the change depend on [`State::format`] instead.
//!
//! `recorded/` has a file for each format, and more for what random commands leave out. Each line is the history of a
//! cluster: its commands with their outcomes, and the state at the end.

use std::fs;
use std::path::PathBuf;

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use unum_api::lock::Mode;

use super::super::testing::*;
use super::super::*;
use super::random::{aim, any_command};
use crate::{accounts, kv, ssh};

/// Number of clusters in a recording.
const HISTORIES: usize = 12;
/// Number of commands of each cluster.
const COMMANDS: u16 = 80;

/// The history of a cluster.
#[derive(Serialize, Deserialize)]
struct History {
    commands: Vec<(serde_json::Value, serde_json::Value)>,
    state: serde_json::Value,
}

fn dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src/tests/recorded")
}

fn json(value: &impl Serialize) -> serde_json::Value {
    serde_json::to_value(value).unwrap()
}

#[test]
fn recorded_commands_have_the_same_effects() {
    let mut files = 0;
    for entry in fs::read_dir(dir()).unwrap() {
        let path = entry.unwrap().path();
        let recorded = fs::read_to_string(&path).unwrap();
        for (n, line) in recorded.lines().enumerate() {
            let history: History = serde_json::from_str(line).unwrap();
            let mut state = State::default();
            for (i, (command, outcome)) in history.commands.iter().enumerate() {
                let place = format!("{}, line {}, command {i}", path.display(), n + 1);
                let read: Command = serde_json::from_value(command.clone())
                    .unwrap_or_else(|e| panic!("{place}: {e}: {command}"));
                assert_eq!(json(&read), *command, "{place}: it is written differently");
                let now = json(&state.apply(&read));
                assert_eq!(now, *outcome, "{place}: another outcome of {command}");
            }
            assert_eq!(json(&state), history.state, "{}", path.display());
            let read: State = serde_json::from_value(history.state).unwrap();
            assert_eq!(read, state, "{}", path.display());
        }
        files += 1;
    }
    assert!(files > 0);
}

/// The names of the variants of an enum. serde lists them when it meets another one.
fn variants<T: DeserializeOwned>() -> Vec<String> {
    let error = serde_json::from_value::<T>("?".into())
        .err()
        .unwrap()
        .to_string();
    error
        .split('`')
        .skip(3)
        .step_by(2)
        .map(str::to_owned)
        .collect()
}

#[test]
fn each_command_is_in_a_recording() {
    let mut done = Vec::new();
    for entry in fs::read_dir(dir()).unwrap() {
        for line in fs::read_to_string(entry.unwrap().path()).unwrap().lines() {
            let mut history: History = serde_json::from_str(line).unwrap();
            history
                .commands
                .retain(|(_, outcome)| !outcome.to_string().contains("refused"));
            done.extend(history.commands.into_iter().map(|(command, _)| command));
        }
    }
    let mut missing = Vec::new();
    for (within, names) in [
        ("", variants::<Command>()),
        ("/lock", variants::<lock::Command>()),
        ("/account", variants::<accounts::Command>()),
    ] {
        assert!(!names.is_empty());
        let paths = names.iter().map(|name| format!("{within}/{name}"));
        missing.extend(paths.filter(|path| !done.iter().any(|c| c.pointer(path).is_some())));
    }
    assert!(
        missing.is_empty(),
        "add {missing:?} to `history_of_the_rest`, and run `record_the_rest`"
    );
}

fn any_lock_command() -> impl Strategy<Value = lock::Command> {
    let session = || (1_u128..8).prop_map(Unique);
    let opening = (1_u16..8, 1000_u32..1002, any::<bool>()).prop_map(|(node, uid, long)| {
        let owner = lock::Owner {
            node: id(node),
            since: 0,
            uid,
        };
        lock::Opening {
            owner,
            parent: None,
            ttl_ms: if long { 60_000 } else { 5_000 },
        }
    });
    prop_oneof![
        8 => (session(), opening, "[a-c]", any::<bool>(), any::<bool>()).prop_map(
            |(session, opening, name, reads, wait)| lock::Command::Acquire {
                session,
                opening: Some(opening),
                serial: 0,
                name,
                mode: if reads { Mode::Read } else { Mode::Write },
                wait,
            }
        ),
        2 => (session(), "[a-c]").prop_map(|(session, name)| lock::Command::Release {
            session,
            serial: 0,
            name,
        }),
        1 => session().prop_map(|session| lock::Command::Renew { session }),
        1 => session().prop_map(|session| lock::Command::Close { session }),
        2 => (1_u64..3_000).prop_map(|to_ms| lock::Command::Tick { from_ms: 0, to_ms }),
    ]
}

fn any_kv_command() -> impl Strategy<Value = kv::Command> {
    let expected = prop_oneof![3 => Just(None), 1 => (0_u64..5).prop_map(Some)];
    let value = prop_oneof![4 => "[a-z]{0,9}".prop_map(Some), 1 => Just(None)];
    ("[a-d]", expected, value).prop_map(|(name, expected, value)| kv::Command {
        id: Unique(0),
        after: 0,
        name,
        expected,
        value: value.map(String::into_bytes),
    })
}

/// Names existing nodes and sessions in a random command. `n` is different for each command.
fn aim_service(state: &State, command: &mut Command, n: u64) {
    match command {
        Command::Kv(command) => {
            command.id = Unique(n.into());
            command.after = state.kv.revision();
        }
        Command::Lock(lock::Command::Tick { from_ms, to_ms }) => {
            *from_ms = state.locks.now_ms();
            *to_ms += *from_ms;
        }
        Command::Lock(lock::Command::Acquire {
            opening, serial, ..
        }) => {
            *serial = n;
            if let Some(opening) = opening
                && let Some(member) = state.nodes.get(&opening.owner.node)
            {
                opening.owner.since = member.epoch;
            }
        }
        Command::Lock(lock::Command::Release { serial, .. }) => *serial = n,
        _ => {}
    }
}

fn history(runner: &mut TestRunner) -> History {
    let strategy = prop_oneof![
        3 => any_command(),
        2 => any_lock_command().prop_map(Command::Lock),
        1 => any_kv_command().prop_map(Command::Kv),
    ];
    let mut state = State::default();
    let mut commands = Vec::new();
    for n in 0..COMMANDS {
        let command = match n {
            0 => found(),
            1 => token("a", 31, NOW_MS),
            // Most random commands are for nodes with these numbers.
            2..=6 => join_with("a", candidate(n, n.into())),
            _ => {
                let mut command = strategy.new_tree(runner).unwrap().current();
                aim(&state, &mut command);
                aim_service(&state, &mut command, n.into());
                command
            }
        };
        commands.push((json(&command), json(&state.apply(&command))));
    }
    History {
        commands,
        state: json(&state),
    }
}

/// A cluster of six nodes with host keys of ssh. n2 and n3 have the same key, and so have n4 and n5. n3, n5 and n6 go.
fn history_with_host_keys() -> History {
    let mut state = State::default();
    let mut commands = Vec::new();
    let mut apply = |command: &dyn Fn(&State) -> Command| {
        let command = command(&state);
        commands.push((json(&command), json(&state.apply(&command))));
    };
    apply(&|_| found());
    apply(&|_| token("a", 31, NOW_MS));
    for n in 2..=6 {
        apply(&|_| join_with("a", candidate(n, n.into())));
        apply(&|state| Command::SetSshHost {
            node: id(n),
            since: state.nodes[&id(n)].epoch,
            host: ssh::Host {
                keys: vec![format!("ssh-ed25519 AAAAC3Nza{}", n / 2)],
                ..ssh::Host::default()
            },
        });
    }
    for (n, why) in [(3, Why::Removed), (5, Why::Left), (6, Why::Dead)] {
        apply(&|state| Command::Remove {
            node: id(n),
            since: state.nodes[&id(n)].epoch,
            why,
            now_ms: NOW_MS,
        });
    }
    let removed = &state.gone[&id(3)];
    assert!(!removed.ssh_keys.is_empty() && !removed.shared_ssh_keys.is_empty());
    History {
        commands,
        state: json(&state),
    }
}

/// Each change of the accounts, and most ways in which one is refused.
fn account_commands() -> Vec<accounts::Command> {
    use accounts::Command::*;
    let hash = |text: &str| Some(accounts::PasswordHash(text.to_owned()));
    let add = |name: &str, user| AddUser {
        name: name.into(),
        user,
    };
    let member = |group: &str, is_member| SetMember {
        user: "anna".into(),
        group: group.into(),
        is_member,
    };
    let password = |uid, password| SetPassword {
        name: "anna".into(),
        uid,
        password,
    };
    let anna = accounts::User {
        gid: 20_002,
        real_name: "Änna B".into(),
        password: hash("$y$first"),
        groups: ["lab".into(), "sudo".into()].into(),
        ..user(20_001)
    };
    let odd = |change: fn(&mut accounts::User)| {
        let mut odd = user(3000);
        change(&mut odd);
        add("odd", odd)
    };
    vec![
        AddGroup {
            name: "lab".into(),
            gid: 20_000,
        },
        AddGroup {
            name: "team".into(),
            gid: 20_003,
        },
        add("anna", anna),
        add("ben", user(20_004)),
        add("7", user(3000)),
        add("lab", user(3000)),
        odd(|user| user.uid = 0),
        odd(|user| user.gid = 20_000),
        odd(|user| user.home = "/a/../b".into()),
        odd(|user| user.real_name = "a:b".into()),
        odd(|user| user.groups = (0..65).map(|n| format!("g{n}")).collect()),
        password(20_001, hash("plain")),
        password(20_004, None),
        password(20_001, hash("$y$second")),
        member("team", true),
        member("sudo", false),
        member("ben", true),
        RemoveGroup {
            name: "lab".into(),
            gid: 20_000,
        },
        RemoveUser {
            name: "ben".into(),
            uid: 20_004,
        },
    ]
}

/// The commands that the other histories lack, or have only as refused ones.
fn history_of_the_rest() -> History {
    let (node, since, session) = (id(1), 1, Unique(1));
    let mut first = found();
    if let Command::Found { format, .. } = &mut first {
        *format = Format::OLDEST;
    }
    let owner = lock::Owner {
        node,
        since,
        uid: 1000,
    };
    let mut all = vec![
        first,
        Command::SetSshLogins { on: true },
        Command::RaiseFormat {
            to: Format::THIRD,
            epoch: 1,
        },
        Command::SetSshLogins { on: true },
        Command::Readdress {
            node,
            since,
            addr: ([10, 1, 2, 3], 7400).into(),
        },
        Command::ReplaceAuthority {
            generation: 1,
            ca: "second authority".into(),
            sealed_key: vec![9],
        },
        Command::Renewed {
            node,
            since,
            fingerprint: hash(77),
            generation: 1,
            ends_ms: Some(NOW_MS + DAY_MS),
            now_ms: NOW_MS,
        },
        Command::Adopted {
            node,
            since,
            fingerprint: hash(77),
        },
        Command::FinishRotation { generation: 1 },
        Command::Lock(lock::Command::Acquire {
            session,
            opening: Some(lock::Opening {
                owner,
                parent: None,
                ttl_ms: 5_000,
            }),
            serial: 1,
            name: "a".into(),
            mode: Mode::Write,
            wait: false,
        }),
        Command::Lock(lock::Command::Lengthen {
            session,
            ttl_ms: 60_000,
        }),
    ];
    all.extend(account_commands().into_iter().map(Command::Account));
    let mut state = State::default();
    let mut commands = Vec::from_iter(all.iter().map(|c| (json(c), json(&state.apply(c)))));
    let (to, epoch) = (Format::FOURTH, state.epoch);
    let later = accounts_as_in_passwd().map(Command::Account);
    for command in [Command::RaiseFormat { to, epoch }].iter().chain(&later) {
        commands.push((json(command), json(&state.apply(command))));
    }
    History {
        commands,
        state: json(&state),
    }
}

/// What the fourth format adds to [`account_commands`].
fn accounts_as_in_passwd() -> [accounts::Command; 4] {
    let add = |name: &str, uid, gid, first_group: Option<&str>| accounts::Command::AddUser {
        name: name.into(),
        user: accounts::User {
            gid,
            first_group: first_group.map(Into::into),
            ..user(uid)
        },
    };
    [
        add("John.Doe", 20_002, 20_001, None),
        add("carl", 100_234, 100, Some("users")),
        add("dora", 3001, 20_003, Some("team")),
        accounts::Command::RemoveGroup {
            name: "team".into(),
            gid: 20_003,
        },
    ]
}

/// Run this when the newest format, which must not be released, gets a command.
#[test]
#[ignore = "writes a recording of this release"]
fn record_the_rest() {
    let name = format!("format-{}-rest.jsonl", Format::NEWEST.number());
    let line = serde_json::to_string(&history_of_the_rest()).unwrap() + "\n";
    fs::write(dir().join(name), line).unwrap();
}

/// Run this once for each release, at its commit.
#[test]
#[ignore = "writes a recording of this release"]
fn record_host_keys() {
    let name = format!("format-{}-host-keys.jsonl", Format::NEWEST.number());
    let line = serde_json::to_string(&history_with_host_keys()).unwrap() + "\n";
    fs::write(dir().join(name), line).unwrap();
}

/// Run this once for each release, at its commit.
#[test]
#[ignore = "writes the recording of this release"]
fn record() {
    let mut runner = TestRunner::deterministic();
    let lines =
        (0..HISTORIES).map(|_| serde_json::to_string(&history(&mut runner)).unwrap() + "\n");
    let name = format!("format-{}.jsonl", Format::NEWEST.number());
    fs::create_dir_all(dir()).unwrap();
    fs::write(dir().join(name), lines.collect::<String>()).unwrap();
}
