// SPDX-License-Identifier: MIT OR Apache-2.0

//! Recovery when the majority is lost for good. An administrator makes one of the remaining nodes the only voter, by
//! changing its files. Raft itself cannot do this, because it would have to assume that the other nodes are not alive.
//!
//! Nothing may get lost that a remaining node knows to be committed. So the chosen node must have all such entries.
//! There always is such a node: the committed entries of two nodes are prefixes of the same log, so one contains the
//! other.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, Membership};
use ssi::proto::id::NodeId;
use tokio::time::Instant;
use unum_state::{Command, Outcome, State};

use super::log::{LogFile, Record};
use super::{Change, Claim, Consensus, Entry, Error, LogId, Vote, claim, gap, log, raft_id};
use crate::messages::{Answer, Extent, Request};
use crate::state_machine::Machine;

impl Consensus {
    /// The extent of this node's log. `asked` is the last entry that the requesting node has applied.
    pub(super) fn extent(&self, asked: Option<LogId>) -> Extent {
        let applied = self.0.raft.metrics().borrow_watched().last_applied;
        Extent {
            has: asked.is_none_or(|id| self.0.log.has(&id, applied)),
            applied,
            last: self.0.log.last(),
        }
    }

    /// The first of `others` that has more of the replicated state than this node, or that does not answer and so may
    /// have more.
    pub async fn find_newer_log(&self, others: &BTreeSet<NodeId>) -> Option<NodeId> {
        let until = Instant::now() + self.0.timing.answer();
        for node in others {
            let own = self.extent(None);
            let asked = self.ask(*node, &Request::Extent(own.applied), until).await;
            let Ok(Answer::Extent(its)) = asked else {
                return Some(*node);
            };
            let lacks = its
                .applied
                .is_some_and(|id| !self.0.log.has(&id, own.applied));
            // The node has all that is committed here, and further entries that may have been
            // acknowledged.
            let has_more = its.has && its.last > own.last;
            if lacks || has_more {
                return Some(*node);
            }
        }
        None
    }
}

/// The files of a node that is not running, and the state that results from them.
#[derive(Debug)]
pub struct OfflineNode {
    own: NodeId,
    _lock: Claim,
    log: LogFile,
    /// The state after all entries, including those that may not be committed.
    pub state: State,
}

impl OfflineNode {
    /// Opens the files of `own` in `dir`.
    ///
    /// # Errors
    /// As [`Consensus::open`].
    pub fn open(dir: &Path, own: NodeId) -> Result<Self, Error> {
        let lock = claim(dir)?;
        let machine = Machine::open(dir).map_err(Error::Disk)?;
        let log = LogFile::open(dir.join(log::NAME), own).map_err(Error::Disk)?;
        gap(dir, log.held().purged, machine.applied())?;
        let mut state = State::clone(&machine.watch().borrow());
        let entries = log.held().entries.values();
        for entry in entries.filter(|e| Some(e.log_id) > machine.applied()) {
            if let EntryPayload::Normal(change) = &entry.payload {
                state.apply(&change.0);
            }
        }
        Ok(Self {
            own,
            _lock: lock,
            log,
            state,
        })
    }

    /// Makes this node the only voter and adds `changes` to its log. Either all of this is done or nothing.
    ///
    /// # Errors
    /// When one of the changes is refused, or the log cannot be written.
    pub fn take_over(mut self, changes: Vec<Command>) -> Result<(), Error> {
        for change in &changes {
            if let Outcome::Refused(refusal) = self.state.apply(change) {
                return Err(Error::Refused(refusal));
            }
        }
        let held = self.log.held();
        let last = held.last();
        let terms = [
            held.vote.map(|v| v.leader_id.term),
            last.map(|id| id.leader_id.term),
        ];
        // No node was ever asked for its vote in this term.
        let term = terms.into_iter().flatten().max().unwrap_or(0) + 1;
        let vote = Vote::new(term, raft_id(self.own));
        let nodes = self.state.servers().map(|(node, _)| raft_id(*node));
        let voters = BTreeSet::from([raft_id(self.own)]);
        let members = Membership::new_with_defaults(vec![voters], nodes);
        let changes = changes.into_iter().map(|c| EntryPayload::Normal(Change(c)));
        let payloads = std::iter::once(EntryPayload::Membership(members)).chain(changes);
        let first = last.map_or(0, |id| id.index + 1);
        let entries = (first..).zip(payloads).map(|(index, payload)| {
            Record::Entry(Arc::new(Entry {
                log_id: LogId::new(vote.leader_id.to_committed(), index),
                payload,
            }))
        });
        let records = std::iter::once(Record::Vote(vote)).chain(entries);
        self.log.extend(records.collect()).map_err(Error::Disk)
    }
}
