// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps systemd from acting when a park ends the processes of a service, and starts its unit again around them when they resume.

use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, io};

use super::{ALONE, KEEP_FILES, Properties, UnitFile, not_started, write_or_remove};
use crate::process::hold::{MANAGER_IN, NO_STOP};
use crate::process::proc;
use crate::process::service::Service;
use crate::sys::Watched;

/// Lets an anchor start beside processes that are in its cgroup already, before their files and directories are all back.
const BESIDE_OTHERS: &str =
    "EnvironmentFile=\nWorkingDirectory=/\nKillMode=process\nSendSIGKILL=yes\n";
/// Has a start wait in a process that only sleeps. If this daemon does not end that, the start goes on after 15 minutes.
const PLACEHOLDER: &str = "ExecStartPre=-@/bin/sleep ssi-placeholder 900\nTimeoutStartSec=1000\nPermissionsStartOnly=no\n";
/// Lets the commands of a unit start beside processes that are in its cgroup already.
const KEEP_OTHERS: &str = "KillMode=process\nSendSIGKILL=yes\n";
/// With these settings, systemd does nothing when the processes of a service are killed.
const MUTE: &str = "Restart=no\nRemainAfterExit=no\nKillMode=process\n";
/// The largest description of a transient unit that is kept.
const MAX_TRANSIENT_BYTES: usize = 1 << 20;

impl UnitFile {
    fn transient_path(&self) -> PathBuf {
        self.runtime_path(&format!("transient/{}", self.service.unit()))
    }

    /// Writes a drop-in with which the service neither starts again nor cleans up when a park ends its processes. With `succeeds`, it
    /// does not fail either, which would let a service with several commands go on with the next.
    pub(crate) fn mute(&self, succeeds: bool) -> io::Result<()> {
        let more = if succeeds {
            "SuccessExitStatus=SIGKILL\n"
        } else {
            ""
        };
        self.write(&format!("[Service]\n{NO_STOP}{KEEP_FILES}{MUTE}{more}"))
    }

    /// The settings of a transient unit, with those that were changed since its start.
    pub(crate) fn read_transient(&self) -> io::Result<String> {
        self.manager().act(self.transient_path(), |path| {
            let changes = fs::read_dir(path.with_added_extension("d")).into_iter();
            let mut all = Vec::from_iter(changes.flatten().flatten().map(|entry| entry.path()));
            all.sort();
            let mut text = String::new();
            for path in [path].iter().chain(&all) {
                text += &(fs::read_to_string(path)? + "\n");
                if text.len() > MAX_TRANSIENT_BYTES {
                    return Err(io::ErrorKind::FileTooLarge.into());
                }
            }
            Ok(text)
        })
    }

    /// Starts an anchor for a process that is in the cgroup of the unit already. A `transient` unit is made again, with these settings.
    pub(crate) fn start_beside(&self, main: u32, to_all: u32, transient: &str) -> io::Result<()> {
        let settings = Self::with_anchor(main, to_all, BESIDE_OTHERS)?;
        match self.placeholder(&self.show()?) {
            Some(_) => self.end_placeholder()?,
            None if transient.is_empty() => drop(self.start_with(main, &settings)?),
            None => self.create(&format!("{transient}{settings}"), &[])?,
        }
        self.wait_for(|shown| (shown.get("ActiveState") != "activating").then_some(()))?;
        self.anchor_of(main)?;
        match transient.is_empty() {
            true => Ok(()),
            false => self.manager().act(
                (self.transient_path(), transient.to_owned()),
                write_or_remove,
            ),
        }
    }

    /// Makes and starts a transient unit. Only a manager makes one that vanishes with its processes, and it reads the drop-in of
    /// a new unit without a reload.
    fn create(&self, settings: &str, options: &[&str]) -> io::Result<()> {
        // No other unit starts with it, or has to be there yet. It gets these settings back with its file.
        const TIES: [&str; 8] = [
            "Requires",
            "Requisite",
            "Wants",
            "Upholds",
            "PartOf",
            "Conflicts",
            "After",
            "Before",
        ];
        let is_tie = |line: &str| {
            line.split_once('=')
                .is_some_and(|line| TIES.contains(&line.0))
        };
        self.write(&String::from_iter(
            settings.split_inclusive('\n').filter(|line| !is_tie(line)),
        ))?;
        self.systemctl(&["reset-failed"])?;
        let whose = self.service.user.map_or("--system", |_| "--user");
        let unit = format!("--unit={}", self.service.unit());
        let words = [options, &[&unit, "/bin/false"]].concat();
        self.manager()
            .run(&["systemd-run", whose], &words)
            .map(drop)
    }

    /// Asks for its properties until `look` finds something in them.
    fn wait_for<T>(&self, look: impl Fn(&Properties) -> Option<T>) -> io::Result<T> {
        let until = Instant::now() + MANAGER_IN;
        loop {
            let shown = self.show()?;
            match look(&shown) {
                Some(found) => return Ok(found),
                None if Instant::now() > until || shown.get("ActiveState") == "failed" => {
                    return Err(not_started());
                }
                None => std::thread::sleep(Duration::from_millis(200)),
            }
        }
    }

    /// The process that holds up the start of the unit, once it has its confinement.
    pub(crate) fn placeholder(&self, shown: &Properties) -> Option<u32> {
        let pid = shown.get("ControlPID").parse().ok()?;
        let is_it = Service::of_cgroup(&proc::cgroup(pid)).as_ref() == Some(&self.service)
            && proc::command_line(pid)?.starts_with(b"ssi-placeholder\0");
        is_it.then_some(pid)
    }

    /// A process with the mounts of the unit, whose cgroup has its filters then. Unless the unit runs, it is started as far as a
    /// placeholder. After that come its own commands, or the `anchor` with the arguments of [`Self::start_beside`].
    pub(crate) fn confined_process(&self, anchor: Option<(u32, u32, &str)>) -> io::Result<u32> {
        if !self.show()?.is_active() {
            let (main, to_all, transient) = anchor.unwrap_or_default();
            let first = match anchor {
                Some(_) => Self::with_anchor(main, to_all, BESIDE_OTHERS)?,
                None => format!("[Service]\n{KEEP_OTHERS}"),
            };
            if transient.is_empty() {
                self.set(&format!("{first}{PLACEHOLDER}"))?;
                self.systemctl(&["reset-failed"])?;
                self.systemctl(&["start", "--no-block", ALONE])?;
            } else {
                self.create(&format!("{transient}{first}{PLACEHOLDER}"), &["--no-block"])?;
            }
        }
        self.wait_for(|shown| {
            let main = shown.get("MainPID").parse().ok().filter(|pid| *pid != 0);
            // systemd confines a process between its fork and its command.
            let has_begun = |pid: &u32| {
                fs::read_link(proc::directory(*pid).join("exe"))
                    .is_ok_and(|exe| !exe.starts_with("/usr/lib/systemd"))
            };
            let main = main.filter(has_begun);
            self.placeholder(shown).or(main)
        })
    }

    /// Starts the unit with its own commands, beside the programs that have returned into it. The manager has yet to read the drop-in.
    /// If it `spares_others`, a failure does not kill those until the next boot: a service may fail just because the machine is busy.
    pub(crate) fn start_anew(&self, spares_others: bool) -> io::Result<()> {
        let ended = self.end_placeholder();
        let written = match spares_others {
            true => self.write(&format!("[Service]\n{KEEP_OTHERS}")),
            false => self.write(""),
        };
        self.systemctl(&["start", "--no-block"])
            .and(ended)
            .and(written)
    }

    /// Lets the start of the unit go on, if a placeholder holds it up.
    fn end_placeholder(&self) -> io::Result<()> {
        let Some(pid) = self.placeholder(&self.show()?) else {
            return Ok(());
        };
        Watched::open(pid)?.signal(libc::SIGKILL.cast_unsigned());
        self.wait_for(|shown| (shown.get("ControlPID") != pid.to_string()).then_some(()))
    }
}
