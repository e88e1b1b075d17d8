// SPDX-License-Identifier: MIT OR Apache-2.0

//! The limits that a job has from its own cgroups, as opposed to those that a node sets for a whole user. Blocks.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::{fs, io};

use rustix::fs::{major, minor};

use super::proc;
use crate::base::command;

/// The contents of the files of a cgroup that limit or favour its processes, by their names. Disks are named by their paths.
pub type Limits = BTreeMap<String, String>;

/// The files with settings, and their defaults. Those whose names end in `.max` or `.high` count too, whatever their controller is.
const DEFAULTS: [(&str, &str); 14] = [
    ("cpu.idle", "0"),
    ("cpu.max.burst", "0"),
    ("cpu.uclamp.min", "0.00"),
    ("cpu.weight", "100"),
    ("cpuset.cpus", ""),
    ("cpuset.mems", ""),
    ("io.bfq.weight", "default 100"),
    ("io.latency", ""),
    ("io.prio.class", "no-change"),
    ("io.weight", "default 100"),
    ("memory.low", "0"),
    ("memory.min", "0"),
    ("memory.oom.group", "0"),
    ("memory.zswap.writeback", "1"),
];
/// The `cpu.weight` that stands for `cpu.idle`, as it does for systemd.
const IDLE: &str = "0";
/// The share of the tasks of the machine that systemd gives to each unit, unless it is configured otherwise.
const DEFAULT_TASKS_PERCENT: u64 = 15;

/// The directory of a cgroup, whose path is as in `/proc/PID/cgroup`.
pub fn directory(cgroup: &str) -> PathBuf {
    format!("/sys/fs/cgroup{cgroup}").into()
}

/// Whether a file like `memory.max` or `rdma.max` has a bound. Some controllers show a huge number for none.
fn is_bounded(text: &str) -> bool {
    let numbers = text.split([' ', '\n', '=']).flat_map(str::parse::<f64>);
    !text.starts_with("max") && numbers.fold(f64::INFINITY, f64::min) < 9e18
}

/// A path of the disk `MAJOR:MINOR`. Those of udev outlast a boot, unlike its number and its name.
fn path_of_disk(number: &str) -> Option<String> {
    let of_kernel = fs::read_link(format!("/sys/dev/block/{number}")).ok()?;
    let device = Path::new("/dev").join(of_kernel.file_name()?);
    let link_in = |directory| {
        let links = fs::read_dir(directory)
            .ok()?
            .flatten()
            .map(|one| one.path());
        links
            .filter(|link| link.canonicalize().is_ok_and(|to| to == device))
            .min()
    };
    let link = ["/dev/disk/by-id", "/dev/disk/by-path"]
        .into_iter()
        .find_map(link_in);
    link.unwrap_or(device).into_os_string().into_string().ok()
}

/// The reverse of [`path_of_disk`].
fn number_of_disk(path: &str) -> Option<String> {
    let device = path.starts_with("/dev/").then(|| fs::metadata(path))?;
    let device = device.ok()?.rdev();
    Some(format!("{}:{}", major(device), minor(device)))
}

/// The lines of a file like `io.max`, with other names for their disks.
fn renamed(text: &str, rename: fn(&str) -> Option<String>) -> Vec<String> {
    let line = |line: &str| {
        let (disk, rest) = line.split_once(' ')?;
        Some(format!("{} {rest}", rename(disk)?))
    };
    let lines = text.lines();
    Vec::from_iter(lines.map(|old| line(old).unwrap_or_else(|| old.to_owned())))
}

/// The settings of the cgroup with this directory that do not have their defaults.
fn read_all(directory: &Path) -> Limits {
    let read = |file: fs::DirEntry| {
        let name = file.file_name().into_string().ok()?;
        let default = DEFAULTS.iter().find(|one| one.0 == name);
        let is_bound = matches!(name.rsplit_once('.'), Some((_, "max" | "high")));
        let text = (is_bound || default.is_some()).then(|| fs::read_to_string(file.path()))?;
        let text = text.ok()?.trim().to_owned();
        let is_set = default.map_or_else(|| is_bounded(&text), |one| one.1 != text);
        is_set.then_some((name, text))
    };
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut all = Limits::from_iter(files.filter_map(read));
    if all.remove("cpu.idle").is_some() {
        all.insert("cpu.weight".into(), IDLE.into());
    }
    // systemd derives the one from the other.
    if all.contains_key("io.weight") {
        all.remove("io.bfq.weight");
    }
    for (_, text) in all.iter_mut().filter(|one| one.0.starts_with("io.")) {
        *text = renamed(text, path_of_disk).join("\n");
    }
    all
}

/// The limits that are set on a cgroup itself.
pub fn set_on(cgroup: &str) -> Limits {
    let mut all = read_all(&directory(cgroup));
    // systemd gives this weight to that slice of every user.
    if cgroup.ends_with(".service/background.slice") {
        all.retain(|file, text| (file.as_str(), text.as_str()) != ("cpu.weight", "30"));
    }
    all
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
        if file == "cpu.weight" && value == IDLE {
            fs::write(directory.join("cpu.idle"), "1")?;
            continue;
        }
        for line in renamed(value, number_of_disk) {
            fs::write(directory.join(file), line)?;
        }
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
    !above.contains("/user@") && sets_time_limit(&text)
}

/// Whether the file of a unit has `RuntimeMaxSec=`.
pub fn sets_time_limit(text: &[u8]) -> bool {
    let mut lines = text.rsplit(|byte| *byte == b'\n');
    let last = lines.find_map(|line| line.strip_prefix(b"RuntimeMaxSec="));
    last.is_some_and(|time| time != b"infinity")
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
    fn each_setting_counts_that_differs_from_its_default() {
        let top = tempfile::tempdir().unwrap();
        let write = |all: &[(&str, &str)]| {
            for (file, text) in all {
                fs::write(top.path().join(file), format!("{text}\n")).unwrap();
            }
        };
        write(&DEFAULTS);
        write(&[
            ("cpu.max", "max 100000"),
            ("io.max", ""),
            ("misc.max", "sev max"),
            ("rdma.max", "mlx4_0 hca_handle=max hca_object=max"),
            ("hugetlb.2MB.rsvd.max", "9223372036854771712"),
            ("memory.current", "4096"),
        ]);
        assert_eq!(read_all(top.path()), Limits::new());
        let changed = [
            ("cpu.uclamp.max", "50.00"),
            ("cpu.weight", "1"),
            ("future.max", "7"),
            ("memory.low", "4096"),
            ("rdma.max", "mlx4_0 hca_handle=2 hca_object=max"),
        ];
        write(&changed);
        let changed = changed.map(|(file, text)| (file.to_owned(), text.to_owned()));
        assert_eq!(read_all(top.path()), changed.into());
    }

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
