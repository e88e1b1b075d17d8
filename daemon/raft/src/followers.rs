// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the leader learns of the other nodes from their answers to its entries and heartbeats.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::raft::AppendEntriesResponse;
use ssi::proto::id::NodeId;
use tokio::time::Instant;

use super::LogId;
use super::messages::{Answer, NotServed};

/// A daemon that ends may refuse its last messages, and is back soon. So only refusals that span this time count.
const REFUSES_FOR: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Follower {
    /// Since when it answers that it no longer takes part in Raft.
    refuses_since: Option<Instant>,
    /// Whether it has done so for [`REFUSES_FOR`].
    has_stopped: bool,
    /// The last entry that it has stored, according to its answers.
    stored: Option<LogId>,
}

/// The other nodes as the leader knows them. Clones refer to the same knowledge.
#[derive(Clone, Default)]
pub(super) struct Followers(Arc<Mutex<BTreeMap<NodeId, Follower>>>);

impl Followers {
    fn all(&self) -> MutexGuard<'_, BTreeMap<NodeId, Follower>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets a node. Called when this node begins to send to it: another node may have led meanwhile.
    pub(super) fn forget(&self, node: NodeId) {
        self.all().remove(&node);
    }

    /// Whether the node answers that it no longer takes part in Raft.
    pub(super) fn has_stopped(&self, node: NodeId) -> bool {
        self.all().get(&node).is_some_and(|f| f.has_stopped)
    }

    /// Takes the answer of `node` to a message with the entries up to `last`, which follow the entry `before`.
    pub(super) fn answered(
        &self,
        node: NodeId,
        before: Option<LogId>,
        last: Option<LogId>,
        answer: &Answer,
    ) {
        let mut all = self.all();
        let follower = all.entry(node).or_default();
        let refuses = matches!(answer, Answer::Refused(NotServed::Stopped));
        let since = follower.refuses_since.unwrap_or_else(Instant::now);
        follower.refuses_since = refuses.then_some(since);
        follower.has_stopped = refuses && since.elapsed() >= REFUSES_FOR;
        let Answer::Append(answer) = answer else {
            return;
        };
        match answer {
            AppendEntriesResponse::Success => {
                follower.stored = follower.stored.max(last.or(before));
            }
            AppendEntriesResponse::PartialSuccess(stored) => {
                follower.stored = follower.stored.max(*stored);
            }
            AppendEntriesResponse::Conflict if before.is_some() && before <= follower.stored => {
                tracing::error!(
                    %node,
                    "it has lost entries that it had stored: its disk or its virtual machine was set back to an older \
                     state. It gets them again, but what only it and nodes that failed since then had stored is lost: \
                     see \"Back up\" in backup.md"
                );
                follower.stored = None;
            }
            AppendEntriesResponse::Conflict | AppendEntriesResponse::HigherVote(_) => {}
        }
    }
}
