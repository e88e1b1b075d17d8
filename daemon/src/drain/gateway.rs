// SPDX-License-Identifier: MIT OR Apache-2.0

//! While the only gateway is down, the other sites have no quorum, and fence themselves.

use unum_api::failure::Failure;
use unum_state::reach::Reach;

use super::Drainer;
use crate::membership::sites::Sites;
use crate::transport::messages::{self, Place};

impl Drainer {
    pub(super) fn is_only_gateway(&self) -> Result<bool, Failure> {
        let sites = Sites::of(&self.node.membership()?.state());
        Ok(sites.gateways().any(|node| node == self.node.own())
            && !sites.gateways().any(|node| self.node.is_up(node)))
    }

    /// Refuses if programs of other nodes would end with this one.
    pub(super) async fn must_cut_nothing_off(&self) -> Result<(), Failure> {
        if !self.is_only_gateway()? {
            return Ok(());
        }
        let (state, all) = (self.node.membership()?.state(), self.node.list().await?);
        let is_far =
            |node| messages::node(node).and_then(|node| state.reach(node)) == Some(Reach::Far);
        if let Some(node) = all
            .with_unlisted_guests()
            .find(|node| self.node.may_live(*node))
        {
            return Err(Failure::unreachable(node));
        }
        match all.processes.iter().find(|p| {
            p.place() == Place::Guest && (is_far(p.node) || is_far(p.home) && !p.lives_without_home)
        }) {
            Some(p) => Err(Failure::declined(
                "only-gateway",
                format!(
                    "process {} of n{} runs on n{}, and would end without the only gateway: move it home, or open another gateway",
                    p.pid, p.home, p.node
                ),
            )),
            None => Ok(()),
        }
    }
}
