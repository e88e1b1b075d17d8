// SPDX-License-Identifier: MIT OR Apache-2.0

//! The program on this processor, without Unum.

use std::io::read_to_string;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

fn verdict(meanwhile: impl FnOnce(&Path)) -> (bool, Vec<String>) {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_ssi-selftest"));
    let mut child = command.arg("1000000").arg(dir.path()).spawn().unwrap();
    while !dir.path().join("ready").exists() {
        assert!(child.try_wait().unwrap().is_none());
        thread::sleep(Duration::from_millis(50));
    }
    meanwhile(dir.path());
    let said = read_to_string(UnixStream::connect(dir.path().join("verdict")).unwrap()).unwrap();
    assert_eq!(said.lines().count(), 6, "{said}");
    let faults = said.lines().filter(|line| !line.ends_with('\t'));
    (
        child.wait().unwrap().success(),
        faults.map(str::to_owned).collect(),
    )
}

#[test]
fn all_checks_pass() {
    assert_eq!(
        verdict(|_| thread::sleep(Duration::from_millis(300))),
        (true, vec![])
    );
}

#[test]
fn a_change_is_found() {
    let found = verdict(|dir| fs::write(dir.join("log"), "").unwrap());
    assert_eq!(found, (false, vec!["files\ta log has changed".to_owned()]));
}
