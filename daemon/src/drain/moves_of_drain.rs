// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the moves of one drain have in common.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use unum_api::failure::Failure;

use crate::base::user::User;
use crate::drain::ledger::Ledger;
use crate::migration::source::DryRun;
use crate::placement::About;
use crate::placement::one_node::Mappers;
use crate::placement::room::{Room, Segments};

/// A time that can be postponed, for all its clones.
#[derive(Clone, Debug)]
pub(super) struct Deadline(Arc<Mutex<Instant>>);

impl Deadline {
    pub(super) fn after(time: Duration) -> Self {
        Self(Arc::new(Mutex::new(Instant::now() + time)))
    }

    pub(super) fn left(&self) -> Duration {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) - Instant::now()
    }

    pub(super) fn postpone(&self, by: Duration) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) += by;
    }
}

#[derive(Debug)]
pub(super) struct Moves {
    /// The administrator who drains the node.
    pub(super) user: User,
    /// Only say where programs would move.
    pub(super) dry_run: bool,
    /// A program stays rather than lose something.
    pub(super) strict: bool,
    /// Whether the node goes down afterwards, also with programs that stay.
    pub(super) goes_down: bool,
    /// What can be parked, if that is better than to lose something by a move.
    pub(super) roster: Option<std::sync::Arc<crate::checkpoint::Roster>>,
    /// The first processes of the programs that stay for that reason.
    pub(super) parked: tokio::sync::Mutex<Vec<u32>>,
    /// When no other move begins.
    pub(super) until: Option<Deadline>,
    /// Found before the first move.
    pub(super) mappers: OnceCell<Mappers>,
    /// The memory that other nodes have left.
    pub(super) room: Room,
    segments: Segments,
    /// By PID: the bytes on a node that were taken for a program before its turn.
    promised: Mutex<BTreeMap<u32, (NodeId, u64)>>,
    ledger: Mutex<Ledger>,
}

impl Moves {
    pub(super) fn new(
        own: NodeId,
        user: User,
        dry_run: bool,
        strict: bool,
        until: Option<Deadline>,
    ) -> Self {
        Self {
            user,
            dry_run,
            strict,
            goes_down: false,
            roster: None,
            parked: tokio::sync::Mutex::default(),
            until,
            mappers: OnceCell::new(),
            room: Room::default(),
            segments: Segments::default(),
            promised: Mutex::default(),
            ledger: Mutex::new(Ledger::new(own)),
        }
    }

    /// Takes the room that a program of this user needs at its target.
    pub(super) fn take_room(&self, uid: u32, run: &DryRun) -> Result<(), Failure> {
        for (node, bytes) in run
            .roots
            .iter()
            .filter_map(|pid| self.promised().remove(pid))
        {
            self.room.give_back(node, uid, bytes);
        }
        self.room.take(run.target.node, uid, &run.target.fit)?;
        if !self.dry_run {
            return Ok(());
        }
        let taken = self.segments.take(run);
        taken.inspect_err(|_| {
            self.room
                .give_back(run.target.node, uid, run.target.fit.bytes)
        })
    }

    /// The request of the administrator about a process.
    pub(super) fn about(&self, pid: u32) -> About {
        About::new(pid, self.user, false)
    }

    pub(super) fn promised(&self) -> MutexGuard<'_, BTreeMap<u32, (NodeId, u64)>> {
        self.promised.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
