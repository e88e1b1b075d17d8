// SPDX-License-Identifier: MIT OR Apache-2.0

//! The limits that a job takes along in a live move.

use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;

use super::Order;
use crate::migration::cgroups;
use crate::this_node::blocking;
use crate::transport::messages::plan::{Cgroup, Fit};

impl Order {
    /// The cgroups that limit the processes.
    pub(super) async fn cgroups(self) -> Result<Vec<Cgroup>, Failure> {
        blocking(move || cgroups::of(&self.companions.roots(self.pid), &self.find_processes()))
            .await
    }

    /// The same, if they let the processes move.
    pub(super) async fn movable_cgroups(self) -> Result<Vec<Cgroup>, Failure> {
        let all = self.cgroups().await?;
        let is_admin = self.limited.is_none() && self.unasked.is_none();
        cgroups::must_keep(&all, is_admin)?;
        if !is_admin {
            cgroups::must_be_uniform(&all)?;
        }
        Ok(all)
    }
}

/// Refuses a target whose release would ignore the limits.
pub(super) fn must_be_known(all: &[Cgroup], fit: &Fit) -> Result<(), Failure> {
    match all.last().filter(|_| !fit.knows_cgroups) {
        Some(group) => Err(Failure::refused(
            Reason::OlderModule,
            format!("the limits of {}", group.present.escape_debug()),
        )),
        None => Ok(()),
    }
}
