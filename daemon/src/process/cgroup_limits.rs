// SPDX-License-Identifier: MIT OR Apache-2.0

//! The limits that a job has from its own cgroups, as opposed to those that a node sets for a whole user. Blocks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::{fs, io};

use super::proc;
use crate::base::command;

/// The contents of the files of a cgroup that limit something, by their names.
pub type Limits = BTreeMap<String, String>;

/// The files with limits.
const FILES: [&str; 9] = [
    "memory.max",
    "memory.high",
    "memory.swap.max",
    "memory.zswap.max",
    "pids.max",
    "cpu.max",
    "cpuset.cpus",
    "cpuset.mems",
    "io.max",
];
/// The share of the tasks of the machine that systemd gives to each unit, unless it is configured otherwise.
const DEFAULT_TASKS_PERCENT: u64 = 15;

/// The directory of a cgroup, whose path is as in `/proc/PID/cgroup`.
pub fn directory(cgroup: &str) -> PathBuf {
    format!("/sys/fs/cgroup{cgroup}").into()
}

/// The limits that are set on a cgroup itself.
pub fn set_on(cgroup: &str) -> Limits {
    let read = |name: &str| {
        let text = fs::read_to_string(directory(cgroup).join(name)).ok()?;
        (text.split_whitespace().next()? != "max")
            .then(|| (name.to_owned(), text.trim().to_owned()))
    };
    FILES.into_iter().filter_map(read).collect()
}

/// Sets limits on the cgroup with this directory, and enables their controllers above it as far as the caller may.
///
/// # Errors
/// When one of the limits cannot be set.
pub fn set(directory: &Path, limits: &Limits) -> io::Result<()> {
    let above = Vec::from_iter(directory.ancestors().skip(1));
    for (file, value) in limits {
        let controller = format!("+{}", file.split('.').next().unwrap_or_default());
        let controls = above
            .iter()
            .rev()
            .map(|level| level.join("cgroup.subtree_control"));
        for control in controls.filter(|control| control.exists()) {
            drop(fs::write(control, &controller));
        }
        fs::write(directory.join(file), value)?;
    }
    Ok(())
}

/// The processes in a cgroup.
pub fn members(cgroup: &str) -> Vec<u32> {
    let text = fs::read_to_string(directory(cgroup).join("cgroup.procs")).unwrap_or_default();
    text.lines().filter_map(|pid| pid.parse().ok()).collect()
}

/// A cgroup and those above it, without those that each node configures for itself.
pub fn levels(cgroup: &str) -> impl Iterator<Item = &str> {
    let of_daemon = proc::cgroup(std::process::id());
    let all = Path::new(cgroup).ancestors().filter_map(Path::to_str);
    all.filter(move |level| !is_of_node(level) && !Path::new(&of_daemon).starts_with(level))
}

/// Whether a cgroup is for all users, for one whole user, or for all his guests.
fn is_of_node(cgroup: &str) -> bool {
    let Some(rest) = cgroup.strip_prefix("/user.slice/user-") else {
        return ["", "/", "/user.slice", "/system.slice"].contains(&cgroup);
    };
    rest.split_once(".slice").is_some_and(|(uid, below)| {
        below.is_empty()
            || ["guests", "returned"]
                .iter()
                .any(|whose| below == format!("/unum-{whose}-{uid}.scope"))
    })
}

/// The [`levels`] of a cgroup on which somebody has set a limit, the innermost first.
pub fn limited_levels(cgroup: &str) -> Vec<&str> {
    let is_limited = |level: &&str| {
        let limits = set_on(level);
        match limits.get("pids.max").and_then(|max| max.parse().ok()) {
            _ if has_time_limit(level) => true,
            Some(max) if limits.len() == 1 => !is_default_tasks_max(level, max),
            _ => !limits.is_empty(),
        }
    };
    levels(cgroup).filter(is_limited).collect()
}

/// Whether a cgroup is that of a transient unit of the machine with `RuntimeMaxSec=`, which only systemd knows.
pub fn has_time_limit(cgroup: &str) -> bool {
    let (above, unit) = cgroup.rsplit_once('/').unwrap_or_default();
    let text = fs::read(format!("/run/systemd/transient/{unit}")).unwrap_or_default();
    let mut lines = text.rsplit(|byte| *byte == b'\n');
    let last = lines.find_map(|line| line.strip_prefix(b"RuntimeMaxSec="));
    !above.contains("/user@") && last.is_some_and(|time| time != b"infinity")
}

/// Whether the `pids.max` of a cgroup is what systemd gives to every unit.
fn is_default_tasks_max(cgroup: &str, max: u64) -> bool {
    /// The last answer of systemd.
    static CONFIGURED: AtomicU64 = AtomicU64::new(u64::MAX);
    let number = |text: Vec<u8>| String::from_utf8(text).ok()?.trim().parse::<u64>().ok();
    let show = |what: &[&str]| {
        number(
            command::output(
                ["10", "systemctl", "show", "--value", "-p"]
                    .iter()
                    .chain(what),
            )
            .ok()?,
        )
    };
    let (above, unit) = cgroup.rsplit_once('/').unwrap_or_default();
    if !matches!(unit.rsplit_once('.'), Some((_, "scope" | "service"))) {
        return false;
    }
    let tasks = fs::read("/proc/sys/kernel/threads-max")
        .ok()
        .and_then(number);
    let usual = tasks.unwrap_or(0) * DEFAULT_TASKS_PERCENT / 100;
    // This daemon lowers `threads-max`, so units that have started before it have a higher default.
    if above.contains("/user@") {
        return max >= usual;
    }
    if max == usual || max == CONFIGURED.load(Relaxed) {
        return true;
    }
    show(&["DefaultTasksMax"]).is_some_and(|default| {
        CONFIGURED.store(default, Relaxed);
        max == default || max > default && show(&["TasksMax", "--", unit]) == Some(default)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cgroups_of_whole_users_belong_to_the_node() {
        let of = |rest| is_of_node(&format!("/user.slice/user-7.slice{rest}"));
        assert!(of("") && of("/unum-guests-7.scope") && of("/unum-returned-7.scope"));
        for rest in [
            "/run-1.scope",
            "/unum-guests-7-1f.scope",
            "/user@7.service/unum-guests-7.scope",
        ] {
            assert!(!of(rest), "{rest}");
        }
    }
}
