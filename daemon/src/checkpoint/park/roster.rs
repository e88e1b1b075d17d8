// SPDX-License-Identifier: MIT OR Apache-2.0

//! Decides what a park stores: the programs of users, the services that nothing would start again, and those that the
//! administrator has named. Everything here blocks.

mod boot;
mod services;
mod unkept;

use std::collections::{BTreeMap, BTreeSet};

use unum_api::failure::Failure;
use unum_api::reboot::STARTS_ANEW;

use self::boot::Scripts;
use self::services::{Fate, is_among, is_hosted, is_visitor};
use crate::checkpoint::units::ordering::PARKER;
use crate::checkpoint::units::{Role, Unit, confinement};
use crate::checkpoint::{Images, hooks};
use crate::placement::reports::{notes, stays, stays_for, warns_user};
use crate::process::clients::Reached;
use crate::process::idle_login::is_idle;
use crate::process::programs::{Here, Program};
use crate::process::service::Service;
use crate::process::{cgroup_limits, clients, cron, proc, ties, wrappers};
use crate::transport::messages::{Drained, Progress};

const UNKNOWN: &str = "its unit cannot be kept: the module is that of 0.3.0, its manager does not answer, or its user has too many";
/// The services whose jobs and logins are programs.
const HOSTS: [&str; 3] = ["cron", "atd", "ssh"];

/// What the request for a park adds to a roster.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Terms {
    /// The process that waits for a dry run; 0 if there is none.
    pub(crate) asker: u32,
    /// Whether the machine comes back at once, so that people expect their logins to last.
    pub(crate) is_for_reboot: bool,
    /// Whether all that is not parked ends anyway, so that a job may be ended for the rest of its program.
    pub(crate) may_end: bool,
}

/// The programs of this machine, as a park sees them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Roster {
    /// Those that it stores, and the logins that are idle.
    pub(crate) programs: Vec<Program>,
    /// Those that it leaves to end.
    pub(crate) staying: Vec<Drained>,
    wrappers: Vec<Program>,
    units: Vec<Unit>,
    /// The local connections that lead to the services of the machine which are kept as a whole.
    pub(crate) served: Reached,
    /// The first processes of all else that runs in units. See [`unkept`].
    others: Vec<Program>,
    pub(crate) terms: Terms,
    /// What is to be said if the program with this PID is parked.
    pub(super) remarks: BTreeMap<u32, Progress>,
}

/// Whether a program is the ssh that sshfs has left behind for its connection.
fn serves_sshfs(program: &Program) -> bool {
    program.comm == "ssh"
        && proc::command_line(program.pid).is_some_and(|line| line.ends_with(b"\0sftp\0"))
}

/// Whether a login has a connection to this daemon, which no image keeps.
fn talks_to_daemon(pid: u32) -> bool {
    let mut family = proc::family(pid).into_iter();
    family.any(|pid| proc::comm(pid) == "ssictl" && ties::talks_to_daemon(pid))
}

impl Roster {
    /// The wrappers in which nothing runs but some of the programs `stored`, and idle logins.
    pub(crate) fn wrappers_of(&self, stored: &[Program]) -> Vec<Program> {
        let stored = BTreeSet::from_iter(stored.iter().map(|program| program.pid));
        let known = self.programs.iter().map(|program| program.pid);
        let known = BTreeSet::from_iter(known.chain(self.staying.iter().map(|one| one.pid)));
        let fits = |wrapper: &&Program| {
            let mut inside = proc::family(wrapper.pid)
                .into_iter()
                .filter(|pid| known.contains(pid));
            proc::is_alive(wrapper.pid)
                && inside.all(|pid| stored.contains(&pid) || is_idle(pid) && !talks_to_daemon(pid))
        };
        self.wrappers.iter().filter(fits).cloned().collect()
    }

    /// The services that a park of these programs concerns.
    pub(super) fn units_of(&self, stored: &[Program]) -> std::sync::Arc<[Unit]> {
        let services = BTreeSet::from_iter(stored.iter().filter_map(|one| one.service.as_ref()));
        let is_concerned = |unit: &&Unit| match unit.role {
            Role::Host => true,
            Role::Spawner => services.iter().any(|service| service.user.is_none()),
            Role::Whole | Role::Apart => services.iter().any(|service| unit.is(service)),
        };
        self.units.iter().filter(is_concerned).cloned().collect()
    }

    /// Whether a program returns into a unit that would not start anew.
    pub(crate) fn keeps_unit_of(&self, program: &Program) -> bool {
        let service = program.service.as_ref();
        service.is_some_and(|service| self.units.iter().any(|unit| unit.is(service)))
    }

    /// Whether a program belongs to a service of the machine that is kept as a whole.
    pub(crate) fn is_named(&self, program: &Program) -> bool {
        let is_its = |service: &Service| {
            let mut whole = self.units.iter().filter(|unit| unit.role == Role::Whole);
            service.user.is_none() && whole.any(|unit| unit.is(service))
        };
        program.service.as_ref().is_some_and(is_its)
    }

    /// Whether only the park itself can tell what becomes of a program, because it is in a hardened unit.
    pub(crate) fn is_hardened(&self, program: &Program) -> bool {
        program.service.is_some() && confinement::unit_of(&self.units, program.pid).is_some()
    }

    /// Whether it has ssh logins to keep.
    pub(crate) fn has_logins(&self) -> bool {
        self.wrappers.iter().any(|one| wrappers::is_login(one.pid))
    }

    /// Has the ssh logins end with the machine, which may not come back soon.
    pub(crate) fn leave_logins(&mut self) {
        self.wrappers.retain(|one| !wrappers::is_login(one.pid));
    }

    /// Whether a park takes the program `pid`.
    pub(crate) fn has(&self, pid: u32) -> bool {
        self.programs
            .binary_search_by_key(&pid, |program| program.pid)
            .is_ok()
    }

    /// The local connections that lead to these programs, or to a service that is kept.
    pub(super) fn reaching(&self, stored: &[Program]) -> Reached {
        let pids = stored.iter().flat_map(|one| proc::family(one.pid));
        &clients::reaching(pids) | &self.served
    }

    /// Adds a program, whose service has the `fate`.
    fn add(&mut self, program: Program, fate: Option<&Fate>) {
        let Program { pid, uid, .. } = program;
        if matches!(fate, Some(Fate::StartsAnew)) {
            let why = Failure::declined(STARTS_ANEW, "systemd starts it anew");
            return self.staying.push(stays_for(program, &why));
        }
        let why = match fate {
            // If it stood still, the programs that work on the mount would hang, and could not be stored.
            _ if serves_sshfs(&program) => Some("it serves a mount of sshfs".to_owned()),
            None if program.service.is_some() => Some(UNKNOWN.to_owned()),
            None | Some(Fate::StartsAnew) => None,
            Some(Fate::Ends(why)) => Some(why.clone()),
            Some(Fate::Apart(_, why)) => {
                let comm = program.comm.escape_debug();
                let text = format!("{pid} {comm}: it goes on outside systemd, because {why}");
                self.remarks.insert(pid, warns_user(uid, text));
                None
            }
            Some(Fate::OfBoot(unit)) if is_hosted(&program, unit.main) && !is_visitor(pid) => {
                Some(format!(
                    "{} starts it anew at the boot; if not, `spawners` in ssid.toml may name that unit",
                    unit.name
                ))
            }
            Some(Fate::Kept(unit) | Fate::OfBoot(unit))
                if unit.role != Role::Whole && !is_hosted(&program, unit.main) =>
            {
                let advice = "which starts anew unless `keep_services` in ssid.toml names it";
                Some(format!("it is part of {}, {advice}", unit.name))
            }
            Some(Fate::Kept(unit) | Fate::OfBoot(unit)) => {
                if unit.stops_early && unit.main == pid {
                    let advice = format!("use `ssictl reboot`, or give it Before={PARKER}");
                    let text = format!(
                        "a plain reboot stops {} before it can be parked: {advice}",
                        unit.name
                    );
                    self.remarks.insert(pid, notes(text));
                }
                if unit.starts_at_boot && unit.main == pid {
                    let advice = "restart it to get their updates";
                    let text = format!("{} is kept with its old libraries: {advice}", unit.name);
                    self.remarks.insert(pid, notes(text));
                }
                None
            }
        };
        match why {
            Some(why) => self.staying.push(stays(program, &why)),
            None => self.programs.push(program),
        }
    }
}

impl Images {
    /// Sorts the programs that are `here`: all, or `only` those of one user. The module of 0.3.0 keeps no unit and no login.
    pub(crate) fn roster(&self, mut here: Here, only: Option<u32>) -> Roster {
        let (settings, can_keep) = (&self.store.settings, self.here.module.has_gate());
        let is_meant = |program: &Program| only.is_none_or(|uid| program.uid == uid);
        let programs = |here: &Here| {
            let in_units = here.in_other_units().into_iter().map(|one| one.0);
            Vec::from_iter(here.programs().into_iter().chain(in_units).filter(is_meant))
        };
        let mut services = BTreeMap::<_, Vec<_>>::new();
        for program in programs(&here) {
            if let Some(service) = program.service.clone() {
                services.entry(service).or_default().push(program);
            }
        }
        let may_have_spawned = services.keys().any(|service| service.user.is_none());
        for service in here.services_of_machine() {
            if is_among(&settings.keep_services, &service)
                || may_have_spawned && is_among(&settings.spawners, &service)
            {
                services.entry(service).or_default();
            }
        }
        services.retain(|_, _| can_keep);
        let fates = services::fates(&self.units, settings, services);
        let is_whole = |(service, fate): &(&Service, &Fate)| match fate {
            Fate::Kept(unit) => unit.role == Role::Whole,
            _ => is_among(&settings.keep_services, service),
        };
        here.name(fates.iter().filter(is_whole).map(|one| one.0.clone()));

        let (mut roster, scripts) = (Roster::default(), Scripts::new(&self.units));
        let all = programs(&here);
        roster.others = here.others(&all.iter().map(|program| program.pid).collect());
        for program in all {
            let Program { pid, uid, .. } = program;
            let is_of_cron = || proc::cgroup(pid) == "/system.slice/cron.service";
            let why = match &program.service {
                None if is_of_cron() && cron::starts_at_boot(&self.units, pid, uid) => {
                    "cron starts it anew, by a line with @reboot"
                }
                _ if scripts.have_started(&program) => "a script of the boot starts it anew",
                service => {
                    let fate = service.as_ref().and_then(|service| fates.get(service));
                    roster.add(program, fate);
                    continue;
                }
            };
            roster.staying.push(stays(program, why));
        }
        roster.programs.sort_by_key(|program| program.pid);
        if can_keep {
            let hosts = HOSTS.into_iter().filter_map(Service::named);
            roster
                .units
                .extend(hosts.map(|service| Unit::new(&service, Role::Host)));
            roster
                .units
                .extend(fates.into_values().filter_map(|fate| match fate {
                    Fate::Kept(unit) | Fate::OfBoot(unit) | Fate::Apart(unit, _) => Some(*unit),
                    Fate::Ends(_) | Fate::StartsAnew => None,
                }));
            roster
                .wrappers
                .extend(wrappers::all(&here).into_iter().filter(is_meant));
            let kept = roster
                .units
                .iter()
                .filter(|unit| unit.role == Role::Whole && unit.user.is_none());
            let kept = kept.flat_map(|unit| cgroup_limits::members(&proc::cgroup(unit.main)));
            roster.served = clients::reaching(kept);
            if !settings.keep_logins {
                roster.leave_logins();
            }
        }
        roster
    }

    /// The reports about the jobs and timers that end with the machine, and are no programs of a `roster` of all users.
    pub(crate) fn unkept(&self, roster: &Roster) -> Vec<Drained> {
        unkept::all(&self.units, &roster.others)
    }

    /// What a dry run adds to its reports about programs.
    pub(crate) fn advice(&self, roster: &Roster) -> Vec<Progress> {
        let is_meant = |service: &Service| {
            !service.unit().starts_with("ssid")
                && !roster.units.iter().any(|unit| unit.is(service))
                && !is_among(&self.store.settings.spawners, service)
                && !is_among(&self.store.settings.keep_services, service)
        };
        let about = |service| {
            format!(
                "{service} has clients whose TCP connections `keep_services` in ssid.toml would save"
            )
        };
        let of_hooks =
            "a dry run calls no hook, so it refuses programs whose devices a hook would free";
        let all = clients::served_by(is_meant, &roster.reaching(&roster.programs))
            .into_iter()
            .map(about);
        let is_kept = |name: &&String| {
            let mut kept = roster
                .programs
                .iter()
                .filter_map(|one| one.service.as_ref());
            kept.any(|service| is_among(std::slice::from_ref(name), service))
        };
        let missing = self
            .store
            .settings
            .keep_services
            .iter()
            .filter(|name| !is_kept(name));
        let all = all.chain(
            missing
                .map(|name| format!("`keep_services` names {name:?}, of which nothing is parked")),
        );
        all.chain((!hooks::all().is_empty()).then(|| of_hooks.to_owned()))
            .map(notes)
            .chain(super::low_ids::warnings(&self.units, &roster.programs))
            .collect()
    }
}
