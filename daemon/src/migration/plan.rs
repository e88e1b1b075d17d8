// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a move needs and what it loses.
//!
//! The source describes a process tree ([`survey`]), and the target answers for its paths ([`paths`]) and its memory ([`capacity`]).
//! A move and its rehearsal, which `ssictl why` and dry runs make, ask the same question and judge the answer alike.

pub mod capacity;
pub mod cpus;
pub mod inodes;
pub mod memory;
pub mod numa;
pub mod objects;
pub mod paths;
pub mod port_names;
pub mod ports;
pub mod survey;
pub mod versions;

use std::collections::{BTreeMap, BTreeSet};

use ssi::proto::id::NodeId;

use crate::migration::carry::outgoing::Outcome;
use crate::module::forecast::SegmentRoom;
use crate::transport::messages::plan::Fit;

/// What a rehearsal has found out about a move that would succeed.
#[derive(Clone, Debug)]
pub struct MovePlan {
    /// The target.
    pub to: NodeId,
    /// The memory that it takes there, and the room for that.
    pub fit: Fit,
    /// The same for its segments.
    pub segments: SegmentRoom,
    /// What it takes of [`Fit::shm_room`].
    pub shm_bytes: u64,
    /// The loaded software that is different at the target.
    pub versions: versions::OtherVersions,
    /// The names of the ports that it takes there.
    pub ports: BTreeSet<String>,
    /// The names of the terminals, connections and files that stay open on the source.
    pub losses: BTreeSet<String>,
    /// The names that belong to each program of a convoy, as far as that is known.
    pub of_programs: BTreeMap<u32, BTreeSet<String>>,
    /// Whether some of them stay because of this target.
    pub may_be_improved: bool,
    /// What becomes of the local files of its user, if they go along.
    pub carried: Option<Outcome>,
    /// What is different after the move without being lost; empty if nothing is.
    pub note: String,
}

impl MovePlan {
    /// The losses of one program of the convoy. Those of no known program count for the first one.
    pub fn losses_of(&self, pid: u32, is_first: bool) -> impl Iterator<Item = String> {
        let is_its = move |name: &&String| {
            let mut losers = self
                .of_programs
                .iter()
                .filter(|of| of.1.contains(*name))
                .peekable();
            is_first && losers.peek().is_none() || losers.any(|of| *of.0 == pid)
        };
        self.losses.iter().filter(is_its).cloned()
    }
}
