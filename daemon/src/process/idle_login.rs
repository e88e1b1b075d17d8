// SPDX-License-Identifier: MIT OR Apache-2.0

//! Logins in which nothing runs. They end with their connection when the machine reboots, and no work is lost.

use std::fs;

use super::proc;
use super::stat::Stat;

/// The name that a client of tmux gives itself.
const TMUX_CLIENT: &str = "tmux: client";
/// The name of both the client and the server of screen. Only the client has a terminal.
pub const SCREEN: &str = "screen";
/// The names of the clients that only show what a server runs.
pub const CLIENTS: [&str; 2] = [TMUX_CLIENT, SCREEN];
const LOGINS: [&str; 4] = ["sshd", "sshd-session", "login", "cockpit-bridge"];
/// The names of shells.
pub const SHELLS: [&str; 8] = ["sh", "bash", "dash", "zsh", "fish", "ksh", "csh", "tcsh"];

/// Whether the program `pid` is a login that only waits at a prompt, is attached to a tmux, a screen or a kept terminal, or
/// checks or follows a reboot. Blocks.
pub fn is_idle(pid: u32) -> bool {
    let is_login = |parent| LOGINS.contains(&proc::comm(parent).as_str());
    if !proc::parent(pid).is_some_and(is_login) {
        return false;
    }
    let family = proc::family(pid);
    let has = |name: &str| family.iter().any(|pid| proc::comm(*pid) == name);
    let (has_client, has_ssictl) = (CLIENTS.into_iter().any(has), has("ssictl"));
    let asks_why = family.iter().any(|pid| {
        let line = (proc::comm(*pid) == "ssictl").then(|| proc::command_line(*pid));
        line.flatten()
            .is_some_and(|line| line.split(|b| *b == 0).nth(1) == Some(b"why"))
    });
    let waits = |pid: u32| {
        let comm = proc::comm(pid);
        let status = fs::read_to_string(proc::directory(pid).join("status")).unwrap_or_default();
        let is_asleep = status.contains("\nState:\tS");
        let may_wait = SHELLS.contains(&comm.as_str()) || CLIENTS.contains(&comm.as_str());
        // Reading the arguments of a process may block for as long as it waits for a file server.
        if comm != "ssictl" && !(is_asleep && may_wait) {
            return ["sudo", "su"].contains(&comm.as_str()) || comm == "tee" && has_ssictl;
        }
        let Some(line) = proc::command_line(pid) else {
            return false;
        };
        let line = String::from_utf8_lossy(&line);
        let arguments = Vec::from_iter(line.split_terminator('\0').skip(1));
        only_waits(
            &comm,
            &arguments,
            Stat::of(pid).is_some_and(|stat| stat.terminal != 0),
            // A script that waits for its tmux, or asks about a program, has more to do.
            !has_client && !asks_why && proc::family(pid).len() > 1,
        )
    };
    family.iter().copied().all(waits)
}

/// Whether a process does no work of its own.
fn only_waits(comm: &str, arguments: &[&str], has_terminal: bool, is_wrapper: bool) -> bool {
    let is_plain = |word: &&str| ["-i", "-l", "--login"].contains(word);
    match comm {
        "ssictl" => matches!(
            arguments,
            ["cluster", "reboot", ..] | ["check" | "attach" | "why" | "reboot", ..]
        ),
        SCREEN => has_terminal,
        TMUX_CLIENT => {
            let is_of_script =
                |word: &&str| ["wait", "wait-for", "run", "run-shell"].contains(word);
            has_terminal && !arguments.iter().any(is_of_script)
        }
        _ => {
            SHELLS.contains(&comm) && (is_wrapper || has_terminal && arguments.iter().all(is_plain))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prompt_is_idle_before_a_reboot_and_a_script_is_not() {
        assert!(only_waits("bash", &["-l"], true, false));
        assert!(only_waits("ssictl", &["cluster", "reboot"], false, false));
        assert!(only_waits("ssictl", &["check"], true, false));
        assert!(only_waits(TMUX_CLIENT, &["attach"], true, false));
        assert!(!only_waits(TMUX_CLIENT, &["wait-for", "job"], true, false));
        assert!(!only_waits("bash", &["job.sh"], true, false));
        assert!(!only_waits("bash", &[], false, false));
        assert!(!only_waits("python3", &[], true, true));
        assert!(!only_waits("ssictl", &["lock", "a"], true, true));
    }
}
