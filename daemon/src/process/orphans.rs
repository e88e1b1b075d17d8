// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds out whether anything on this machine would miss the deputies of a family that is away.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use super::proc;
use super::service::Unit;
use super::stat::Stat;

/// Where logind describes each session.
const SESSIONS: &str = "/run/systemd/sessions";
/// The line there of a session whose user has logged out.
const LOGGED_OUT: &str = "STATE=closing";

/// The families of the processes that are `away` whose root has a parent for which `adopts` is true. Each begins with its root.
pub fn families(away: &BTreeSet<u32>, adopts: impl Fn(u32, u32) -> bool) -> Vec<Vec<u32>> {
    let parents = away
        .iter()
        .filter_map(|pid| Some((*pid, Stat::of(*pid)?.parent)));
    let parents: BTreeMap<u32, u32> = parents.collect();
    let mut all = group(&parents);
    all.retain(|family| adopts(parents[&family[0]], family[0]));
    all
}

/// Sorts processes into families by their parents. Each begins with its root.
fn group(parents: &BTreeMap<u32, u32>) -> Vec<Vec<u32>> {
    let mut children: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for (pid, parent) in parents {
        children.entry(*parent).or_default().push(*pid);
    }
    let roots = parents.iter().filter(|(_, up)| !parents.contains_key(up));
    let family_of = |(root, _): (&u32, &u32)| {
        let (mut family, mut at) = (vec![*root], 0);
        while let Some(parent) = family.get(at) {
            let below = children.remove(parent);
            family.extend(below.into_iter().flatten());
            at += 1;
        }
        family
    };
    roots.map(family_of).collect()
}

/// Whether nothing on this machine but the parent of its root has to do with the deputies of a family.
pub fn is_alone(family: &[u32]) -> bool {
    let is_unmanaged = |pid: &u32| is_unmanaged(&proc::cgroup(*pid), has_logged_out);
    family.iter().all(is_unmanaged) && is_apart(family, &everybody())
}

/// All processes of this machine.
fn everybody() -> BTreeMap<u32, Stat> {
    proc::all()
        .filter_map(|pid| Some((pid, Stat::of(pid)?)))
        .collect()
}

/// Whether a family has no terminal, no child among the others, and its process groups for itself. A member must lead each group:
/// signals for a group find a process without deputies only by the number of its leader. A stopped deputy may hold signals.
fn is_apart(family: &[u32], all: &BTreeMap<u32, Stat>) -> bool {
    let members: BTreeSet<u32> = family.iter().copied().collect();
    let fits = |(pid, r): (&u32, &Stat)| match members.contains(pid) {
        true => members.contains(&r.group) && r.terminal == 0 && !r.is_stopped,
        false => !members.contains(&r.group) && !members.contains(&r.parent),
    };
    members.iter().all(|pid| all.contains_key(pid)) && all.iter().all(fits)
}

/// Whether no manager watches the processes of this control group, or may end them with it. That of a service does, although it
/// is the parent of all orphans, too. So does logind, until the user has logged out.
fn is_unmanaged(cgroup: &str, has_logged_out: impl Fn(&str) -> bool) -> bool {
    match Unit::of_cgroup(cgroup) {
        Unit::Session(id) => has_logged_out(&id),
        unit => matches!(unit, Unit::None | Unit::Limits),
    }
}

/// Whether the session with this ID is closing.
pub fn has_logged_out(session: &str) -> bool {
    let text = fs::read_to_string(format!("{SESSIONS}/{session}"));
    text.is_ok_and(|text| text.lines().any(|line| line == LOGGED_OUT))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(parent: u32, group: u32) -> Stat {
        Stat {
            parent,
            group,
            ..Stat::default()
        }
    }

    #[test]
    fn a_family_begins_with_its_root() {
        let parents = BTreeMap::from([(5, 9), (7, 1), (8, 5), (9, 3)]);
        assert_eq!(group(&parents), [vec![7], vec![9, 5, 8]]);
    }

    #[test]
    fn groups_children_and_terminals_tie_a_family() {
        let with = |pid, stat| {
            let mut all = BTreeMap::from([(7, running(1, 7)), (8, running(7, 7))]);
            all.insert(pid, stat);
            is_apart(&[7, 8], &all)
        };
        assert!(with(9, running(1, 9)));
        assert!(with(8, running(7, 8)));
        assert!(!with(9, running(1, 7)), "a stranger in its group");
        assert!(!with(9, running(8, 9)), "a child that has stayed");
        assert!(!with(7, running(1, 6)), "the group of a stranger");
        let mut member = running(7, 7);
        member.terminal = 34_816;
        assert!(!with(8, member));
        assert!(!is_apart(&[7], &BTreeMap::new()));
    }

    #[test]
    fn services_and_open_sessions_are_managed() {
        let user = "/user.slice/user-1000.slice";
        for (cgroup, expected) in [
            ("/".to_owned(), true),
            (String::new(), true),
            (format!("{user}/session-3.scope"), true),
            (format!("{user}/unum-returned-1000.scope"), true),
            (format!("{user}/session-4.scope"), false),
            (format!("{user}/user@1000.service/run-7.scope"), false),
            (
                format!("{user}/user@1000.service/a.service/unum-a.scope"),
                false,
            ),
            ("/system.slice/gitea.service".to_owned(), false),
            ("/system.slice/gitea.service/workers".to_owned(), false),
        ] {
            assert_eq!(is_unmanaged(&cgroup, |id| id == "3"), expected, "{cgroup}");
        }
    }
}
