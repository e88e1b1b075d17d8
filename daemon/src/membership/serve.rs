// SPDX-License-Identifier: MIT OR Apache-2.0

//! Answers what other nodes request of the membership.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;
use unum_raft::messages::MAX_MESSAGE_BYTES;
use unum_state::Why;
use unum_state::misbehaviour::Offence;

use super::Membership;
#[cfg(test)]
use super::first_release;
use crate::transport::messages::membership::RaftAnswer;
use crate::transport::messages::parts::{Part, Parts};
use crate::transport::messages::{self, Answer, Done, Request};

/// For each node, the message whose parts are arriving.
#[derive(Default)]
pub(super) struct Arriving(Mutex<BTreeMap<NodeId, Parts>>);

impl Arriving {
    /// Adds a part of a message. Returns the message when `part` is its last one.
    fn take(&self, from: NodeId, part: Part) -> Result<Option<Vec<u8>>, Failure> {
        let mut arriving = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let parts = arriving.entry(from);
        let parts = parts.or_insert_with(|| Parts::new(MAX_MESSAGE_BYTES));
        parts
            .take(part)
            .map_err(|e| Failure::declined("misplaced-part", e.to_string()))
    }
}

impl Membership {
    /// Answers a request of another node.
    ///
    /// # Errors
    /// Returns the reason if the request is refused or fails.
    pub async fn serve(&self, from: NodeId, request: Request) -> Result<Answer, Failure> {
        match request {
            Request::Raft(part) => {
                let message = match self.arriving.take(from, part.into())? {
                    #[cfg(test)]
                    Some(message) if !first_release::knows(self.release, &message) => {
                        self.offended(from, Offence::Unreadable);
                        Vec::new()
                    }
                    Some(message) => self.consensus.serve(from, &message).await,
                    None => Vec::new(),
                };
                Ok(Answer::Raft(RaftAnswer { message }))
            }
            Request::Admit(admit) => self.admit_here(admit).await.map(Answer::Admitted),
            Request::Certify(certify) => self
                .certify(from, &certify.request)
                .await
                .map(Answer::Certified),
            Request::CertifyHost(_) => self.certify_host(from).await.map(Answer::HostCertified),
            Request::TakeSeal(take) => {
                if self.status().leader != Some(from) {
                    return Err(Failure::declined(
                        "not-leader",
                        "only the leader may send this key",
                    ));
                }
                self.keep_useful_seal(&take.key).await?;
                Ok(Answer::Done(Done {}))
            }
            Request::GiveSeal(_) => self.give_seal(from).await.map(Answer::Seal),
            Request::Retire(retire) => {
                let node = messages::node(retire.node);
                let node = node.ok_or_else(|| Failure::NoNode(retire.node.to_string()))?;
                if retire.leaves && node != from {
                    self.offended(from, Offence::AnothersWish);
                    return Err(Failure::declined(
                        "not-yours",
                        "a node can only leave for itself",
                    ));
                }
                let why = if retire.leaves {
                    Why::Left
                } else {
                    Why::Removed
                };
                self.retire_here(node, retire.since, why).await?;
                Ok(Answer::Done(Done {}))
            }
            Request::Rotate(_) => self.rotate_here().await.map(|()| Answer::Done(Done {})),
            _ => Err(Failure::Unavailable("not a membership request".to_owned())),
        }
    }
}
