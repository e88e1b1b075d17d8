// SPDX-License-Identifier: MIT OR Apache-2.0

//! An old image must not bring back old rights, so each restart admits its user anew. Blocks.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use std::sync::Arc;

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;

use super::error::{Result, declined, unavailable};
use super::format::Detail;
use super::{Images, lock, wait};
use crate::base::accounts::{self, Kind, Names, Owner};
use crate::base::command;
use crate::base::priority::is_urgent;
use crate::base::standing::closures;
use crate::placement::admission::admit_arrival;
use crate::process::programs::is_person;
use crate::process::service::Service;
use crate::process::{cgroup_limits, proc};
use crate::this_node::ThisNode;
use crate::transport::messages::Prepare;
use crate::transport::messages::checkpoint::{Bounds, Head, Purpose};

impl Images {
    /// Whether a process here is from before this machine was a node, or older than the module.
    pub(super) async fn is_older(&self, pid: u32) -> bool {
        !self.here.own.allocates(pid) && self.here.module.is_older(pid).await.unwrap_or(false)
    }

    /// Whether an image has such processes. No node answers for their PIDs.
    pub(super) fn is_of_single_server(&self, request: &Prepare) -> bool {
        let is_free = |node: &Arc<ThisNode>| {
            node.own() != NodeId::ALONE && node.peer(NodeId::ALONE).is_none()
        };
        request.home == u32::from(NodeId::ALONE.get())
            && self.here.node.as_ref().is_none_or(is_free)
    }

    /// The home of a stored program. The PIDs of a single server stay its own when it joins a cluster.
    fn home_of(&self, head: &Head, request: &Prepare) -> NodeId {
        let counts = |home: &NodeId| {
            self.is_of_other_node(head) || *home != NodeId::ALONE && self.here.node.is_some()
        };
        let single = self.is_of_single_server(request).then_some(NodeId::ALONE);
        single
            .or(NodeId::of_pid(head.pid))
            .filter(counts)
            .unwrap_or(self.here.own)
    }

    pub(super) fn is_of_other_node(&self, head: &Head) -> bool {
        ![self.own(), NodeId::ALONE.get().into()].contains(&head.node)
    }

    /// Checks that this node takes a process of `home` with these UIDs.
    pub(super) fn must_host(&self, home: NodeId, uids: &[u32]) -> Result<()> {
        let here = &self.here;
        Ok(wait(admit_arrival(
            &here.incoming,
            here.node.as_deref(),
            home,
            uids,
        ))?)
    }

    /// A restart is an arrival, also on the node that has made the image. Only a parked program counts as still being there.
    pub(super) fn admit_restart(&self, head: &Head, request: &Prepare) -> Result<()> {
        if head.purpose() == Purpose::Parked {
            return Ok(());
        }
        let home = self.home_of(head, request);
        self.must_host(home, &request.uids)?;
        if let Some(others) = request
            .needs
            .as_ref()
            .and_then(|needs| needs.others.as_ref())
            && (home != self.here.own || self.is_of_other_node(head))
        {
            wait(self.here.incoming.admit_others(home, &request.uids, others))?;
        }
        Ok(())
    }
}

/// The groups of an account; none if they cannot be looked up. The programs of one park or resume share an answer, unless the local
/// accounts change meanwhile.
fn groups_of(name: &str) -> Vec<u32> {
    const SHARED_FOR: Duration = Duration::from_secs(10);
    type Key = (String, [Option<SystemTime>; 2]);
    static RECENT: Mutex<BTreeMap<Key, (Instant, Vec<u32>)>> = Mutex::new(BTreeMap::new());
    let changed =
        ["/etc/passwd", "/etc/group"].map(|file| fs::metadata(file).ok()?.modified().ok());
    let key = (name.to_owned(), changed);
    lock(&RECENT).retain(|_, (at, _)| at.elapsed() < SHARED_FOR);
    if let Some((_, groups)) = lock(&RECENT).get(&key).filter(|_| is_urgent()) {
        return groups.clone();
    }
    let groups = accounts::groups_of(name);
    if is_urgent() && !groups.is_empty() {
        lock(&RECENT).insert(key, (Instant::now(), groups.clone()));
    }
    groups
}

fn owner_of(request: &Prepare) -> Owner {
    Owner::from(*request.owner.clone().unwrap_or_default())
}

/// What the name services say now about the user of an image.
#[derive(Debug, Default)]
pub(super) struct Account {
    /// The names of all users of its processes.
    names: Names,
    pub closures: Vec<String>,
    pub groups: Vec<u32>,
}

impl Account {
    /// That of the user `uid` of a request that has just been made, and so has today's names.
    pub(super) fn of_new(uid: u32, request: &Prepare) -> Self {
        Self::with_names(uid, owner_of(request).users)
    }

    fn with_names(uid: u32, names: Names) -> Self {
        let name = names.get(&uid).filter(|_| uid != 0);
        Self {
            closures: closures(uid),
            groups: name.map(|name| groups_of(name)).unwrap_or_default(),
            names,
        }
    }
}

/// The circumstances of a start.
#[derive(Default)]
pub(super) struct Prospect {
    pub account: Account,
    /// The rights of the user, if it is not an administrator who asks.
    pub bounds: Option<Bounds>,
    pub is_forced_by_admin: bool,
    /// Whether the image comes over an edge, so that what it says about its account does not count.
    pub is_crossing: bool,
    /// Whether the units of the image are at hand.
    pub has_units: bool,
    /// The series of the kernel, if the start comes after a boot. The module compares its own series in the same way.
    pub next_series: Option<u32>,
}

impl Prospect {
    /// That of a start now, which nobody forces.
    pub(super) fn now(head: &Head, detail: &Detail) -> Result<Self> {
        let uids = owner_of(&detail.request).uids;
        let names = accounts::names(Kind::User, &uids).map_err(unavailable)?;
        Ok(Self {
            account: Account::with_names(head.uid, names),
            ..Self::default()
        })
    }

    /// Checks that the account is open. Returns the groups that the program loses.
    pub(super) fn admit(&self, head: &Head, detail: &Detail) -> Result<Vec<u32>> {
        let (uid, account, bounds) = (head.uid, &self.account, self.bounds.as_ref());
        let closed = |how: &str| {
            declined(
                "account-closed",
                format!(
                    "user {uid} {how}: an administrator can restore the account, or remove the image"
                ),
            )
        };
        if account.names != owner_of(&detail.request).users {
            return Err(closed("was removed or renamed"));
        }
        if let Some(how) = account
            .closures
            .iter()
            .find(|how| !detail.closed.contains(how))
        {
            return Err(closed(how));
        }
        let has_name = account.names.contains_key(&uid);
        // A program that goes on keeps the groups that it had beside those of its account: from its unit, from PAM, or from before a
        // `usermod`. One that starts again from a checkpoint does not.
        let keeps_own = match head.purpose() {
            _ if self.is_crossing => false,
            Purpose::Parked | Purpose::Files => true,
            Purpose::Suspended | Purpose::Protected => !detail.account_groups.is_empty(),
            Purpose::Checkpoint => false,
        };
        let is_parked = keeps_own && matches!(head.purpose(), Purpose::Parked | Purpose::Files);
        // A user who starts an image himself gets no group from it: he may have stored the program to outlast its removal.
        let keeps_own = keeps_own && (is_parked || bounds.is_none());
        let is_at_stake = |gid: &&u32| !keeps_own || detail.account_groups.contains(gid);
        let real = Vec::from_iter(detail.real_gids.iter().filter(is_at_stake));
        let others = Vec::from_iter(detail.groups.iter().filter(is_at_stake));
        if uid == 0 || !has_name && bounds.is_none() || real.is_empty() && others.is_empty() {
            return Ok(Vec::new());
        }
        if has_name && account.groups.is_empty() {
            return Err(unavailable(format!(
                "the groups of user {uid} cannot be looked up"
            )));
        }
        let is_lost = |gid: &&u32| {
            !account.groups.contains(gid)
                && bounds.is_none_or(|bounds| !bounds.groups.contains(gid))
                && (!is_parked || is_known(**gid))
        };
        match real.into_iter().find(is_lost) {
            Some(gid) if !self.is_forced_by_admin => Err(closed(&format!("is not in group {gid}"))),
            _ => Ok(others.into_iter().filter(is_lost).copied().collect()),
        }
    }
}

/// Whether a group can be looked up. After a boot, a directory service that is late lists neither it nor its members.
fn is_known(gid: u32) -> bool {
    accounts::names(Kind::Group, &[gid]).is_ok_and(|names| !names.is_empty())
}

/// Refuses a process of `uid` in a service of the machine, which an image would let it outlive. A service without limits may run the
/// programs of people, as cron does.
pub(super) fn must_be_free_of_service(pid: u32, uid: u32) -> std::result::Result<(), Failure> {
    let cgroup = proc::cgroup(pid);
    match Service::of_cgroup(&cgroup).filter(|service| service.user.is_none()) {
        Some(service) if !is_person(uid) || !cgroup_limits::limited_levels(&cgroup).is_empty() => {
            Err(Failure::refused(
                ssi::proto::uapi::Reason::Confined,
                format!("process {pid} belongs to {service}, which an image would leave: ask root"),
            ))
        }
        _ => Ok(()),
    }
}

/// Whether Yama lets a user read the memory of all his processes on this machine.
pub(super) fn users_may_trace() -> bool {
    match fs::read_to_string("/proc/sys/kernel/yama/ptrace_scope") {
        Ok(scope) => scope.trim() == "0",
        Err(e) => e.kind() == std::io::ErrorKind::NotFound,
    }
}

/// The rights of the process of `uid` that asks for a restart, or for the contents of an image.
///
/// # Errors
/// When it is confined, and would get around that.
pub(crate) fn bounds_of(pid: u32, uid: u32) -> std::result::Result<Bounds, Failure> {
    let read = |name: &str| fs::read_to_string(proc::directory(pid).join(name)).unwrap_or_default();
    let (status, label) = (read("status"), read("attr/apparmor/current"));
    let is_like_ours = |name: &&str| {
        fs::read_link(proc::directory(pid).join(name)).ok()
            == fs::read_link(format!("/proc/self/{name}")).ok()
    };
    let is_free = ["NoNewPrivs:\t0", "Seccomp:\t0"]
        .iter()
        .all(|line| status.lines().any(|one| one == *line))
        && (label.is_empty() || label.contains("unconfined"))
        && ["ns/user", "ns/pid", "root"].iter().all(is_like_ours);
    let user = proc::file_user(pid).filter(|_| is_free && proc::belongs_to(pid, uid));
    let user = user.ok_or_else(|| {
        Failure::refused(
            ssi::proto::uapi::Reason::Confined,
            "a confined process cannot restart or read images: use an ordinary login",
        )
    })?;
    must_be_free_of_service(pid, uid)?;
    let limits = hard_limits(&read("limits"));
    let nice =
        rustix::process::getpriority_process(rustix::process::Pid::from_raw(pid.cast_signed()));
    let (nice, oom) = nice
        .ok()
        .zip(read("oom_score_adj").trim().parse().ok())
        .filter(|_| limits.len() >= 16)
        .ok_or(Failure::NoProcess(pid))?;
    Ok(Bounds {
        limits,
        nice,
        oom,
        groups: [user.groups, vec![user.gid]].concat(),
    })
}

fn hard_limits(text: &str) -> Vec<u64> {
    text.lines()
        .skip(1)
        .filter_map(|line| {
            Some(
                line.get(26..)?
                    .split_whitespace()
                    .nth(1)?
                    .parse()
                    .unwrap_or(u64::MAX),
            )
        })
        .collect()
}

/// The rights that PAM gives a user. They are read from runuser(1) itself, because he could trace its child.
pub(super) fn bounds_of_login(name: &str) -> Result<Bounds> {
    // This daemon has a lower limit for descriptors than systemd gives to others.
    const SCRIPT: &str = r#"ulimit -n 524288; coproc { exec /usr/sbin/runuser -u "$0" -- cat; }
        echo >&"${COPROC[1]}"; read -rn 1 -u "${COPROC[0]}" && cat "/proc/$COPROC_PID/limits""#;
    let limits = hard_limits(&String::from_utf8_lossy(&command::output([
        "30", "bash", "-c", SCRIPT, name,
    ])?));
    (limits.len() >= 16)
        .then(|| Bounds {
            limits,
            ..Bounds::default()
        })
        .ok_or_else(|| unavailable(format!("`runuser -u {name}` fails")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A group that exists on every machine, and one that no name service knows.
    const KNOWN: u32 = 0;
    const UNKNOWN: u32 = 3_999_999;

    /// The groups that a program with this real and this supplementary group loses, whose account has had the groups `then`, and has
    /// only its own group 1000 now. `None` for a refusal.
    fn lost(
        purpose: Purpose,
        [real, other]: [u32; 2],
        then: &[u32],
        force: bool,
    ) -> Option<Vec<u32>> {
        let users = Names::from([(1000, "anna".to_owned())]);
        let account = Account {
            names: users.clone(),
            groups: vec![1000],
            ..Account::default()
        };
        let head = Head {
            uid: 1000,
            purpose: purpose.into(),
            ..Head::default()
        };
        let mut detail = Detail {
            real_gids: vec![real],
            groups: vec![other],
            account_groups: then.to_vec(),
            ..Detail::default()
        };
        let owner = Owner {
            uids: vec![1000],
            users,
            ..Owner::default()
        };
        detail.request.owner = Some(Box::new(owner.into()));
        let at = Prospect {
            account,
            is_forced_by_admin: force,
            ..Prospect::default()
        };
        at.admit(&head, &detail).ok()
    }

    #[test]
    fn a_program_that_goes_on_loses_only_the_groups_that_its_account_has_lost_since() {
        for purpose in [Purpose::Parked, Purpose::Suspended, Purpose::Protected] {
            assert_eq!(lost(purpose, [KNOWN; 2], &[1000], false), Some(vec![]));
            let then = [1000, KNOWN];
            assert_eq!(
                lost(purpose, [1000, KNOWN], &then, false),
                Some(vec![KNOWN])
            );
            assert_eq!(lost(purpose, [KNOWN, 1000], &then, false), None);
            assert_eq!(lost(purpose, [KNOWN, 1000], &then, true), Some(vec![]));
        }
    }

    #[test]
    fn a_checkpoint_brings_back_no_group_that_its_account_lacks() {
        let lost = |groups| lost(Purpose::Checkpoint, groups, &[1000], false);
        assert_eq!(lost([1000, KNOWN]), Some(vec![KNOWN]));
        assert_eq!(lost([KNOWN, 1000]), None);
    }

    #[test]
    fn a_parked_program_keeps_the_groups_of_a_directory_that_is_late() {
        let lost = |purpose| lost(purpose, [1000, UNKNOWN], &[1000, UNKNOWN], false);
        assert_eq!(lost(Purpose::Parked), Some(vec![]));
        assert_eq!(lost(Purpose::Suspended), Some(vec![UNKNOWN]));
    }

    #[test]
    fn a_program_that_was_parked_in_format_2_keeps_the_group_of_its_unit() {
        assert_eq!(lost(Purpose::Parked, [KNOWN; 2], &[], false), Some(vec![]));
        assert_eq!(lost(Purpose::Suspended, [KNOWN; 2], &[], false), None);
    }
}
