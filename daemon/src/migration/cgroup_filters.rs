// SPDX-License-Identifier: MIT OR Apache-2.0

//! Restrictions that belong to the cgroup of a process, such as `IPAddressDeny=`. A guest runs in the slice of its user, so the
//! target must have those of that slice. A process with any other stays.
//!
//! The kernel tells whether there are some. Only then is systemd asked what they are.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use aya::maps::{MapError, loaded_maps};
use ssi::proto::id::NodeId;
use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;

use super::user_scope::{CGROUPS, has_ended, users_are_limited};
use crate::base::command;
use crate::process::{proc, wrappers};
use crate::sys;

/// The attach types of Linux are below this number.
const ATTACH_TYPES: u32 = 64;
/// Those for which it takes the descriptor for a map, a device or a network. Others that are not for cgroups give `EINVAL`.
const OF_OTHERS: [u32; 11] = [4, 5, 7, 16, 17, 36, 38, 46, 47, 54, 55];
/// The map in which systemd has the cgroups with `RestrictFileSystems=`.
const FILE_SYSTEMS: &[u8] = b"cgroup_hash";
/// Maximum number of maps among which it is looked for. It is one of the first of a boot.
const MAX_MAPS: usize = 4096;
/// Its programs only count.
const ACCOUNTING: &str = "IPAccounting";
/// The settings of systemd, with the attach types of their programs: for packets, devices and bind(2).
const SETTINGS: [(&str, &[u32]); 11] = [
    (ACCOUNTING, &[0, 1]),
    ("IPAddressAllow", &[0, 1]),
    ("IPAddressDeny", &[0, 1]),
    ("IPIngressFilterPath", &[0]),
    ("IPEgressFilterPath", &[1]),
    ("RestrictNetworkInterfaces", &[0, 1]),
    ("DeviceAllow", &[6]),
    ("DevicePolicy", &[6]),
    ("SocketBindAllow", &[8, 9]),
    ("SocketBindDeny", &[8, 9]),
    ("BPFProgram", &[]),
];

/// One of [`SETTINGS`] that does not have its default.
struct Setting {
    unit: String,
    name: &'static str,
    kinds: &'static [u32],
    value: String,
}

/// The names of the settings that filter a cgroup.
pub fn names() -> impl Iterator<Item = &'static str> {
    SETTINGS
        .into_iter()
        .map(|s| s.0)
        .filter(|name| *name != ACCOUNTING)
}

/// Whether a value that systemd shows for such a setting is not its default.
pub fn is_set(value: &str) -> bool {
    !["", "no", "auto"].contains(&value.trim_start_matches('~'))
}

/// The units around the guests of a user.
fn slices(uid: u32) -> [String; 3] {
    ["-", "user", &format!("user-{uid}")].map(|name| format!("{name}.slice"))
}

/// The settings of these units of the machine. There are none if systemd does not answer. Blocks.
fn settings(units: &[String]) -> Vec<Setting> {
    let names = format!("--property=Id,{}", SETTINGS.map(|s| s.0).join(","));
    let show = ["20", "systemctl", "show", &names, "--"].into_iter();
    let text = command::output(show.chain(units.iter().map(String::as_str))).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let of_unit = |lines: &str| {
        let unit = lines.lines().find_map(|line| line.strip_prefix("Id="))?;
        let setting = |line: &str| {
            let (name, value) = line.split_once('=')?;
            let (name, kinds) = SETTINGS.into_iter().find(|s| s.0 == name)?;
            // systemd shows sets in any order.
            let list = value.trim_start_matches('~');
            let words = Vec::from_iter(BTreeSet::from_iter(list.split_whitespace())).join(" ");
            let value = format!("{}{words}", value.strip_suffix(list)?);
            let unit = unit.to_owned();
            is_set(list).then_some(Setting {
                unit,
                name,
                kinds,
                value,
            })
        };
        Some(Vec::from_iter(lines.lines().filter_map(setting)))
    };
    let all = Vec::from_iter(text.split("\n\n").filter_map(of_unit));
    match all.len() == units.len() {
        true => all.into_iter().flatten().collect(),
        false => Vec::new(),
    }
}

/// The restrictions among settings, as nodes compare them.
fn rules(settings: &[Setting]) -> BTreeSet<String> {
    let restricting = settings.iter().filter(|s| s.name != ACCOUNTING);
    restricting
        .map(|s| format!("{}={} of {}", s.name, s.value, s.unit))
        .collect()
}

/// The attach types of the programs on a cgroup and above it, and whether it has `RestrictFileSystems=`.
type Attached = io::Result<(BTreeSet<u32>, bool)>;

fn ask_kernel(cgroup: &str) -> Attached {
    let (mut attached, mut ids) = (BTreeSet::new(), Vec::new());
    // Programs at the top are for the whole machine.
    for group in Path::new(cgroup)
        .ancestors()
        .filter(|g| g.parent().is_some())
    {
        let group = match File::open(format!("{CGROUPS}{}", group.display())) {
            Err(e) if has_ended(&e) => continue,
            group => group?,
        };
        for kind in (0..ATTACH_TYPES).filter(|kind| !OF_OTHERS.contains(kind)) {
            match sys::is_attached(group.as_fd(), kind) {
                Err(e) if e.kind() == ErrorKind::InvalidInput || has_ended(&e) => {}
                has => attached.extend(has?.then_some(kind)),
            }
        }
        ids.push(group.metadata()?.ino());
    }
    let mut is_restricted = false;
    if cgroup.contains(".service") {
        for map in loaded_maps().take(MAX_MAPS) {
            let map = match map {
                Err(MapError::SyscallError(e)) if has_ended(&e.io_error) => continue,
                map => map.map_err(io::Error::other)?,
            };
            for id in ids.iter().filter(|_| map.name() == FILE_SYSTEMS) {
                is_restricted |= sys::has_inner_map(&map, *id)?;
            }
        }
    }
    Ok((attached, is_restricted))
}

/// The restrictions that a cgroup has from the slices of `uid`, or else one that no guest can have. For a process that returns
/// `into_unit`, systemd makes all again that it knows of. Blocks.
fn of_cgroup(
    cgroup: &str,
    found: Attached,
    uid: u32,
    into_unit: bool,
) -> Result<BTreeSet<String>, String> {
    let mut attached = match found {
        Ok((attached, is_restricted)) if into_unit || !is_restricted => attached,
        Ok(_) => return Err("filters it by RestrictFileSystems=".to_owned()),
        Err(e) => return Err(format!("cannot be examined for filters: {e}")),
    };
    if attached.is_empty() {
        return Ok(BTreeSet::new());
    }
    // What is below the first unit that is no slice does not belong to the manager of the machine.
    let mut units = vec!["-.slice".to_owned()];
    for name in cgroup.split('/').skip(1) {
        units.push(name.strip_prefix('_').unwrap_or(name).to_owned());
        if name.strip_suffix(".slice").is_none() {
            break;
        }
    }
    let (mut all, kept) = (settings(&units), slices(uid));
    attached.retain(|kind| !all.iter().any(|s| s.kinds.contains(kind)));
    all.retain(|_| !into_unit);
    match all
        .iter()
        .find(|s| s.name != ACCOUNTING && !kept.contains(&s.unit))
    {
        Some(lost) => Err(format!("filters it by {}= of {}", lost.name, lost.unit)),
        None if attached.is_empty() => Ok(rules(&all)),
        None => Err("filters it by a BPF program".to_owned()),
    }
}

/// The restrictions that a target must have for these processes. The root is the first one. They may return `into_unit`. Blocks.
///
/// # Errors
/// A refusal, if one of them would be less confined on any other node.
pub fn needed_by(pids: &[u32], into_unit: bool) -> Result<Vec<String>, Failure> {
    // Host tests have no right to ask the kernel.
    match cfg!(test) {
        true => needed_with(|_| Ok(Default::default()), pids, into_unit),
        false => needed_with(ask_kernel, pids, into_unit),
    }
}

fn needed_with(
    ask: fn(&str) -> Attached,
    pids: &[u32],
    into_unit: bool,
) -> Result<Vec<String>, Failure> {
    let uid = pids.first().and_then(|root| wrappers::owner_of(*root));
    let (mut seen, mut needed) = (BTreeSet::new(), BTreeSet::new());
    for &pid in pids {
        let cgroup = proc::cgroup(pid);
        if seen.insert(cgroup.clone()) {
            needed.extend(
                of_cgroup(&cgroup, ask(&cgroup), uid.unwrap_or(0), into_unit).map_err(|what| {
                    Failure::of_member(Reason::Confined, pid, &format!("its cgroup {what}"))
                })?,
            );
        }
    }
    Ok(Vec::from_iter(needed))
}

/// Checks that the guests of `uid` have just these restrictions on the node `own`, if any are needed. A further setting may allow
/// what another forbids. Blocks.
///
/// # Errors
/// A refusal that names a difference.
pub fn must_have(own: NodeId, uid: u32, needed: &[String]) -> Result<(), Failure> {
    let here = match !needed.is_empty() && users_are_limited() {
        true => rules(&settings(&slices(uid))),
        false => BTreeSet::new(),
    };
    let needed = BTreeSet::from_iter(needed.iter().cloned());
    let differs = |rule| Failure::refused(Reason::Confined, format!("{own} differs in {rule}"));
    let first = here.symmetric_difference(&needed).next();
    first.map_or(Ok(()), |rule| Err(differs(rule)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_stays_unless_its_filters_are_known() {
        let said = |ask, into_unit| {
            let needed = needed_with(ask, &[std::process::id()], into_unit);
            needed.map_err(|refusal| refusal.to_string())
        };
        for into_unit in [false, true] {
            let refusal = said(|_| Err(ErrorKind::PermissionDenied.into()), into_unit);
            assert!(refusal.unwrap_err().contains("cannot be examined"));
            assert_eq!(said(|_| Ok(([].into(), false)), into_unit), Ok(Vec::new()));
        }
        let refusal = said(|_| Ok(([].into(), true)), false);
        assert!(refusal.unwrap_err().contains("RestrictFileSystems="));
    }
}
