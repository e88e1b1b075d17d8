// SPDX-License-Identifier: MIT OR Apache-2.0

//! What has become of the programs of one drain, and the warnings that follow from that.

use std::collections::{BTreeMap, BTreeSet};

use ssi::proto::id::NodeId;

use super::local_files::Temporary;
use crate::process::list::Listed;
use crate::transport::messages::ties::{TieKind, Ties};
use crate::transport::messages::{Drained, Place, Progress};

/// Files that one warning names.
const MAX_NAMED: usize = 5;
/// The clients of sssd connect again by themselves.
const RECONNECTS: &str = "unix socket to /var/lib/sss/pipes/nss";

/// The programs and users that a drain concerns.
#[derive(Debug)]
pub struct Ledger {
    own: NodeId,
    /// The programs that have to be alive in the end, each with the node to which the drain has moved it.
    watched: BTreeMap<u32, Drained>,
    /// The processes whose losses were named.
    warned: BTreeSet<u32>,
    /// The users of the programs. `None` stands for one whom a node of protocol 13 has not named.
    users: BTreeSet<Option<u32>>,
}

/// The first of these names that are a loss, if there are some.
pub fn listed(names: &BTreeSet<String>) -> Option<String> {
    let mut lost = names.iter().filter(|name| *name != RECONNECTS);
    let first = lost.by_ref().take(MAX_NAMED);
    let mut named = Vec::from_iter(first.map(|name| name.escape_debug().to_string()));
    named.extend(lost.next().map(|_| "and more".to_owned()));
    (!named.is_empty()).then(|| named.join(", "))
}

/// The report about a program that has not outlived its move to the node `to`.
pub fn ended(program: Drained) -> Drained {
    let why = format!(
        "it was gone after its move; `journalctl -b` on n{} may say why",
        program.to
    );
    Drained {
        to: 0,
        ended: true,
        why,
        ..program
    }
}

impl Ledger {
    /// An empty one for the node that is drained.
    pub fn new(own: NodeId) -> Self {
        Self {
            own,
            watched: BTreeMap::new(),
            warned: BTreeSet::new(),
            users: BTreeSet::new(),
        }
    }

    /// Notes a program, or what has become of it.
    pub fn watch(&mut self, program: &Drained) {
        self.users.insert(Some(program.uid));
        match program.ended {
            true => self.watched.remove(&program.pid),
            false => self.watched.insert(program.pid, program.clone()),
        };
    }

    /// Notes the user of a program that has left this node earlier.
    pub fn concerns(&mut self, uid: Option<u32>) {
        self.users.insert(uid);
    }

    /// The files among these ties that are open on this node, except those of processes for which they were named before.
    pub fn files_here(&mut self, ties: Ties) -> BTreeSet<String> {
        let mut here = ties.ties;
        let own = u32::from(self.own.get());
        here.retain(|t| {
            t.node == own && t.kind() == TieKind::File && !self.warned.contains(&t.pid)
        });
        self.warned.extend(here.iter().map(|t| t.pid));
        here.into_iter().map(|t| t.name).collect()
    }

    /// The warning that a program `loses`, or `may lose`, these things, if there are some.
    pub fn loss(
        &self,
        pid: u32,
        comm: &str,
        verb: &str,
        names: &BTreeSet<String>,
    ) -> Option<Progress> {
        Some(self.at_reboot(format!(
            "{pid} {} {verb} {}",
            comm.escape_debug(),
            listed(names)?
        )))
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
        let of_users = of_users
            .filter_map(|(uid, names)| Some(format!("user {uid} loses {}", listed(names)?)));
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

    /// The reports about the programs that run nowhere in any of these lists. One list may miss a process that is moving.
    ///
    /// That is a failure of the drain if it has moved the program with all that it had open. A shell whose terminal has hung up, or a
    /// job that has finished before its turn, only gets a warning.
    pub fn missing(&self, lists: &[Listed]) -> Vec<Progress> {
        let rows = lists.iter().flat_map(|all| &all.processes);
        let running = BTreeSet::from_iter(rows.filter(|p| p.place() != Place::Away).map(|p| p.pid));
        let gone = self
            .watched
            .values()
            .filter(|p| !running.contains(&p.pid) && p.why.is_empty());
        let report = |p: &Drained| {
            let hides_it = |all: &Listed| {
                all.with_unlisted_guests()
                    .any(|node| u32::from(node.get()) == p.to)
            };
            if lists.iter().all(hides_it) {
                let (pid, comm) = (p.pid, p.comm.escape_debug());
                let warning = format!("n{} does not say whether {pid} {comm} still runs", p.to);
                return Progress {
                    warning,
                    ..Progress::default()
                };
            }
            if p.to != 0 && !self.warned.contains(&p.pid) {
                return ended(p.clone()).into();
            }
            let loss = format!("{} {} has ended", p.pid, p.comm.escape_debug());
            Progress {
                warning: format!("{loss} during the drain"),
                loss,
                ..Progress::default()
            }
        };
        gone.map(report).collect()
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
        let [early, hung_up, killed] = &ledger.missing(&[Listed::default()])[..] else {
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
