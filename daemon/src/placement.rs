// SPDX-License-Identifier: MIT OR Apache-2.0

//! Decides where programs run: chooses a node, reserves memory there, and runs one move or many.

pub(crate) mod admission;
pub mod choice;
mod choose;
pub(crate) mod moves;
pub(crate) mod one_node;
mod reach;
pub mod reports;
pub mod room;
pub mod rule;
mod serve;
pub(crate) mod terminals;
mod ties;

use std::sync::Arc;

use self::choose::Chosen;
pub use self::moves::About;
use crate::accounts::ClusterAccounts;
use crate::base::quota::Quota;
use crate::load::nodes::Loads;
use crate::migration::file_hashes::FileHashes;
use crate::migration::source::OutgoingMigrations;
use crate::migration::stub::Stubs;
use crate::migration::target::IncomingMigrations;
use crate::this_node::ThisNode;

/// Open questions of one user whether a process can move.
const QUESTIONS_OF_USER: usize = 2;

/// The moves from and to this node.
#[derive(Debug)]
pub struct Placement {
    node: Arc<ThisNode>,
    accounts: Arc<ClusterAccounts>,
    pub(crate) loads: Arc<Loads>,
    pub(crate) outgoing: Arc<OutgoingMigrations>,
    pub(crate) incoming: Arc<IncomingMigrations>,
    /// Questions whether a process can move, by user.
    questions: Quota<u32>,
    pub(crate) chosen: Chosen,
}

impl Placement {
    pub(crate) fn new(
        node: &Arc<ThisNode>,
        accounts: &Arc<ClusterAccounts>,
        loads: &Arc<Loads>,
        stubs: Arc<Stubs>,
    ) -> Arc<Self> {
        let file_hashes = Arc::<FileHashes>::default();
        Arc::new(Self {
            node: Arc::clone(node),
            accounts: Arc::clone(accounts),
            loads: Arc::clone(loads),
            outgoing: Arc::new(OutgoingMigrations::new(
                node.module.clone(),
                Arc::clone(&file_hashes),
            )),
            incoming: IncomingMigrations::new(node.own(), node.module.clone(), file_hashes, stubs),
            questions: Quota::new(QUESTIONS_OF_USER, usize::MAX),
            chosen: Chosen::default(),
        })
    }
}
