// SPDX-License-Identifier: MIT OR Apache-2.0

//! Starts and stops the unit of a service around an [`anchor`], without any of its own commands.

use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use aws_lc_rs::digest::{Context, SHA256};

use super::hold::{MANAGER_IN, Manager, NO_STOP, silent};
use super::service::Service;
use super::{anchor, proc};
use crate::sys::Watched;

/// The drop-in. It has to be read last.
const DROP_IN: &str = "zzz-ssid-anchor.conf";
/// The settings with which only the anchor starts, and no file for the output is emptied.
const ONLY_ANCHOR: &str =
    "Type=notify\nNotifyAccess=main\nRestart=no\nStandardInput=null\nStandardOutput=null
StandardError=journal\nExecCondition=\nExecStartPre=\nExecStartPost=\nExecStart=\n";
/// Keeps the files of a service when its unit stops.
const KEEP_FILES: &str = "RuntimeDirectoryPreserve=yes\nPIDFile=\nRemoveIPC=no\n";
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
/// Lets a guest leave in the drain of a shutdown, before its unit is stopped.
pub const OF_GUEST: &str = "[Unit]\nBefore=ssid-drain.service\n";
/// No other unit starts or stops with it.
const ALONE: &str = "--job-mode=ignore-dependencies";
/// The values that properties may have. With others, systemd would end the service, or wait for what an anchor does not do.
const BEARABLE: [(&str, &[&str]); 7] = [
    ("OnSuccess", &[""]),
    ("SuccessAction", &["none"]),
    ("FailureAction", &["none"]),
    ("Type", &["simple", "exec", "idle", "forking", "notify"]),
    ("Delegate", &["no"]),
    ("BindsTo", &[""]),
    ("StopWhenUnneeded", &["no"]),
];

/// The properties of a unit.
#[derive(Debug)]
pub struct Properties(String);

impl Properties {
    /// The value of one.
    pub(crate) fn get(&self, name: &str) -> &str {
        let mut all = self.0.lines().filter_map(|line| line.split_once('='));
        all.find(|one| one.0 == name).map_or("", |one| one.1)
    }

    /// Whether systemd-run or a spawner has made it.
    pub(crate) fn is_transient(&self) -> bool {
        self.get("Transient") == "yes"
    }

    /// The setting because of which an anchor cannot run in it.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let mut all = BEARABLE.iter();
        let wrong = all.find(|(name, all)| !all.contains(&self.get(name)));
        let has_socket = self.get("TriggeredBy").contains(".socket");
        wrong
            .map(|(name, _)| format!("{name}={}", self.get(name)))
            .or_else(|| has_socket.then(|| "a socket unit".to_owned()))
    }

    /// The signal that systemd sends to each process of the service to stop it, or 0.
    pub(crate) fn signal_to_all(&self) -> u32 {
        let signal = self.get("KillSignal").parse().ok();
        let signal = signal.filter(|_| self.get("KillMode") == "control-group");
        signal.unwrap_or(0)
    }

    /// Its main process, or the one for which that stands.
    pub(crate) fn main(&self) -> Option<u32> {
        let pid = self.get("MainPID").parse().ok().filter(|pid| *pid != 0)?;
        Some(anchor::main_of(pid).unwrap_or(pid))
    }

    /// Whether it runs, or is about to.
    pub(crate) fn is_active(&self) -> bool {
        !["inactive", "failed"].contains(&self.get("ActiveState"))
    }
}

/// The unit of a service on this node. All methods block, and fail if its manager does not answer.
#[derive(Clone, Debug)]
pub struct UnitFile {
    /// The directory with the holds.
    pub units: PathBuf,
    /// The service.
    pub service: Service,
}

impl UnitFile {
    /// The unit of `service`.
    pub(crate) fn new(units: &Path, service: &Service) -> Self {
        Self {
            units: units.to_owned(),
            service: service.clone(),
        }
    }

    /// Its manager.
    pub(crate) fn manager(&self) -> Manager {
        Manager::new(&self.units, self.service.user)
    }

    /// Whether its manager runs.
    pub(crate) fn has_manager(&self) -> bool {
        self.manager().runs()
    }

    /// Whether its manager has stopped, or is stopping.
    pub(crate) fn is_shut_down(&self) -> io::Result<bool> {
        Ok(!self.has_manager()
            || self.manager().systemctl(&["is-system-running"])?.trim() == "stopping")
    }

    /// Runs systemctl for it.
    pub(crate) fn systemctl(&self, words: &[&str]) -> io::Result<String> {
        if !self.has_manager() {
            return Err(io::Error::other("its user has no service manager there"));
        }
        self.manager()
            .systemctl(&[words, &["--", self.service.unit()]].concat())
    }

    /// Its properties.
    pub(crate) fn show(&self) -> io::Result<Properties> {
        let shown = Properties(self.systemctl(&["show"])?);
        (!shown.get("ActiveState").is_empty())
            .then_some(shown)
            .ok_or_else(silent)
    }

    /// Whether its manager starts it without being asked, perhaps for another service. Many levels of those count as yes.
    pub(crate) fn starts_by_itself(&self, shown: &Properties, levels: u8) -> bool {
        let starts = |name: &str| {
            let other = Service::new(self.service.user, name).filter(|_| levels > 0);
            let other = other.map(|service| Self::new(&self.units, &service));
            other.is_none_or(|file| {
                file.show()
                    .map_or(true, |shown| file.starts_by_itself(&shown, levels - 1))
            })
        };
        let causes = ["TriggeredBy", "WantedBy", "RequiredBy", "UpheldBy"].into_iter();
        let mut causes = causes.flat_map(|name| shown.get(name).split_whitespace());
        !shown.is_transient() && (shown.get("UnitFileState") == "enabled" || causes.any(starts))
    }

    /// Its properties, and a hash of its settings without those of this daemon. Also fails if an anchor cannot run in it.
    pub(crate) fn examine(&self) -> io::Result<(Properties, Vec<u8>)> {
        let shown = self.show()?;
        let has = |what: &str| Err(io::Error::other(format!("the unit has {what}")));
        if shown.get("LoadState") != "loaded" {
            return Err(io::Error::other("the unit is not installed there"));
        }
        if shown.is_transient() {
            return has("Transient=yes");
        }
        if let Some(what) = shown.obstacle() {
            return has(&what);
        }
        let text = self.systemctl(&["cat"])?;
        let (mut hash, mut is_own) = (Context::new(&SHA256), false);
        for line in text.lines().map(str::trim) {
            if line.starts_with("# /") {
                is_own = line.contains("ssid-moved") || line.ends_with(DROP_IN);
            } else if line.starts_with("WatchdogSec") {
                // An inactive unit does not show it.
                return has(line);
            } else if !is_own && !line.is_empty() && !line.starts_with(['#', ';']) {
                hash.update(format!("{line}\n").as_bytes());
            }
        }
        (!text.is_empty())
            .then(|| (shown, hash.finish().as_ref().to_vec()))
            .ok_or_else(silent)
    }

    /// The path of a file in the directory in which its manager has what a boot loses.
    fn runtime_path(&self, name: &str) -> PathBuf {
        match self.service.user {
            Some(uid) => format!("/run/user/{uid}/systemd/{name}").into(),
            None => format!("/run/systemd/{name}").into(),
        }
    }

    fn transient_path(&self) -> PathBuf {
        self.runtime_path(&format!("transient/{}", self.service.unit()))
    }

    /// Gives the drop-in this text, or removes it. The manager has yet to read it.
    pub(crate) fn write(&self, text: &str) -> io::Result<()> {
        let manager = self.service.user.map_or("system", |_| "user");
        let path = self.runtime_path(&format!("{manager}/{}.d/{DROP_IN}", self.service.unit()));
        self.manager().act((path, text.to_owned()), write_or_remove)
    }

    /// Gives the drop-in this text, or removes it, and has the manager read it.
    pub(crate) fn set(&self, text: &str) -> io::Result<()> {
        self.write(text)?;
        self.manager().reload();
        Ok(())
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

    /// The settings with which the unit runs only an anchor for the process `main`.
    fn with_anchor(main: u32, to_all: u32, more: &str) -> io::Result<String> {
        let command = anchor::command(main, to_all).ok_or_else(not_started)?;
        Ok(format!(
            "[Service]\n{NO_STOP}{KEEP_FILES}{more}{ONLY_ANCHOR}ExecStart={command}\n"
        ))
    }

    /// The PID of the anchor for the process `main`.
    fn anchor_of(&self, main: u32) -> io::Result<u32> {
        let pid = self.show()?.get("MainPID").parse().ok();
        pid.filter(|pid| anchor::main_of(*pid) == Some(main))
            .ok_or_else(not_started)
    }

    /// Starts an anchor for the process `main`, and returns its PID. The drop-in stays, also after a failure.
    pub(crate) fn start(&self, main: u32, shown: &Properties) -> io::Result<u32> {
        self.start_with(main, &Self::with_anchor(main, shown.signal_to_all(), "")?)
    }

    /// The same for a process that is in the cgroup of the unit already. A `transient` unit is made again, with these settings.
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

    /// Lets the start of the unit go on, if a placeholder holds it up.
    pub(crate) fn end_placeholder(&self) -> io::Result<()> {
        let Some(pid) = self.placeholder(&self.show()?) else {
            return Ok(());
        };
        Watched::open(pid)?.signal(libc::SIGKILL.cast_unsigned());
        self.wait_for(|shown| (shown.get("ControlPID") != pid.to_string()).then_some(()))
    }

    fn start_with(&self, main: u32, settings: &str) -> io::Result<u32> {
        self.set(settings)?;
        let shown = self.show()?;
        if !shown
            .get("DropInPaths")
            .trim_end_matches('"')
            .ends_with(DROP_IN)
            || !shown.get("ExecStart").contains("--anchor")
            || stops(&shown)
        {
            return Err(io::Error::other(
                "the commands of the unit cannot be replaced",
            ));
        }
        self.systemctl(&["start", ALONE])?;
        self.anchor_of(main)
    }

    /// Stops the anchor, which is alone in the unit.
    pub(crate) fn stop(&self) -> io::Result<()> {
        if stops(&self.show()?) {
            self.set(&format!("[Service]\n{NO_STOP}{KEEP_FILES}"))?;
            if stops(&self.show()?) {
                return Err(silent());
            }
        }
        self.systemctl(&["stop", ALONE]).map(drop)
    }
}

fn not_started() -> io::Error {
    io::Error::other("the unit has not started")
}

/// Writes a file of a unit. Without a text, it removes the file, and its directory if that is empty then.
pub(crate) fn write_or_remove((path, text): (PathBuf, String)) -> io::Result<()> {
    let directory = path.parent().unwrap_or(&path);
    if text.is_empty() {
        return crate::base::files::remove(&path).map(|()| drop(fs::remove_dir(directory)));
    }
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o755).create(directory)?;
    fs::write(&path, text)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644))
}

/// Whether a stop of the unit would harm the service: by commands, whose signals find it anywhere, or by removing its files.
fn stops(shown: &Properties) -> bool {
    let has = |name| !shown.get(name).is_empty();
    ["ExecStop", "ExecStopPost", "PIDFile"].into_iter().any(has)
        || shown.get("RemoveIPC") == "yes"
        || has("RuntimeDirectory") && shown.get("RuntimeDirectoryPreserve") != "yes"
}
