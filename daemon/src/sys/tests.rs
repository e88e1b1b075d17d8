// SPDX-License-Identifier: MIT OR Apache-2.0

use super::*;
use std::os::unix::fs::PermissionsExt;

#[test]
fn files_are_opened_with_the_rights_of_another() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("secret");
    std::fs::write(&path, "").unwrap();
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
    std::fs::set_permissions(dir.path(), PermissionsExt::from_mode(0o755)).unwrap();
    let nobody = FileUser {
        uid: 65_534,
        gid: 65_534,
        groups: vec![65_534],
    };
    match opening_as(&nobody, || std::fs::File::open(&path)) {
        Ok(opened) => {
            assert_eq!(opened.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        }
        // The test does not run as root.
        Err(e) => assert_eq!(e.kind(), io::ErrorKind::PermissionDenied),
    }
    std::fs::File::open(&path).unwrap();
}

#[test]
fn a_thread_that_acts_for_a_user_has_no_capabilities() {
    let effective = || capabilities(None).unwrap().effective;
    let before = effective();
    let nobody = FileUser {
        uid: 65_534,
        gid: 65_534,
        groups: vec![65_534],
    };
    assert_eq!(
        opening_as(&nobody, effective).unwrap(),
        CapabilitySet::empty()
    );
    assert_eq!(effective(), before);
}

#[test]
#[ignore = "`tests/run plain-unit` runs it"]
fn a_child_gets_the_number_asked_for_and_the_argument_in_a_vm() {
    use std::io::Read;
    // Any static program that ignores its argument would do, but /bin/sh cannot be used as a
    // memfd. So the test uses the stub itself, which exits with status 1 because it has no
    // device.
    let exe = crate::migration::stub::image().unwrap();
    let device = std::fs::File::open("/dev/null").unwrap();
    let max: u32 = std::fs::read_to_string("/proc/sys/kernel/pid_max")
        .unwrap()
        .trim()
        .parse()
        .unwrap();
    let pid = max - 7;
    spawn_as(
        pid,
        exe.as_fd(),
        device.as_fd(),
        "stub",
        "12",
        "monotonic 0 0\n",
        Within::default(),
    )
    .unwrap();
    let mut comm = String::new();
    // The process may already be a zombie, but then its PID still exists.
    std::fs::File::open(format!("/proc/{pid}/stat"))
        .unwrap()
        .read_to_string(&mut comm)
        .unwrap();
    assert!(comm.starts_with(&format!("{pid} ")));
    assert!(
        spawn_as(
            pid,
            exe.as_fd(),
            device.as_fd(),
            "stub",
            "12",
            "monotonic 0 0\n",
            Within::default(),
        )
        .unwrap_err()
        .raw_os_error()
            == Some(libc::EEXIST)
    );
    let status =
        nix::sys::wait::waitpid(nix::unistd::Pid::from_raw(pid.cast_signed()), None).unwrap();
    assert!(
        matches!(status, nix::sys::wait::WaitStatus::Exited(_, 1)),
        "{status:?}"
    );
}
