// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps systemd from acting when a park ends the processes of a service: it must neither start that again, nor clean up after it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{CRON, Role, Unit, Units, markers};
use crate::checkpoint::store::Store;
use crate::process::hold::{Manager, for_each_manager};
use crate::process::service::Service;
use crate::process::unit_file::{Properties, UnitFile};
use crate::process::{cgroup_limits, job, proc};
use crate::transport::messages::checkpoint::Purpose;

/// Has a file for each service that is muted, for the next run of the daemon.
const MUTED: &str = "/run/ssid/muted";
/// Exists while a park has stopped [`CRON`].
const PAUSED_CRON: &str = "/run/ssid/paused-cron";

fn note_of(unit: &Unit) -> io::Result<PathBuf> {
    let service = unit.service().ok_or(io::ErrorKind::InvalidFilename)?;
    Ok(service.file_in(MUTED))
}

/// Leaves a note that a unit has settings of this daemon, which [`unmute`] removes if the daemon ends before it does so.
pub(super) fn remember(unit: &Unit) -> io::Result<()> {
    fs::create_dir_all(MUTED)?;
    fs::write(note_of(unit)?, serde_json::to_vec(unit)?)
}

pub(super) fn is_remembered(unit: &Unit) -> bool {
    note_of(unit).is_ok_and(|note| note.exists())
}

pub(super) fn forget(unit: &Unit) {
    let _ = note_of(unit).and_then(fs::remove_file);
}

/// Does something for each unit, and has its manager read the result.
fn change_each(
    directory: &Path,
    units: impl Iterator<Item = Unit>,
    change: impl Fn(&Unit, &UnitFile) -> io::Result<()> + Send + Sync + 'static,
) {
    let (mut of_managers, directory) = (BTreeMap::<_, Vec<_>>::new(), directory.to_owned());
    for unit in units {
        of_managers.entry(unit.user).or_default().push(unit);
    }
    for_each_manager(of_managers, move |user, units| {
        for unit in units {
            if let Some(Err(e)) = unit.file(&directory).map(|file| change(&unit, &file)) {
                tracing::warn!(user, "{} is not changed for the park: {e}", unit.name);
            }
        }
        Manager::new(&directory, user).reload();
    });
}

/// Prepares the services of a park. `directory` has the units of systemd.
pub(in crate::checkpoint) fn mute(directory: &Path, kept: &[Unit]) {
    let affected = kept.iter().filter(|unit| unit.role != Role::Host);
    change_each(directory, affected.cloned(), |unit, file| {
        remember(unit)?;
        if unit.starts_at_boot {
            markers::write(&file.units, unit)?;
        }
        file.mute(unit.role != Role::Apart)
    });
}

/// The services that parked images wait to return into, or that wait for these. Each comes with the user of its manager.
pub(super) fn awaited(store: &Store) -> impl Iterator<Item = (Option<u32>, String)> {
    let parked = store
        .heads()
        .into_iter()
        .filter(|head| head.purpose() == Purpose::Parked);
    parked.flat_map(move |head| {
        let mut all = Units::read(store, &head.id).unwrap_or_default().services;
        // An image that was given up holds up no spawner.
        all.retain(|unit| head.trouble.is_empty() || unit.role == Role::Whole);
        all.into_iter().map(|unit| (unit.user, unit.name))
    })
}

/// Kills the spawners whose programs are about to end, so that they do not see it. The processes `spared` are those of programs.
/// Also stops [`CRON`].
pub(in crate::checkpoint) fn kill_spawners(
    directory: &Path,
    store: &Store,
    kept: &[Unit],
    spared: impl Iterator<Item = u32>,
) {
    let awaited = BTreeSet::from_iter(awaited(store));
    if awaited.contains(&(None, CRON.to_owned()))
        && Properties::of(directory, None, CRON).is_ok_and(|shown| shown.is_active())
        && fs::write(PAUSED_CRON, "").is_ok()
    {
        drop(Manager::new(directory, None).systemctl(&["stop", "--no-block", CRON]));
    }
    let spawners = kept.iter().filter(|unit| unit.role == Role::Spawner);
    let spared = BTreeSet::from_iter(spared);
    for unit in spawners.filter(|unit| awaited.contains(&unit.key())) {
        let cgroup = proc::cgroup(unit.main);
        if !Service::of_cgroup(&cgroup).is_some_and(|service| unit.is(&service)) {
            continue;
        }
        let mut own = cgroup_limits::members(&cgroup);
        own.retain(|pid| !spared.contains(pid));
        job::kill_together(&own);
    }
}

/// Starts [`CRON`] again if a park has stopped it. One that an administrator has stopped stays so.
pub(super) fn resume_cron(directory: &Path) {
    if fs::remove_file(PAUSED_CRON).is_ok() {
        drop(Manager::new(directory, None).systemctl(&["start", "--no-block", CRON]));
    }
}

/// Gives the services of a park their own settings back, also those of a park that the last run of the daemon has left unfinished.
pub(in crate::checkpoint) fn unmute(directory: &Path, store: &Store) {
    markers::sweep(directory, || awaited(store).collect());
    let notes = fs::read_dir(MUTED).into_iter().flatten().flatten();
    let read =
        |note: fs::DirEntry| serde_json::from_slice::<Unit>(&fs::read(note.path()).ok()?).ok();
    let muted = Vec::from_iter(notes.filter_map(read));
    if muted.is_empty() {
        return;
    }
    let awaited = BTreeSet::from_iter(awaited(store));
    change_each(directory, muted.into_iter(), move |unit, file| {
        forget(unit);
        let (is_parked, has_ended) = (awaited.contains(&unit.key()), !proc::is_alive(unit.main));
        if has_ended && file.has_manager() {
            // This returns when the manager has seen the end.
            file.systemctl(&["stop", "--job-mode=ignore-dependencies"])?;
        }
        if !is_parked {
            markers::remove(&file.units, unit);
        }
        file.write("")?;
        if has_ended && !is_parked && unit.role == Role::Spawner {
            file.manager().reload();
            file.systemctl(&["start", "--no-block"])?;
        }
        Ok(())
    });
}
