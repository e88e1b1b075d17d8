// SPDX-License-Identifier: MIT OR Apache-2.0

//! A *wrapper* is a process of root that exists only for the work of one user: the monitor of an ssh login, or the child of cron or
//! atd that waits for a job. A park stores it together with that work, and the tree counts as the user's. Everything here blocks.

use std::fs;

use super::proc;
use super::programs::{Here, Program, is_person};

/// The name of both processes that OpenSSH has for a login.
const SSHD: &str = "sshd-session";
/// The names of the daemons that run jobs, and of their children.
const SCHEDULERS: [&str; 2] = ["cron", "atd"];

fn real_uid(pid: u32) -> Option<u32> {
    proc::uids(pid).first().copied()
}

/// Whether a process runs the program after which it is named. A user can call sudo by any name.
fn is_genuine(pid: u32, comm: &str) -> bool {
    let program = fs::read_link(proc::living(pid).join("exe")).unwrap_or_default();
    // An upgrade adds " (deleted)".
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    name.strip_suffix(" (deleted)").unwrap_or(&name) == comm
}

/// The child that runs as the user, if `pid` is a wrapper.
pub fn child_of(pid: u32) -> Option<u32> {
    let comm = proc::comm(pid);
    let is_scheduler = SCHEDULERS.contains(&comm.as_str())
        && proc::cgroup(pid) == format!("/system.slice/{comm}.service");
    if comm != SSHD && !is_scheduler || real_uid(pid) != Some(0) || !is_genuine(pid, &comm) {
        return None;
    }
    let is_users = |child: &u32| match is_scheduler {
        true => real_uid(*child).is_some_and(is_person),
        false => proc::comm(*child) == SSHD,
    };
    let child = proc::children(pid).into_iter().find(is_users)?;
    (proc::comm(proc::parent(pid)?) != SSHD).then_some(child)
}

/// The user for whom `pid` is a wrapper.
pub fn user_of(pid: u32) -> Option<u32> {
    real_uid(child_of(pid)?)
}

/// The user to whom the tree of `pid` belongs.
pub fn owner_of(pid: u32) -> Option<u32> {
    user_of(pid).or_else(|| real_uid(pid))
}

/// Whether a wrapper is that of a login.
pub fn is_login(pid: u32) -> bool {
    proc::comm(pid) == SSHD
}

/// Those of this machine that no program has started, as programs of their users.
pub fn all(here: &Here) -> Vec<Program> {
    let wrapper = |pid| {
        Some(Program {
            pid,
            uid: user_of(pid).filter(|_| !here.is_program(pid))?,
            comm: proc::comm(pid),
            service: None,
        })
    };
    proc::all().filter_map(wrapper).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_with_the_name_of_sshd_is_not_sshd() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join(SSHD);
        std::os::unix::fs::symlink("/bin/bash", &link).unwrap();
        let script = ["-c", "(echo; read -r); true"];
        let mut command = std::process::Command::new(link);
        command.stdin(std::process::Stdio::piped());
        command.stdout(std::process::Stdio::piped());
        let mut shell = command.args(script).spawn().unwrap();
        std::io::Read::read_exact(shell.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        assert_eq!(proc::comm(shell.id()), SSHD);
        assert_eq!(child_of(shell.id()), None);
        assert!(is_genuine(shell.id(), "bash") && !is_genuine(shell.id(), SSHD));
        drop(shell.wait());
    }
}
