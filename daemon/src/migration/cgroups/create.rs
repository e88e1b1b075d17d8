// SPDX-License-Identifier: MIT OR Apache-2.0

//! Creates a cgroup with limits: as a scope where systemd owns its parent, or else as a directory. Blocks.

use std::fs;
use std::io;

use prost::Message;
use rustix::fs::{XattrFlags, setxattr};
use zbus::zvariant::Value;

use super::time::TIME_LEFT;
use super::{ORIGIN, mark_of, read};
use crate::migration::plan::cpus;
use crate::migration::user_scope::{Properties, UserScope, users_are_limited};
use crate::process::cgroup_limits::{self, Limits, directory, set_on};
use crate::transport::messages::plan::Origin;

/// The properties of a unit for these limits. `None` if one is unknown or malformed.
pub(super) fn properties(limits: &Limits) -> Option<Properties> {
    let mut all = Properties::new();
    for (file, text) in limits {
        let number = || text.parse::<u64>().ok().map(Value::from);
        let property = match file.as_str() {
            "memory.max" => ("MemoryMax", number()?),
            "memory.high" => ("MemoryHigh", number()?),
            "memory.swap.max" => ("MemorySwapMax", number()?),
            "memory.zswap.max" => ("MemoryZSwapMax", number()?),
            "memory.min" => ("MemoryMin", number()?),
            "memory.low" => ("MemoryLow", number()?),
            "memory.zswap.writeback" => ("MemoryZSwapWriteback", false.into()),
            "memory.oom.group" => ("OOMPolicy", "kill".into()),
            "cpu.weight" => ("CPUWeight", number()?),
            "io.weight" => {
                let weight = text.strip_prefix("default ")?.parse::<u64>().ok()?;
                ("IOWeight", weight.into())
            }
            "io.max" => {
                all.extend(disk_properties(text)?);
                continue;
            }
            TIME_LEFT => {
                // In a scope, the mode for guests would end no process.
                all.push(("KillMode", "control-group".into()));
                ("RuntimeMaxUSec", number()?)
            }
            "pids.max" => ("TasksMax", number()?),
            "cpuset.cpus" => ("AllowedCPUs", mask(text)?.into()),
            "cpuset.mems" => ("AllowedMemoryNodes", mask(text)?.into()),
            "cpu.max" => {
                let (quota, period) = text.split_once(' ')?;
                let period = period.parse::<u64>().ok().filter(|period| *period != 0)?;
                all.push(("CPUQuotaPeriodUSec", period.into()));
                // systemd rounds down when it converts this back.
                let per_second = quota
                    .parse::<u64>()
                    .ok()?
                    .checked_mul(1_000_000)?
                    .div_ceil(period);
                ("CPUQuotaPerSecUSec", per_second.into())
            }
            _ => return None,
        };
        all.push(property);
    }
    Some(all)
}

/// The properties for lines like `/dev/sda rbps=4096 wbps=max`.
fn disk_properties(text: &str) -> Option<Properties> {
    let mut all = Properties::new();
    for line in text.lines() {
        let (disk, bounds) = line.split_once(' ').filter(|l| l.0.starts_with("/dev/"))?;
        for bound in bounds.split(' ').filter(|bound| !bound.ends_with("=max")) {
            let (name, value) = match bound.split_once('=')? {
                ("rbps", value) => ("IOReadBandwidthMax", value),
                ("wbps", value) => ("IOWriteBandwidthMax", value),
                ("riops", value) => ("IOReadIOPSMax", value),
                ("wiops", value) => ("IOWriteIOPSMax", value),
                _ => return None,
            };
            let value = value.parse::<u64>().ok()?;
            all.push((name, vec![(disk.to_owned(), value)].into()));
        }
    }
    Some(all)
}

/// The bits of a list like `0-3,8`.
fn mask(list: &str) -> Option<Vec<u8>> {
    let numbers = cpus::parse(list);
    let mut bytes = vec![0; numbers.last()? / 8 + 1];
    for number in numbers {
        bytes[number / 8] |= 1 << (number % 8);
    }
    Some(bytes)
}

/// Whether a cgroup is that of a unit of the machine's systemd.
pub(super) fn is_unit(cgroup: &str) -> bool {
    let above = cgroup.rsplit_once('/').unwrap_or_default().0;
    users_are_limited()
        && !above.is_empty()
        && above
            .split('/')
            .skip(1)
            .all(|name| name.strip_suffix(".slice").is_some())
}

/// Moves a process into a cgroup.
pub(crate) fn join(cgroup: &str, pid: u32) -> io::Result<()> {
    fs::write(directory(cgroup).join("cgroup.procs"), pid.to_string())
}

/// Creates `cgroup` around the process `pid` of the user of `scope`.
pub(super) fn create(
    cgroup: &str,
    limits: &Limits,
    origin: &Origin,
    scope: UserScope,
    pid: u32,
) -> io::Result<()> {
    let properties = properties(limits).ok_or(io::ErrorKind::InvalidInput)?;
    let mark = || {
        setxattr(
            directory(cgroup),
            ORIGIN,
            &origin.encode_to_vec(),
            XattrFlags::empty(),
        )
    };
    if is_unit(cgroup) {
        tokio::runtime::Handle::current()
            .block_on(scope.create_for_job(cgroup, properties, pid))?;
    } else {
        fs::create_dir(directory(cgroup))?;
        cgroup_limits::set(&directory(cgroup), limits)
            .and_then(|()| join(cgroup, pid))
            .inspect_err(|_| drop(fs::remove_dir(directory(cgroup))))?;
    }
    // systemd skips what the kernel or the machine lacks, and the kernel ignores a set of CPUs that the machine does not have.
    let set = set_on(cgroup);
    let holds = |(file, wanted): &(&String, &String)| {
        set.get(*file).is_some_and(|value| {
            let effective = read(cgroup, &format!("{file}.effective"));
            value.lines().count() == wanted.lines().count()
                && cpus::parse(&effective).is_subset(&cpus::parse(value))
        })
    };
    match limits.iter().find(|one| one.0 != TIME_LEFT && !holds(one)) {
        Some((file, _)) => Err(io::Error::other(format!("its {file} has no effect"))),
        None => Ok(mark()?),
    }
}

/// Removes the empty cgroups that this daemon has created on a machine without systemd. The kernel refuses that for all others.
pub(super) fn remove_unused() {
    for entry in fs::read_dir(directory("")).into_iter().flatten().flatten() {
        if mark_of(&format!("/{}", entry.file_name().display())).is_some() {
            let _ = fs::remove_dir(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_limits_become_properties() {
        let of = |file: &str, text: &str| properties(&[(file.to_owned(), text.to_owned())].into());
        assert_eq!(
            of("cpu.max", "1000 3000").unwrap()[1].1,
            Value::from(333_334_u64)
        );
        assert_eq!(mask("0-1,9"), Some(vec![3, 2]));
        for (file, text) in [
            ("cpu.max", "1 0"),
            ("cpu.max", "18446744073709551615 1"),
            ("cpuset.cpus", ""),
            ("cgroup.procs", "1"),
            ("io.max", "8:0 rbps=1"),
            ("io.weight", "default 100\n/dev/sda 50"),
        ] {
            assert!(of(file, text).is_none(), "{file} {text}");
        }
    }
}
