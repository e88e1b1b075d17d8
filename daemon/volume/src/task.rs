// SPDX-License-Identifier: MIT OR Apache-2.0

//! The work that `ssid` gives to the agents of a volume, and its results.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Work for an agent. It ends when its question is withdrawn, and begins anew if the agent does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Task {
    /// Mount the new volume where nobody sees it.
    Try,
    /// Copy the files that it takes over, which have so many bytes.
    CopyIn(u64),
    /// Copy its files to the mount point of the server.
    CopyOut,
    /// A step towards copies of so many bytes.
    Resize(u64, Growth),
    /// Check the file system of a stopped volume.
    Fsck {
        /// Also repair it.
        repair: bool,
    },
    /// Compare the two copies.
    Verify {
        /// Overwrite what differs with the blocks of the server.
        repair: bool,
    },
    /// Tell the quota of a user, or those of all.
    Quota {
        /// A name or UID.
        user: Option<String>,
        /// What to change first.
        limits: Limits,
    },
    /// Name the programs whose open files have no name any more. These files end with the server.
    FindUnlinked,
}

/// The steps of a resize.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Growth {
    /// Look for the room.
    Plan,
    /// Enlarge the file of a copy.
    Extend,
    /// Enlarge the device of DRBD, and the file system.
    Grow,
}

/// The limits of a user. 0 is no limit, and what is missing stays as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Of the contents.
    pub bytes: Option<u64>,
    /// Of the inodes.
    pub files: Option<u64>,
}

/// What a user has in a volume, and may have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// The name.
    pub user: String,
    /// The bytes that are used, and their limit or 0.
    pub bytes: (u64, u64),
    /// The same for inodes.
    pub files: (u64, u64),
}

/// The IDs that own files, or are named in their ACLs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owners {
    /// UIDs.
    pub users: BTreeSet<u32>,
    /// GIDs.
    pub groups: BTreeSet<u32>,
}

impl Owners {
    /// The most of each kind that a record has. They are the lowest, which are those of the system.
    pub const MAX: usize = 1500;
}
