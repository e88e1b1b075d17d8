// SPDX-License-Identifier: GPL-2.0-only

//! Remote calls: the wait for the answers of other nodes, which ends with a deadline or with their sessions.

use crate::dsm::nodes::Nodes;
use crate::proto::id::NodeId;
use crate::proto::wire::Kind;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::{Until, WaitQueue, Woken};
use kernel::sync::{new_spinlock, Arc, SpinLock};

/// What a node has answered.
pub type Reply = Result<KVVec<u8>>;

table! {
    /// Calls that wait for other nodes, by their random IDs.
    calls: Waiting
}

struct Answers {
    /// The nodes that have not answered yet.
    missing: Nodes,
    /// Answers that the caller has not taken yet. There is room for all.
    new: KVec<(NodeId, Reply)>,
}

/// What a caller shares with the threads that receive its answers.
#[pin_data]
pub struct Waiting {
    kind: Kind,
    #[pin]
    answers: SpinLock<Answers>,
    #[pin]
    answered: WaitQueue,
}

/// A call that was sent. Once this is dropped, further answers are discarded.
pub struct Pending(u64, Arc<Waiting>);

impl Pending {
    /// Has `send` send a frame of this kind with this ID to each node. Its error counts as the answer.
    ///
    /// # Errors
    /// `ENOMEM`; `EEXIST` when the ID is in use.
    pub fn start(
        kind: Kind,
        id: u64,
        nodes: Nodes,
        send: impl Fn(NodeId) -> Result,
    ) -> Result<Self> {
        let answers = Answers {
            missing: nodes,
            new: KVec::with_capacity(nodes.iter().count(), GFP_KERNEL)?,
        };
        let waiting = pin_init!(Waiting {
            kind,
            answers <- new_spinlock!(answers),
            answered <- WaitQueue::new(),
        });
        let waiting = Arc::pin_init(waiting, GFP_KERNEL)?;
        calls::insert(id, waiting.clone())?;
        for node in nodes.iter() {
            if let Err(e) = send(node) {
                answer(kind, id, node, Err(e));
            }
        }
        Ok(Self(id, waiting))
    }

    /// Waits for one more answer.
    ///
    /// # Errors
    /// `ETIMEDOUT`; `EINTR` when the caller is being killed.
    pub fn next(&self, limit_ms: u32) -> Result<(NodeId, Reply)> {
        let has_one = || !self.1.answers.lock().new.is_empty();
        let is_killed = self.1.answered.wait(Until::Kill, limit_ms, has_one) == Woken::Signal;
        let answer = self.1.answers.lock().new.pop();
        answer.ok_or(if is_killed { EINTR } else { ETIMEDOUT })
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        calls::remove(self.0);
    }
}

/// Passes an answer to the call of this kind, if that still waits for this node.
pub fn answer(kind: Kind, id: u64, from: NodeId, reply: Reply) {
    let Some(waiting) = calls::get(id).filter(|w| w.kind == kind) else {
        return;
    };
    let mut answers = waiting.answers.lock();
    if answers.missing.has(from) {
        answers.missing = answers.missing.without(from);
        let _ = answers.new.push_within_capacity((from, reply));
        waiting.answered.wake();
    }
}

/// Answers all calls of this kind to a dead node with `ENOTCONN`.
pub fn peer_dead(kind: Kind, peer: NodeId) {
    calls::all().for_each(|(id, _)| answer(kind, id, peer, Err(ENOTCONN)));
}
