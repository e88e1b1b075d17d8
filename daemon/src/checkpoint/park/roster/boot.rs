// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the programs that the boot has started through `su`, `systemd-run`, or a unit with `PAMName=`. That takes them out of the
//! unit of their script. Blocks.

use std::cell::OnceCell;
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use crate::migration::logins::SESSIONS;
use crate::process::programs::Program;
use crate::process::service::{Service, Unit};
use crate::process::unit_file::Properties;
use crate::process::{clocks, cron, proc};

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

/// Whether a service was starting at a time.
fn was_starting(shown: &Properties, at: u64) -> bool {
    let Some(began) = shown.time("InactiveExit") else {
        return false;
    };
    let ends = ["ActiveEnter", "InactiveEnter"].map(|name| shown.time(name));
    let end = ends.into_iter().flatten().filter(|at| *at >= began).min();
    (began..end.map_or(began + ENDLESS_US, |end| end + BACKGROUND_US)).contains(&at)
}

fn is_of_administrator(shown: &Properties) -> bool {
    shown.get("Id") == "rc-local.service" || !shown.is_packaged()
}

/// Whether a command of a service, or the beginning of its script, names `systemd-run`.
fn calls_run(shown: &Properties) -> bool {
    shown.items("ExecStart").iter().any(|command| {
        let mut text = command.clone().into_bytes();
        let script = File::open(command.split(' ').next().unwrap_or_default());
        drop(script.and_then(|script| script.take(1 << 16).read_to_end(&mut text)));
        String::from_utf8_lossy(&text).contains("systemd-run")
    })
}

impl<'a> Scripts<'a> {
    /// `units` has the units of systemd.
    pub(super) fn new(units: &'a Path) -> Self {
        let services = OnceCell::new();
        Self { units, services }
    }

    /// Whether one of them has started a program outside its own unit.
    pub(super) fn have_started(&self, program: &Program) -> bool {
        match (
            &program.service,
            Unit::of_cgroup(&proc::cgroup(program.pid)),
        ) {
            // An earlier park would not have stored it.
            _ if clocks::are_own(program.pid) => false,
            (Some(service), _) => self.have_run(service),
            (None, Unit::Session(id)) => self.have_opened(&id, program),
            _ => false,
        }
    }

    /// Whether one of them has made a unit with `systemd-run`, without a name. One with a name cannot run twice.
    fn have_run(&self, service: &Service) -> bool {
        if service.user.is_some() || !service.unit().starts_with("run-") {
            return false;
        }
        let began = self
            .show(service.unit())
            .and_then(|one| one.time("InactiveExit"));
        began.is_some_and(|at| {
            self.at(at)
                .any(|one| is_of_administrator(one) && calls_run(one))
        })
    }

    /// Whether one of them has opened the session `id` of a program.
    fn have_opened(&self, id: &str, program: &Program) -> bool {
        let session = fs::read_to_string(format!("{SESSIONS}/{id}")).unwrap_or_default();
        let get = |name| setting(&session, name);
        let at = get("MONOTONIC").and_then(|at| at.parse().ok());
        let Some(at) = at.filter(|_| get("SERVICE") != Some("sshd")) else {
            return false;
        };
        if !is_switch(&session) {
            let is_its = |shown: &Properties| {
                get("SERVICE") == Some(shown.get("PAMName"))
                    && [get("UID"), get("USER")].contains(&Some(shown.get("User")))
            };
            return self.at(at).any(is_its);
        }
        // A session in a job of cron has the number that the kernel's audit has given to the job.
        if id.parse::<u32>().is_ok() {
            return cron::starts_at_boot(self.units, program.pid, program.uid);
        }
        // systemd marks the environment of each start of a unit. Only the time tells where a program comes from that has lost that.
        match proc::variable(program.pid, "INVOCATION_ID") {
            Some(start) => self.all().any(|one| {
                // What a daemon starts later, it starts on request.
                let is_script = one.get("MainPID") == "0" || one.get("Type") == "oneshot";
                one.get("InvocationID") == start
                    && is_of_administrator(one)
                    && (is_script || was_starting(one, at))
            }),
            None => self.at(at).any(is_of_administrator),
        }
    }

    fn all(&self) -> impl Iterator<Item = &Properties> {
        self.services.get_or_init(|| self.ask()).iter()
    }

    /// Those that were starting at a time.
    fn at(&self, at: u64) -> impl Iterator<Item = &Properties> {
        self.all().filter(move |one| was_starting(one, at))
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
