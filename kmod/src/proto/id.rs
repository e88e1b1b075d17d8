// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Node IDs and cluster-wide process IDs.
//!
//! Linux has 22 PID bits. The top five name the node. So every node allocates PIDs from its own range, and a process
//! keeps its PID wherever it runs.

use core::fmt;

/// Number of PID bits below the node ID.
pub const PID_BITS: u32 = 17;
/// Number of PIDs at the start of each range that are reserved for processes older than the module.
pub const ALIASES: u32 = 32_768;
/// Largest node ID.
pub const MAX_NODE: u16 = 31;
/// Number of PIDs at the end of each range that are kept free as a margin: several processors may each allocate one
/// more PID before the first of them wraps around.
pub const GUARD: u32 = 1_024;

/// Number of PIDs that a node can give to new processes.
pub const OWN_NUMBERS: u32 = (1 << PID_BITS) - ALIASES - GUARD;

/// One machine of the cluster, 1 to 31.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct NodeId(u16);

impl NodeId {
    /// The range of a machine that is in no cluster. Its processes keep these PIDs when it joins one.
    pub const ALONE: Self = Self(MAX_NODE);

    /// The node with this number, if it is one.
    pub const fn new(n: u16) -> Option<Self> {
        if n >= 1 && n <= MAX_NODE {
            Some(Self(n))
        } else {
            None
        }
    }

    /// The node's number.
    pub const fn get(self) -> u16 {
        self.0
    }

    /// The first PID that this node gives to a new process.
    pub const fn first_pid(self) -> u32 {
        (self.0 as u32) << PID_BITS | ALIASES
    }

    /// The first PID after those that this node gives to new processes; [`GUARD`] PIDs of its range follow.
    pub const fn end_pid(self) -> u32 {
        (self.0 as u32) << PID_BITS | (ALIASES + OWN_NUMBERS)
    }

    /// The node in whose range `pid` lies.
    pub const fn of_pid(pid: u32) -> Option<Self> {
        let n = pid >> PID_BITS;
        if n <= MAX_NODE as u32 {
            Self::new(n as u16)
        } else {
            None
        }
    }

    /// The PID by which other nodes know process `pid` of this node. Only processes older than the module have another
    /// one, since every node has processes with such low PIDs.
    pub const fn known_elsewhere(self, pid: u32) -> u32 {
        if pid == 0 || pid >= ALIASES {
            return pid;
        }
        (self.0 as u32) << PID_BITS | pid
    }

    /// The PID on this node of the process that other nodes know as `pid`.
    pub const fn known_here(self, pid: u32) -> u32 {
        let own = pid & ((1 << PID_BITS) - 1);
        if pid >> PID_BITS == self.0 as u32 && own < ALIASES {
            return own;
        }
        pid
    }

    /// Whether other nodes can name a process of this node that has this PID: one from its own range, one that has an alias in that
    /// range, or one from its time alone.
    pub const fn has_place_for(self, pid: u32) -> bool {
        self.allocates(pid) || pid < ALIASES || Self::ALONE.allocates(pid)
    }

    /// Whether this node allocates the PID `pid`.
    pub const fn allocates(self, pid: u32) -> bool {
        pid >= self.first_pid() && pid >> PID_BITS == self.0 as u32
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pid_ranges_are_disjoint_and_below_the_kernel_limit() {
        let mut end = 0;
        for n in 1..=MAX_NODE {
            let node = NodeId::new(n).unwrap();
            assert!(node.first_pid() >= end);
            assert!(node.end_pid() > node.first_pid());
            end = node.end_pid();
            assert_eq!(NodeId::of_pid(node.first_pid()), Some(node));
            assert_eq!(NodeId::of_pid(end - 1), Some(node));
        }
        assert!(end < 4_194_304);
    }

    #[test]
    fn processes_older_than_the_module_have_alias_pids_on_other_nodes() {
        let (n1, n2) = (NodeId::new(1).unwrap(), NodeId::new(2).unwrap());
        for pid in [1, 2, 700, ALIASES - 1] {
            let there = n1.known_elsewhere(pid);
            assert_eq!(NodeId::of_pid(there), Some(n1));
            assert!(!n1.allocates(there));
            assert_eq!(n1.known_here(there), pid);
            assert_eq!(n2.known_here(there), there);
        }
        for pid in [0, n1.first_pid(), n2.first_pid()] {
            assert_eq!(n1.known_elsewhere(pid), pid);
            assert_eq!(n1.known_here(pid), pid);
        }
    }

    #[test]
    fn a_pid_from_before_the_module_may_have_no_place() {
        let (n1, n2) = (NodeId::new(1).unwrap(), NodeId::new(2).unwrap());
        for pid in [1, ALIASES - 1, n1.first_pid(), NodeId::ALONE.first_pid()] {
            assert!(n1.has_place_for(pid), "{pid}");
        }
        for pid in [ALIASES, n1.known_elsewhere(700), n2.first_pid()] {
            assert!(!n1.has_place_for(pid), "{pid}");
        }
    }

    #[test]
    fn pids_below_the_ranges_belong_to_no_node() {
        assert_eq!(NodeId::of_pid(1), None);
        assert_eq!(NodeId::of_pid(131_071), None);
        assert_eq!(NodeId::new(0), None);
        assert_eq!(NodeId::new(32), None);
    }
}
