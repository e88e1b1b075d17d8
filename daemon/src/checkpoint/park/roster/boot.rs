// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the programs that the boot has started through `su`, or by a unit with `PAMName=`. That takes them out of their unit, into a
//! session of logind. Only the time of the session still tells where they come from. Blocks.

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
    services: OnceCell<Vec<Properties>>,
}

/// A setting in the file of a session.
fn setting<'s>(session: &'s str, name: &str) -> Option<&'s str> {
    let mut all = session.lines().filter_map(|line| line.split_once('='));
    all.find(|one| one.0 == name).map(|one| one.1)
}

/// Whether one of the [`SWITCHES`] has opened a session, without a terminal.
fn is_switch(session: &str) -> bool {
    setting(session, "SERVICE").is_some_and(|service| SWITCHES.contains(&service))
        && setting(session, "TTY").is_none()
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
        let services = OnceCell::new();
        Self { units, services }
    }

    /// Whether one of them has started the process `pid` in a session.
    pub(super) fn have_started(&self, pid: u32) -> bool {
        let Unit::Session(id) = Unit::of_cgroup(&proc::cgroup(pid)) else {
            return false;
        };
        let session = fs::read_to_string(format!("/run/systemd/sessions/{id}"));
        let session = session.unwrap_or_default();
        let get = |name| setting(&session, name);
        let at = get("MONOTONIC").and_then(|at| at.parse().ok());
        let Some(at) = at.filter(|_| get("SERVICE") != Some("sshd")) else {
            return false;
        };
        let may_have_opened = |shown: &&Properties| match shown.get("Id") {
            _ if get("SERVICE") == Some(shown.get("PAMName")) => {
                [get("UID"), get("USER")].contains(&Some(shown.get("User")))
            }
            _ if !is_switch(&session) => false,
            // A session in a job of cron has the number that the kernel's audit has given to the job.
            unit if id.parse::<u32>().is_ok() => unit == "cron.service",
            unit => unit == "rc-local.service" || !shown.is_packaged(),
        };
        let services = self.services.get_or_init(|| self.ask()).iter();
        let mut times = services.filter(may_have_opened).filter_map(time_of_start);
        times.any(|time| time.contains(&at))
    }

    fn show(&self, unit: &str) -> Option<Properties> {
        Properties::of(self.units, None, unit).ok()
    }

    /// The services that the boot starts.
    fn ask(&self) -> Vec<Properties> {
        let targets = ["multi-user.target", "graphical.target"].map(|unit| self.show(unit));
        let wanted = targets.iter().flatten().flat_map(|one| one.items("Wants"));
        let is_own = |unit: &str| unit.starts_with("ssid") || unit.starts_with("unum-");
        wanted
            .filter(|unit| unit.ends_with(".service") && !is_own(unit))
            .filter_map(|unit| self.show(unit))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_no_session_of_a_script() {
        assert!(is_switch("SERVICE=su-l\n"));
        assert!(!is_switch("SERVICE=sshd\n") && !is_switch("TTY=pts/1\nSERVICE=su\n"));
    }
}
