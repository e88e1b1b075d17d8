// SPDX-License-Identifier: MIT OR Apache-2.0

//! What `ssictl why`, `ssictl migrate` and the way back say about the files of a program.

use std::collections::BTreeSet;

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;

use super::one_node::OneNode;
use crate::migration::carry::outgoing::staying;
use crate::migration::plan::{add_note, inodes, listed};
use crate::process::proc;
use crate::process::programs::is_person;
use crate::this_node::blocking;
use crate::transport::messages::ties::Ties;

/// What was found before a move.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    one_node: OneNode,
    losses: BTreeSet<String>,
}

impl Notes {
    /// Looks at a program that runs here. A move `for_good` names its losses itself.
    pub(crate) async fn of(
        pid: u32,
        leave_children: bool,
        for_good: bool,
    ) -> Result<Self, Failure> {
        let look = move || {
            let pids = proc::moving(pid, leave_children);
            Self {
                one_node: OneNode::of(&pids),
                losses: if for_good {
                    BTreeSet::new()
                } else {
                    inodes::losses(&pids, false)
                },
            }
        };
        blocking(look).await
    }

    fn add_losses(&self, note: &mut String) {
        if let Some(names) = listed(&self.losses) {
            add_note(note, &format!("it may lose {names}"));
        }
    }

    /// Adds to `note` what a plain move of `pid` would leave on `own`.
    pub(super) async fn before(&self, pid: u32, own: NodeId, note: &mut String) {
        self.add_losses(note);
        let Some(user) = proc::file_user(pid).filter(|user| is_person(user.uid)) else {
            return;
        };
        let names = staying(user).await.join(", ");
        if !names.is_empty() {
            let text = format!(
                "these files of its user stay on {own}, except shared memory that it has open or mapped: {names}"
            );
            add_note(note, &text);
        }
    }

    /// Adds to `note` what the move has changed. A lock on a file among its `ties` is where it was.
    pub(crate) async fn after(
        &self,
        to: NodeId,
        ties: impl Future<Output = Result<Ties, Failure>>,
        note: &mut String,
    ) {
        self.add_losses(note);
        if self.one_node.is_empty() {
            return;
        }
        if let Ok(ties) = ties.await {
            let far = BTreeSet::from_iter(ties.ties.into_iter().map(|tie| tie.name));
            self.one_node.note(to, &far, note);
        }
    }
}
