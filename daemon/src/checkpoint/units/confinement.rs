// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a hardened service of the machine does to its processes: mounts of their own, and filters of its cgroup. systemd makes both
//! again for a placeholder in the unit, and the stubs join that.

use std::collections::BTreeSet;

use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;

use super::Unit;
use crate::migration::sandbox;
use crate::process::service::Service;
use crate::process::unit_file::Properties;
use crate::process::{mounts, proc};

/// The settings of filters, with their usual values.
const FILTERS: [(&str, &str); 7] = [
    ("DevicePolicy", "auto"),
    ("DeviceAllow", ""),
    ("IPAddressDeny", ""),
    ("RestrictNetworkInterfaces", ""),
    ("RestrictFileSystems", ""),
    ("SocketBindDeny", ""),
    ("MemoryDenyWriteExecute", "no"),
];

/// The mounts of a process that the machine does not have like that: for each its type, its flags and its place.
fn own_mounts(pid: u32) -> BTreeSet<String> {
    let all = |pid| {
        let line =
            |m: mounts::Mounted| format!("{} {} {}", m.fs_type, m.flags, m.path.escape_ascii());
        BTreeSet::from_iter(mounts::of(pid).into_iter().map(line))
    };
    // Those of logins come and go.
    (&all(pid) - &all(1))
        .into_iter()
        .filter(|line| !line.contains(" /run/user/") && !line.contains(" /run/credentials/"))
        .collect()
}

/// Notes about the file systems in memory that a unit makes for its process `pid`, and that come back empty.
pub(super) fn losses(unit: &Unit, pid: u32) -> Vec<String> {
    let is_lost = |place: &&str| !["/dev", "/tmp", "/var/tmp"].contains(place);
    let note = |line: String| {
        let (_, place) = line.strip_prefix("tmpfs rw")?.split_once(' ')?;
        Some(place)
            .filter(is_lost)
            .map(|place| format!("it loses what is in {place}"))
    };
    let all = unit.is_hardened.then(|| own_mounts(pid));
    all.into_iter().flatten().filter_map(note).collect()
}

/// Whether a service that runs is hardened.
pub(in crate::checkpoint) fn is_hardened(shown: &Properties) -> bool {
    let main = shown
        .get("MainPID")
        .parse()
        .ok()
        .and_then(proc::mount_namespace);
    let is_set = |(name, usual): &(&str, &str)| !["", "~", usual].contains(&shown.get(name));
    main.is_some_and(|main| Some(main) != proc::mount_namespace(1)) || FILTERS.iter().any(is_set)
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
