// SPDX-License-Identifier: MIT OR Apache-2.0

//! Names the work that ends with the machine although it is no program of a person: the jobs of root and of system accounts, and
//! the timers of `systemd-run`. What the machine runs by itself is no loss. Blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use crate::base::command;
use crate::placement::reports::stays;
use crate::process::hold::{Manager, for_each_manager};
use crate::process::idle_login::is_idle;
use crate::process::proc;
use crate::process::programs::{Program, TRANSIENT};
use crate::process::stat::Stat;
use crate::process::unit_file::{Properties, UnitFile};
use crate::transport::messages::Drained;

/// The periodic chores of a machine, and the helpers of a login, end within this time.
const CHORE: Duration = Duration::from_secs(10);
/// The most timers of one manager that are named.
const MAX_TIMERS: usize = 256;
/// The names of the servers of tmux and screen.
const MULTIPLEXERS: [&str; 2] = ["tmux: server", "screen"];
/// The commands that ask for a reboot.
const ASKING: [&str; 4] = ["ssictl", "systemctl", "reboot", "shutdown"];
/// How the names of units begin that the machine starts on demand.
const ON_DEMAND: [&str; 9] = [
    "unum-",
    "ssid",
    "ssi-",
    "systemd-",
    "dbus-:",
    "getty@",
    "serial-getty@",
    "ifup@",
    "rpc-statd",
];

fn is_on_demand(unit: &str) -> bool {
    // Podman names the health check of a container after its ID.
    ON_DEMAND.iter().any(|begin| unit.starts_with(begin))
        || unit.bytes().take_while(u8::is_ascii_hexdigit).count() == 64
}

/// Whether a job does nothing but wait for the reboot that it has asked for.
fn only_reboots(job: &Program) -> bool {
    let named = |pid: &u32, names: &[&str]| names.contains(&proc::comm(*pid).as_str());
    let family = proc::family(job.pid);
    let mut asking = family.iter().filter(|pid| named(pid, &ASKING));
    asking.any(|pid| {
        let callers = proc::ancestors(*pid);
        let waits = |pid: &u32| callers.contains(pid) || named(pid, &["tee", "logger"]);
        family.iter().all(waits)
    })
}

/// Whether an administrator or a timer of his has started a service that the boot would not start again. A static unit of a package is
/// started on demand.
fn is_started_by_hand(file: &UnitFile, is_old: bool) -> bool {
    file.show().is_ok_and(|shown| {
        let is_timed =
            is_old && !shown.is_packaged() && shown.get("TriggeredBy").contains(".timer");
        (!shown.is_packaged() || shown.get("UnitFileState") == "disabled")
            && shown.get("BusName").is_empty()
            && (is_timed || !file.starts_by_itself(&shown, 3))
    })
}

/// Why the first process of a job is a loss, if it is one. `transient` has the names of its manager's transient units.
fn loss(units: &Path, job: &Program, transient: &BTreeSet<String>) -> Option<String> {
    let Some(service) = &job.service else {
        return Some("only the jobs of people are kept".to_owned());
    };
    let (unit, is_old) = (service.unit(), Stat::of(job.pid)?.age() > CHORE);
    let is_job = MULTIPLEXERS.contains(&job.comm.as_str())
        || match unit {
            _ if is_on_demand(unit) => false,
            _ if transient.contains(unit) => true,
            _ if service.user.is_some() => false,
            "atd.service" => true,
            "cron.service" | "ssh.service" => is_old && !is_idle(job.pid),
            _ => is_started_by_hand(&UnitFile::new(units, service), is_old),
        };
    is_job.then(|| match service.user {
        Some(_) => format!("it runs in {unit}, and no service of session.slice is kept"),
        None => format!("it runs in {unit}, and only the jobs of people are kept"),
    })
}

/// The report about a transient timer, unless that is over or has started one of the `callers`.
fn timer(units: &Path, user: Option<u32>, name: &str, callers: &[&str]) -> Option<Drained> {
    let shown = Properties::of(units, user, name).ok()?;
    let repeats =
        !shown.get("TimersCalendar").is_empty() || shown.get("TimersMonotonic").contains("OnUnit");
    let is_due = match shown.get("SubState") {
        "running" => repeats && !callers.contains(&shown.get("Unit")),
        state => state == "waiting",
    };
    let runs_as = || {
        let service = Properties::of(units, None, shown.get("Unit")).ok()?;
        let name = Some(service.get("User")).filter(|name| !name.is_empty())?;
        let id = command::output(["10", "id", "-u", "--", name]).ok()?;
        String::from_utf8(id).ok()?.trim().parse().ok()
    };
    let what = String::from_iter(shown.get("Description").chars().take(200));
    is_due.then(|| Drained {
        comm: name.to_owned(),
        uid: user.or_else(runs_as).unwrap_or(0),
        why: format!("a timer of systemd-run has to be set again after a boot ({what})"),
        ..Drained::default()
    })
}

fn names_in(directory: PathBuf) -> io::Result<BTreeSet<String>> {
    let all = fs::read_dir(directory)?.flatten().take(1 << 16);
    Ok(all.flat_map(|one| one.file_name().into_string()).collect())
}

/// The losses among these first processes of units, and the timers, whose reports have the PID 0. `units` has the units of systemd.
pub(super) fn all(units: &Path, candidates: &[Program]) -> Vec<Drained> {
    let users = names_in("/run/user".into()).unwrap_or_default();
    let users = users.iter().filter_map(|uid| uid.parse().ok()).map(Some);
    let mut of_managers = BTreeMap::from_iter(users.chain([None]).map(|user| (user, Vec::new())));
    for job in candidates {
        let user = job.service.as_ref().and_then(|service| service.user);
        of_managers.entry(user).or_default().push(job.clone());
    }
    let units = units.to_owned();
    let ask = move |user: Option<u32>, jobs: Vec<Program>| {
        let directory = user.map_or(TRANSIENT.to_owned(), |uid| {
            format!("/run/user/{uid}/systemd/transient")
        });
        let transient = Manager::new(&units, user).act(directory.into(), names_in);
        let transient = transient.unwrap_or_default();
        let (callers, jobs): (Vec<_>, Vec<_>) = jobs.into_iter().partition(only_reboots);
        let callers = callers.iter().filter_map(|job| job.service.as_ref());
        let callers = Vec::from_iter(callers.map(|service| service.unit()));
        let timers = transient
            .iter()
            .filter(|name| name.ends_with(".timer") && !is_on_demand(name))
            .take(MAX_TIMERS)
            .filter_map(|name| timer(&units, user, name, &callers));
        let lost = |job: Program| loss(&units, &job, &transient).map(|why| stays(job, &why));
        Vec::from_iter(jobs.into_iter().filter_map(lost).chain(timers))
    };
    for_each_manager(of_managers, ask).concat()
}
