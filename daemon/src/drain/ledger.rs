// SPDX-License-Identifier: MIT OR Apache-2.0

//! What has become of the programs of one drain, and the warnings that follow from that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use ssi::proto::id::NodeId;

use super::attached::Attached;
use super::ends::{self, Gone};
use super::local_files::{Owners, Temporary};
use crate::migration::plan::listed;
use crate::process::list::Listed;
use crate::process::object::Object;
use crate::transport::messages::ties::{Dependent, Dependents, TieKind, Ties};
use crate::transport::messages::{Drained, Place, Progress};

/// The programs and users that a drain concerns.
#[derive(Debug)]
pub struct Ledger {
    own: NodeId,
    /// The programs that have to be alive in the end, each with the node to which the drain has moved it.
    watched: BTreeMap<u32, Drained>,
    /// For each that it has moved, the names of the other processes by their PIDs.
    members: BTreeMap<u32, BTreeMap<u32, String>>,
    /// The hosts of the programs that have come home for their files.
    pub(super) fetched_from: BTreeMap<u32, NodeId>,
    began: Instant,
    /// The processes whose losses were named.
    warned: BTreeSet<u32>,
    /// The users of the programs. `None` stands for one whom a node of protocol 13 has not named.
    users: BTreeSet<Option<u32>>,
    pub(super) attached: Attached,
    pub(super) owners: Owners,
    /// A connection that is no loss, because it only waits for this answer.
    pub(super) asking: Option<Object>,
}

/// The files that a program of another node would lose with this one.
pub(super) fn files_of(program: &Dependent) -> BTreeSet<Object> {
    let files = program.files.iter().map(|name| Object::decode(name));
    files.filter(|file| !file.reconnects()).collect()
}

impl Ledger {
    /// An empty one for the node that is drained.
    pub fn new(own: NodeId) -> Self {
        Self {
            own,
            watched: BTreeMap::new(),
            members: BTreeMap::new(),
            fetched_from: BTreeMap::new(),
            began: Instant::now(),
            warned: BTreeSet::new(),
            users: BTreeSet::new(),
            attached: Attached::default(),
            owners: Owners::default(),
            asking: None,
        }
    }

    /// Notes a program, or what has become of it.
    pub fn watch(&mut self, program: &Drained) {
        self.users.insert(Some(program.uid));
        self.watched.insert(program.pid, program.clone());
    }

    /// Whether a program was noted.
    pub fn watches(&self, pid: u32) -> bool {
        self.watched.contains_key(&pid)
    }

    /// Whether the drain has moved a process.
    pub fn has_moved(&self, pid: u32) -> bool {
        self.members
            .iter()
            .any(|(first, others)| *first == pid || others.contains_key(&pid))
    }

    /// Notes the processes that have moved with a program, with their names.
    pub fn watch_members(&mut self, program: u32, mut members: BTreeMap<u32, String>) {
        members.remove(&program);
        self.members.insert(program, members);
    }

    /// The warning that a program of another node loses its files here, and `more`, unless it has had one.
    pub(super) fn dependent(
        &mut self,
        program: &Dependent,
        mut more: BTreeSet<Object>,
    ) -> Option<Progress> {
        if self.own.allocates(program.pid) {
            self.users.extend(program.uid.map(Some));
        }
        if program.members.iter().any(|pid| self.warned.contains(pid)) {
            return None;
        }
        more.extend(files_of(program));
        self.attached.discount(&program.comm, &mut more);
        let warning = self.loss(program.pid, &program.comm, "loses", &more)?;
        self.warned.extend(&program.members);
        Some(warning)
    }

    /// Notes the user of a program that has left this node earlier.
    pub fn concerns(&mut self, uid: Option<u32>) {
        self.users.insert(uid);
    }

    /// The files among these ties that are open on this node, except those of processes for which they were named before.
    pub(super) fn files_here(&mut self, ties: Ties) -> BTreeSet<Object> {
        let mut here = ties.ties;
        let own = u32::from(self.own.get());
        here.retain(|t| {
            t.node == own
                && t.kind() == TieKind::File
                && !Object::decode(&t.name).reconnects()
                && !self.warned.contains(&t.pid)
        });
        self.warned.extend(here.iter().map(|t| t.pid));
        here.into_iter().map(|t| Object::decode(&t.name)).collect()
    }

    /// The warning that a program `loses`, or `may lose`, these things, if there are some.
    pub(super) fn loss(
        &mut self,
        pid: u32,
        comm: &str,
        verb: &str,
        names: &BTreeSet<Object>,
    ) -> Option<Progress> {
        let names = listed(names)?;
        self.warned.insert(pid);
        Some(Progress {
            uid: crate::process::proc::uids(pid).first().copied(),
            ..self.at_reboot(format!("{pid} {} {verb} {names}", comm.escape_debug()))
        })
    }

    fn at_reboot(&self, loss: String) -> Progress {
        let warning = format!("when {} goes down, {loss}", self.own);
        Progress {
            warning,
            loss,
            ..Progress::default()
        }
    }

    /// The warnings about the temporary files of the users who have programs.
    pub fn temporary(&self, found: &Temporary) -> Vec<Progress> {
        let is_concerned = |uid: u32| self.users.contains(&Some(uid)) || self.users.contains(&None);
        let of_users = found.of_users.iter().filter(|of| is_concerned(*of.0));
        let of_users = of_users.filter_map(|(uid, names)| {
            let left = names
                .iter()
                .filter(|name| self.owners.is_left(*uid, name.as_ref()));
            Some(format!(
                "user {uid} loses {}",
                listed(&left.cloned().collect())?
            ))
        });
        let unread = found.unread.iter().filter(|_| !self.users.is_empty());
        let unread = unread.map(|place| {
            format!(
                "users may lose files in {}, which has too many to examine",
                place.display()
            )
        });
        of_users
            .chain(unread)
            .map(|loss| self.at_reboot(loss))
            .collect()
    }

    /// The reports about the processes that run nowhere in any of these lists. One list may miss a process that is moving. `told`
    /// is what the nodes have answered after that.
    pub fn missing(&self, lists: &[Listed], told: &BTreeMap<NodeId, Dependents>) -> Vec<Progress> {
        let rows = lists.iter().flat_map(|all| &all.processes);
        let running = BTreeSet::from_iter(rows.filter(|p| p.place() != Place::Away).map(|p| p.pid));
        // An earlier process may have had the same PID.
        let oldest_s = self.began.elapsed().as_secs() + 1;
        let fates = told.values().flat_map(|node| &node.fates);
        let fates = fates.filter(|f| u64::from(f.age_s) <= oldest_s);
        let status_of = |pid| {
            let its = fates.clone().filter(|f| f.pid == pid && !f.of_descendant);
            its.min_by_key(|f| f.age_s).map(|f| f.status)
        };
        let mut reports = Vec::new();
        for program in self.watched.values().filter(|p| p.why.is_empty()) {
            let is_host = |node: NodeId| u32::from(node.get()) == program.to;
            let members = self.members.get(&program.pid);
            let has = |pid| pid == program.pid || members.is_some_and(|all| all.contains_key(&pid));
            let mut below = fates.clone().filter(|f| f.of_descendant && has(f.pid));
            reports.extend(below.find_map(|f| ends::of_descendant(program, f.status)));
            let members = members.into_iter().flatten();
            let all = [(&program.pid, &program.comm)].into_iter().chain(members);
            for (&pid, comm) in all.filter(|p| !running.contains(p.0)) {
                if lists
                    .iter()
                    .all(|all| all.with_unlisted_guests().any(is_host))
                {
                    let warning = format!(
                        "n{} does not say whether {pid} {} still runs",
                        program.to,
                        comm.escape_debug()
                    );
                    reports.push(Progress {
                        warning,
                        ..Progress::default()
                    });
                    break;
                }
                let gone = Gone {
                    process: Drained {
                        pid,
                        comm: comm.clone(),
                        ..program.clone()
                    },
                    is_first: pid == program.pid,
                    has_loss: self.warned.contains(&program.pid),
                    status: status_of(pid),
                    host_tells: told
                        .iter()
                        .any(|(node, its)| is_host(*node) && its.knows_fates),
                };
                reports.extend(gone.report());
            }
        }
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_short_and_printable() {
        let of = |names: &str| listed(&names.chars().map(String::from).collect());
        assert_eq!(of(""), None);
        assert_eq!(of("\nabcde").as_deref(), Some("\\n, a, b, c, d, and more"));
    }

    #[test]
    fn every_end_is_named_and_one_without_a_cause_fails() {
        let mut ledger = Ledger::new(NodeId::new(1).unwrap());
        for (pid, to) in [(5, 0), (6, 2), (7, 2)] {
            ledger.watch(&Drained {
                pid,
                to,
                comm: "a".to_owned(),
                ..Drained::default()
            });
        }
        ledger.warned.insert(6);
        let [early, hung_up, killed] = &ledger.missing(&[Listed::default()], &BTreeMap::new())[..]
        else {
            panic!("all three are gone");
        };
        assert_eq!(
            [&early.loss, &hung_up.loss],
            ["5 a has ended", "6 a has ended"]
        );
        assert!(
            killed
                .program
                .as_ref()
                .is_some_and(|p| p.ended && p.to == 0)
        );
    }
}
