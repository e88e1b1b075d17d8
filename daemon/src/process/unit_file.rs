// SPDX-License-Identifier: MIT OR Apache-2.0

//! Starts and stops the unit of a service around an [`anchor`], without any of its own commands.

mod parked;

use std::collections::BTreeMap;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use aws_lc_rs::digest::{Context, SHA256};

use super::anchor;
use super::hold::bus::Values;
use super::hold::{Manager, NO_STOP, silent};
use super::service::Service;

/// The drop-in. It has to be read last.
const DROP_IN: &str = "zzz-ssid-anchor.conf";
/// The settings with which only the anchor starts, and no file for the output is emptied.
const ONLY_ANCHOR: &str = "Type=notify\nNotifyAccess=main\nRestart=no\nStandardOutput=null
StandardError=journal\nExecCondition=\nExecStartPre=\nExecStartPost=\nExecStart=\n";
/// Keeps the files of a service when its unit stops.
const KEEP_FILES: &str = "RuntimeDirectoryPreserve=yes\nPIDFile=\nRemoveIPC=no\n";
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
pub struct Properties {
    items: Values,
    /// The same, with the items of each list joined by spaces.
    texts: BTreeMap<String, String>,
}

impl Properties {
    /// Those of any unit of the manager of `user`, or of the machine. `units` is the directory with the holds. Blocks.
    pub(crate) fn of(units: &Path, user: Option<u32>, unit: &str) -> io::Result<Self> {
        let items = Manager::new(units, user).properties(unit)?;
        let texts = items.iter().map(|one| (one.0.clone(), one.1.join(" ")));
        let texts = texts.collect();
        Ok(Self { items, texts })
    }

    /// The value of one, as [`Manager::properties`] writes it.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.texts.get(name).map_or("", String::as_str)
    }

    /// The items of one that is a list. Each command begins with its program.
    pub(crate) fn items(&self, name: &str) -> &[String] {
        self.items.get(name).map_or(&[], Vec::as_slice)
    }

    /// When an event such as `ActiveEnter` has last happened, in µs since the boot.
    pub(crate) fn time(&self, event: &str) -> Option<u64> {
        let text = self.get(&format!("{event}TimestampMonotonic"));
        text.parse().ok().filter(|at| *at != 0)
    }

    /// Whether systemd-run or a spawner has made it.
    pub(crate) fn is_transient(&self) -> bool {
        self.get("Transient") == "yes"
    }

    /// Whether its file comes with a package.
    pub(crate) fn is_packaged(&self) -> bool {
        let path = self.get("FragmentPath");
        path.starts_with("/usr/lib/") || path.starts_with("/lib/")
    }

    /// The setting because of which an anchor cannot run in it.
    pub(crate) fn obstacle(&self) -> Option<String> {
        // A oneshot that has run its commands, and remains, has nothing left to wait for.
        let remains = self.get("Type") == "oneshot" && self.get("ActiveState") == "active";
        let mut all = BEARABLE.iter().filter(|one| !remains || one.0 != "Type");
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
            return Err(no_manager());
        }
        self.manager()
            .systemctl(&[words, &["--", self.service.unit()]].concat())
    }

    /// Its properties.
    pub(crate) fn show(&self) -> io::Result<Properties> {
        if !self.has_manager() {
            return Err(no_manager());
        }
        Properties::of(&self.units, self.service.user, self.service.unit())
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
        if shown.get("Type") == "oneshot" {
            return has("Type=oneshot");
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

    /// The settings with which the unit runs only an anchor for the process `main`.
    fn with_anchor(main: u32, to_all: u32, more: &str) -> io::Result<String> {
        let anchor = anchor::settings(main, to_all).ok_or_else(not_started)?;
        Ok(format!(
            "[Service]\n{NO_STOP}{KEEP_FILES}{more}{ONLY_ANCHOR}{anchor}"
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

    fn start_with(&self, main: u32, settings: &str) -> io::Result<u32> {
        self.set(settings)?;
        let shown = self.show()?;
        if !shown.get("DropInPaths").ends_with(DROP_IN)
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

fn no_manager() -> io::Error {
    io::Error::other("its user has no service manager there")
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
