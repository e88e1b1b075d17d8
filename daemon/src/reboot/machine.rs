// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a reboot of the cluster reads from this machine, and does to it. All of it blocks.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::decide::Local;
use crate::base::clock::now_ms;
use crate::base::config::Config;
use crate::base::{command, files, machine, next_kernel};

/// Exists from the moment at which systemd is asked until the boot, unless systemd refuses.
const GOING_DOWN: &str = "/run/ssid/rebooting";
/// pam_motd shows the files of this directory at each login.
const NOTICES: &str = "/run/motd.d";
const NOTICE: &str = "unum-reboot";
/// The shell outlives this daemon, so the file tells the truth after a crash, too. A soft reboot would keep the kernel, and kexec
/// might boot another one than the boot loader.
const REBOOT: &str = "export SYSTEMCTL_SKIP_AUTO_SOFT_REBOOT=1 SYSTEMCTL_SKIP_AUTO_KEXEC=1
    said=$(exec 2>&1; touch \"$0\" && systemctl reboot) || { rm -f \"$0\"; echo \"$said\"; }";

/// The right to change this machine. A node that runs inside another program, such as a test, does not get it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Machine(());

impl Machine {
    pub(super) fn of(config: &Config) -> Option<Self> {
        (config.owns_machine && !cfg!(test)).then_some(Self(()))
    }

    /// Asks systemd for a reboot. Returns the reason if none comes.
    pub(super) fn reboot(self) -> Option<String> {
        let said = match command::output(["120", "sh", "-c", REBOOT, GOING_DOWN]) {
            Ok(said) => String::from_utf8_lossy(&said).trim().replace('\n', " "),
            Err(e) => e.to_string(),
        };
        (!Path::new(GOING_DOWN).exists()).then(|| format!("`systemctl reboot` has failed: {said}"))
    }

    /// Sets or removes the notice for users who log in.
    pub(super) fn announce(self, notice: Option<&str>) -> io::Result<()> {
        let path = Path::new(NOTICES).join(NOTICE);
        let Some(notice) = notice else {
            return files::remove(&path);
        };
        if fs::read_to_string(&path).is_ok_and(|old| old == notice) {
            return Ok(());
        }
        if fs::create_dir(NOTICES).is_ok() {
            fs::set_permissions(NOTICES, fs::Permissions::from_mode(0o755))?;
        }
        fs::write(&path, notice)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644))
    }
}

/// How far local time is ahead of UTC.
pub(super) fn zone_minutes() -> io::Result<i64> {
    let zone = command::output(["30", "date", "+%z"])?;
    // Hours and minutes, such as -0330.
    let zone: i64 = String::from_utf8_lossy(&zone)
        .trim()
        .parse()
        .map_err(io::Error::other)?;
    Ok(zone / 100 * 60 + zone % 100)
}

/// All that a node knows about its machine.
pub(super) fn look(machine: Option<Machine>) -> io::Result<Local> {
    let can_reboot = machine.is_some() && Path::new("/run/systemd/system").exists();
    let kernel = next_kernel::facts();
    Ok(Local {
        boot: machine::boot_id()?,
        need: kernel.needs_reboot,
        obstacle: (!can_reboot)
            .then(|| "it does not run systemd".to_owned())
            .or(kernel.obstacle),
        is_going_down: Path::new(GOING_DOWN).exists(),
        minute: (now_ms() / 60_000).saturating_add_signed(zone_minutes()?),
    })
}
