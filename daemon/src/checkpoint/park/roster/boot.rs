// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the programs that a script of the boot has started through `su`. That takes them out of the unit of the script, into a session
//! of logind. Only the time of the session still tells where they come from. Blocks.

use std::cell::OnceCell;
use std::fs;
use std::ops::Range;
use std::path::Path;

use crate::process::proc;
use crate::process::service::Unit;
use crate::process::unit_file::Properties;

/// The PAM services of the commands that change the user. They open no session inside a login.
const SWITCHES: [&str; 6] = ["su", "su-l", "runuser", "runuser-l", "sudo", "sudo-i"];
/// A command in the background may take this time after the start of its unit, in µs.
const BACKGROUND_US: u64 = 30_000_000;
/// A script that never ends has started its programs after this time, in µs.
const ENDLESS_US: u64 = 300_000_000;

/// The scripts that the boot runs. systemd is asked only when a program may come from one.
pub(super) struct Scripts<'a> {
    units: &'a Path,
    times: OnceCell<Vec<Range<u64>>>,
}

/// When a session without a terminal was opened by one of the [`SWITCHES`]. `session` is its file of logind.
fn switched_at(session: &str) -> Option<u64> {
    let get = |name: &str| session.lines().find_map(|line| line.strip_prefix(name));
    let is_switch = SWITCHES.contains(&get("SERVICE=")?) && get("TTY=").is_none();
    get("MONOTONIC=").filter(|_| is_switch)?.parse().ok()
}

/// When a service was starting.
fn time_of_start(shown: &Properties) -> Option<Range<u64>> {
    let began = shown.time("InactiveExit")?;
    let ends = ["ActiveEnter", "InactiveEnter"].map(|name| shown.time(name));
    let end = ends.into_iter().flatten().filter(|at| *at >= began).min();
    Some(began..end.map_or(began + ENDLESS_US, |at| at + BACKGROUND_US))
}

impl<'a> Scripts<'a> {
    /// `units` has the units of systemd.
    pub(super) fn new(units: &'a Path) -> Self {
        let times = OnceCell::new();
        Self { units, times }
    }

    /// Whether one of them has started the process `pid` in a session.
    pub(super) fn have_started(&self, pid: u32) -> bool {
        let Unit::Session(id) = Unit::of_cgroup(&proc::cgroup(pid)) else {
            return false;
        };
        let session = fs::read_to_string(format!("/run/systemd/sessions/{id}"));
        let Some(at) = switched_at(&session.unwrap_or_default()) else {
            return false;
        };
        // A session in a job of cron has the number that the kernel's audit has given to the job.
        if id.parse::<u32>().is_ok() {
            let time = self.show("cron.service").as_ref().and_then(time_of_start);
            return time.is_some_and(|time| time.contains(&at));
        }
        let times = self.times.get_or_init(|| self.ask());
        times.iter().any(|time| time.contains(&at))
    }

    fn show(&self, unit: &str) -> Option<Properties> {
        Properties::of(self.units, None, unit).ok()
    }

    /// The times of `rc.local`, of the scripts in `/etc/init.d`, and of the units that an administrator has written.
    fn ask(&self) -> Vec<Range<u64>> {
        let targets = ["multi-user.target", "graphical.target"].map(|unit| self.show(unit));
        let wanted = targets.iter().flatten().flat_map(|one| one.items("Wants"));
        let is_own = |unit: &str| unit.starts_with("ssid") || unit.starts_with("unum-");
        wanted
            .filter(|unit| unit.ends_with(".service") && !is_own(unit))
            .filter_map(|unit| self.show(unit))
            .filter(|shown| !shown.is_packaged() || shown.get("Id") == "rc-local.service")
            .filter_map(|shown| time_of_start(&shown))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_no_session_of_a_script() {
        assert_eq!(switched_at("SERVICE=su-l\nMONOTONIC=7\n"), Some(7));
        assert_eq!(switched_at("SERVICE=sshd\nMONOTONIC=7\n"), None);
        assert_eq!(switched_at("TTY=pts/1\nSERVICE=su\nMONOTONIC=7\n"), None);
    }
}
