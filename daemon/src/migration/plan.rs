// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a move needs and what it loses.
//!
//! The source describes a process tree ([`survey`]), and the target answers for its paths ([`paths`]) and its memory ([`capacity`]).
//! A move and its rehearsal, which `ssictl why` and dry runs make, ask the same question and judge the answer alike.

pub mod capacity;
pub mod cpus;
pub mod memory;
pub mod paths;
pub mod survey;
pub mod versions;

use std::collections::BTreeSet;

use ssi::proto::id::NodeId;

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
    /// The names of the terminals, connections and files that stay open on the source.
    pub losses: BTreeSet<String>,
    /// Whether some of them stay because of this target.
    pub may_be_improved: bool,
    /// What is different after the move without being lost; empty if nothing is.
    pub note: String,
}
