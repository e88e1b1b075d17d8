// SPDX-License-Identifier: MIT OR Apache-2.0

//! Sees to it that a shutdown parks, and stops no program before that.
//!
//! systemd stops units in the reverse of their order, so [`PARKER`] comes after all others. The packages order the transient services
//! whose names begin with one of [`ORDERED`]. systemd has no drop-in for all transient units, so each other one gets its own. So does an
//! installed service that runs without being enabled.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

use crate::checkpoint::{Images, lock};
use crate::process::hold::Manager;
use crate::process::proc;
use crate::process::programs::TRANSIENT;

/// The unit that parks at a shutdown.
pub(in crate::checkpoint) const PARKER: &str = "ssid-detach.service";
const ORDERED: [&str; 2] = ["run-", "jupyter-"];
const DROP_IN: (&str, &str) = ("ssid-drain.conf", include_str!("../../../ssid-drain.conf"));
/// A unit that ends within this time costs no reload.
const SETTLED: Duration = Duration::from_secs(3);
/// How the names of Unum's own units begin. They hold no programs.
const OWN: [&str; 2] = ["unum-", "ssid-"];
/// systemd has a link `invocation:NAME` here for each unit that runs.
const RUNNING: &str = "/run/systemd/units";

/// Where the files of installed units are: first those of the administrator.
const INSTALLED: [&str; 3] = [
    "/etc/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
];
/// Where the drop-ins of those last until the next boot.
const OF_THIS_BOOT: &str = "/run/systemd/system";

/// Why units are not being ordered.
static TROUBLE: Mutex<Option<String>> = Mutex::new(None);

fn is_daemon_of_machine() -> bool {
    proc::cgroup(std::process::id()).ends_with("/ssid.service")
}

/// Starts [`PARKER`] without regard to its order. It parks only if it has started, and by its order it would wait for a boot that may
/// never end. Its stop still comes first. `units` has the units of systemd. Blocks.
pub(crate) fn arm_parker(units: &Path) {
    let manager = Manager::new(units, None);
    let is_idle = |state: String| ["inactive", "failed"].contains(&state.trim());
    if is_daemon_of_machine() && manager.systemctl(&["is-active", PARKER]).is_ok_and(is_idle) {
        drop(manager.systemctl(&["start", "--job-mode=ignore-dependencies", PARKER]));
    }
}

/// Gives the drop-in to a unit that needs it, and returns whether that calls for a reload. One of root does so only `with_roots`.
/// Its settings are in `file`. Blocks.
fn order(unit: &Path, file: &Path, with_roots: bool) -> io::Result<bool> {
    let name = unit.file_name().unwrap_or_default().to_string_lossy();
    let begins = |all: &[&str]| all.iter().any(|prefix| name.starts_with(prefix));
    let needs_it = name.ends_with(".service") && !begins(&ORDERED);
    let directory = unit.with_added_extension("d");
    if !needs_it || begins(&OWN) || directory.join(DROP_IN.0).exists() {
        return Ok(false);
    }
    // An order of its own might make a cycle with this one.
    let text = String::from_utf8_lossy(&fs::read(file)?).into_owned();
    let own_order = [PARKER, "ssid-drain.service", "DefaultDependencies=no"];
    if own_order.iter().any(|sign| text.contains(sign)) {
        return Ok(false);
    }
    fs::create_dir_all(&directory)?;
    let written = fs::write(directory.join(DROP_IN.0), DROP_IN.1);
    written.inspect_err(|_| drop(fs::remove_file(directory.join(DROP_IN.0))))?;
    let mut users = text.lines().filter_map(|line| line.strip_prefix("User="));
    Ok(with_roots || users.any(|user| !["root", "0"].contains(&user)))
}

/// The running services that no target wants, each with its file. Of those of packages, only the ones that run as a user count.
fn unwanted() -> Vec<(PathBuf, PathBuf)> {
    let wanting = INSTALLED.iter().flat_map(fs::read_dir).flatten().flatten();
    let mut wanting = Vec::from_iter(wanting.map(|entry| entry.path()));
    wanting.retain(|path| path.to_string_lossy().ends_with(".target.wants"));
    let with_file = |name: String| {
        let template = name
            .split_once('@')
            .map(|parts| format!("{}@.service", parts.0));
        let names = [&name].into_iter().chain(&template);
        let mut files = names.flat_map(|name| INSTALLED.map(|top| Path::new(top).join(name)));
        let file = files.find(|file| file.is_file())?;
        let text = fs::read_to_string(&file).ok()?;
        let counts = !file.starts_with(INSTALLED[2])
            || text.contains("\nUser=") && text.contains("\nWantedBy=");
        counts.then(|| (Path::new(OF_THIS_BOOT).join(&name), file))
    };
    let is_unwanted = |name: &String| {
        name.ends_with(".service") && !wanting.iter().any(|all| all.join(name).is_symlink())
    };
    Vec::from_iter(running().filter(is_unwanted).filter_map(with_file))
}

/// Whether a unit is a timer whose countdown begins anew with each reload.
fn counts_down(unit: &Path) -> bool {
    unit.extension().is_some_and(|kind| kind == "timer")
        && fs::read_to_string(unit).is_ok_and(|text| text.contains("\nOnActiveSec="))
}

/// Orders the units that there are, and returns what tells of the next one. One that fails does not hold up the others.
fn order_all(units: &Path) -> io::Result<File> {
    // systemd makes it only for its first transient unit.
    fs::create_dir_all(TRANSIENT)?;
    let watch = inotify::init(CreateFlags::CLOEXEC).and_then(|watch| {
        inotify::add_watch(&watch, TRANSIENT, WatchFlags::CLOSE_WRITE)?;
        inotify::add_watch(&watch, RUNNING, WatchFlags::MOVED_TO).map(|_| File::from(watch))
    });
    let (mut has_changed, mut watch) = (false, watch.map_err(io::Error::from));
    let all = Vec::from_iter(fs::read_dir(TRANSIENT)?.flatten().map(|entry| entry.path()));
    // No service of root is parked. Its order only lets the park name it, which is not worth a late timer.
    let with_roots = !all.iter().any(|unit| counts_down(unit));
    // systemd removes the drop-in of a transient unit with that.
    let transient = all.into_iter().map(|unit| (unit.clone(), unit));
    for (unit, file) in transient.chain(unwanted()) {
        match order(&unit, &file, with_roots) {
            Ok(is_new) => has_changed |= is_new,
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => watch = Err(io::Error::other(format!("{}: {e}", unit.display()))),
        }
    }
    if has_changed {
        Manager::new(units, None).reload();
    }
    watch
}

fn note_trouble(e: &io::Error) {
    let text = format!("a shutdown may stop services before it parks them: {e}");
    if lock(&TROUBLE).replace(text.clone()).is_none() {
        tracing::warn!("{text}");
    }
}

/// Orders the units as they appear, and begins anew after a failure. Blocks for ever.
fn follow(units: &Path) {
    loop {
        let next = order_all(units).and_then(|mut events| {
            *lock(&TROUBLE) = None;
            events.read(&mut [0; 4096])
        });
        drop(next.inspect_err(note_trouble));
        thread::sleep(SETTLED);
    }
}

/// Starts a thread for that once, if this daemon is that of the machine. `units` has the units of systemd.
pub(in crate::checkpoint) fn start(units: PathBuf) {
    static STARTED: AtomicBool = AtomicBool::new(false);
    if is_daemon_of_machine() && !STARTED.swap(true, Relaxed) {
        let thread = thread::Builder::new().name("transient-units".to_owned());
        drop(
            thread
                .spawn(move || follow(&units))
                .inspect_err(note_trouble),
        );
    }
}

/// The names of the units that run.
fn running() -> impl Iterator<Item = String> {
    let all = fs::read_dir(RUNNING).into_iter().flatten().flatten();
    all.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        name.strip_prefix("invocation:").map(str::to_owned)
    })
}

/// Those that a park needs, or that have the programs of a login.
fn needed() -> Vec<String> {
    Vec::from_iter(running().filter(|name| {
        name == "ssid.service"
            || name.starts_with("user@")
            || name.starts_with("session-") && name.ends_with(".scope")
    }))
}

/// What keeps a shutdown from parking. `shown` has the properties of [`PARKER`], and these `running` units must outlast it.
fn obstacle(shown: &str, running: &[String]) -> Option<String> {
    let get = |name| shown.lines().find_map(|line| line.strip_prefix(name));
    let why = match (get("LoadState="), get("ActiveState=")) {
        (Some("loaded"), Some("active" | "deactivating")) => {
            let after = Vec::from_iter(get("After=").unwrap_or_default().split(' '));
            let early = running
                .iter()
                .find(|unit| !after.contains(&unit.as_str()))?;
            return Some(format!(
                "a shutdown would stop {early} before it parks, because that lacks Before={PARKER}: install Unum's units again"
            ));
        }
        (Some("loaded"), Some(state)) => {
            format!("{PARKER} is {state}: run `systemctl restart ssid`")
        }
        (Some(state), _) => format!("{PARKER} is {state}"),
        (None, _) => return Some("systemd does not say whether a shutdown would park".to_owned()),
    };
    Some(format!("a shutdown would park no program, because {why}"))
}

impl Images {
    /// Why a shutdown would not park all programs now, although the administrator wants that. Blocks.
    pub(crate) fn shutdown_problems(&self) -> Vec<String> {
        if !self.store.settings.park_at_shutdown || !Path::new("/run/systemd/system").exists() {
            return Vec::new();
        }
        let before = needed();
        let words = ["show", "--property=LoadState,ActiveState,After", PARKER];
        let shown = Manager::new(&self.units, None).systemctl(&words);
        let mut running = needed();
        running.retain(|unit| before.contains(unit));
        let mut problems = Vec::from_iter(obstacle(&shown.unwrap_or_default(), &running));
        problems.extend(lock(&TROUBLE).clone());
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shutdown_parks_if_its_unit_is_active_and_stops_first() {
        let running = ["ssid.service", "session-4.scope"].map(str::to_owned);
        let of = |load, active, after| {
            let shown = format!("After={after}\nLoadState={load}\nActiveState={active}\n");
            obstacle(&shown, &running).unwrap_or_default()
        };
        let all = "session-4.scope cron.service ssid.service";
        assert_eq!(of("loaded", "active", all), "");
        assert!(of("loaded", "inactive", all).contains("park no program"));
        assert!(of("masked", "active", all).contains("is masked"));
        assert!(of("loaded", "active", "ssid.service").contains("stop session-4.scope"));
        assert!(obstacle("", &running).is_some());
    }
}
