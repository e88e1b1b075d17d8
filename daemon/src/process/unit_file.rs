// SPDX-License-Identifier: MIT OR Apache-2.0

//! Starts and stops the unit of a service around an [`anchor`], without any of its own commands.

use std::io;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256};

use super::anchor;
use super::hold::{Manager, NO_STOP, silent};
use super::service::Service;

/// The drop-in. It has to be read last.
const DROP_IN: &str = "zzz-ssid-anchor.conf";
/// Writes its second argument into a drop-in, or removes that. It runs with the rights of the manager.
const WRITE: &str = r#"umask 022; if [ -n "$1" ]; then mkdir -p "${0%/*}" && printf %s "$1" >"$0"; else rm "$0" && rmdir "${0%/*}"; fi"#;
/// The settings with which only the anchor starts, and no file for the output is emptied.
const ONLY_ANCHOR: &str =
    "Type=notify\nNotifyAccess=main\nRestart=no\nStandardInput=null\nStandardOutput=null
StandardError=journal\nExecCondition=\nExecStartPre=\nExecStartPost=\nExecStart=\n";
/// Keeps the files of a service when its unit stops.
const KEEP_FILES: &str = "RuntimeDirectoryPreserve=yes\nPIDFile=\nRemoveIPC=no\n";
/// Lets a guest leave in the drain of a shutdown, before its unit is stopped.
pub const OF_GUEST: &str = "[Unit]\nBefore=ssid-drain.service\n";
/// No other unit starts or stops with it.
const ALONE: &str = "--job-mode=ignore-dependencies";
/// The values that properties may have. With others, systemd would end the service, or wait for what an anchor does not do.
const BEARABLE: [(&str, &[&str]); 8] = [
    ("OnSuccess", &[""]),
    ("SuccessAction", &["none"]),
    ("FailureAction", &["none"]),
    ("Type", &["simple", "exec", "idle", "forking", "notify"]),
    ("Transient", &["no"]),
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

    fn manager(&self) -> Manager {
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

    fn systemctl(&self, words: &[&str]) -> io::Result<String> {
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

    /// Its properties, and a hash of its settings without those of this daemon. Also fails if an anchor cannot run in it.
    pub(crate) fn examine(&self) -> io::Result<(Properties, Vec<u8>)> {
        let shown = self.show()?;
        let has = |what: &str| Err(io::Error::other(format!("the unit has {what}")));
        if shown.get("LoadState") != "loaded" {
            return Err(io::Error::other("the unit is not installed there"));
        }
        if let Some((name, _)) = BEARABLE
            .iter()
            .find(|(name, all)| !all.contains(&shown.get(name)))
        {
            return has(&format!("{name}={}", shown.get(name)));
        }
        if shown.get("TriggeredBy").contains(".socket") {
            return has("a socket unit");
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

    /// Gives the drop-in this text, or removes it, and has the manager read it.
    pub(crate) fn set(&self, text: &str) -> io::Result<()> {
        let directory = match self.service.user {
            Some(uid) => format!("/run/user/{uid}/systemd/user"),
            None => "/run/systemd/system".to_owned(),
        };
        let path = format!("{directory}/{}.d/{DROP_IN}", self.service.unit());
        let manager = self.manager();
        manager.run(&["sh", "-c", WRITE], &[&path, text])?;
        manager.reload();
        Ok(())
    }

    /// Starts an anchor for the process `main`, and returns its PID. The drop-in stays, also after a failure.
    pub(crate) fn start(&self, main: u32, shown: &Properties) -> io::Result<u32> {
        let to_all = shown.get("KillSignal").parse().ok();
        let to_all = to_all.filter(|_| shown.get("KillMode") == "control-group");
        let failed = || io::Error::other("the unit has not started");
        let command = anchor::command(main, to_all.unwrap_or(0)).ok_or_else(failed)?;
        self.set(&format!(
            "[Service]\n{NO_STOP}{KEEP_FILES}{ONLY_ANCHOR}ExecStart={command}\n"
        ))?;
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
        let pid = self.show()?.get("MainPID").parse().ok();
        pid.filter(|pid| anchor::main_of(*pid) == Some(main))
            .ok_or_else(failed)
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

/// Whether a stop of the unit would harm the service: by commands, whose signals find it anywhere, or by removing its files.
fn stops(shown: &Properties) -> bool {
    let has = |name| !shown.get(name).is_empty();
    ["ExecStop", "ExecStopPost", "PIDFile"].into_iter().any(has)
        || shown.get("RemoveIPC") == "yes"
        || has("RuntimeDirectory") && shown.get("RuntimeDirectoryPreserve") != "yes"
}
