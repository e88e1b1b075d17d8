// SPDX-License-Identifier: MIT OR Apache-2.0

//! The programs that users run on this machine: those of their sessions, their services, and their jobs. A service of the machine
//! counts only if it is among those that are `named`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::service::{Service, Unit};
use super::stat::Stat;
use super::{anchor, proc};
use crate::base::accounts;

pub use unum_api::account::is_person;

/// Where systemd has the sessions, service managers and guests of users.
const OF_USERS: &str = "/user.slice/";
/// Where systemd has the services of the machine, some of which run as ordinary users.
const OF_SYSTEM: &str = "/system.slice/";
/// Where systemd has the files of those that `systemd-run` has made.
pub const TRANSIENT: &str = "/run/systemd/transient";
/// Those of them that run jobs of users, guests, or the logins of a machine without pam_systemd.
const WITH_PROGRAMS: [&str; 4] = ["ssh.service", "cron.service", "atd.service", "ssid.service"];
/// The UIDs that Debian reserves for packages. systemd-homed and some directories give them to people all the same.
const OF_DEBIAN: std::ops::Range<u32> = 60_000..65_000;
/// The processes of a login, which mean nothing on another machine. Root runs them, or one that root runs has started them.
const PART_OF_LOGIN: [&str; 5] = ["sshd", "sshd-session", "login", "agetty", "ssi-login"];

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

/// Whether a cgroup is a scope of the machine that `systemd-run` may have made. That of a container has its ID in its name.
fn is_scope_of_job(cgroup: &str) -> bool {
    let name = cgroup.strip_prefix("/system.slice/");
    let name = name.and_then(|path| path.split('/').next()?.strip_suffix(".scope"));
    name.is_some_and(|name| {
        !name.starts_with("unum-") && name.split('-').all(|word| word.len() != 64)
    })
}

/// What is known about a process of this machine.
#[derive(Clone, Debug)]
struct Seen {
    parent: u32,
    uid: u32,
    comm: String,
    cgroup: String,
    /// Whether its home is another node.
    is_guest: bool,
}

impl Seen {
    /// Whether it runs where the programs of users do.
    fn is_among_programs(&self, named: &[Service]) -> bool {
        let is_of_person = is_person(self.uid);
        match Unit::of_cgroup(&self.cgroup) {
            _ if drained_service(&self.cgroup, named).is_some() => true,
            Unit::Manager | Unit::ForSessions(_) => false,
            Unit::Service(_) => {
                let unit = self.cgroup.strip_prefix(OF_SYSTEM);
                is_of_person && unit.is_some_and(|unit| WITH_PROGRAMS.contains(&unit))
            }
            _ if self.cgroup.starts_with(OF_USERS) => true,
            _ => is_of_person && !self.is_in_unit_of_machine() && !self.is_in_pod(),
        }
    }

    /// Whether it is in a service of the machine, whatever the slice of that, or in a scope beside those.
    fn is_in_unit_of_machine(&self) -> bool {
        let service = Service::of_cgroup(&self.cgroup);
        (self.cgroup.starts_with(OF_SYSTEM) || service.is_some_and(|one| one.user.is_none()))
            && !self.is_in_pod()
    }

    /// The pods of manifests are replaced, and not moved.
    fn is_in_pod(&self) -> bool {
        let slice = self
            .cgroup
            .strip_prefix("/machine.slice/")
            .and_then(|rest| rest.split_once('/'));
        slice.is_some_and(|(slice, _)| Path::new(unum_api::pods::SLICES).join(slice).exists())
    }

    fn is_named_like_login(&self) -> bool {
        PART_OF_LOGIN.contains(&self.comm.as_str())
    }
}

/// The processes that run on this machine at one moment.
#[derive(Clone, Debug)]
pub struct Here {
    all: BTreeMap<u32, Seen>,
    named: Vec<Service>,
}

impl Here {
    /// Looks at all processes. `away` are the deputies of those that run on other nodes, and `guests` have another home.
    pub fn look(away: &BTreeSet<u32>, guests: &BTreeSet<u32>, named: Vec<Service>) -> Self {
        let see = |pid| {
            let stat = Stat::of(pid).filter(|stat| stat.is_alive)?;
            let seen = Seen {
                parent: stat.parent,
                uid: *proc::uids(pid).first()?,
                comm: stat.comm,
                cgroup: proc::cgroup(pid),
                is_guest: guests.contains(&pid),
            };
            Some((pid, seen))
        };
        let numbers =
            proc::all().filter(|pid| !away.contains(pid) && anchor::main_of(*pid).is_none());
        let all = numbers.filter_map(see).collect();
        Self { all, named }
    }

    /// Whether this process is a program, or a part of one.
    pub fn is_program(&self, pid: u32) -> bool {
        let is_meant = |seen: &Seen| seen.is_among_programs(&self.named) && !self.is_login(seen);
        let seen = self.all.get(&pid);
        seen.is_some_and(|seen| seen.is_guest || is_meant(seen))
    }

    fn is_login(&self, seen: &Seen) -> bool {
        let is_roots = |seen: &Seen| seen.uid == 0 && seen.is_named_like_login();
        let parent = self.all.get(&seen.parent);
        is_roots(seen)
            || seen.is_named_like_login() && parent.is_some_and(is_roots)
            || self.is_cockpit_login(seen)
    }

    /// In Cockpit, root's `cockpit-session` starts an ssh agent and the user's bridge. For administrative access, that bridge
    /// starts another one through sudo.
    fn is_cockpit_login(&self, seen: &Seen) -> bool {
        if seen.comm == "ssh-agent" {
            return seen.cgroup.starts_with(OF_SYSTEM) && seen.cgroup.contains("/cockpit-session@");
        }
        std::iter::successors(Some(seen), |seen| self.all.get(&seen.parent))
            .take(4)
            .find(|seen| !["cockpit-bridge", "sudo"].contains(&seen.comm.as_str()))
            .is_some_and(|first| first.uid == 0 && first.comm == "cockpit-session")
    }

    /// Those programs that no other program has started, in the order of their numbers.
    pub fn programs(&self) -> Vec<Program> {
        let all = self.all.iter();
        all.filter(|(pid, seen)| self.is_program(**pid) && !self.is_program(seen.parent))
            .map(|(pid, seen)| Program {
                pid: *pid,
                uid: seen.uid,
                comm: seen.comm.clone(),
                service: drained_service(&seen.cgroup, &self.named),
            })
            .collect()
    }

    /// The programs of people in units of the machine that are not drained, such as the notebooks of JupyterHub, with their cgroups.
    /// An account is that of a daemon, whatever its UID, if it cannot log in, and an installed service runs as it or it is one
    /// [`OF_DEBIAN`]. People who use only
    /// a browser may have no shell either, but their programs are children of a server, or transient units. Blocks.
    pub fn in_other_units(&self) -> Vec<(Program, String)> {
        let transient = Path::new(TRANSIENT);
        let mut of_services = BTreeSet::new();
        for (program, _) in self.in_units_except(&BTreeSet::new()) {
            let is_main = self
                .all
                .get(&program.pid)
                .is_some_and(|seen| seen.parent == 1);
            let is_installed = |service: Service| !transient.join(service.unit()).exists();
            if OF_DEBIAN.contains(&program.uid)
                || is_main && program.service.is_some_and(is_installed)
            {
                of_services.insert(program.uid);
            }
        }
        self.in_units_except(&accounts::without_login(&of_services))
    }

    fn in_units_except(&self, daemons: &BTreeSet<u32>) -> Vec<(Program, String)> {
        let is_meant = |pid: u32| {
            let is_personal = |seen: &Seen| {
                is_person(seen.uid)
                    && !daemons.contains(&seen.uid)
                    && seen.is_in_unit_of_machine()
                    && !self.is_login(seen)
            };
            self.all.get(&pid).is_some_and(is_personal) && !self.is_program(pid)
        };
        let tops = self
            .all
            .iter()
            .filter(|(pid, seen)| is_meant(**pid) && !is_meant(seen.parent));
        let program = |(pid, seen): (&u32, &Seen)| {
            let (comm, service) = (seen.comm.clone(), Service::of_cgroup(&seen.cgroup));
            (
                Program {
                    pid: *pid,
                    uid: seen.uid,
                    comm,
                    service,
                },
                seen.cgroup.clone(),
            )
        };
        tops.map(program).collect()
    }

    /// The first processes in services and in scopes of `systemd-run` that belong to none of the programs `known`. Most are
    /// daemons. The jobs of cron, atd and sshd count as first processes.
    pub fn others(&self, known: &BTreeSet<u32>) -> Vec<Program> {
        let meant = |pid: u32| {
            let seen = self.all.get(&pid)?;
            let is_host = match seen.cgroup.strip_prefix(OF_SYSTEM) {
                Some("ssh.service") => seen.comm.starts_with("sshd"),
                unit => unit.is_some_and(|unit| {
                    WITH_PROGRAMS.contains(&unit)
                        && unit.strip_suffix(".service") == Some(&seen.comm)
                }),
            };
            let is_in_unit =
                Service::of_cgroup(&seen.cgroup).is_some() || is_scope_of_job(&seen.cgroup);
            (is_in_unit && !is_host && !self.is_login(seen) && !seen.is_in_pod()).then_some(seen)
        };
        let first = |&pid: &u32| {
            let seen = meant(pid)?;
            let above = std::iter::successors(Some(pid), |pid| Some(self.all.get(pid)?.parent));
            let is_first = meant(seen.parent).is_none_or(|parent| parent.cgroup != seen.cgroup)
                && !above.take(self.all.len()).any(|pid| known.contains(&pid));
            is_first.then(|| Program {
                pid,
                uid: seen.uid,
                comm: seen.comm.clone(),
                service: Service::of_cgroup(&seen.cgroup),
            })
        };
        self.all.keys().filter_map(first).collect()
    }

    /// The drained services that have processes here.
    pub fn services(&self) -> BTreeSet<Service> {
        let of = |seen: &Seen| drained_service(&seen.cgroup, &self.named);
        self.all.values().filter_map(of).collect()
    }

    /// The services of the machine that have processes here.
    pub fn services_of_machine(&self) -> BTreeSet<Service> {
        let all = self.all.values();
        let all = all.filter_map(|seen| Service::of_cgroup(&seen.cgroup));
        all.filter(|service| service.user.is_none()).collect()
    }

    /// Has the processes of further services of the machine count as programs.
    pub fn name(&mut self, services: impl IntoIterator<Item = Service>) {
        self.named.extend(services);
    }

    /// Leaves out a task that is only what remains of a process.
    pub fn leave_out(&mut self, pid: u32) {
        self.all.remove(&pid);
    }
}

/// Whether a process of this user in this control group is a program that belongs to no service.
pub fn is_of_login(uid: u32, cgroup: String) -> bool {
    let seen = Seen {
        parent: 0,
        uid,
        comm: String::new(),
        cgroup,
        is_guest: false,
    };
    seen.is_among_programs(&[]) && drained_service(&seen.cgroup, &[]).is_none()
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
    let here = Here::look(&BTreeSet::new(), &BTreeSet::new(), vec![service.clone()]);
    let is_of_it = |seen: &Seen| Service::of_cgroup(&seen.cgroup).as_ref() == Some(service);
    let mut all = here.all.iter();
    all.any(|(pid, seen)| is_of_it(seen) && here.is_program(*pid))
}

/// Those of these processes that have none of the others as an ancestor. The others move with them.
pub fn tops_among(pids: &BTreeSet<u32>) -> Vec<u32> {
    let is_top = |pid: &&u32| {
        let above = proc::ancestors(**pid);
        above.iter().all(|a| a == *pid || !pids.contains(a))
    };
    pids.iter().filter(is_top).copied().collect()
}

/// Whether a process is the parent of those whose own parent has ended, and does not care for them: the service manager of the
/// machine, or that of a user.
pub fn adopts(pid: u32) -> bool {
    pid <= 1 || Unit::of_cgroup(&proc::cgroup(pid)) == Unit::Manager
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
            is_guest: false,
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
    fn people_in_services_are_found_and_daemons_are_not() {
        let (hub, ssh) = ("/system.slice/hub.service", "/system.slice/ssh.service");
        let all = BTreeMap::from([
            (10, seen(1, 1001, "hub", hub)),
            (11, seen(10, 1000, "notebook", hub)),
            (12, seen(11, 1000, "kernel", hub)),
            (13, seen(10, 33, "proxy", hub)),
            (14, seen(10, 61_200, "dynamic", hub)),
            (15, seen(1, 0, "sshd-session", ssh)),
            (16, seen(15, 1000, "sshd-session", ssh)),
            (17, seen(16, 1000, "bash", ssh)),
        ]);
        let here = Here {
            all,
            named: Vec::new(),
        };
        assert!(
            here.in_units_except(&[1001].into())
                .iter()
                .map(|p| p.0.pid)
                .eq([11])
        );
        assert!(here.programs().iter().map(|p| p.pid).eq([17]));
    }

    #[test]
    fn a_service_is_one_in_any_slice() {
        let all = BTreeMap::from([
            (10, seen(1, 1000, "wiki", "/apps.slice/wiki.service")),
            (
                11,
                seen(1, 1000, "job", "/user.slice/user-1000.slice/job.service"),
            ),
            (
                12,
                seen(1, 64_055, "qemu", "/machine.slice/machine-qemu.scope"),
            ),
            (13, seen(1, 60_100, "homed", "/system.slice/cron.service")),
        ]);
        let named = Vec::new();
        let here = Here { all, named };
        assert!(here.programs().iter().map(|p| p.pid).eq([13]));
        let in_units = here.in_units_except(&BTreeSet::new());
        assert!(in_units.iter().map(|p| p.0.pid).eq([10, 11]));
    }

    #[test]
    fn jobs_of_root_are_found_and_the_daemons_that_start_them_are_not() {
        let (cron, ssh) = ("/system.slice/cron.service", "/system.slice/ssh.service");
        let container = format!("/system.slice/docker-{:064}.scope", 1);
        let all = BTreeMap::from([
            (10, seen(1, 0, "cron", cron)),
            (11, seen(10, 0, "cron", cron)),
            (12, seen(11, 0, "sh", cron)),
            (13, seen(12, 0, "backup", cron)),
            (14, seen(1, 1000, "job", cron)),
            (15, seen(14, 0, "sudo", "/system.slice/run-7.scope")),
            (16, seen(1, 0, "sshd", ssh)),
            (17, seen(16, 101, "sshd-auth", ssh)),
            (18, seen(1, 0, "tmux: server", ssh)),
            (19, seen(1, 0, "dd", "/system.slice/run-8.scope")),
            (20, seen(1, 0, "nginx", &container)),
            (21, seen(1, 0, "cp", "/system.slice/copy.scope")),
        ]);
        let named = Vec::new();
        let others = Here { all, named }.others(&[14].into());
        assert!(others.iter().map(|p| p.pid).eq([12, 18, 19, 21]));
    }

    #[test]
    fn a_login_to_cockpit_is_no_program_but_what_it_starts_is() {
        let session = "/user.slice/user-1000.slice/session-3.scope";
        let unit = "/system.slice/system-cockpit.slice/cockpit-session@1.service";
        let all = BTreeMap::from([
            (10, seen(1, 0, "cockpit-session", session)),
            (11, seen(1, 1000, "ssh-agent", unit)),
            (12, seen(10, 1000, "cockpit-bridge", session)),
            (13, seen(12, 1000, "sudo", session)),
            (14, seen(13, 0, "cockpit-bridge", session)),
            (15, seen(12, 1000, "bash", session)),
            (16, seen(14, 0, "apt", session)),
            (17, seen(1, 1000, "cockpit-session", session)),
            (18, seen(1, 1000, "cockpit-bridge", session)),
        ]);
        let named = Vec::new();
        let here = Here { all, named };
        assert!(here.programs().iter().map(|p| p.pid).eq(15..=18));
        assert!(here.in_units_except(&BTreeSet::new()).is_empty());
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
            (20, seen(1, 65_534, "guard", "/")),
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
            (27, seen(1, 1000, "sshd", session)),
            (28, seen(1, 1000, "systemd", session)),
            (
                29,
                Seen {
                    is_guest: true,
                    ..seen(1, 0, "guest", "/")
                },
            ),
        ]);
        let found = |named: &[Service]| -> Vec<(u32, bool)> {
            let (all, named) = (all.clone(), named.to_vec());
            let programs = Here { all, named }.programs().into_iter();
            programs.map(|p| (p.pid, p.service.is_some())).collect()
        };
        let mut expected = vec![
            (12, false),
            (16, true),
            (19, false),
            (21, false),
            (22, false),
            (23, false),
            (27, false),
            (28, false),
            (29, false),
        ];
        assert_eq!(found(&[]), expected);
        expected.insert(2, (17, true));
        assert_eq!(found(&[Service::named("gitea").unwrap()]), expected);
    }
}
