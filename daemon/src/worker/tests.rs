// SPDX-License-Identifier: MIT OR Apache-2.0

//! Real workers, which run the executable of these tests.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::thread::sleep;

use nix::sys::signal::{Signal, raise};

use super::*;

fn nobody() -> FileUser {
    FileUser {
        uid: 65_534,
        gid: 65_533,
        groups: vec![77],
    }
}

fn await_end(pid: u32) {
    for _ in 0..500 {
        if !pids().contains(&pid) {
            return;
        }
        sleep(Duration::from_millis(20));
    }
    panic!("worker {pid} has not ended");
}

#[test]
fn a_worker_has_only_the_rights_of_its_user_and_ends_with_its_request() {
    let (worker, secret) = (
        Worker::new(nobody()),
        tempfile::NamedTempFile::new().unwrap(),
    );
    let opened = worker.call(secret.path().to_owned(), |path| File::open(path).map(drop));
    assert_eq!(
        opened.unwrap().unwrap_err().raw_os_error(),
        Some(libc::EACCES)
    );

    let pid = worker.call((), |()| std::process::id()).unwrap();
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    for line in [
        "Uid:\t65534\t65534\t65534\t65534",
        "Gid:\t65533\t65533\t65534\t65533",
        "Groups:\t77 \n",
        "CapPrm:\t0000000000000000",
        "NoNewPrivs:\t1",
    ] {
        assert!(status.contains(line), "{line}: {status}");
    }
    assert_eq!(fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count(), 3);
    assert!(crate::process::proc::all().all(|other| other != pid));
    let traced =
        Worker::new(nobody()).call(pid, |pid| File::open(format!("/proc/{pid}/mem")).is_ok());
    assert!(!traced.unwrap());
    let limited = Worker::new(nobody()).call(pid, |pid| {
        let limit = format!("prlimit --pid {pid} --nofile=3 || echo refused");
        crate::base::command::output(["10", "sh", "-c", &limit])
    });
    assert_eq!(limited.unwrap().unwrap(), b"refused\n");
    drop(worker);
    await_end(pid);
}

#[test]
fn values_descriptors_and_errors_arrive_whole() {
    let worker = Worker::new(nobody());
    let sent = (
        PathBuf::from(OsString::from_vec(vec![0xff])),
        vec![7_u8; 3 << 20],
        Some(-1_i64),
    );
    assert_eq!(worker.call(sent.clone(), |all| all).unwrap(), sent);

    let file = tempfile::tempfile().unwrap();
    let kept = worker
        .keep(std::os::fd::OwnedFd::from(file), File::from)
        .unwrap();
    kept.write(1, b"ab").unwrap();
    let mut contents = Vec::new();
    kept.first(9).read_to_end(&mut contents).unwrap();
    assert_eq!(contents, b"\0ab");
    assert_eq!(
        kept.read(2, 2).unwrap_err().kind(),
        io::ErrorKind::UnexpectedEof
    );

    let sum = worker.converse(
        3,
        |n: u32| (0..n).map(|k| ask::<_, u32>(&k)).sum::<u32>(),
        |k: u32| 10 * k,
    );
    assert_eq!(sum.unwrap(), 30);
}

#[test]
fn a_worker_that_is_killed_stopped_or_stuck_fails_its_whole_request() {
    type Fault = fn(());
    let faults: [(Fault, &str); 3] = [
        (|()| raise(Signal::SIGKILL).unwrap(), "it was killed"),
        (|()| raise(Signal::SIGSTOP).unwrap(), "it was stopped"),
        (|()| sleep(Duration::MAX), "does not answer"),
    ];
    for (fault, why) in faults {
        let worker = Worker::with_patience(nobody(), Duration::from_secs(3));
        let other = worker.as_user(FileUser { uid: 9, ..nobody() });
        let pids = [&worker, &other].map(|one| one.call((), |()| std::process::id()).unwrap());
        assert_ne!(pids[0], pids[1]);
        let lost = worker.call((), fault).unwrap_err().to_string();
        assert!(lost.ends_with(why), "{lost}");
        assert!(other.must_be_alive().is_err() && other.call((), |()| ()).is_err());
        pids.into_iter().for_each(await_end);
        assert!(worker.renewed().call((), |()| ()).is_ok());
    }
}

#[test]
fn a_stopped_process_ends_with_its_lifeline() {
    use std::os::unix::process::ExitStatusExt;
    let (watched, lifeline) = io::pipe().unwrap();
    let mut stopped = std::process::Command::new("sh");
    let mut stopped = stopped.args(["-c", "kill -STOP $$"]).spawn().unwrap();
    crate::sys::kill_at_end_of(&watched, stopped.id()).unwrap();
    drop(lifeline);
    assert_eq!(stopped.wait().unwrap().signal(), Some(libc::SIGKILL));
}

#[test]
fn no_message_makes_the_daemon_call_a_function() {
    assert!(Worker::new(nobody()).call((), |()| drop as fn(u8)).is_err());
}

proptest::proptest! {
    #[test]
    fn a_damaged_message_never_panics(words in proptest::collection::vec(proptest::sample::select(&[0, 1, 2, 257, usize::MAX][..]), 0..24)) {
        let bytes = Vec::from_iter(words.into_iter().flat_map(usize::to_ne_bytes));
        let reader = || Reader { bytes: bytes.clone(), ..Reader::default() };
        Vec::<Vec<()>>::get(&mut reader());
        <(Option<Status>, io::Result<String>, Failure)>::get(&mut reader());
        <std::collections::BTreeMap<PathBuf, Vec<u64>> as Marshal>::get(&mut reader());
    }
}
