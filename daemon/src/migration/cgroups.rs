// SPDX-License-Identifier: MIT OR Apache-2.0

//! A job takes the limits of its scope or unit along. This file finds them at the source; [`place`] applies them at the target. Blocks.

mod create;
pub(crate) mod files;
mod firewall;
pub(crate) mod place;
mod time;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;

use prost::Message;
use twox_hash::XxHash3_128;

pub(crate) use self::create::join;
use self::create::properties;
use self::time::{TIME_LEFT, TimeLimit};
use crate::base::machine;
use crate::migration::intent::Intent;
use crate::migration::plan::counters::number;
use crate::process::cgroup_limits::{Limits, directory, levels, limited_levels, set_on};
use crate::process::proc;
use crate::transport::messages::plan::{Cgroup, Origin};

/// Maximum number of cgroups in one move. The processes of further ones share the last.
const MAX_CGROUPS: usize = 64;
/// The extended attribute with the [`Origin`] of a cgroup that this daemon has created.
const ORIGIN: &str = "trusted.unum.origin";

/// The last part of the path of a cgroup, for people.
pub(super) fn name(cgroup: &str) -> String {
    cgroup
        .rsplit('/')
        .next()
        .unwrap_or_default()
        .escape_debug()
        .to_string()
}

fn read(cgroup: &str, file: &str) -> String {
    std::fs::read_to_string(directory(cgroup).join(file)).unwrap_or_default()
}

/// Whether a cgroup or one above it would exceed its `pids.max` with `more` tasks.
fn has_too_many_tasks(cgroup: &str, more: usize) -> bool {
    levels(cgroup).any(|level| {
        let [now, max] =
            ["pids.current", "pids.max"].map(|file| read(level, file).trim().parse::<usize>().ok());
        now.zip(max).is_some_and(|(now, max)| now + more > max)
    })
}

/// The origin of a cgroup, if this daemon has created it.
fn mark_of(cgroup: &str) -> Option<Origin> {
    let mut value = vec![0; 16 << 10];
    let bytes = rustix::fs::getxattr(directory(cgroup), ORIGIN, &mut value[..]).ok()?;
    Origin::decode(&value[..bytes]).ok()
}

/// The origin of the cgroup `path`, whose processes are in `leaf`. `None` if it does not exist.
fn origin_of(path: &str, leaf: &str) -> Option<Origin> {
    mark_of(path).or_else(|| {
        let ino = directory(path).metadata().ok()?.ino();
        let hash = XxHash3_128::oneshot(format!("{} {ino}", machine::boot_id().ok()?).as_bytes());
        Some(Origin {
            id: u64::try_from(hash >> 64).ok()?,
            path: path.to_owned(),
            leaf: leaf.to_owned(),
        })
    })
}

/// Whether a limit is below another. `cpu.max` has a quota and its period, and the others one number.
fn is_lower(one: &str, other: &str) -> bool {
    let fraction = |text: &str| {
        let (quota, period) = text.split_once(' ').unwrap_or((text, "1"));
        quota.parse::<u64>().ok().zip(period.parse::<u64>().ok())
    };
    fraction(one)
        .zip(fraction(other))
        .is_some_and(|(a, b)| u128::from(a.0) * u128::from(b.1) < u128::from(b.0) * u128::from(a.1))
}

/// The lowest limits on the way up from a cgroup.
fn limits_of(cgroup: &str) -> Limits {
    let mut lowest = Limits::new();
    for level in levels(cgroup) {
        for (file, value) in set_on(level) {
            if file.starts_with("cpuset.") {
                // The kernel has combined it with the sets above.
                let effective = read(level, &format!("{file}.effective"));
                lowest
                    .entry(file)
                    .or_insert_with(|| effective.trim().to_owned());
            } else if lowest
                .get(&file)
                .is_none_or(|inner| is_lower(&value, inner))
            {
                lowest.insert(file, value);
            }
        }
    }
    lowest
}

/// Takes the limits that no new cgroup can get out of those of `cgroup`. Returns the first of them, for people.
fn take_unfit(limits: &mut Limits, cgroup: &str, intent: Intent) -> Option<String> {
    let is_unfit = |file: &String, text: &mut String| {
        // Another node has other disks. The lines of several levels are not combined.
        let mut limiting = levels(cgroup).filter(|level| set_on(level).contains_key(file));
        file == "io.max" && (!intent.returns || limiting.nth(1).is_some())
            || properties(&[(file.clone(), text.clone())].into()).is_none()
    };
    let unfit = Vec::from_iter(limits.extract_if(.., is_unfit));
    unfit.first().map(|(file, _)| match file.as_str() {
        "io.max" => "the I/O limits".to_owned(),
        file => format!("the {}", file.escape_debug()),
    })
}

/// Describes a cgroup without its processes. `None` if it has no limits of its own.
pub(super) fn describe(cgroup: &str, intent: Intent) -> Option<Cgroup> {
    let (time, walled) = (TimeLimit::of(cgroup, intent), firewall::named_level(cgroup));
    let mut limited = limited_levels(cgroup);
    limited.extend(time.iter().map(|time| time.level).chain(walled));
    limited.sort_by_key(|level| Reverse(level.len()));
    limited.dedup();
    let origin = origin_of(limited.first()?, cgroup)?;
    let mut limits = limits_of(cgroup);
    let mut lost = take_unfit(&mut limits, cgroup, intent)
        .map(|what| format!("{what} of {}", name(&origin.path)))
        .or_else(|| Some(format!("the firewall rules for {}", name(walled?))));
    if let Some(TimeLimit { level, left_us }) = time {
        match left_us {
            Some(left) => drop(limits.insert(TIME_LEFT.to_owned(), left.to_string())),
            None => lost = Some(format!("the RuntimeMaxSec of {}", name(level))),
        }
    }
    let anonymous = number(&read(cgroup, "memory.stat"), "anon").unwrap_or(0);
    Some(Cgroup {
        private_bytes: anonymous
            + read(cgroup, "memory.swap.current")
                .trim()
                .parse()
                .unwrap_or(0),
        lost,
        outer: limited.get(1).map(|outer| name(outer)),
        origin,
        present: cgroup.to_owned(),
        limits,
        ..Cgroup::default()
    })
}

/// The cgroups of the processes that move, which are `roots` and their descendants. Empty if none has limits.
pub(crate) fn of(roots: &[u32], pids: &[u32], intent: Intent) -> Vec<Cgroup> {
    let moving = BTreeSet::from_iter(pids);
    // The first is for the processes without limits.
    let mut all = vec![Cgroup::default()];
    let mut indexes = BTreeMap::new();
    for &root in roots {
        let mut tree = Vec::new();
        for pid in proc::family(root) {
            if pid == root || moving.contains(&pid) && proc::is_alive(pid) {
                let index = indexes
                    .entry(proc::cgroup(pid))
                    .or_insert_with_key(|cgroup| {
                        describe(cgroup, intent).map_or(0, |group| insert(&mut all, group))
                    });
                tree.push((pid, *index));
            }
        }
        let first = tree[0].1;
        // A tree that exceeds its limit of tasks could not be built below that limit.
        if tree.iter().all(|member| member.1 == first)
            && !has_too_many_tasks(&all[first].present, 0)
        {
            all[first].trees.push(root);
        } else {
            for (pid, index) in tree {
                all[index].members.push(pid);
            }
        }
    }
    if all[0].members.is_empty() {
        all.remove(0);
    }
    for group in &mut all {
        group.needs_force = intent.returns && group.lost.is_some();
    }
    all
}

/// Adds a cgroup unless it is known, and returns its index.
fn insert(all: &mut Vec<Cgroup>, group: Cgroup) -> usize {
    if let Some(index) = all
        .iter()
        .position(|known| known.origin.id == group.origin.id)
    {
        return index;
    }
    match all.get_mut(MAX_CGROUPS - 1) {
        Some(last) => {
            last.lost = Some(format!(
                "the separate limits of {MAX_CGROUPS} or more cgroups"
            ))
        }
        None => all.push(group),
    }
    all.len() - 1
}

/// What is different about these cgroups on any target, for people.
pub(crate) fn notes(all: &[Cgroup]) -> Vec<String> {
    let lost = all
        .iter()
        .filter(|group| !group.needs_force)
        .flat_map(|group| &group.lost)
        .map(|what| format!("it loses {what}"));
    let unshared = all
        .iter()
        .flat_map(|group| &group.outer)
        .map(|outer| format!("it gets the limits of {outer} for itself"));
    lost.chain(unshared).collect()
}

/// The cgroups that an edge node names for a program of `uid`, all in his slice.
pub(crate) fn vetted(mut all: Vec<Cgroup>, uid: u32) -> Vec<Cgroup> {
    let own = format!("/user.slice/user-{uid}.slice/run-");
    for Cgroup { origin, .. } in &mut all {
        if !origin.path.starts_with(&own) {
            origin.path.clear();
        }
        origin.leaf.clone_from(&origin.path);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_counts_with_its_period() {
        assert!(is_lower("50000 100000", "9000 10000") && !is_lower("9000 10000", "50000 100000"));
        assert!(is_lower("9", "10") && !is_lower("10", "10"));
    }

    #[test]
    fn the_number_of_cgroups_is_limited() {
        let mut all = Vec::new();
        for id in 0..100 {
            let mut group = Cgroup::default();
            group.origin.id = id;
            assert!(insert(&mut all, group) < MAX_CGROUPS);
        }
        assert!(all.last().unwrap().lost.is_some());
    }
}
