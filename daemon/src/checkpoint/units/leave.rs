// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps systemd from acting when a park ends the processes of a service: it must neither start that again, nor clean up after it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{CRON, Role, Unit, Units, markers};
use crate::checkpoint::store::Store;
use crate::process::hold::{Manager, for_each_manager};
use crate::process::service::Service;
use crate::process::unit_file::UnitFile;
use crate::process::{cgroup_limits, proc};
use crate::transport::messages::checkpoint::Purpose;

/// Has a file for each service that is muted, for the next run of the daemon.
const MUTED: &str = "/run/ssid/muted";

fn note_of(unit: &Unit) -> PathBuf {
    let manager = unit.user.map_or("system".to_owned(), |uid| uid.to_string());
    Path::new(MUTED).join(format!("{manager}-{}", unit.name))
}

/// Leaves a note that a unit has settings of this daemon, which [`unmute`] removes if the daemon ends before it does so.
pub(super) fn remember(unit: &Unit) -> io::Result<()> {
    fs::create_dir_all(MUTED)?;
    fs::write(note_of(unit), serde_json::to_vec(unit)?)
}

pub(super) fn forget(unit: &Unit) {
    let _ = fs::remove_file(note_of(unit));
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

/// The services that parked images wait to return into, or that wait for these.
pub(super) fn awaited(store: &Store) -> Vec<Unit> {
    let mut heads = store.heads();
    heads.retain(|head| head.purpose() == Purpose::Parked);
    let of_image = |id, is_given_up: bool| {
        let mut all = Units::read(store, id).unwrap_or_default().services;
        all.retain(|unit| !is_given_up || unit.role == Role::Whole);
        all
    };
    let all = heads
        .iter()
        .flat_map(|head| of_image(&head.id, !head.trouble.is_empty()));
    all.collect()
}

pub(super) fn is_among(unit: &Unit, all: &[Unit]) -> bool {
    all.iter()
        .any(|other| (other.user, &other.name) == (unit.user, &unit.name))
}

/// Kills the spawners whose programs are about to end, so that they do not see it. The processes `spared` are those of programs.
/// Also stops [`CRON`].
pub(in crate::checkpoint) fn kill_spawners(
    directory: &Path,
    store: &Store,
    kept: &[Unit],
    spared: impl Iterator<Item = u32>,
) {
    let awaited = awaited(store);
    if awaited.is_empty() {
        return;
    }
    if awaited
        .iter()
        .any(|unit| unit.user.is_none() && unit.name == CRON)
    {
        drop(Manager::new(directory, None).systemctl(&["stop", "--no-block", CRON]));
    }
    let spawners = kept.iter().filter(|unit| unit.role == Role::Spawner);
    let spared = BTreeSet::from_iter(spared);
    for unit in spawners.filter(|unit| is_among(unit, &awaited)) {
        let cgroup = proc::cgroup(unit.main);
        if !Service::of_cgroup(&cgroup).is_some_and(|service| unit.is(&service)) {
            continue;
        }
        let text = fs::read_to_string(cgroup_limits::directory(&cgroup).join("cgroup.procs"));
        let text = text.unwrap_or_default();
        let own = text.lines().filter_map(|pid| pid.parse::<u32>().ok());
        let own = Vec::from_iter(own.filter(|pid| !spared.contains(pid)));
        // None may see the end of another.
        for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
            for pid in &own {
                let _ = kill(Pid::from_raw(pid.cast_signed()), signal);
            }
        }
    }
}

/// Gives the services of a park their own settings back, also those of a park that the last run of the daemon has left unfinished.
pub(in crate::checkpoint) fn unmute(directory: &Path, store: &Store) {
    let notes = fs::read_dir(MUTED).into_iter().flatten().flatten();
    let read =
        |note: fs::DirEntry| serde_json::from_slice::<Unit>(&fs::read(note.path()).ok()?).ok();
    let muted = Vec::from_iter(notes.filter_map(read));
    let awaited = if muted.is_empty() {
        Vec::new()
    } else {
        awaited(store)
    };
    change_each(directory, muted.into_iter(), move |unit, file| {
        forget(unit);
        let (is_parked, has_ended) = (is_among(unit, &awaited), !proc::is_alive(unit.main));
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
