// SPDX-License-Identifier: MIT OR Apache-2.0

//! Asks systemd about the services that have programs, and decides what a park does with each. Blocks.

use std::collections::BTreeMap;
use std::path::Path;

use crate::base::config::Checkpoints as Settings;
use crate::checkpoint::units::ordering::PARKER;
use crate::checkpoint::units::{Role, Unit, confinement};
use crate::process::hold::{Manager, for_each_manager};
use crate::process::programs::Program;
use crate::process::service::Service;
use crate::process::stat::Stat;
use crate::process::unit_file::{Properties, UnitFile};
use crate::process::{clocks, cron, job, proc};

/// The most services of one user that return into their units.
const MAX_OF_USER: usize = 64;
/// The programs that only keep terminals for what a person runs in them.
const MULTIPLEXERS: [&str; 5] = ["tmux", "screen", "byobu", "dtach", "abduco"];
/// The values that further properties must have: a new start may get another UID, has no watchdog, and would get more time.
const USUAL: [(&str, &str); 3] = [
    ("DynamicUser", "no"),
    ("WatchdogUSec", "0"),
    ("RuntimeMaxUSec", "infinity"),
];

/// What becomes of a service with programs.
pub(super) enum Fate {
    Kept(Box<Unit>),
    /// The boot starts it, and with it the programs that it has started. Only a [visitor](is_visitor) returns into it.
    OfBoot(Box<Unit>),
    /// Its programs are parked without it, for this reason.
    Apart(Box<Unit>, String),
    /// It ends with the machine, as this says.
    Ends(String),
    /// It ends with the machine, and the boot starts it.
    StartsAnew,
}

/// Whether these names from `ssid.toml` have that of a service of the machine, or of its template.
pub(super) fn is_among(names: &[String], service: &Service) -> bool {
    let stem = service.unit().split('@').next().and_then(Service::named);
    let mut named = names.iter().filter_map(|name| Service::named(name));
    service.user.is_none() && named.any(|one| one == *service || Some(one) == stem)
}

/// Whether a program in the service with the main process `main` is a person's work, and no part of that service. A spawner gives it
/// a session of its own. One whose parent has gone is older than the service, or has clocks of its own from an earlier resume.
pub(super) fn is_hosted(program: &Program, main: u32) -> bool {
    let Some(stat) = Stat::of(program.pid).filter(|_| main != program.pid) else {
        return false;
    };
    match Service::of_cgroup(&proc::cgroup(stat.parent)) == program.service {
        true => stat.session == program.pid && !job::LAUNCHERS.contains(&&*proc::comm(stat.parent)),
        false => {
            clocks::are_own(program.pid) || proc::started(main).is_none_or(|at| stat.started < at)
        }
    }
}

/// Whether a process in a service comes from a login, or from an earlier resume. No start of the service makes it again.
pub(super) fn is_visitor(pid: u32) -> bool {
    clocks::are_own(pid) || cron::login_uid(pid).is_some()
}

/// Whether the boot starts a service that starts by itself, or only a socket, a path or a later time does.
fn is_due_at_boot(file: &UnitFile, shown: &Properties) -> bool {
    let triggers = shown.items("TriggeredBy");
    let is_early = |trigger: &String| {
        Properties::of(&file.units, file.service.user, trigger).is_ok_and(|timer| {
            let times = timer.get("TimersMonotonic");
            times.contains("OnBoot") || times.contains("OnStartup")
        })
    };
    triggers.is_empty() || shown.get("UnitFileState") == "enabled" || triggers.iter().any(is_early)
}

/// Whether the start of a service does nothing but start a multiplexer as a person, so that it can be skipped.
fn only_starts_multiplexer(service: &Service, shown: &Properties) -> bool {
    let lists = ["ExecStartPre", "ExecStart", "ExecStartPost"].map(|name| shown.items(name));
    let is_multiplexer = |command: &String| {
        let program = command
            .split(' ')
            .next()
            .and_then(|path| path.rsplit('/').next());
        program.is_some_and(|name| MULTIPLEXERS.contains(&name))
    };
    (service.user.is_some() || !["", "root", "0"].contains(&shown.get("User")))
        && shown.get("TriggeredBy").is_empty()
        && lists.into_iter().flatten().all(is_multiplexer)
}

/// Whether a program has terminals, which no daemon needs.
fn has_terminals(program: &Program) -> bool {
    let mut family = proc::family(program.pid).into_iter().filter_map(Stat::of);
    family.any(|stat| stat.terminal != 0)
}

/// Whether the resume itself waits for a service at the boot.
fn precedes_resume(file: &UnitFile) -> bool {
    let words = [
        "list-dependencies",
        "--after",
        "--all",
        "--plain",
        "ssid-resume.service",
    ];
    let text = Manager::new(&file.units, None).systemctl(&words);
    text.unwrap_or_default()
        .split_whitespace()
        .any(|word| word == file.service.unit())
}

/// What becomes of a service if all its processes are to be parked. `main` is its main process, or 0.
fn as_whole(file: &UnitFile, shown: &Properties, main: u32, starts_at_boot: bool) -> Fate {
    let service = &file.service;
    let unusual = USUAL
        .into_iter()
        .find(|(name, usual)| shown.get(name) != *usual);
    let unusual = unusual.map(|(name, _)| format!("{name}={}", shown.get(name)));
    let transient = shown.is_transient().then(|| file.read_transient());
    let why = match (shown.obstacle().or(unusual), transient.transpose()) {
        _ if starts_at_boot && precedes_resume(file) => "starts before any resume".to_owned(),
        _ if main == 0 => "has no main process".to_owned(),
        (Some(what), _) => format!("has {what}"),
        (_, Err(e)) => format!("cannot be read: {e}"),
        (None, Ok(transient)) => {
            let directories = shown.items("RuntimeDirectory").iter();
            let directories = directories.filter(|_| service.user.is_none());
            return Fate::Kept(Box::new(Unit {
                signal_to_all: shown.signal_to_all(),
                transient: transient.unwrap_or_default(),
                directories: directories.cloned().collect(),
                ..Unit::new(service, Role::Whole)
            }));
        }
    };
    match shown.is_transient() {
        true => Fate::Apart(
            Box::new(Unit::new(service, Role::Apart)),
            format!("its unit {} {why}", service.unit()),
        ),
        false => Fate::Ends(format!("its unit {} {why}", service.unit())),
    }
}

fn fate_of(file: &UnitFile, shown: &Properties, settings: &Settings, programs: &[Program]) -> Fate {
    let (service, mut main) = (&file.service, shown.main().unwrap_or(0));
    let starts_at_boot = file.starts_by_itself(shown, 3);
    let has_own = service.user.is_some() || !programs.iter().all(|one| is_hosted(one, main));
    let is_skipped = starts_at_boot && only_starts_multiplexer(service, shown);
    if is_skipped && main == 0 {
        let server = programs.iter().find(|one| has_terminals(one));
        main = server.map_or(0, |server| server.pid);
    }
    let mut fate = if is_among(&settings.spawners, service) && !precedes_resume(file) {
        Fate::Kept(Box::new(Unit::new(service, Role::Spawner)))
    } else if is_among(&settings.keep_services, service) || has_own && !starts_at_boot || is_skipped
    {
        as_whole(file, shown, main, starts_at_boot)
    } else if service.user.is_some() && shown.get("TriggeredBy").contains(".timer") {
        Fate::Ends("its timer starts it anew only when that is due".to_owned())
    } else if service.user.is_some() && (main == 0 || programs.iter().any(has_terminals)) {
        let why = "whose start is not skipped, because it may do more than start tmux or screen";
        Fate::Ends(format!("it starts anew with {}, {why}", service.unit()))
    } else if service.user.is_some() {
        Fate::StartsAnew
    } else if starts_at_boot && is_due_at_boot(file, shown) {
        Fate::OfBoot(Box::new(Unit::new(service, Role::Host)))
    } else {
        Fate::Kept(Box::new(Unit::new(service, Role::Host)))
    };
    if let Fate::Kept(unit) | Fate::OfBoot(unit) | Fate::Apart(unit, _) = &mut fate {
        (unit.main, unit.starts_at_boot) = (main, starts_at_boot);
        unit.stops_early = service.user.is_none()
            && unit.role == Role::Whole
            && !starts_at_boot
            && !shown.get("Before").contains(PARKER);
        unit.is_hardened =
            service.user.is_none() && unit.role != Role::Apart && confinement::is_hardened(shown);
    }
    fate
}

/// The fates of these services, each of which comes with its programs. `directory` has the units of systemd.
pub(super) fn fates(
    directory: &Path,
    settings: &Settings,
    services: BTreeMap<Service, Vec<Program>>,
) -> BTreeMap<Service, Fate> {
    let mut of_managers = BTreeMap::<_, Vec<_>>::new();
    for (service, programs) in services {
        let file = UnitFile::new(directory, &service);
        of_managers
            .entry(service.user)
            .or_default()
            .push((file, programs));
    }
    let settings = settings.clone();
    let ask = move |user: Option<u32>, all: Vec<(UnitFile, Vec<Program>)>| {
        let one = |(file, programs): (UnitFile, Vec<Program>)| {
            let fate = fate_of(&file, &file.show().ok()?, &settings, &programs);
            Some((file.service, fate))
        };
        let most = user.map_or(usize::MAX, |_| MAX_OF_USER);
        Vec::from_iter(all.into_iter().take(most).map_while(one))
    };
    for_each_manager(of_managers, ask)
        .into_iter()
        .flatten()
        .collect()
}
