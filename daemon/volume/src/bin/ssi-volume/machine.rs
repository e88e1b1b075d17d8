// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files and units of a volume on this machine.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, anyhow, ensure};
use unum_api::host::replace;
use unum_volume::{DIRECTORY, Record, Replica, SiteRole, View};

const UNITS: &str = "/etc/systemd/system";
/// With a short `timeo`, a client soon gives up the connection to a dead server. Its requests never fail.
const OPTIONS: &str = "vers=4.2,hard,timeo=50,retry=0";

/// What DRBD offers of a copy with so many bytes. The rest has its metadata.
pub fn usable_kib(bytes: u64) -> u64 {
    let kib = bytes / 1024;
    (kib - kib / 32768).saturating_sub(1024)
}

/// The mode of a volume whose directory did not exist. Root cannot make directories over NFS, except for the claims of pods.
pub fn new_mode(record: &Record) -> u32 {
    if record.is_for_claims() {
        0o755
    } else {
        0o1777
    }
}

/// Runs a program for at most so many seconds, or without a limit for 0.
pub fn output(seconds: &str, words: &[&str]) -> Result<String> {
    let done = Command::new("timeout")
        .args(["--verbose", "--kill-after=9", seconds])
        .args(words)
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .output()?;
    let said = String::from_utf8_lossy(&done.stderr);
    ensure!(
        done.status.success(),
        "{}",
        said.lines()
            .last()
            .map_or(format!("{} has failed", words.join(" ")), str::to_owned)
    );
    Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned())
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Disk,
    Server,
    Mount,
    Gateway,
}

#[derive(Clone)]
pub struct Machine {
    pub name: String,
}

impl Machine {
    pub fn of(view: &View) -> Self {
        Self {
            name: view.record.name.clone(),
        }
    }

    pub fn path(&self, file: &str) -> PathBuf {
        Path::new(DIRECTORY).join(&self.name).join(file)
    }

    pub fn has(&self, file: &str) -> bool {
        self.path(file).exists()
    }

    pub fn read(&self, file: &str) -> Option<String> {
        fs::read_to_string(self.path(file))
            .ok()
            .map(|text| text.trim().to_owned())
    }

    /// The copy of this node, if its key is in that file.
    pub fn copy<'a>(&self, view: &'a View, file: &str) -> Option<&'a Replica> {
        view.record
            .copy_on(view.own)
            .filter(|copy| self.read(file).as_ref() == Some(&copy.key))
    }

    pub fn engine(&self, words: &[&str]) -> Result<String> {
        let takes_hours = matches!(words, ["format" | "delete_data", ..]);
        output(
            if takes_hours { "0" } else { "300" },
            &[&["bash", &self.path("engine").to_string_lossy()], words].concat(),
        )
    }

    /// Returns whether the settings have changed.
    pub fn configure(&self, view: &View) -> Result<bool> {
        let (record, flag) = (&view.record, |is| String::from(if is { "yes" } else { "" }));
        let address = |node| view.members.get(&node).map(|member| member.0.to_string());
        let (other, source) = (record.other_than(view.own), record.source.as_ref());
        let members = view.members.values().filter(|member| member.0.is_ipv4());
        let mut options = vec![source.map_or(OPTIONS, |source| &source.options)];
        options.extend(record.options.iter().map(String::as_str));
        let (squash, manage_gids) = match record.is_for_claims() {
            true => ("no_root_squash", "n"),
            false => ("root_squash", "y"),
        };
        let settings = [
            ("AGENT", "/usr/libexec/ssi-volume".into()),
            ("NAME", self.name.clone()),
            ("ID", record.id.to_string()),
            ("SLOT", record.slot.to_string()),
            ("MOUNT", record.mount.clone()),
            ("WHAT", record.what()),
            (
                "TYPE",
                source.map_or("nfs", |source| &source.fs_type).into(),
            ),
            ("OPTIONS", options.join(",")),
            ("SQUASH", squash.into()),
            ("MANAGE_GIDS", manage_gids.into()),
            ("NEW_MODE", format!("{:o}", new_mode(record))),
            ("CLIENT", format!("unum-{}-{}", view.cluster, view.own)),
            ("FORMAT", record.format.to_string()),
            ("USABLE_KIB", usable_kib(record.bytes).to_string()),
            ("CACHE", flag(view.caches())),
            ("FAR", flag(view.site == Some(SiteRole::Far))),
            (
                "ADDRESS",
                record
                    .address
                    .map(|address| address.to_string())
                    .unwrap_or_default(),
            ),
            ("OWN", address(view.own).unwrap_or_default()),
            (
                "MEMBERS",
                Vec::from_iter(members.map(|member| member.0.to_string())).join(" "),
            ),
            ("FROM", record.from.clone()),
            (
                "IN_PLACE",
                flag(
                    record.from == record.mount
                        && other.is_none()
                        && record.copy_on(view.own).is_some(),
                ),
            ),
            ("COPIES", record.copies.len().to_string()),
            ("BYTES", record.bytes.to_string()),
            (
                "DEVICE",
                record
                    .copy_on(view.own)
                    .map(|copy| copy.device.clone())
                    .unwrap_or_default(),
            ),
            (
                "SIDE",
                record
                    .copies
                    .iter()
                    .position(|copy| copy.node == view.own)
                    .unwrap_or(0)
                    .to_string(),
            ),
            (
                "PEER",
                other
                    .and_then(|copy| address(copy.node))
                    .unwrap_or_default(),
            ),
            (
                "PEER_KEY",
                other.map(|copy| copy.key.clone()).unwrap_or_default(),
            ),
        ];
        let text = String::from_iter(
            settings.map(|(key, value)| format!("{key}='{}'\n", value.replace('\'', r"'\''"))),
        );
        // A new engine may need new settings.
        let is_new = replace(&self.path("settings"), text.as_bytes())
            .with_context(|| format!("cannot write to {DIRECTORY}"))?;
        replace(&self.path("engine"), include_bytes!("engine"))?;
        Ok(is_new)
    }

    fn unit(&self, unit: Unit) -> String {
        let part = match unit {
            Unit::Disk => "disk",
            Unit::Server => "server",
            Unit::Mount => "mount",
            Unit::Gateway => "gateway",
        };
        format!("unum-volume-{}-{part}.service", self.name)
    }

    fn text(&self, unit: Unit, at_boot: bool) -> String {
        let (name, engine) = (
            &self.name,
            format!("/bin/bash {}", self.path("engine").display()),
        );
        let [disk, server] = [Unit::Disk, Unit::Server].map(|unit| self.unit(unit));
        // A user who could open the runtime directory could also hold its lock.
        let daemon = "Type=notify\nNotifyAccess=all\nKillMode=mixed\nNice=-10\nOOMScoreAdjust=-900\nRuntimeDirectoryMode=0711";
        let rest = match unit {
            Unit::Disk => format!(
                "Description=Copy of the volume {name}\n\n[Service]\n{daemon}\nRuntimeDirectory=unum-copy-{name}\nExecStart={engine} disk\nExecStop={engine} disk_down\nExecStopPost={engine} disk_down"
            ),
            Unit::Server => format!(
                "Description=NFS server of the volume {name}\nAfter={disk}\nStopPropagatedFrom={disk}\n\n[Service]\n{daemon}\nRuntimeDirectory=unum-volume-{name}\nExecStart={engine} server\nExecStopPost={engine} server_down"
            ),
            Unit::Gateway => format!(
                "Description=The volume {name} for other sites\nAfter={server}\n\n[Service]\nExecStart={engine} gateway\nSuccessExitStatus=143"
            ),
            Unit::Mount => format!(
                "Description=Mount of the volume {name}\nAfter={disk} {server} ssid-volume@{name}.service\nBefore=remote-fs.target\n\n[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart={engine} attach\nExecStop={engine} detach"
            ),
        };
        let again = if at_boot {
            "Restart=on-failure\nRestartSec=5s\n"
        } else {
            ""
        };
        format!(
            "# Made by Unum, and works without it.\n[Unit]\nWants=network-online.target\nAfter=network-online.target\nStartLimitIntervalSec=0\n{rest}\nTimeoutSec=3min\n{again}"
        )
    }

    /// The link by which a unit starts at a boot.
    fn link(unit: &str) -> PathBuf {
        Path::new(UNITS).join("multi-user.target.wants").join(unit)
    }

    pub fn agent_link(&self) -> PathBuf {
        Self::link(&format!("ssid-volume@{}.service", self.name))
    }

    pub fn is_installed(&self, unit: Unit) -> bool {
        Path::new(UNITS).join(self.unit(unit)).exists()
    }

    pub fn install(&self, unit: Unit, at_boot: bool) -> Result<()> {
        let path = Path::new(UNITS).join(self.unit(unit));
        let links = [
            (path.as_path(), Self::link(&self.unit(unit))),
            (
                Path::new("/usr/lib/systemd/system/ssid-volume@.service"),
                self.agent_link(),
            ),
        ];
        for (target, link) in links
            .iter()
            .filter(|(_, link)| at_boot && !link.is_symlink())
        {
            symlink(target, link)?;
        }
        replace(&path, self.text(unit, at_boot).as_bytes())?;
        Ok(())
    }

    pub fn start(&self, unit: Unit) -> Result<()> {
        let name = self.unit(unit);
        // It must not cancel the jobs of a shutdown.
        output("400", &["systemctl", "--job-mode=fail", "start", &name])
            .map(drop)
            .map_err(|_| {
                let last = output(
                    "30",
                    &[
                        "journalctl",
                        "-qn1",
                        "-ocat",
                        &format!("_SYSTEMD_UNIT={name}"),
                    ],
                );
                anyhow!("{name} does not start: {}", last.unwrap_or_default())
            })
    }

    pub fn stop(&self, unit: Unit) -> Result<()> {
        output("600", &["systemctl", "stop", &self.unit(unit)]).map(drop)
    }

    pub fn remove(&self, unit: Unit) -> Result<()> {
        if self.is_installed(unit) {
            self.stop(unit)?;
            drop(output(
                "60",
                &["systemctl", "reset-failed", &self.unit(unit)],
            ));
            drop(fs::remove_file(Self::link(&self.unit(unit))));
            fs::remove_file(Path::new(UNITS).join(self.unit(unit)))?;
        }
        Ok(())
    }

    /// Whether the running copy has left this mark.
    pub fn disk_is(&self, mark: &str) -> bool {
        Path::new(&format!("/run/unum-copy-{}/{mark}", self.name)).exists()
    }

    pub fn is_hushed(&self) -> bool {
        Path::new(&format!("/run/unum-volume-{}/hushed", self.name)).exists()
    }

    /// Takes the address from a frozen server, which would still answer from its caches and give out locks; or gives it back.
    pub fn hush(&self, is_frozen: bool) -> Result<()> {
        if self.serves() && self.is_hushed() != is_frozen {
            self.engine(&["inside", if is_frozen { "hush" } else { "speak" }])?;
        }
        Ok(())
    }

    /// The PID of the server, if this machine is that.
    pub fn server(&self) -> Option<u32> {
        let text = fs::read_to_string(format!("/run/unum-volume-{}/pid", self.name));
        text.ok()?.trim().parse().ok()
    }

    /// An entry of the runtime directory, as the server sees it. `files` is what it exports.
    pub fn served(&self, entry: &str) -> Result<PathBuf> {
        let (pid, name) = (self.server().context("it does not serve")?, &self.name);
        Ok(format!("/proc/{pid}/root/run/unum-volume-{name}/{entry}").into())
    }

    /// Exists while the directory that the volume takes over is read-only.
    pub fn protection(&self) -> PathBuf {
        format!("/run/unum-protected-{}", self.name).into()
    }

    pub fn serves(&self) -> bool {
        Path::new(&format!("/run/unum-volume-{}/pid", self.name)).exists()
    }
}
