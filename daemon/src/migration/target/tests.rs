// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tests of the target of a migration.

use ssi::proto::uapi::Cmd;

use super::*;
use crate::migration::same_file::equal_to;

fn file(path: &str, content: &[u8]) -> messages::File {
    let sha256 = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, content)
        .as_ref()
        .to_vec();
    messages::File {
        path: path.as_bytes().to_vec(),
        sha256,
        size: content.len() as u64,
        ..messages::File::default()
    }
}

#[test]
fn equality_is_of_content() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("f");
    std::fs::write(&path, "same").unwrap();
    let path = path.to_str().unwrap();
    let file_hashes = FileHashes::default();
    let (worker, layout) = (
        crate::worker::Worker::new(FileUser::without_groups(0)),
        Layout::default(),
    );
    let equal =
        |file: &messages::File| equal_to(&mut file_hashes.reading(), &worker, &layout, file);
    assert!(equal(&file(path, b"same")).is_some());
    assert!(equal(&file(path, b"lame")).is_none());
    assert!(equal(&file(path, b"longer")).is_none());
    assert!(equal(&file("/nonexistent", b"same")).is_none());
    let none = messages::File {
        sha256: Vec::new(),
        ..file(path, b"same")
    };
    assert!(equal(&none).is_none());
    assert!(equal(&file("/dev/null", b"")).is_none());
}

/// Another process arrives while this node is still preparing for the first one.
#[tokio::test]
async fn arrival_is_kept_until_its_stub_has_started() {
    #[derive(Debug)]
    struct Empty;
    impl crate::module::Channel for Empty {
        fn request(&self, _: Cmd, _: Vec<u8>) -> Result<Vec<u8>, crate::module::netlink::Error> {
            Ok(Vec::new())
        }
    }
    let (own, from) = (NodeId::new(2).unwrap(), NodeId::new(1).unwrap());
    let stubs = Arc::new(Stubs::new("/dev/null").unwrap());
    let module = Kmod::with(Arc::new(Empty));
    let incoming = IncomingMigrations::new(own, module, Arc::default(), stubs);
    let pid = from.first_pid();
    let arrival = Arrival {
        is_stored: false,
        uid: 0,
        pid,
        from,
        stub: true,
        started: false,
    };
    incoming.expected().add(7, arrival).unwrap();
    incoming.tidy(pid + 1, &[]).await;
    assert_eq!(incoming.expected().tokens(|_| true), [7]);
    incoming.expected().set_started(7);
    incoming.tidy(pid + 1, &[]).await;
    assert!(incoming.expected().tokens(|_| true).is_empty());

    // The node is cordoned while it compares the files of the next guest.
    incoming.add_arrival(8, arrival, from, &[1000]).unwrap();
    incoming.set_cordoned(true);
    let next = Arrival {
        pid: pid + 1,
        ..arrival
    };
    assert!(incoming.add_arrival(9, next, from, &[1000]).is_err());
    assert_eq!(incoming.arriving(), BTreeSet::from([pid]));
}

#[test]
fn requests_of_peers_are_checked() {
    let pid = NodeId::new(3).unwrap().first_pid();
    assert!(check(pid, (3, false), &[], &[]).is_ok());
    assert!(check(pid, (2, false), &[], &[]).is_err());
    assert!(check(pid, (0, false), &[], &[]).is_err());
    assert!(check(17, (3, false), &[], &[]).is_err());
    assert!(check(17, (3, true), &[], &[]).is_err());
    assert!(check(pid, (3, false), &[file("relative", b"")], &[]).is_err());
    assert!(check(pid, (3, false), &[], &[b"/a\0b".to_vec()]).is_err());
    assert!(
        check(
            pid,
            (3, false),
            &vec![file("/a", b""); messages::MAX_FILES + 1],
            &[]
        )
        .is_err()
    );
}
