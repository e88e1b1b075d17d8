// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a hardened service of the machine does to its processes: mounts of their own, and filters of its cgroup. systemd makes both
//! again for a placeholder in the unit, and the stubs join that.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;

use super::Unit;
use crate::migration::{cgroup_filters, sandbox};
use crate::process::service::Service;
use crate::process::unit_file::Properties;
use crate::process::{mounts, proc};

/// The settings that confine a process, beside those that filter its cgroup.
const FURTHER_SETTINGS: [&str; 2] = ["RestrictFileSystems", "MemoryDenyWriteExecute"];
/// What is mounted below these depends on the kernel, on systemd, or on who is logged in.
const CHANGING: [&str; 6] = [
    "/proc",
    "/sys",
    "/dev",
    "/run/user",
    "/run/systemd",
    "/run/credentials",
];

/// The mounts of a process that the machine does not have like that: for each its place, its type and its flags.
fn own_mounts(pid: u32) -> BTreeSet<(PathBuf, String, String)> {
    let all = |pid| {
        let parts = |m: mounts::Mounted| (m.place().to_owned(), m.fs_type, m.flags);
        BTreeSet::from_iter(mounts::of(pid).into_iter().map(parts))
    };
    let mut own = &all(pid) - &all(1);
    // Those of logins come and go.
    own.retain(|one| !one.0.starts_with("/run/user") && !one.0.starts_with("/run/credentials"));
    own
}

/// The places at which a process has something mounted, as far as each start of its unit should mount them again.
fn mount_points(pid: u32) -> BTreeSet<String> {
    let lasts = |one: &&mounts::Mounted| !CHANGING.iter().any(|top| one.place().starts_with(top));
    let all = mounts::of(pid);
    let lasting = all.iter().filter(lasts);
    lasting
        .map(|one| one.path.escape_ascii().to_string())
        .collect()
}

/// Adds the mounts of its process `pid` to a hardened unit. Returns notes about the file systems in memory that come back empty.
pub(super) fn note_mounts(unit: &mut Unit, pid: u32) -> Vec<String> {
    if !unit.is_hardened {
        return Vec::new();
    }
    let pid = if sandbox::is_made_by_user(pid) {
        unit.main
    } else {
        pid
    };
    unit.mounts = &mount_points(pid) - &mount_points(1);
    let is_lost = |(place, kind, flags): &(PathBuf, String, String)| {
        let is_kept = |top: &&str| place == Path::new(top);
        kind == "tmpfs"
            && flags.starts_with("rw")
            && !["/dev", "/tmp", "/var/tmp"].iter().any(is_kept)
            && !unit
                .directories
                .iter()
                .any(|name| *place == Path::new("/run").join(name))
    };
    let lost = own_mounts(pid).into_iter().filter(is_lost);
    lost.map(|one| format!("it loses what is in {}", one.0.display()))
        .collect()
}

/// Checks that the new start of a unit has given the process `pid` all mounts that the parked processes had. A command of the unit
/// may have made some itself, to hide files.
pub(super) fn must_have_mounts(unit: &Unit, pid: u32) -> Result<(), Failure> {
    let missing = &unit.mounts - &mount_points(pid);
    missing.first().map_or(Ok(()), |place| {
        let advice = "an administrator's --force does without it";
        let text = format!(
            "{} no longer gets its mount at {place}; {advice}",
            unit.name
        );
        Err(Failure::refused(Reason::Namespace, text))
    })
}

/// Whether a service that runs is hardened.
pub(in crate::checkpoint) fn is_hardened(shown: &Properties) -> bool {
    let main = shown
        .get("MainPID")
        .parse()
        .ok()
        .and_then(proc::mount_namespace);
    let mut settings = cgroup_filters::names().chain(FURTHER_SETTINGS);
    main.is_some_and(|main| Some(main) != proc::mount_namespace(1))
        || settings.any(|name| cgroup_filters::is_set(shown.get(name)))
}

/// The hardened unit among `kept` in which the process `pid` is.
pub(in crate::checkpoint) fn unit_of(kept: &[Unit], pid: u32) -> Option<&Unit> {
    let service = Service::of_cgroup(&proc::cgroup(pid))?;
    kept.iter()
        .find(|unit| unit.is_hardened && unit.is(&service))
}

/// Checks that a process which the unit starts would be confined like these.
pub(in crate::checkpoint) fn must_fit(unit: &Unit, pids: &BTreeSet<u32>) -> Result<(), Failure> {
    let (usual, mut seen) = (own_mounts(unit.main), BTreeSet::new());
    for &pid in pids.iter().filter(|pid| proc::is_alive(**pid)) {
        let is_in_unit =
            Service::of_cgroup(&proc::cgroup(pid)).is_some_and(|service| unit.is(&service));
        let is_new = seen.insert(proc::mount_namespace(pid)) && !sandbox::is_made_by_user(pid);
        if !is_in_unit || is_new && own_mounts(pid) != usual {
            let why = format!("it is not confined like the rest of {}", unit.name);
            return Err(Failure::of_member(Reason::Namespace, pid, &why));
        }
    }
    Ok(())
}
