// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files of a machine: whether they are found again, and that none is lost.

use std::collections::BTreeSet;

use super::set_aside::POWER;
use super::*;

fn local_node() -> LocalNode {
    let node = |n| NodeId::new(n).unwrap();
    LocalNode {
        cluster: Unique(7),
        node: node(2),
        since: 3,
        name: "two".to_owned(),
        addr: "10.0.0.2:7400".parse().unwrap(),
        others: vec![Other {
            node: node(1),
            name: "n1".to_owned(),
            addr: "10.0.0.1:7400".parse().unwrap(),
        }],
    }
}

#[test]
fn what_is_kept_is_found_again_and_private() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("ssid");
    let store = Store::open(&path).unwrap();
    assert!(store.load().unwrap().is_none());
    let credentials = Credentials {
        ca: "ca".to_owned(),
        node: "node".to_owned(),
    };
    store.save_credentials(&credentials).unwrap();
    assert!(store.load().unwrap().is_none(), "it is no node yet");
    store.save(&local_node()).unwrap();
    let again = Store::open(&path).unwrap().load().unwrap();
    assert_eq!(again, Some((local_node(), credentials)));
    for file in fs::read_dir(&path).unwrap() {
        let mode = file.unwrap().metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0);
    }
    store.clear().unwrap();
    assert!(store.load().unwrap().is_none());
    store.clear().unwrap();
}

/// If this fails, do not change the recording: nodes have such files.
#[test]
fn recorded_detached_processes_are_read_and_written_alike() {
    const RECORDED: &str = include_str!("recorded/detached.json");
    let dir = tempfile::tempdir().unwrap();
    let (store, path) = (
        Store::open(dir.path()).unwrap(),
        dir.path().join("detached.json"),
    );
    fs::write(&path, RECORDED).unwrap();
    let read = store.detached().unwrap();
    let found = Vec::from_iter(read.iter().map(|p| (p.pid, p.host.get(), p.untied_of)));
    assert_eq!(found, [(163_841, 2, None), (163_870, 3, Some(1000))]);
    store.save_detached(&read).unwrap();
    let json = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
    assert_eq!(json(&fs::read_to_string(path).unwrap()), json(RECORDED));
}

#[test]
fn threads_are_set_aside_with_their_processes() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let read = |name| fs::read(dir.path().join(name)).unwrap();
    fs::write(dir.path().join(DETACHED), "[{").unwrap();
    store.save_threads([(7, vec![8])].into()).unwrap();
    let threads = read("threads.json");
    store.set_detached_aside().unwrap();
    store.save_threads(Threads::new()).unwrap();
    assert_eq!(read("threads.json.damaged"), threads);
    assert_eq!(read("detached.json.damaged"), b"[{");
}

#[test]
fn join_attempt_is_kept_until_the_machine_is_a_node() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let attempt = JoinAttempt {
        ca_hash: "sha256:x".to_owned(),
        key: "key".to_owned(),
        request: vec![1, 2],
    };
    store.save_join_attempt(&attempt).unwrap();
    assert_eq!(store.last_join_attempt().unwrap().unwrap().request, [1, 2]);
    store.save(&local_node()).unwrap();
    assert!(store.last_join_attempt().unwrap().is_none());
}

#[test]
fn damage_names_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    store.save(&local_node()).unwrap();
    let text = format!("{:?}", store.load().unwrap_err());
    assert!(text.contains(CA), "{text}");
    let path = dir.path().join(LOCAL_NODE);
    let whole = fs::read(&path).unwrap();
    for cut in 0..whole.len() {
        fs::write(&path, &whole[..cut]).unwrap();
        let e = store.load().unwrap_err();
        assert!(e.to_string().contains(LOCAL_NODE), "{e}");
    }
}

fn credentials() -> Credentials {
    Credentials {
        ca: "ca".to_owned(),
        node: "node".to_owned(),
    }
}

/// The names in a directory.
fn names(dir: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(dir).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.collect()
}

fn set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// The only directory that was set aside.
fn kept(dir: &Path) -> PathBuf {
    let all = names(dir);
    let mut kept = all.iter().filter(|name| name.starts_with("set-aside-"));
    let name = kept.next().unwrap();
    assert_eq!(kept.next(), None, "{all:?}");
    dir.join(name)
}

/// A directory as the first release has left it.
fn format1(dir: &Path) -> Store {
    let store = Store::open(dir).unwrap();
    store.save_credentials(&credentials()).unwrap();
    store.save_seal(b"seal").unwrap();
    unum_raft::begin(&store.raft_dir(), local_node().node).unwrap();
    store.write_json(FORMAT1_NODE, &local_node()).unwrap();
    store
}

#[test]
fn format1_is_converted_whenever_the_power_fails() {
    for steps in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let store = format1(dir.path());
        let log = fs::read(store.raft_dir().join("log")).unwrap();
        POWER.set(Some(steps));
        let result = store.convert();
        let is_whole = POWER.take().is_some();
        assert_eq!(result.is_ok(), is_whole, "{result:?}");

        let before = names(dir.path());
        assert!(matches!(store.content().unwrap(), Content::Node(node, _) if node == local_node()));
        assert_eq!(names(dir.path()), before, "looking changes nothing");
        assert!(
            matches!(store.open_state().unwrap(), Content::Node(node, _) if node == local_node())
        );
        assert!(!store.has_format1());
        assert!(store.raft_dir().join("log").exists());
        let old = kept(dir.path());
        assert_eq!(
            names(&old),
            set(&["agreed", "ca.pem", "node.pem", "seal.key", "seat.json"])
        );
        assert_eq!(fs::read(old.join("agreed/log")).unwrap(), log);
        if is_whole {
            assert!(steps > 4);
            return;
        }
    }
}

#[test]
fn identity_of_format1_without_its_state_is_no_node() {
    let dir = tempfile::tempdir().unwrap();
    let store = format1(dir.path());
    fs::remove_dir_all(store.raft_dir()).unwrap();
    let before = names(dir.path());
    let Content::Unusable(why) = store.open_state().unwrap() else {
        panic!("the replicated state is missing");
    };
    assert!(why.contains("agreed/log is missing"), "{why}");
    assert_eq!(names(dir.path()), before);
}

#[test]
fn state_that_cannot_be_used_is_named_and_set_aside_whole() {
    type Harm = dyn Fn(&Path);
    let damage: [(&str, &Harm); 4] = [
        ("agreed", &|dir: &Path| {
            fs::remove_file(dir.join(LOCAL_NODE)).unwrap()
        }),
        (LOCAL_NODE, &|dir: &Path| {
            fs::write(dir.join(LOCAL_NODE), "{}").unwrap()
        }),
        (CA, &|dir: &Path| fs::remove_file(dir.join(CA)).unwrap()),
        ("later.json", &|dir: &Path| {
            fs::remove_file(dir.join(LOCAL_NODE)).unwrap();
            fs::write(dir.join("later.json"), "{}").unwrap();
        }),
    ];
    for (named, harm) in damage {
        let dir = tempfile::tempdir().unwrap();
        let audit = dir.path().join("log/audit");
        fs::create_dir_all(&audit).unwrap();
        let store = Store::open(dir.path()).unwrap().beside(&[&audit]);
        assert!(matches!(store.content().unwrap(), Content::Nothing));
        assert_eq!(store.set_aside().unwrap(), None);
        store.save_credentials(&credentials()).unwrap();
        store.save_seal(b"seal").unwrap();
        unum_raft::begin(&store.raft_dir(), local_node().node).unwrap();
        store.save(&local_node()).unwrap();
        harm(dir.path());
        let Content::Unusable(why) = store.open_state().unwrap() else {
            panic!("{named}");
        };
        assert!(why.contains(named), "{why}");
        let mut before = names(dir.path());
        // Even if the power fails meanwhile.
        POWER.set(Some(2));
        assert!(store.set_aside().is_err());
        POWER.set(None);
        let path = store.set_aside().unwrap().unwrap();
        assert_eq!(path, kept(dir.path()));
        before.remove("log");
        assert_eq!(names(&path), before);
        assert!(matches!(store.open_state().unwrap(), Content::Nothing));
    }
}

#[test]
fn state_that_is_half_set_aside_is_no_node() {
    for steps in 1.. {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        store.save_credentials(&credentials()).unwrap();
        unum_raft::begin(&store.raft_dir(), local_node().node).unwrap();
        store.save(&local_node()).unwrap();
        let before = names(dir.path());
        POWER.set(Some(steps));
        let done = store.set_aside().is_ok();
        POWER.set(None);
        assert!(!matches!(store.open_state().unwrap(), Content::Node(..)));
        if done {
            assert!(steps > 3);
            return;
        }
        assert_eq!(names(&store.set_aside().unwrap().unwrap()), before);
    }
}

#[test]
fn what_is_set_aside_cannot_fill_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let fill = || {
        (0..100).try_for_each(|_| {
            store.save_seal(b"seal")?;
            store.set_aside().map(drop)
        })
    };
    assert!(matches!(fill(), Err(Error::TooManySetAside(_))));
    assert_eq!(fs::read(store.seal()).unwrap(), b"seal", "nothing is lost");
    fs::remove_dir_all(dir.path().join(names(dir.path()).pop_last().unwrap())).unwrap();
    store.set_aside().unwrap().unwrap();
}

/// The same directory on a copy of the machine.
fn on_a_clone(store: &Store) -> Store {
    let machine = |uuid: &str| Machine {
        product_uuid: Some(uuid.to_owned()),
        machine_id: None,
    };
    let original = Store {
        machine: machine("original"),
        ..store.clone()
    };
    original.save_machine().unwrap();
    Store {
        machine: machine("clone"),
        ..store.clone()
    }
}

#[test]
fn clone_of_a_node_is_no_node() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    store.save_credentials(&credentials()).unwrap();
    store.save(&local_node()).unwrap();
    let clone = on_a_clone(&store);
    let Content::Unusable(why) = clone.open_state().unwrap() else {
        panic!("the clone is the same node");
    };
    assert!(
        why.contains("ssictl node join") && why.contains("machine.json"),
        "{why}"
    );
    // The command for a machine with another mainboard.
    fs::remove_file(dir.path().join(MACHINE)).unwrap();
    assert!(matches!(clone.open_state().unwrap(), Content::Node(..)));
    assert!(matches!(clone.open_state().unwrap(), Content::Node(..)));
}

#[test]
fn clone_does_not_repeat_an_attempt_to_join() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let attempt = |key: &str| JoinAttempt {
        ca_hash: "sha256:x".to_owned(),
        key: key.to_owned(),
        request: Vec::new(),
    };
    store.save_join_attempt(&attempt("original")).unwrap();
    let clone = on_a_clone(&store);
    assert!(clone.last_join_attempt().unwrap().is_none());
    clone.save_join_attempt(&attempt("clone")).unwrap();
    assert_eq!(clone.last_join_attempt().unwrap().unwrap().key, "clone");
}
