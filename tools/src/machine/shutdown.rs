// SPDX-License-Identifier: MIT OR Apache-2.0

//! What systemd does to a shutdown: an inhibitor keeps it from beginning, and once it has begun, no daemon is restarted.

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use serde::Deserialize;

use super::run;
use crate::fail::{Fail, printable};
use crate::{out, progress};

const DAEMON: &str = "ssid.service";
/// How often one shutdown starts the daemon.
const MAX_STARTS: usize = 3;
/// systemd sees the end of the daemon a moment after its clients.
const NOTICED_IN: Duration = Duration::from_secs(1);
const INHIBITORS: &str = "--json=short call org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager ListInhibitors";

/// What it inhibits, who, why, its mode, and its UID and PID.
type Inhibitor = (String, String, String, String, u32, u32);

/// The answer of logind, as busctl prints it.
#[derive(Deserialize)]
struct Inhibitors {
    data: (Vec<Inhibitor>,),
}

/// Why logind would refuse a reboot now, even to root.
pub(super) fn inhibited() -> Option<String> {
    blocker(&run(Command::new("busctl").args(INHIBITORS.split(' '))).ok()?)
}

fn blocker(listed: &str) -> Option<String> {
    let (all,) = serde_json::from_str::<Inhibitors>(listed).ok()?.data;
    let blocks = |(what, _, _, mode, uid, _): &Inhibitor| {
        // A weak one does not hold for its own user.
        what.split(':').any(|one| one == "shutdown")
            && (mode == "block" || mode == "block-weak" && *uid != 0)
    };
    let (_, who, why, _, uid, pid) = all.into_iter().find(blocks)?;
    Some(printable(&format!(
        "process {pid} of user {uid} inhibits shutdowns ({who}: {why}); wait for it, or end it"
    )))
}

/// Whether this machine is shutting down.
pub(super) fn is_under_way() -> Result<bool, Fail> {
    Ok(run(Command::new("systemctl").arg("list-jobs"))?.contains("shutdown.target"))
}

#[derive(Clone, Copy, PartialEq)]
enum Daemon {
    Runs,
    /// It has ended as it was told to, or systemd does not answer.
    Stopped,
    Failed,
}

fn daemon() -> Daemon {
    let words = ["show", "--property=ActiveState,Result", DAEMON];
    let shown = run(Command::new("systemctl").args(words)).unwrap_or_default();
    let get = |name| shown.lines().find_map(|line| line.strip_prefix(name));
    match (get("Result="), get("ActiveState=")) {
        (None, _) | (Some("success"), Some("inactive" | "deactivating")) => Daemon::Stopped,
        (Some("success"), _) => Daemon::Runs,
        _ => Daemon::Failed,
    }
}

/// Starts or stops the daemon now. An ordinary job would conflict with the shutdown, or wait for the unit that runs this command.
fn tell_systemd(verb: &str) {
    progress::postpone_timeout();
    let words = [verb, "--job-mode=ignore-dependencies", DAEMON];
    if let Err(fail) = run(Command::new("systemctl").args(words)) {
        out::note(fail.message());
    }
}

/// Makes the `request` that saves the programs. If the daemon has died or dies during a shutdown, starts it and asks again. A daemon
/// that an administrator has stopped before stays stopped.
pub(crate) fn with_daemon(request: impl Fn() -> Result<(), Fail>) -> Result<(), Fail> {
    let (mut state, mut starts) = (daemon(), 0);
    if state == Daemon::Stopped || !is_under_way().unwrap_or(false) {
        return request();
    }
    let done = loop {
        if state != Daemon::Runs {
            out::note("ssid has ended, and is started again to save the programs");
            starts += 1;
            tell_systemd("stop");
            tell_systemd("start");
        }
        let Err(fail) = request() else { break Ok(()) };
        sleep(NOTICED_IN);
        state = daemon();
        if state == Daemon::Runs || starts == MAX_STARTS {
            break Err(fail);
        }
    };
    // The shutdown has no job for this daemon.
    if starts > 0 {
        tell_systemd("stop");
    }
    done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_inhibitor_that_holds_for_root_blocks() {
        let of = |what: &str, mode: &str, uid: u32| {
            let one = serde_json::json!([what, "apt", "It\u{1b} installs", mode, uid, 77]);
            blocker(&format!(r#"{{"type":"a(ssssuu)","data":[[{one}]]}}"#))
        };
        let why = of("sleep:shutdown", "block", 0).unwrap();
        assert!(why.contains("process 77") && why.contains("apt") && !why.contains('\u{1b}'));
        assert!(of("shutdown", "block-weak", 1000).is_some());
        assert_eq!(of("shutdown", "block-weak", 0), None);
        assert_eq!(of("shutdown", "delay", 0), None);
        assert_eq!(of("sleep", "block", 0), None);
    }
}
