// SPDX-License-Identifier: MIT OR Apache-2.0

//! The programs that move with another one, in one image. Together they are a convoy.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::MAX_COMPANIONS;

use crate::migration::{network, sessions};
use crate::process::bonds::{Tables, Uses, groups_within};
use crate::process::programs::Program;
use crate::process::{clocks, proc};
use crate::transport::messages::Companion;

/// Maximum number of members that a question omits.
pub const MAX_OMITTED: usize = 16;

/// The first process of each, and the members that a question omits.
#[derive(Clone, Copy, Debug)]
pub struct Companions([u32; MAX_COMPANIONS], [u32; MAX_OMITTED]);

impl Deref for Companions {
    type Target = [u32];

    fn deref(&self) -> &[u32] {
        self.0.split(|pid| *pid == 0).next().unwrap_or_default()
    }
}

impl Companions {
    /// Those of a program that moves alone.
    pub const NONE: Self = Self([0; MAX_COMPANIONS], [0; MAX_OMITTED]);

    /// `None` if there are too many.
    pub fn new(pids: &[u32]) -> Option<Self> {
        let mut all = Self::NONE;
        all.0.get_mut(..pids.len())?.copy_from_slice(pids);
        Some(all)
    }

    /// For the question whether a program would move alone if the first of these members and their descendants had ended.
    pub fn omitting(pids: impl Iterator<Item = u32>) -> Self {
        let mut all = Self::NONE;
        for (place, pid) in all.1.iter_mut().zip(pids) {
            *place = pid;
        }
        all
    }

    /// These members.
    pub fn omitted(&self) -> &[u32] {
        self.1.split(|pid| *pid == 0).next().unwrap_or_default()
    }

    /// The first process of each program of the convoy that `first` leads.
    pub fn roots(&self, first: u32) -> Vec<u32> {
        [&[first], &**self].concat()
    }

    /// All processes that move with `first`, beginning with that. Blocks.
    pub fn moving(&self, first: u32, leave_children: bool) -> Vec<u32> {
        let omitted = BTreeSet::from_iter(self.omitted().iter().copied().flat_map(proc::family));
        let roots = self.roots(first).into_iter();
        roots
            .flat_map(|root| proc::moving(root, leave_children))
            .filter(|pid| !omitted.contains(pid))
            .collect()
    }

    /// What their stubs need. Blocks.
    pub fn describe(&self, first: u32) -> Vec<Companion> {
        let describe = |&pid: &u32| {
            let [own, base] = [pid, first].map(|pid| clocks::shifted(pid, clocks::Clocks::default));
            Companion {
                pid,
                session: sessions::of(&proc::family(pid)).map(Box::new),
                monotonic_ns: own.monotonic_ns.saturating_sub(base.monotonic_ns),
                boottime_ns: own.boottime_ns.saturating_sub(base.boottime_ns),
            }
        };
        self.iter().map(describe).collect()
    }
}

/// Groups the programs that use the same things, and can be in one image. The sets have the first processes of those that live
/// without their homes, of those that are older than this node, and of those that cannot take their System V objects along alone. Blocks.
pub(crate) fn convoys(
    tables: &Tables,
    programs: Vec<Program>,
    [detached, older]: [&BTreeSet<u32>; 2],
    sharing_ipc: &BTreeSet<u32>,
) -> Vec<Vec<(Program, Uses)>> {
    let mut alike = BTreeMap::<_, Vec<_>>::new();
    for program in programs {
        let pid = program.pid;
        let home = match older.contains(&pid) {
            true => Some(NodeId::ALONE),
            false => NodeId::of_pid(pid),
        };
        let home = (home, detached.contains(&pid));
        let of_machine = program
            .service
            .clone()
            .filter(|service| service.user.is_none());
        let mut uses = tables.uses(pid);
        if sharing_ipc.contains(&pid) {
            uses.add_ipc();
        }
        let key = (program.uid, home, of_machine, network::address_of(pid));
        alike.entry(key).or_default().push((program, uses));
    }
    alike
        .into_values()
        .flat_map(|all| groups_within(all, MAX_COMPANIONS + 1))
        .collect()
}
