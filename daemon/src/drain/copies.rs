// SPDX-License-Identifier: MIT OR Apache-2.0

//! Removes the copies of local files from a host when their programs have returned home.

use std::collections::{BTreeMap, BTreeSet};

use ssi::proto::id::NodeId;
use ssi::proto::uapi::STATE_GUEST;
use unum_api::failure::Failure;

use crate::migration::carry::outgoing::tidy;
use crate::process::{proc, programs};
use crate::sys::FileUser;
use crate::this_node::{ThisNode, blocking};

/// The guests that are sent home, and the persons to whom they belong.
#[derive(Debug)]
pub(super) struct Returning {
    pids: Vec<u32>,
    users: BTreeMap<u32, FileUser>,
}

impl Returning {
    pub(super) async fn of(guests: BTreeSet<u32>) -> Result<Self, Failure> {
        blocking(move || {
            let tops = programs::tops_among(&guests);
            let users = tops
                .iter()
                .filter_map(|pid| proc::file_user(*pid))
                .filter(|user| programs::is_person(user.uid));
            Self {
                users: users.map(|user| (user.uid, user)).collect(),
                pids: tops.into_iter().flat_map(proc::family).collect(),
            }
        })
        .await
    }

    /// A user keeps his copies while one of his guests from `home` is left.
    pub(super) async fn tidy(self, node: &ThisNode, home: NodeId) -> Result<(), Failure> {
        if self.users.is_empty() {
            return Ok(());
        }
        let (mut left, roles) = (node.records().await?, node.roles().await?);
        left.retain(|r| r.state.get() == STATE_GUEST && r.home.get() == home.get());
        let others = blocking(move || roles.here(Vec::new()).programs()).await?;
        for (uid, user) in self.users {
            if !left.iter().any(|r| proc::uids(r.pid.get()).contains(&uid)) {
                let is_gone = others
                    .iter()
                    .all(|p| p.uid != uid || self.pids.contains(&p.pid));
                tidy(user, home, self.pids.clone(), is_gone).await;
            }
        }
        Ok(())
    }
}
