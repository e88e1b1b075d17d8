// SPDX-License-Identifier: MIT OR Apache-2.0

//! What is to be stored.

use crate::base::user::User;
use crate::transport::messages::checkpoint::{Head, Purpose};

/// Whether a program may lose its terminal, its connections and its locks.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Losses {
    Refused,
    Accepted,
}

pub(super) struct Order {
    /// The roots of the trees that belong together.
    pub roots: Vec<u32>,
    pub user: User,
    pub copies_files: bool,
    /// Only find out what would be lost.
    pub is_dry: bool,
    /// If it moves to or from an edge node.
    pub crossing: Option<Losses>,
    /// In a park: the bytes that all images of its user may take.
    pub share: Option<u64>,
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
            crossing: None,
            share: None,
            head: Head {
                purpose: purpose.into(),
                ..Head::default()
            },
        }
    }

    pub(super) fn ends(&self) -> bool {
        self.head.is_once()
    }
}
