// SPDX-License-Identifier: MIT OR Apache-2.0

use super::*;

pub(super) extern "C" fn enter_worker() {
    crate::worker::enter();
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
