// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps systemd from starting a service while the processes of its last start live on without it.
//!
//! When the deputies of a service end, systemd thinks that the service has. It would start a second copy: because of `Restart=`,
//! a timer or a socket, or at the next boot. A *hold* is a drop-in with an `ExecCondition=` that fails, the only condition that also
//! counts for `Restart=`. It is in `/etc`, because it has to outlast a boot, and is itself the record of whom it waits for.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::service::Service;
use crate::base::{command, files};

/// Where systemd looks for the drop-ins of administrators.
pub const UNITS: &str = "/etc/systemd";
/// How the name of a drop-in begins. The ID of the user who runs the service manager follows.
const PREFIX: &str = "ssid-moved-";
/// How the line with the processes begins.
const PROCESSES: &str = "# Processes:";
/// Longest wait for systemctl, in seconds.
const SYSTEMCTL_S: &str = "30";

/// A service that is not started as long as one of some processes lives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The service.
    pub service: Service,
    /// Its processes.
    pub pids: Vec<u32>,
}

impl Hold {
    /// The holds in the directory `units`.
    pub fn all(units: &Path) -> Vec<Self> {
        let entries = |directory: PathBuf| {
            let entries = fs::read_dir(directory).into_iter().flatten().flatten();
            entries.map(|entry| entry.path())
        };
        let directories = entries(units.join("system")).chain(entries(units.join("user")));
        let drop_ins = directories.flat_map(entries);
        drop_ins.filter_map(|path| Self::read(&path)).collect()
    }

    fn read(path: &Path) -> Option<Self> {
        let mut names = path.iter().rev().map(|name| name.to_str());
        let (file, directory, manager) = (names.next()??, names.next()??, names.next()??);
        let uid = file
            .strip_prefix(PREFIX)?
            .strip_suffix(".conf")?
            .parse()
            .ok()?;
        let user = (manager == "user").then_some(uid);
        let service = Service::new(user, directory.strip_suffix(".d")?)?;
        let text = fs::read_to_string(path).ok()?;
        let pids = text.lines().filter_map(|line| line.strip_prefix(PROCESSES));
        let pids = pids.flat_map(str::split_whitespace);
        let pids = pids.filter_map(|pid| pid.parse().ok()).collect();
        Some(Self { service, pids })
    }

    /// Puts it in force. Returns the main process of the service, if it has one.
    ///
    /// # Errors
    /// When the drop-in cannot be written, or systemd does not read it.
    pub fn begin(&self) -> io::Result<Option<u32>> {
        let path = self.write(Path::new(UNITS))?;
        self.systemctl(&["daemon-reload"])?;
        let unit = self.service.unit();
        let shown = self.systemctl(&["show", "--property=MainPID,DropInPaths", "--", unit])?;
        if !shown.contains(&self.file_name()) {
            let text = format!("systemd has not read {}", path.display());
            return Err(io::Error::other(text));
        }
        let main = shown.lines().find_map(|line| line.strip_prefix("MainPID="));
        Ok(main
            .and_then(|pid| pid.parse().ok())
            .filter(|pid| *pid != 0))
    }

    /// Gives the service back to systemd. One that is enabled is started, since the boot may have passed it over.
    ///
    /// # Errors
    /// When the drop-in cannot be removed, or systemctl cannot be run.
    pub fn end(&self) -> io::Result<()> {
        let directory = self.directory(Path::new(UNITS));
        files::remove(&directory.join(self.file_name()))?;
        // It stays if it has other drop-ins.
        let _ = fs::remove_dir(directory);
        self.systemctl(&["daemon-reload"])?;
        let unit = self.service.unit();
        if self.systemctl(&["is-enabled", "--", unit])?.trim() == "enabled" {
            self.systemctl(&["start", "--no-block", "--", unit])?;
        }
        Ok(())
    }

    fn directory(&self, units: &Path) -> PathBuf {
        let manager = self.service.user.map_or("system", |_| "user");
        units.join(format!("{manager}/{}.d", self.service.unit()))
    }

    /// The user who runs the service manager: `%U` in a unit.
    fn uid(&self) -> u32 {
        self.service.user.unwrap_or(0)
    }

    fn file_name(&self) -> String {
        format!("{PREFIX}{}.conf", self.uid())
    }

    /// Writes the drop-in, so that it outlasts a loss of power. Returns its path.
    fn write(&self, units: &Path) -> io::Result<PathBuf> {
        let pids: Vec<String> = self.pids.iter().map(u32::to_string).collect();
        // The managers of all users read it, so the condition asks for the user.
        let text = format!(
            "# This service has moved in a drain. ssid removes this file when its processes have ended.\n\
             {PROCESSES} {}\n\
             [Service]\n\
             ExecCondition=/usr/bin/test %U != {}\n",
            pids.join(" "),
            self.uid()
        );
        let directory = self.directory(units);
        fs::create_dir_all(&directory)?;
        let path = directory.join(self.file_name());
        let mut file = File::create(&path)?;
        file.write_all(text.as_bytes())?;
        file.set_permissions(Permissions::from_mode(0o644))?;
        file.sync_all()?;
        for above in directory.ancestors().take(2) {
            File::open(above)?.sync_all()?;
        }
        Ok(path)
    }

    /// Runs systemctl for the manager of the service, and returns what it prints. That of a user is reached only as that user.
    fn systemctl(&self, arguments: &[&str]) -> io::Result<String> {
        let systemctl = match self.service.user {
            Some(uid) => format!(
                "setpriv --reuid={uid} --regid=65534 --clear-groups env -i XDG_RUNTIME_DIR=/run/user/{uid} systemctl --user"
            ),
            None => "systemctl".to_owned(),
        };
        let words = ["--signal=KILL", SYSTEMCTL_S].into_iter();
        let words = words
            .chain(systemctl.split(' '))
            .chain(arguments.iter().copied());
        Ok(String::from_utf8_lossy(&command::output(words)?).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holds_are_found_again_among_other_drop_ins() {
        let units = tempfile::tempdir().unwrap();
        let holds = [None, Some(0), Some(1000)].map(|user| Hold {
            service: Service::new(user, "sync@a.service").unwrap(),
            pids: vec![163_841, 163_842],
        });
        for hold in &holds {
            let path = hold.write(units.path()).unwrap();
            fs::write(path.with_file_name("override.conf"), "[Service]\n").unwrap();
        }
        let mut found = Hold::all(units.path());
        found.sort_by_key(|hold| hold.service.user);
        assert_eq!(found, holds);
        let path = units
            .path()
            .join("user/sync@a.service.d/ssid-moved-1000.conf");
        let text = fs::read_to_string(path).unwrap();
        assert!(text.ends_with("\n[Service]\nExecCondition=/usr/bin/test %U != 1000\n"));
    }
}
