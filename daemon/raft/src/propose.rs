// SPDX-License-Identifier: MIT OR Apache-2.0

//! Changes and reads of the replicated state. Any node accepts them and forwards them to the leader.

use std::sync::Arc;
use std::time::Duration;

use openraft::error::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::{LinearizerOption, ReadPolicy};
use ssi::proto::id::NodeId;
use tokio::time::{Instant, sleep, timeout};
use unum_state::kv;
use unum_state::{Command, Outcome, State, Unique};

use super::{AGAIN_MS, Change, Consensus, Error, Role, left, node_number, raft_id};
use crate::messages::{self, Answer, NotServed, Request};
use crate::transport::{self, NoAnswer};

/// Number of attempts if it is unknown whether a change was made.
const PROPOSE_TRIES: u32 = 3;
/// Time to wait for the answer of a node that no longer leads.
const FAREWELL: Duration = Duration::from_millis(500);

impl Consensus {
    /// Proposes a change to the leader, whichever node that is.
    ///
    /// # Errors
    /// [`Error::Unknown`] means that the change may have been made. All other errors mean that it was not.
    pub async fn propose(&self, command: Command) -> Result<Outcome, Error> {
        fits(&command)?;
        if let Some(upstream) = self.0.upstream.get() {
            return upstream.propose(command).await;
        }
        let until = Instant::now() + self.0.timing.answer();
        loop {
            let leader = match self.propose_here(&command, until).await {
                Ok(outcome) => return Ok(outcome),
                Err(NotServed::NotLeader(leader)) => leader,
                // A new leader has had no contact to a majority yet.
                Err(NotServed::Unavailable) => None,
                Err(refusal) => return Err(refusal.into()),
            };
            if let Some(leader) = self.other(leader) {
                let request = Request::Propose(command.clone());
                match self.ask_leader(leader, &request, until).await {
                    Ok(Answer::Proposed(outcome)) => return Ok(outcome),
                    Ok(Answer::Refused(NotServed::NotLeader(_) | NotServed::Unavailable)) => {}
                    Ok(Answer::Refused(NotServed::Bad)) | Err(NoAnswer::NotSent) => {}
                    Ok(_) | Err(NoAnswer::Lost) => return Err(Error::Unknown),
                }
            }
            again(until).await?;
        }
    }

    /// Makes a change that only the leader may propose. This node must be the leader.
    ///
    /// # Errors
    /// As [`Self::propose`], and [`Error::NotLeader`]. The command is never forwarded, because another leader would
    /// consider it an offence.
    pub async fn propose_as_leader(&self, command: Command) -> Result<Outcome, Error> {
        fits(&command)?;
        let until = Instant::now() + self.0.timing.answer();
        Ok(self.propose_here(&command, until).await?)
    }

    /// Proposes a change, and repeats this while it is unknown whether the change was made. The command must have no
    /// further effect if it is applied twice.
    ///
    /// # Errors
    /// As [`Self::propose`].
    pub async fn propose_until_known(&self, command: Command) -> Result<Outcome, Error> {
        for tries in 0..PROPOSE_TRIES {
            match self.propose(command.clone()).await {
                Err(Error::Unknown) => {}
                Err(Error::Unavailable) if tries > 0 => break,
                known => return known,
            }
        }
        Err(Error::Unknown)
    }

    /// Changes a value exactly once. `id` is a random number.
    ///
    /// # Errors
    /// As [`Self::propose`].
    pub async fn write(
        &self,
        id: Unique,
        name: String,
        expected: Option<u64>,
        value: Option<Vec<u8>>,
    ) -> Result<kv::Outcome, Error> {
        let command = kv::Command {
            id,
            after: self.0.state.borrow().kv.revision(),
            name,
            expected,
            value,
        };
        match self.propose_until_known(Command::Kv(command)).await? {
            Outcome::Kv(outcome) => Ok(outcome),
            Outcome::Refused(refusal) => Err(Error::Refused(refusal)),
            _ => Err(Error::Unknown),
        }
    }

    /// Proposes a command to Raft on this node, which must be the leader.
    pub(super) async fn propose_here(
        &self,
        command: &Command,
        until: Instant,
    ) -> Result<Outcome, NotServed> {
        let status = self.status();
        if status.role == Role::Stopped {
            return Err(NotServed::Stopped);
        }
        if status.role == Role::Leader && !status.has_majority {
            return Err(NotServed::Unavailable);
        }
        let write = self.0.raft.client_write(Change(command.clone()));
        match timeout(left(until), write).await {
            Ok(Ok(answer)) => Ok(answer.data),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to)))) => {
                Err(NotServed::NotLeader(to.leader_id.and_then(node_number)))
            }
            _ => Err(NotServed::Unknown),
        }
    }

    /// A consistent read: returns a state that contains everything committed before the call.
    ///
    /// # Errors
    /// When no majority can be reached.
    pub async fn read(&self) -> Result<Arc<State>, Error> {
        #[cfg(test)]
        if super::tests::READS_ARE_STALE.get() {
            return Ok(Arc::clone(&self.0.state.borrow()));
        }
        self.catch_up(&Request::ReadIndex).await?;
        Ok(Arc::clone(&self.watch().borrow()))
    }

    /// Waits until this node has applied everything that was committed before the call. This is like a read, but takes
    /// up to two heartbeats, and the leader sends no additional messages for it.
    ///
    /// # Errors
    /// When no majority can be reached.
    pub async fn quorum_check(&self) -> Result<(), Error> {
        self.catch_up(&Request::QuorumCheck).await
    }

    /// Gets the read index from the leader, and waits until this node has applied the log up to it.
    async fn catch_up(&self, how: &Request) -> Result<(), Error> {
        if let Some(upstream) = self.0.upstream.get() {
            return upstream.read().await;
        }
        let until = Instant::now() + self.0.timing.answer();
        let index = loop {
            let leader = match self.index_here(how, until).await {
                Ok(index) => break index,
                Err(NotServed::NotLeader(leader)) => leader,
                // A new leader has had no contact to a majority yet.
                Err(NotServed::Unavailable) => None,
                Err(refusal) => return Err(refusal.into()),
            };
            if let Some(leader) = self.other(leader) {
                let asked = self.ask_leader(leader, how, until).await;
                if let Ok(Answer::ReadIndex(index)) = asked {
                    break index;
                }
            }
            again(until).await?;
        };
        let wait = self.0.raft.wait(Some(left(until)));
        wait.applied_index_at_least(Some(index), "read")
            .await
            .map(drop)
            .map_err(|_| Error::Unavailable)
    }

    /// The read index: a node must have applied the log up to this index for a consistent read. This node must be the
    /// leader.
    pub(super) async fn index_here(&self, how: &Request, until: Instant) -> Result<u64, NotServed> {
        let option = match how {
            Request::QuorumCheck => LinearizerOption::new(Some(Duration::ZERO), false),
            _ => ReadPolicy::ReadIndex.into(),
        };
        let read = self.0.raft.get_read_log_id(option);
        match timeout(left(until), read).await {
            Ok(Ok((at, _))) => Ok(at.index()),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to)))) => {
                Err(NotServed::NotLeader(to.leader_id.and_then(node_number)))
            }
            Ok(Err(RaftError::Fatal(_))) => Err(NotServed::Stopped),
            Ok(Err(_)) | Err(_) => Err(NotServed::Unavailable),
        }
    }

    /// The node with this number, unless it is this node.
    fn other(&self, number: Option<u16>) -> Option<NodeId> {
        number.and_then(NodeId::new).filter(|n| *n != self.0.own)
    }

    /// Sends a request to the leader. When another node takes the lead, it waits only a little longer for the answer.
    async fn ask_leader(
        &self,
        leader: NodeId,
        what: &Request,
        until: Instant,
    ) -> Result<Answer, NoAnswer> {
        let room = timeout(left(until), self.0.asking.acquire()).await;
        let Ok(Ok(_room)) = room else {
            return Err(NoAnswer::NotSent);
        };
        let leader_changed = async {
            match self.led_by_another(raft_id(leader), left(until)).await {
                true => sleep(FAREWELL).await,
                // The node still leads, or this node is stopping. In both cases the request itself
                // returns.
                false => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            answer = self.ask(leader, what, until) => answer,
            () = leader_changed => Err(NoAnswer::Lost),
        }
    }

    pub(super) async fn ask(
        &self,
        to: NodeId,
        what: &Request,
        until: Instant,
    ) -> Result<Answer, NoAnswer> {
        transport::ask(self.0.transport.as_ref(), to, what, left(until)).await
    }
}

/// Checks the length of a command. A message must have room for [`messages::MAX_ENTRIES`] commands.
///
/// # Errors
/// [`Error::TooLong`].
pub(super) fn fits(command: &Command) -> Result<(), Error> {
    let bytes = serde_json::to_vec(command).map_or(usize::MAX, |json| json.len());
    if bytes > messages::MAX_COMMAND_BYTES {
        return Err(Error::TooLong(bytes));
    }
    Ok(())
}

/// Waits before the next attempt. Fails if there is no time left for one.
async fn again(until: Instant) -> Result<(), Error> {
    let pause = Duration::from_millis(AGAIN_MS);
    if left(until) <= pause {
        return Err(Error::Unavailable);
    }
    sleep(pause).await;
    Ok(())
}
