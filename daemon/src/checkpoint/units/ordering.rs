// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps a shutdown from stopping the transient services of people before it parks them. The packages order those whose names
//! begin with one of [`ORDERED`]. systemd has no drop-in for all transient units, so each other one gets its own.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

use crate::process::hold::Manager;
use crate::process::proc;
use crate::process::programs::TRANSIENT;

/// The unit that parks at a shutdown.
pub(in crate::checkpoint) const PARKER: &str = "ssid-detach.service";
const ORDERED: [&str; 2] = ["run-", "jupyter-"];
const DROP_IN: (&str, &str) = ("ssid-drain.conf", include_str!("../../../ssid-drain.conf"));
/// A unit that ends within this time costs no reload.
const SETTLED: Duration = Duration::from_secs(3);

/// Gives the drop-in to a unit that needs it, and returns whether it has. systemd removes it with the unit. Blocks.
fn order(unit: &Path) -> io::Result<bool> {
    let name = unit.file_name().unwrap_or_default().to_string_lossy();
    let directory = unit.with_added_extension("d");
    if !name.ends_with(".service")
        || ORDERED.iter().any(|prefix| name.starts_with(prefix))
        || directory.join(DROP_IN.0).exists()
    {
        return Ok(false);
    }
    let text = fs::read_to_string(unit)?;
    let mut users = text.lines().filter_map(|line| line.strip_prefix("User="));
    if text.contains(PARKER) || users.all(|user| ["root", "0"].contains(&user)) {
        return Ok(false);
    }
    fs::create_dir_all(&directory)?;
    fs::write(directory.join(DROP_IN.0), DROP_IN.1).map(|()| true)
}

/// Orders the transient services as they appear. Blocks for ever.
fn follow(units: &Path) -> io::Result<()> {
    let watch = inotify::init(CreateFlags::CLOEXEC)?;
    inotify::add_watch(&watch, TRANSIENT, WatchFlags::CLOSE_WRITE)?;
    let mut events = File::from(watch);
    loop {
        let all = fs::read_dir(TRANSIENT)?.flatten();
        if all
            .filter(|entry| order(&entry.path()).unwrap_or(false))
            .count()
            > 0
        {
            Manager::new(units, None).reload();
        }
        let _count = events.read(&mut [0; 4096])?;
        thread::sleep(SETTLED);
    }
}

/// Starts a thread for that once, if this daemon is that of the machine. `units` has the units of systemd.
pub(in crate::checkpoint) fn start(units: PathBuf) {
    static STARTED: AtomicBool = AtomicBool::new(false);
    let warn =
        |e| tracing::warn!("a shutdown may stop transient services before it parks them: {e}");
    if proc::cgroup(std::process::id()).ends_with("/ssid.service") && !STARTED.swap(true, Relaxed) {
        let thread = thread::Builder::new().name("transient-units".to_owned());
        drop(
            thread
                .spawn(move || follow(&units).map_err(warn))
                .map_err(warn),
        );
    }
}
