// SPDX-License-Identifier: GPL-2.0-only

//! The node to which a process moves.

use crate::base::params::spoken;
use crate::image::Machine;
use crate::proto::id::NodeId;
use crate::proto::tape::{Afterwards, OLDEST_STORED};
use crate::proto::wire::{since, Class};

/// The node to which a process is about to move, and what it knows and has. This is read once, so that all parts of an
/// image are for the same module.
#[derive(Clone, Copy)]
pub struct Target {
    /// The node, if it is chosen already.
    pub node: Option<NodeId>,
    /// The version in which frames and images for it are written.
    pub version: u16,
    /// Its machine, if that is known.
    pub machine: Option<Machine>,
    /// Whether the process is to stay there when this node is gone.
    pub for_good: bool,
    /// Whether ssid copies the local files of its user there.
    pub takes_files: bool,
    /// Whether it has mounted the file system of segments. That is assumed unless ssid has asked.
    pub has_segments: bool,
    /// Whether it takes the process only before the first instruction of its program.
    pub only_unstarted: bool,
    /// What becomes of the process if the target is a disk.
    pub stored: Option<Afterwards>,
    /// Whether the process is to go on from that disk on this machine, and only once.
    pub is_same_machine: bool,
    /// Whether ssid gives it the mounts of its unit again there.
    pub in_unit: bool,
}

impl Target {
    /// This node, as it is now. Without one, a node whose module is as new as that of this node.
    pub fn new(node: Option<NodeId>) -> Self {
        Self {
            node,
            version: node.map_or(spoken().newest, super::version),
            machine: node.and_then(|n| super::state_of(n, Class::Control, |st| st.machine)?),
            for_good: false,
            takes_files: false,
            has_segments: true,
            only_unstarted: false,
            stored: None,
            is_same_machine: false,
            in_unit: false,
        }
    }

    /// Whether locks move there with their files. As long as this node lives, they are safer where they are.
    pub fn takes_locks(&self) -> bool {
        self.for_good
    }

    /// The version that an image for it names. Any node may get a stored image, and can skip what [`since::OPENERS`] adds, but not
    /// what [`since::IPC_COPIES`] does.
    pub fn image_version(&self, has_ipc_copies: bool) -> u32 {
        match self.stored {
            Some(_) if self.version == since::IPC_COPIES && !has_ipc_copies => OLDEST_STORED,
            _ => self.version.into(),
        }
    }

    /// Whether its module has a feature that came with this version; see [`since`].
    pub fn has(&self, version: u16) -> bool {
        self.version >= version
    }
}
