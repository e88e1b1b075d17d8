// SPDX-License-Identifier: MIT OR Apache-2.0

//! Decides whether a process may arrive on this node.

use std::net::Ipv4Addr;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{HOME_DEPUTIES, ProcRecord, Reason, STATE_AWAY};
use unum_api::failure::Failure;

use super::IncomingMigrations;
use crate::base::accounts;
use crate::process::proc;
use crate::transport::messages;

impl IncomingMigrations {
    /// Whether programs may have this address on this node.
    ///
    /// # Errors
    /// Says which addresses they may have.
    pub fn allows_address(&self, address: Ipv4Addr) -> Result<(), String> {
        let policy = self.policy.read().unwrap_or_else(PoisonError::into_inner);
        policy.addresses.check(address)
    }

    /// Whether a process with this home node and these user IDs may run on this node.
    ///
    /// # Errors
    /// Returns a refusal with the reason.
    pub fn may_come(&self, home: NodeId, uids: &[u32]) -> Result<(), Failure> {
        if self.fenced.load(Ordering::Relaxed) {
            return Err(Failure::refused(
                Reason::NoMajority,
                format!("{} is fenced off", self.own),
            ));
        }
        if home != self.own && self.cordoned.load(Ordering::Relaxed) {
            return Err(Failure::refused(
                Reason::NotHosted,
                format!("{} is cordoned", self.own),
            ));
        }
        let policy = self.policy.read().unwrap_or_else(PoisonError::into_inner);
        match policy.refuses(uids) {
            Some(why) if home != self.own => Err(Failure::refused(
                Reason::NotHosted,
                format!("{}: {why}", self.own),
            )),
            _ => Ok(()),
        }
    }

    /// Checks whether the numbers of a process's users and groups belong to the same accounts here. Returns the
    /// supplementary groups that count here, or `None` if its home is this node, where all of them do.
    ///
    /// # Errors
    /// Returns a refusal with the reason.
    pub async fn groups_that_count(
        &self,
        home: NodeId,
        owner: Option<Box<messages::accounts::Owner>>,
    ) -> Result<Option<Vec<u32>>, Failure> {
        let owner = accounts::Owner::from(*owner.unwrap_or_default());
        let refused = |why| Failure::refused(Reason::OtherAccount, format!("{}: {why}", self.own));
        if home == self.own {
            return owner.admit_home().await.map(|()| None).map_err(refused);
        }
        owner.admit_here().await.map(Some).map_err(refused)
    }

    /// Checks whether the process may arrive. Returns whether it needs a stub.
    pub(super) fn admit(
        &self,
        pid: u32,
        (from, home): (NodeId, NodeId),
        record: Option<&ProcRecord>,
    ) -> Result<bool, Failure> {
        let state = record.map(|r| r.state.get());
        match (home == self.own, state) {
            // If the deputies of the process wait here, no stub is needed.
            (true, Some(STATE_AWAY)) => {
                Ok(record.is_some_and(|r| r.at_home.get() != HOME_DEPUTIES))
            }
            (true, None) if from == self.own => Ok(true),
            (true, _) => Err(Failure::refused(
                Reason::TargetRefused,
                "the process has not left this node",
            )),
            // The process was a guest here before, and the remains of that guest end in a moment.
            (false, None) if self.stubs.has(pid) => Ok(true),
            (false, None) if proc::exists(pid) => Err(Failure::refused(
                Reason::TargetRefused,
                format!("PID {pid} is taken on this node"),
            )),
            (false, None) => Ok(true),
            (false, Some(_)) => Err(Failure::refused(
                Reason::TargetRefused,
                "the process is on this node already",
            )),
        }
    }
}
