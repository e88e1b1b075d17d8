// SPDX-License-Identifier: MIT OR Apache-2.0

//! The session that logind has for a parked ssh login.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Units;
use crate::base::oom;
use crate::checkpoint::store::Store;
use crate::checkpoint::wait;
use crate::migration::logins::{self, SESSIONS};
use crate::migration::units::transfer;
use crate::process::service::Unit;
use crate::process::{cgroup_limits, proc, wrappers};

/// What logind is told again.
const SETTINGS: [&str; 6] = ["SERVICE", "TYPE", "CLASS", "TTY", "REMOTE", "REMOTE_HOST"];
/// logind answers when the service manager of the user has started.
const CREATE_IN: Duration = Duration::from_secs(90);
/// A boot makes far fewer sessions before the resume.
const MAX_SKIPPED_IDS: u32 = 4096;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(in crate::checkpoint) struct Session {
    /// The wrapper.
    pub leader: u32,
    uid: u32,
    /// Empty on a machine without pam_systemd.
    settings: BTreeMap<String, String>,
    /// Its ID, if that is the leader's ID for the kernel's audit, or else 0.
    id: u32,
    /// The processes of the image that are in its scope.
    members: Vec<u32>,
    /// The programs of the login that are not idle.
    pub programs: Vec<u32>,
}

impl Session {
    /// That of a login of the user `uid`, whose image has the processes `pids` and these `programs`.
    pub(super) fn of(leader: u32, uid: u32, pids: &BTreeSet<u32>, programs: &[u32]) -> Self {
        let cgroup = proc::cgroup(leader);
        let id = match Unit::of_cgroup(&cgroup) {
            Unit::Session(id) => id,
            _ => String::new(),
        };
        let text = fs::read_to_string(format!("{SESSIONS}/{id}")).unwrap_or_default();
        let settings = text.lines().filter_map(|line| line.split_once('='));
        let settings = settings.filter(|(name, _)| SETTINGS.contains(name));
        let mut started = wrappers::child_of(leader)
            .map(proc::children)
            .unwrap_or_default();
        started.retain(|pid| programs.contains(pid));
        Self {
            leader,
            uid,
            settings: settings
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            id: id.parse().unwrap_or(0),
            members: pids
                .iter()
                .copied()
                .filter(|pid| proc::cgroup(*pid) == cgroup)
                .collect(),
            programs: started,
        }
    }

    /// Whether it makes logind start the service manager of its user.
    pub(super) fn manager(&self) -> Option<u32> {
        (!self.settings.is_empty()).then_some(self.uid)
    }

    /// Makes it again around processes that run. logind takes the ID from the leader, which has it only then.
    pub(in crate::checkpoint) fn create(&self) -> io::Result<()> {
        if self.settings.is_empty() {
            return Ok(());
        }
        let first = proc::cgroup(self.leader);
        let setting = |name| self.settings.get(name).map_or("", String::as_str);
        let session = logins::NewSession {
            service: setting("SERVICE"),
            kind: setting("TYPE"),
            class: setting("CLASS"),
            terminal: setting("TTY"),
            is_remote: setting("REMOTE") == "1",
            host: setting("REMOTE_HOST"),
        };
        let fifo =
            wait(session.create(self.uid, self.leader, CREATE_IN)).map_err(io::Error::other)?;
        // When this FIFO is closed, logind takes that for a logout. The leader has only the dead descriptor of the old one.
        oom::exposed("tail")
            .args(["--follow", "--sleep-interval=5", "/dev/null"])
            .arg(format!("--pid={}", self.leader))
            .stdin(fifo)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        // Limits that were set on the old session are on that scope now. In another one, the memory that is back would not count.
        if !cgroup_limits::limited_levels(&first).is_empty() {
            return Ok(());
        }
        let scope = proc::cgroup(self.leader);
        // They may have started others by now.
        let all = || {
            self.members
                .iter()
                .flat_map(|pid| proc::family(*pid))
                .collect()
        };
        transfer(all, |from| from == first, &scope)
    }
}

/// Keeps the sessions of this boot from getting the IDs of parked ones, which PAM releases by these IDs at their logout. The kernel
/// counts them, and takes the next whenever a process is given a login UID. This process is spent afterwards.
pub(in crate::checkpoint) fn skip_ids(store: &Store) {
    let all = store.heads().into_iter();
    let all = all.filter_map(|head| Units::read(store, &head.id).ok());
    let ids = all
        .flat_map(|units| units.sessions)
        .map(|session| session.id);
    for _ in 0..ids.max().unwrap_or(0).min(MAX_SKIPPED_IDS) {
        if fs::write("/proc/self/loginuid", "0").is_err() {
            break;
        }
    }
}
