// SPDX-License-Identifier: MIT OR Apache-2.0

//! The arrival of a process tree with members of [`other_users`].

use std::sync::{Arc, PoisonError};

use ssi::proto::id::NodeId;
use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;

use super::IncomingMigrations;
use super::stubs::LOOK_EVERY;
use crate::migration::sessions::GuestMounts;
use crate::migration::{other_users, tree_user};
use crate::sys::FileUser;
use crate::this_node::blocking;
use crate::transport::messages::Prepare;
use crate::transport::messages::plan::OtherUsers;

impl IncomingMigrations {
    /// Whether they may come with a first process that has these `uids`.
    pub(crate) async fn admit_others(
        &self,
        home: NodeId,
        uids: &[u32],
        others: &OtherUsers,
    ) -> Result<(), Failure> {
        // One by one, because the ID of root would stand for all.
        for uid in &others.uids {
            self.may_come(home, &[*uid])?;
        }
        let policy = self
            .policy
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let first = uids.first().unwrap_or(&u32::MAX);
        for uid in others.logins.iter().chain([first]) {
            other_users::admit(self.own, &policy, *uid).await?;
            if others.asks_sudoers {
                other_users::ask_sudoers(self.own, *uid).await?;
            }
        }
        Ok(())
    }

    /// Takes the rights of a set-user-ID first process out of a request.
    pub(super) async fn lowered(&self, mut request: Prepare) -> Result<Prepare, Failure> {
        if !self.module.knows_openers() {
            tree_user::guard_older_module(&mut request);
        }
        if tree_user::raised(&request.uids).is_none_or(|uid| uid == request.fsuid) {
            return Ok(request);
        }
        blocking(move || {
            let FileUser { uid, gid, groups } = tree_user::of_request(&request);
            Prepare {
                fsuid: uid,
                fsgid: gid,
                groups,
                ..request
            }
        })
        .await
    }

    /// Looks for their working directories, except for those that they have inherited from the user `first`.
    pub(super) async fn reach_as_others(
        &self,
        others: &OtherUsers,
        first: &FileUser,
        of_first: &[Vec<u8>],
        counting: Option<Vec<u32>>,
        mounts: Option<GuestMounts>,
    ) -> Result<(), Failure> {
        let (mut others, first) = (others.clone(), first.clone());
        others
            .directories
            .retain(|one| !of_first.contains(&one.path));
        let found = self.file_hashes.mounting_job(move |reading| {
            let layout = GuestMounts::layout(mounts.as_ref());
            other_users::must_reach(
                &others,
                &reading.worker(first),
                counting.as_deref(),
                &layout,
            )
        });
        found
            .await
            .ok_or_else(|| Failure::refused(Reason::TargetRefused, "cannot read files"))?
    }

    /// Writes to the terminals of their shells when the move of `pid` is over.
    pub(super) fn tell_shells(self: &Arc<Self>, pid: u32, others: Option<OtherUsers>) {
        let Some(others) = others.filter(|o| !o.shells.is_empty()) else {
            return;
        };
        let incoming = Arc::clone(self);
        tokio::spawn(async move {
            while incoming.expects(pid) {
                tokio::time::sleep(LOOK_EVERY).await;
            }
            other_users::announce(incoming.own, &incoming.module, others.shells).await;
        });
    }
}
