// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a move needs and what it loses.
//!
//! The source describes a process tree ([`survey`]), and the target answers for its paths ([`paths`]) and its memory ([`capacity`]).
//! A move and its rehearsal, which `ssictl why` and dry runs make, ask the same question and judge the answer alike.

pub mod capacity;
pub(super) mod counters;
pub mod cpus;
pub mod forked;
pub mod inodes;
pub mod memory;
pub mod numa;
pub mod objects;
pub mod parking_room;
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

/// Files that one warning names.
const MAX_NAMED: usize = 5;
/// The clients of sssd connect again by themselves.
pub const RECONNECTS: &str = "unix socket to /var/lib/sss/pipes/nss";

/// The first of these names that are a loss, if there are some.
pub fn listed(names: &BTreeSet<String>) -> Option<String> {
    let mut lost = names.iter().filter(|name| *name != RECONNECTS);
    let first = lost.by_ref().take(MAX_NAMED);
    let mut named = Vec::from_iter(first.map(|name| name.escape_debug().to_string()));
    named.extend(lost.next().map(|_| "and more".to_owned()));
    (!named.is_empty()).then(|| named.join(", "))
}

/// Adds a sentence to a note.
pub fn add_note(note: &mut String, more: &str) {
    if !note.is_empty() {
        note.push_str("; ");
    }
    note.push_str(more);
}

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
