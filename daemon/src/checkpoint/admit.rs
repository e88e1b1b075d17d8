// SPDX-License-Identifier: MIT OR Apache-2.0

//! An old image must not bring back old rights, so each restart admits its user anew. Blocks.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;

use super::error::{Result, declined, unavailable};
use super::format::Detail;
use super::{Images, lock, wait};
use crate::base::accounts::{self, Kind, Owner};
use crate::base::command;
use crate::base::priority::is_urgent;
use crate::base::standing::closures;
use crate::placement::admission::admit_arrival;
use crate::process::programs::is_person;
use crate::process::service::Service;
use crate::process::{cgroup_limits, proc};
use crate::transport::messages::Prepare;
use crate::transport::messages::checkpoint::{Bounds, Head, Purpose};

impl Images {
    /// The home of a stored program. The PIDs of a single server stay its own when it joins a cluster.
    pub(super) fn home_of(&self, head: &Head) -> NodeId {
        let counts = |home: &NodeId| {
            self.is_of_other_node(head) || *home != NodeId::ALONE && self.here.node.is_some()
        };
        NodeId::of_pid(head.pid)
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
        let home = self.home_of(head);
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

/// What id(1) prints. The programs that resume together after a boot share an answer.
fn groups_of(name: &str) -> std::io::Result<Vec<u8>> {
    const SHARED_FOR: Duration = Duration::from_secs(10);
    static RECENT: Mutex<BTreeMap<String, (Instant, Vec<u8>)>> = Mutex::new(BTreeMap::new());
    lock(&RECENT).retain(|_, (at, _)| at.elapsed() < SHARED_FOR);
    if let Some((_, listed)) = lock(&RECENT).get(name).filter(|_| is_urgent()) {
        return Ok(listed.clone());
    }
    let listed = command::output(["20", "id", "-G", "--", name])?;
    if is_urgent() && !listed.is_empty() {
        lock(&RECENT).insert(name.to_owned(), (Instant::now(), listed.clone()));
    }
    Ok(listed)
}

/// Checks the account of an image. Returns the groups that its user no longer has.
pub(super) fn admit(head: &Head, detail: &Detail, bounds: Option<&Bounds>) -> Result<Vec<u32>> {
    let (uid, owner) = (
        head.uid,
        Owner::from(*detail.request.owner.clone().unwrap_or_default()),
    );
    let closed = |how: &str| {
        declined(
            "account-closed",
            format!(
                "user {uid} {how}: an administrator can restore the account, or remove the image"
            ),
        )
    };
    let names = accounts::names(Kind::User, &owner.uids).map_err(unavailable)?;
    if names != owner.users {
        return Err(closed("was removed or renamed"));
    }
    if let Some(how) = closures(uid)
        .iter()
        .find(|how| !detail.closed.contains(how))
    {
        return Err(closed(how));
    }
    if uid == 0 || !names.contains_key(&uid) && bounds.is_none() {
        return Ok(Vec::new());
    }
    let listed = names.get(&uid).map(|name| groups_of(name)).transpose()?;
    if listed.as_ref().is_some_and(Vec::is_empty) {
        return Err(unavailable(format!(
            "the groups of user {uid} cannot be looked up"
        )));
    }
    let listed = String::from_utf8(listed.unwrap_or_default()).unwrap_or_default();
    let mut present: Vec<u32> = listed
        .split_whitespace()
        .filter_map(|id| id.parse().ok())
        .collect();
    present.extend(bounds.iter().flat_map(|bounds| &bounds.groups));
    if let Some(gid) = detail.real_gids.iter().find(|gid| !present.contains(gid)) {
        return Err(closed(&format!("is not in group {gid}")));
    }
    Ok(detail
        .groups
        .iter()
        .copied()
        .filter(|id| !present.contains(id))
        .collect())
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
