// SPDX-License-Identifier: MIT OR Apache-2.0

//! Moves to and from edge nodes. Their modules have no links, so the program is suspended, and resumed on the other side.

mod guests;
mod power;
mod receive;
mod send;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use ssi::proto::id::NodeId;
use unum_api::failure::Failure;

use super::error::{Result, no_image};
use super::{Images, lock, on_thread, wait};
use crate::base::user::User;
use crate::membership::sites::loans;
use crate::membership::sites::question::{Question, decoded, encoded};
use crate::sites::edge::refused;
use crate::this_node::ThisNode;
use crate::transport::messages::{self, Migrated};

/// The longest step. Its answer fails earlier if the connection does.
const DONE_IN: Duration = Duration::from_hours(4);
const ASK_IN: Duration = Duration::from_secs(60);

/// What the nodes ask each other. The strings are IDs of the source's images.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Step {
    /// A server asks the node that runs a program.
    Send {
        pid: u32,
        to: u32,
        uid: u32,
        is_admin: bool,
        is_dry: bool,
    },
    /// Whether the target would take it.
    Offer { pid: u32, uid: u32 },
    /// The target copies the image of this user, and starts nothing.
    Fetch(String, u32),
    /// Pages of one of its files.
    Read(String, String, Vec<u32>),
    /// The source has given it up. Each repetition gets the same [`Start`].
    Start(String),
    /// The program has ended on the edge node that says so.
    Forget(String),
}

/// Without one of these answers, the program may run at the target.
#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Start {
    Runs(Vec<String>),
    Refused(String),
}

/// The moves that are under way.
#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The only images that an edge node can read.
    offered: Mutex<BTreeMap<String, NodeId>>,
    arrivals: Mutex<BTreeMap<(NodeId, String), receive::Arrival>>,
    /// An edge node has it while it has guests.
    inhibitor: Mutex<Option<zbus::zvariant::OwnedFd>>,
}

impl Images {
    fn node(&self) -> Result<&ThisNode> {
        Ok(self
            .here
            .node
            .as_deref()
            .ok_or(Failure::unreachable(self.here.own))?)
    }

    pub(super) fn is_edge(&self, one: NodeId) -> bool {
        self.node().is_ok_and(|node| node.is_edge(one))
    }

    async fn step(&self, to: NodeId, step: Step, within: Duration) -> Result<Vec<u8>> {
        let peer = self
            .node()?
            .peer(to)
            .ok_or_else(|| Failure::NoNode(to.to_string()))?;
        Ok(Question::Move.ask(&peer, encoded(&step)?, within).await?)
    }

    /// Moves a program between two nodes, of which one is an edge node.
    pub(crate) async fn move_by_image(
        self: &Arc<Self>,
        user: User,
        pid: u32,
        [from, to]: [NodeId; 2],
        is_dry: bool,
    ) -> std::result::Result<Migrated, Failure> {
        let step = Step::Send {
            pid,
            to: to.get().into(),
            uid: user.uid,
            is_admin: user.is_admin,
            is_dry,
        };
        let answer = match from == self.here.own {
            true => self.serve_step(from, &encoded(&step)?).await?,
            false => self.step(from, step, DONE_IN).await?,
        };
        let (committed_us, image_bytes, note) = decoded(&answer)?;
        Ok(Migrated {
            pid,
            from: from.get().into(),
            to: to.get().into(),
            committed_us,
            filled_us: committed_us,
            image_bytes,
            note,
            ..Migrated::default()
        })
    }

    pub(crate) async fn serve_step(
        self: &Arc<Self>,
        from: NodeId,
        json: &[u8],
    ) -> std::result::Result<Vec<u8>, Failure> {
        let (this, step) = (Arc::clone(self), decoded(json)?);
        Ok(on_thread(move || this.answer(from, step)).await?)
    }

    fn answer(self: &Arc<Self>, from: NodeId, step: Step) -> Result<Vec<u8>> {
        match step {
            Step::Send {
                pid,
                to,
                uid,
                is_admin,
                is_dry,
            } => {
                let to = messages::node(to)
                    .filter(|_| !self.is_edge(from))
                    .ok_or_else(|| refused("an edge node may not ask for that"))?;
                let how = if is_dry {
                    send::How::Dry
                } else {
                    send::How::Asked
                };
                return Ok(encoded(&self.send(
                    User { uid, is_admin },
                    pid,
                    to,
                    how,
                )?)?);
            }
            Step::Offer { pid, uid } => drop(self.would_take(from, pid, uid)?),
            Step::Fetch(id, uid) => self.receive(from, &id, uid)?,
            Step::Read(id, file, pages) => {
                let is_offered = lock(&self.moves.offered).get(&id) == Some(&from);
                return if is_offered {
                    self.read_for(from, &id, &file, &pages)
                } else {
                    Err(no_image(&id))
                };
            }
            Step::Start(id) => return Ok(encoded(&self.start_received(from, &id)?)?),
            Step::Forget(id) => self.forget_loan(from, &id)?,
        }
        Ok(Vec::new())
    }

    fn forget_loan(&self, edge: NodeId, id: &str) -> Result<()> {
        let membership = self.node()?.membership()?;
        if loans::of(&*wait(membership.read())?, edge)
            .iter()
            .any(|loan| loan.image == id)
        {
            wait(loans::change(membership, edge, |all| {
                all.retain(|loan| loan.image != id)
            }))?;
        }
        Ok(())
    }
}
