// SPDX-License-Identifier: MIT OR Apache-2.0

//! The programs that users run on this machine: those of their sessions, their services, and their jobs. A service of the machine
//! counts only if it is among those that are `named`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use super::proc;
use super::service::{Service, Unit};

/// User IDs from here on belong to people, except [`NOBODY`].
const FIRST_OF_PEOPLE: u32 = 1000;
const NOBODY: u32 = 65_534;
/// Where systemd has the sessions, service managers and guests of users.
const OF_USERS: &str = "/user.slice/";
/// Where systemd has the services of the machine, some of which run as ordinary users.
const OF_SYSTEM: &str = "/system.slice/";
/// Those of them that run jobs of users, or guests.
const WITH_PROGRAMS: [&str; 3] = ["cron.service", "atd.service", "ssid.service"];
/// The name of service managers.
const MANAGER: &str = "systemd";
/// What belongs to a login or to a user's service manager, and means nothing on another machine.
const PART_OF_LOGIN: [&str; 6] = [
    MANAGER,
    "(sd-pam)",
    "sshd",
    "sshd-session",
    "login",
    "agetty",
];

/// A program of a user, with all that it has started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// Number of its first process.
    pub pid: u32,
    /// The user to whom it belongs.
    pub uid: u32,
    /// Name of that process.
    pub comm: String,
    /// The service to which that process belongs, if that is drained.
    pub service: Option<Service>,
}

/// What is known about a process of this machine.
#[derive(Clone, Debug)]
struct Seen {
    parent: u32,
    uid: u32,
    comm: String,
    cgroup: String,
}

impl Seen {
    fn is_program(&self, named: &[Service]) -> bool {
        let is_of_person = self.uid >= FIRST_OF_PEOPLE && self.uid != NOBODY;
        let is_meant = if drained_service(&self.cgroup, named).is_some() {
            true
        } else if self.cgroup.starts_with(OF_USERS) {
            !matches!(
                Unit::of_cgroup(&self.cgroup),
                Unit::Manager | Unit::ForSessions(_) | Unit::Service(_)
            )
        } else if let Some(unit) = self.cgroup.strip_prefix(OF_SYSTEM) {
            is_of_person && WITH_PROGRAMS.contains(&unit)
        } else {
            is_of_person
        };
        is_meant && !PART_OF_LOGIN.contains(&self.comm.as_str())
    }
}

/// The service that has this control group, if its processes are programs.
pub fn drained_service(cgroup: &str, named: &[Service]) -> Option<Service> {
    match Unit::of_cgroup(cgroup) {
        Unit::Service(service) if service.user.is_some() || named.contains(&service) => {
            Some(service)
        }
        _ => None,
    }
}

/// The service of the machine that has left with a deputy in this control group, whether or not it was named.
pub fn service_of_deputy(cgroup: &str) -> Option<Service> {
    Service::of_cgroup(cgroup).filter(|s| s.user.is_none() && !WITH_PROGRAMS.contains(&s.unit()))
}

/// Whether a service of the machine has processes, or their deputies, that are programs if it is named.
pub fn runs(service: &Service) -> bool {
    let named = std::slice::from_ref(service);
    let is_of_it = |seen: &Seen| Service::of_cgroup(&seen.cgroup).as_ref() == Some(service);
    let all = seen(&BTreeSet::new());
    all.values()
        .any(|seen| is_of_it(seen) && seen.is_program(named))
}

/// The drained services that have other processes here than `away`, the deputies.
pub fn services_here(away: &BTreeSet<u32>, named: &[Service]) -> BTreeSet<Service> {
    let here = seen(away)
        .into_iter()
        .filter(|(pid, _)| proc::is_alive(*pid));
    here.filter_map(|(_, seen)| drained_service(&seen.cgroup, named))
        .collect()
}

/// The programs that users run on this machine, in the order of their numbers. `away` are the deputies of processes that run
/// on other nodes.
pub fn of_users(away: &BTreeSet<u32>, named: &[Service]) -> Vec<Program> {
    tops(&seen(away), named)
}

/// Those of `pids`, the deputies of processes that run on other nodes, for which a program waits that runs here. It would see that
/// they have ended.
pub fn awaited_here(pids: &BTreeSet<u32>, named: &[Service]) -> BTreeSet<u32> {
    let here = seen(pids);
    let is_awaited = |pid: &&u32| {
        let parent = proc::parent(**pid);
        parent.is_some_and(|parent| here.get(&parent).is_some_and(|seen| seen.is_program(named)))
    };
    pids.iter().filter(is_awaited).copied().collect()
}

/// Those of these processes that have none of the others as an ancestor. The others move with them.
pub fn tops_among(pids: &BTreeSet<u32>) -> Vec<u32> {
    let is_top = |pid: &&u32| {
        let above = proc::ancestors(**pid);
        above.iter().all(|a| a == *pid || !pids.contains(a))
    };
    pids.iter().filter(is_top).copied().collect()
}

/// How much memory moves with a program, at most: what its processes share counts for each of them.
pub fn memory_bytes(pid: u32) -> u64 {
    let of_process = |pid| {
        let status = fs::read_to_string(proc::directory(pid).join("status"));
        moving_kib(&status.unwrap_or_default())
    };
    proc::family(pid).into_iter().map(of_process).sum::<u64>() * 1024
}

/// The memory in the text of `/proc/PID/status` that is in no file.
fn moving_kib(status: &str) -> u64 {
    let fields = status.lines().filter_map(|line| line.split_once(':'));
    let moving = fields.filter(|(name, _)| ["RssAnon", "RssShmem", "VmSwap"].contains(name));
    let kib = moving.filter_map(|(_, value)| value.split_whitespace().next()?.parse::<u64>().ok());
    kib.sum()
}

/// Whether a process is the parent of those whose own parent has ended, and does not care for them: the service manager of the
/// machine, or that of a user.
pub fn adopts(pid: u32) -> bool {
    pid <= 1 || proc::comm(pid) == MANAGER
}

/// All processes of this machine but those that are away.
fn seen(away: &BTreeSet<u32>) -> BTreeMap<u32, Seen> {
    let numbers = proc::all().filter(|pid| !away.contains(pid));
    let seen = numbers.filter_map(|pid| {
        let seen = Seen {
            parent: proc::parent(pid)?,
            uid: *proc::uids(pid).first()?,
            comm: proc::comm(pid),
            cgroup: proc::cgroup(pid),
        };
        Some((pid, seen))
    });
    seen.collect()
}

/// Those programs that no other program has started.
fn tops(all: &BTreeMap<u32, Seen>, named: &[Service]) -> Vec<Program> {
    let programs: BTreeSet<u32> = all
        .iter()
        .filter(|(_, seen)| seen.is_program(named))
        .map(|(pid, _)| *pid)
        .collect();
    let is_top = |pid: &&u32| !programs.contains(&all[*pid].parent);
    programs
        .iter()
        .filter(is_top)
        .map(|pid| Program {
            pid: *pid,
            uid: all[pid].uid,
            comm: all[pid].comm.clone(),
            service: drained_service(&all[pid].cgroup, named),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(parent: u32, uid: u32, comm: &str, cgroup: &str) -> Seen {
        Seen {
            parent,
            uid,
            comm: comm.to_owned(),
            cgroup: cgroup.to_owned(),
        }
    }

    #[test]
    fn a_deputy_names_its_service_unless_that_only_runs_programs() {
        let gitea = service_of_deputy("/system.slice/gitea.service");
        assert_eq!(gitea, Service::named("gitea"));
        for cgroup in [
            "/system.slice/cron.service",
            "/system.slice/ssid.service",
            "/user.slice/user-7.slice/session-3.scope",
            "/user.slice/user-7.slice/user@7.service/session.slice/dbus.service",
        ] {
            assert_eq!(service_of_deputy(cgroup), None, "{cgroup}");
        }
    }

    #[test]
    fn memory_in_files_does_not_move() {
        let status = "VmRSS:\t 700 kB\nRssAnon:\t 100 kB\nRssFile:\t 580 kB\nRssShmem:\t 20 kB\nVmSwap:\t 3 kB\n";
        assert_eq!(moving_kib(status), 123);
    }

    #[test]
    fn programs_of_users_are_found_and_logins_are_not() {
        let session = "/user.slice/user-1000.slice/session-3.scope";
        let manager = "/user.slice/user-1000.slice/user@1000.service/init.scope";
        let service = "/user.slice/user-1000.slice/user@1000.service/app.slice/sync.service";
        let all = BTreeMap::from([
            (10, seen(1, 0, "sshd-session", session)),
            (11, seen(10, 1000, "sshd-session", session)),
            (12, seen(11, 1000, "bash", session)),
            (13, seen(12, 1000, "make", session)),
            (14, seen(1, 1000, "systemd", manager)),
            (15, seen(14, 1000, "(sd-pam)", manager)),
            (16, seen(14, 1000, "sync", service)),
            (17, seen(1, 1001, "gitea", "/system.slice/gitea.service")),
            (18, seen(1, 0, "cron", "/system.slice/cron.service")),
            (
                19,
                seen(1, 0, "htop", "/user.slice/user-0.slice/session-1.scope"),
            ),
            (20, seen(1, NOBODY, "guard", "/")),
            (21, seen(1, 1000, "job", "/")),
            (22, seen(1, 1000, "backup", "/system.slice/cron.service")),
            (
                23,
                seen(
                    14,
                    1000,
                    "sim",
                    &service.replace("sync.service", "run-7.scope"),
                ),
            ),
            (
                24,
                seen(14, 1000, "dbus-daemon", &service.replace("sync", "dbus")),
            ),
            (
                25,
                seen(14, 1000, "pipewire", &service.replace("app", "session")),
            ),
            (26, seen(14, 1000, "generator", manager)),
        ]);
        let found = |named: &[Service]| -> Vec<(u32, bool)> {
            let programs = tops(&all, named).into_iter();
            programs.map(|p| (p.pid, p.service.is_some())).collect()
        };
        let mut expected = vec![
            (12, false),
            (16, true),
            (19, false),
            (21, false),
            (22, false),
            (23, false),
        ];
        assert_eq!(found(&[]), expected);
        expected.insert(2, (17, true));
        assert_eq!(found(&[Service::named("gitea").unwrap()]), expected);
    }
}
