// SPDX-License-Identifier: MIT OR Apache-2.0

//! What is to be stored.

use std::sync::Arc;

use super::units::{Unit, confinement};
use crate::base::user::User;
use crate::migration::intent::Intent;
use crate::process::clients::Reached;
use crate::transport::messages::checkpoint::{Head, Purpose};

pub(super) struct Order {
    /// The roots of the trees that belong together.
    pub roots: Vec<u32>,
    pub user: User,
    pub copies_files: bool,
    /// Only find out what would be lost.
    pub is_dry: bool,
    /// Whether the image goes to an edge node, or comes from one.
    pub is_crossing: bool,
    /// In a park: the bytes that all images of its user may take.
    pub share: Option<u64>,
    /// In a park: its services, and the first processes of the programs in this image.
    pub units: Arc<[Unit]>,
    pub programs: Vec<u32>,
    /// The local connections whose other ends would be parked, too. A real park has none: it sees at its end which ones are.
    pub peers: Option<Arc<Reached>>,
    /// The process that waits for this dry run, and whose connection so is no loss; 0 if there is none.
    pub asker: u32,
    /// Whether a refusal would end the program. Then it is stored even if it would not resume.
    pub is_last_chance: bool,
    /// In a park: the series of the kernel that boots next.
    pub next_series: Option<u32>,
    /// Has the purpose, and the ID if there is one already.
    pub head: Head,
}

impl Order {
    pub(super) fn new(roots: Vec<u32>, user: User, purpose: Purpose) -> Self {
        Self {
            roots,
            user,
            copies_files: false,
            is_dry: false,
            is_crossing: false,
            share: None,
            units: Arc::default(),
            programs: Vec::new(),
            peers: Some(Arc::default()),
            asker: 0,
            is_last_chance: false,
            next_series: None,
            head: Head {
                purpose: purpose.into(),
                ..Head::default()
            },
        }
    }

    pub(super) fn intent(&self) -> Intent {
        let intent = match self.head.purpose() {
            Purpose::Parked if self.is_crossing => Intent::EVICTION,
            _ if self.is_crossing => Intent::EDGE,
            Purpose::Parked => Intent {
                in_unit: confinement::unit_of(&self.units, self.roots[0]).is_some(),
                ..Intent::PARK
            },
            Purpose::Suspended => Intent::SUSPEND,
            _ => Intent {
                takes_files: self.copies_files,
                ..Intent::CHECKPOINT
            },
        };
        intent.asked_by(self.user.is_admin)
    }

    pub(super) fn ends(&self) -> bool {
        self.head.is_once()
    }
}
