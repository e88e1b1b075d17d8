// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds out whether the server on this machine does its work, and acts if not.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;
use unum_volume::{Health, Record, View};

use crate::cluster;
use crate::drbd::Drbd;
use crate::machine::Machine;
use crate::mount::device_name;

const WRITE_EVERY: Duration = Duration::from_secs(20);
/// A write that takes longer is reported. Nobody takes over for that, because a frozen file system cannot be unmounted.
const WRITE_IN: Duration = Duration::from_mins(1);
/// When no client has had an answer for so long, the server makes its network devices anew. After twice that, it hands over.
const UNHEARD: Duration = Duration::from_secs(45);
/// The other node may have the same fault, and each change of server holds up all programs.
const HAND_OVER_EVERY: Duration = Duration::from_hours(1);
/// They change with the groups of users.
const ACCOUNTS: [&str; 3] = ["/etc/passwd", "/etc/group", "/etc/userdb"];

/// Writes and syncs a file without a name. A volume that is full is not ill.
fn write(machine: &Machine) -> Result<Health> {
    let files = machine.served("files")?;
    let count = device_name(&files).map(|name| format!("/sys/fs/ext4/{name}/errors_count"));
    let count = count.and_then(|path| fs::read_to_string(path).ok()?.trim().parse().ok());
    let how = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let written = open(&files, how, Mode::empty())
        .map_err(Into::into)
        .and_then(|file| {
            let mut file = File::from(file);
            file.write_all(b"probe").and_then(|()| file.sync_all())
        });
    let ext4_errors = count.unwrap_or(0);
    let is_fault = |e: &std::io::Error| match Errno::from_io_error(e) {
        // A single copy may be read-only on purpose.
        Some(Errno::ROFS) => ext4_errors > 0 || machine.has("device"),
        other => matches!(other, Some(Errno::IO | Errno::UCLEAN | Errno::BADMSG)),
    };
    let log = fs::read_to_string(machine.served("tracker.log")?).unwrap_or_default();
    Ok(Health {
        write_error: written.err().filter(is_fault).map(|e| e.to_string()),
        ext4_errors,
        tracker_error: log
            .lines()
            .last()
            .map(|line| line.chars().take(200).collect()),
    })
}

pub struct Watch {
    /// The PID of the server, and what was last found of it.
    found: Arc<Mutex<Option<(u32, Health)>>>,
    /// When the write began that is under way.
    writing: Arc<Mutex<Option<Instant>>>,
    /// Since when no client gets an answer, and whether the network was made anew for that.
    unheard: Option<(Instant, bool)>,
    handed_over: Option<Instant>,
    accounts: Vec<(i64, i64)>,
}

impl Watch {
    pub fn start(machine: &Machine) -> Self {
        let (machine, found) = (machine.clone(), Arc::<Mutex<_>>::default());
        let writing = Arc::<Mutex<_>>::default();
        let (last, began) = (Arc::clone(&found), Arc::clone(&writing));
        let note = move |time| drop(began.lock().map(|mut began| *began = time));
        thread::spawn(move || {
            loop {
                note(Some(Instant::now()));
                let now = machine
                    .server()
                    .and_then(|pid| Some((pid, write(&machine).ok()?)));
                note(None);
                if let Ok(mut last) = last.lock() {
                    *last = now;
                }
                thread::sleep(WRITE_EVERY);
            }
        });
        Self {
            found,
            writing,
            unheard: None,
            handed_over: None,
            accounts: Vec::new(),
        }
    }

    pub fn health(&self, machine: &Machine) -> Health {
        let mut health = self.last_found(machine);
        let began = self.writing.lock().ok().and_then(|began| *began);
        if began.is_some_and(|began| began.elapsed() > WRITE_IN) && machine.server().is_some() {
            health.write_error = Some("a write has not ended for a minute".into());
        }
        health
    }

    fn last_found(&self, machine: &Machine) -> Health {
        let found = self.found.lock().ok().and_then(|found| found.clone());
        let found = found.filter(|found| Some(found.0) == machine.server());
        found.unwrap_or_default().1
    }

    /// Changes when there is something to tend.
    pub fn news(&self, machine: &Machine) -> impl PartialEq + use<> {
        let seen = |pid| (self.health(machine), is_plugged(pid), accounts());
        machine.server().map(seen)
    }

    /// Returns whether all is as it should be. `drbd` is missing for a single copy.
    pub fn tend(&mut self, machine: &Machine, view: &View, drbd: Option<Drbd>) -> Result<bool> {
        let is_frozen = drbd.is_some_and(|drbd| drbd.is_frozen);
        let Some(pid) = machine.server().filter(|_| !is_frozen) else {
            self.unheard = None;
            return Ok(true);
        };
        // nfsd has a cache of the groups of each user, in the network namespace of the server.
        if std::mem::replace(&mut self.accounts, accounts()) != self.accounts {
            fs::write(format!("/proc/{pid}/net/rpc/auth.unix.gid/flush"), "1\n")?;
        }
        self.unheard = view
            .is_unheard
            .then(|| self.unheard.unwrap_or((Instant::now(), false)));
        let has_lasted = |time| self.unheard.is_some_and(|one| one.0.elapsed() > time);
        let (is_late, is_lost) = (has_lasted(UNHEARD), has_lasted(2 * UNHEARD));
        let why = self.last_found(machine).write_error;
        if let Some(why) = why.or(is_lost.then(|| "no client gets an answer".into()))
            && drbd.is_some_and(|drbd| drbd.is_in_sync())
            && self
                .handed_over
                .is_none_or(|last| last.elapsed() > HAND_OVER_EVERY)
        {
            eprintln!("handing over: {why}");
            let wanted = view.record.other_than(view.own).map(|copy| copy.node);
            cluster::write(
                view,
                &Record {
                    wanted,
                    ..view.record.clone()
                },
            )?;
            self.handed_over = Some(Instant::now());
            return Ok(false);
        }
        let is_due = is_late
            && self
                .unheard
                .as_mut()
                .is_some_and(|one| !std::mem::replace(&mut one.1, true));
        if is_due || !is_plugged(pid) {
            machine.engine(&["replug"])?;
            eprintln!("the network of the server is made anew");
        }
        Ok(self.unheard.is_none())
    }
}

/// The kernel deletes a macvlan with the device below it, as when a driver is reset.
fn is_plugged(pid: u32) -> bool {
    let Ok(devices) = fs::read_to_string(format!("/proc/{pid}/net/dev")) else {
        return true;
    };
    devices.contains(" wire:") && devices.contains(" host:")
}

fn accounts() -> Vec<(i64, i64)> {
    let files = ACCOUNTS.iter().flat_map(fs::metadata);
    files
        .map(|file| (file.ctime(), file.ctime_nsec()))
        .collect()
}
