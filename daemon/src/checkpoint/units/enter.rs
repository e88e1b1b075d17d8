// SPDX-License-Identifier: MIT OR Apache-2.0

//! Brings the processes of an image back into their units and sessions. They are there before they get their memory, or run.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{fs, io};

use super::leave::{self, awaited};
use super::sessions::Session;
use super::{CRON, Role, Unit, Units, confinement, markers, runtime};
use crate::checkpoint::error::{Result, declined, unavailable};
use crate::checkpoint::lock;
use crate::checkpoint::store::Store;
use crate::migration::cgroups::join;
use crate::migration::logins;
use crate::migration::sessions::GuestMounts;
use crate::process::cgroup_limits::{self, Limits};
use crate::process::hold::Manager;
use crate::process::proc;
use crate::process::unit_file::Properties;
use crate::transport::messages::Prepare;

/// Makes a cgroup with limits that hold until its manager starts the unit, and sets its own.
fn make_cgroup((directory, limits): (PathBuf, Limits)) -> io::Result<()> {
    if directory.exists() {
        return Ok(());
    }
    fs::create_dir_all(&directory)?;
    cgroup_limits::set(&directory, &limits).inspect_err(|_| drop(fs::remove_dir(&directory)))
}

impl Units {
    fn with_members(&self) -> impl Iterator<Item = &Unit> {
        self.services.iter().filter(|unit| !unit.members.is_empty())
    }

    /// The logins.
    pub(in crate::checkpoint) fn sessions(&self) -> &[Session] {
        &self.sessions
    }

    /// Checks that no service has started anew, and makes their cgroups and directories. `request` loses the limits that these
    /// have. `directory` has the units of systemd. Returns the mounts of a hardened unit. If it `is_forced`, the processes do without
    /// the limits and mounts that cannot be made again.
    pub(in crate::checkpoint) fn prepare(
        &self,
        directory: &Path,
        request: &mut Prepare,
        is_forced: bool,
    ) -> Result<Option<GuestMounts>> {
        /// Several images may return into one unit.
        static STARTING: Mutex<()> = Mutex::new(());
        let mut mounts = None;
        let start_manager = |uid: u32, mode| {
            Manager::new(directory, None).systemctl(&[
                "start",
                mode,
                &format!("user@{uid}.service"),
            ])
        };
        for uid in BTreeSet::from_iter(self.sessions.iter().filter_map(Session::manager)) {
            drop(start_manager(uid, "--no-block"));
        }
        for unit in self.with_members() {
            let Some(file) = unit.file(directory) else {
                continue;
            };
            if let Some(uid) = unit.user {
                start_manager(uid, "--quiet")?;
            }
            let is_outdated = unit.role == Role::Whole
                && unit.starts_at_boot
                && !markers::exists(directory, unit);
            if is_outdated
                || unit.is_anchored()
                    && file
                        .show()
                        .map(|shown| shown.is_active() && file.placeholder(&shown).is_none())?
            {
                let text = match is_outdated {
                    true => "has started anew since, so this image is outdated: remove it",
                    false => "runs: stop it, and try again",
                };
                return Err(declined("unit-in-use", format!("{} {text}", file.service)));
            }
            if unit.is_anchored() {
                leave::remember(unit)?;
            }
            runtime::restore(unit)?;
            if unit.is_hardened {
                let anchor = (unit.main, unit.signal_to_all, unit.transient.as_str());
                let _turn = lock(&STARTING);
                let pid = file.confined_process((unit.role == Role::Whole).then_some(anchor));
                let pid = pid.map_err(|e| unavailable(format!("{}: {e}", unit.name)))?;
                if !is_forced {
                    confinement::must_have_mounts(unit, pid)?;
                }
                mounts = Some(GuestMounts::of_unit(pid)?);
            }
            let make = |limits| {
                let cgroup = (cgroup_limits::directory(&unit.cgroup), limits);
                file.manager().act(cgroup, make_cgroup)
            };
            match make(unit.limits.clone()) {
                Err(_) if is_forced => make(Limits::new())?,
                made => made.map_err(|e| {
                    let advice = "an administrator's --force drops them";
                    unavailable(format!(
                        "{} cannot get its limits: {e}; {advice}",
                        unit.name
                    ))
                })?,
            }
            if let Some(needs) = &mut request.needs {
                needs.cgroups.retain(|group| group.present != unit.cgroup);
            }
        }
        Ok(mounts)
    }

    /// Moves processes that are built into their cgroups.
    pub(in crate::checkpoint) fn place(&self) -> io::Result<()> {
        for unit in self.with_members() {
            let mut living = unit.members.iter().filter(|pid| proc::is_alive(**pid));
            living.try_for_each(|pid| join(&unit.cgroup, *pid))?;
            if let Some(uid) = unit.user {
                logins::note(uid, unit.main);
            }
        }
        Ok(())
    }

    /// Whether [`Self::start`] has something to do.
    pub(in crate::checkpoint) fn needs_start(&self) -> bool {
        self.services.iter().any(Unit::is_anchored)
    }

    /// Starts the units around processes that are about to run. Returns notes about those that they do without.
    pub(in crate::checkpoint) fn start(&self, directory: &Path) -> Result<Vec<String>> {
        let mut notes = Vec::new();
        for unit in self.services.iter().filter(|unit| unit.is_anchored()) {
            let Some(file) = unit.file(directory) else {
                continue;
            };
            match file.start_beside(unit.main, unit.signal_to_all, &unit.transient) {
                Ok(()) => {}
                // The boot would start a second copy, and the cgroup would lack its filters.
                Err(e) if unit.starts_at_boot || unit.is_hardened => {
                    return Err(unavailable(format!("{}: {e}", unit.name)));
                }
                Err(e) => notes.push(format!(
                    "systemd does not know that {} runs: {e}",
                    unit.name
                )),
            }
        }
        Ok(notes)
    }

    /// Gives the units their own commands back after [`Self::start`], whether or not the processes run. Returns those that their
    /// managers have to read again.
    pub(in crate::checkpoint) fn settle(&self, directory: &Path, store: &Store) -> Vec<Unit> {
        let mut changed = self.release(directory, store);
        let anchored = self.services.iter().filter(|unit| unit.is_anchored());
        for (unit, file) in anchored.filter_map(|unit| Some((unit, unit.file(directory)?))) {
            if !leave::is_remembered(unit) {
                continue;
            }
            let is_ours = |shown: Properties| shown.get("ExecStart").contains("--anchor");
            let is_void = !proc::is_alive(unit.main) && file.show().is_ok_and(is_ours);
            let stopped = is_void.then(|| file.stop()).transpose();
            if let Err(e) = stopped.and(file.write("")) {
                tracing::warn!(
                    "{} may lack its own commands until a reboot: {e}",
                    file.service
                );
            }
            changed.push(unit.clone());
        }
        changed
    }

    /// This image is not awaited any more. Unless others are, its services lose their markers, and its spawners start. Returns those
    /// that their managers have to read again.
    pub(in crate::checkpoint) fn release(&self, directory: &Path, store: &Store) -> Vec<Unit> {
        /// If a unit lost its placeholder while systemd still waits for that, its start would fail and kill the programs.
        static RELEASING: Mutex<()> = Mutex::new(());
        if self
            .services
            .iter()
            .any(|unit| unit.user.is_none() && unit.name == CRON)
        {
            leave::resume_cron(directory);
        }
        let is_affected = |unit: &&Unit| match unit.role {
            Role::Host => unit.is_hardened,
            Role::Whole => unit.starts_at_boot,
            Role::Spawner | Role::Apart => true,
        };
        let is_awaited = |unit: &Unit| awaited(store).any(|other| other == unit.key());
        let mut changed = Vec::new();
        for unit in self
            .services
            .iter()
            .filter(is_affected)
            .filter(|unit| !is_awaited(unit))
        {
            markers::remove(directory, unit);
            if let Some(file) = unit.file(directory).filter(|_| unit.role != Role::Whole) {
                let _turn = lock(&RELEASING);
                if let Err(e) = file.start_anew(unit.role == Role::Spawner) {
                    tracing::warn!("{} may not have started: {e}", unit.name);
                }
                changed.push(unit.clone());
            }
        }
        changed
    }
}
