// SPDX-License-Identifier: MIT OR Apache-2.0

//! The types of the methods that store programs and start them again.

use serde::{Deserialize, Serialize};

/// Parameters of `Suspend`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SuspendParameters {
    /// The process, which is stored with its descendants.
    pub pid: u32,
    /// Only say what it would lose.
    pub dry_run: Option<bool>,
}

/// Parameters of `Checkpoint`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct CheckpointParameters {
    /// The process, which is stored with its descendants.
    pub pid: u32,
    /// Also store the files that they write.
    pub copy_files: Option<bool>,
    /// The caller's descriptor of one end of a socket pair, which gets the image in place of the store.
    pub fd: Option<u32>,
}

/// Parameters of `Protect`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ProtectParameters {
    /// The process, which is stored with its descendants.
    pub pid: u32,
    /// The time between two checkpoints.
    pub every_s: Option<u64>,
    /// Also store the files that they write.
    pub copy_files: Option<bool>,
    /// Do not wait for the first checkpoint.
    pub later: Option<bool>,
    /// Protect it only for a move to this node.
    pub to: Option<String>,
}

/// Parameters of `Unprotect`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct UnprotectParameters {
    /// The process.
    pub pid: u32,
    /// Only if it is protected for a move.
    pub after_move: Option<bool>,
}

/// Parameters of `Restart`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RestartParameters {
    /// The ID of an image, or a PID for its newest one.
    pub image: Option<String>,
    /// In its place, the caller's descriptor of one end of a socket pair, from which the image is read.
    pub fd: Option<u32>,
    /// Only if it is suspended or parked, so that nothing is repeated.
    pub once: Option<bool>,
    /// The node for a checkpoint.
    pub on: Option<String>,
    /// The absolute paths of files that may have changed.
    pub accept: Option<Vec<String>>,
    /// Also the removed temporary files that the program does not use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub all_files: Option<bool>,
    /// Also on a processor that lacks features, and while nodes do not answer.
    pub force: Option<bool>,
    /// Answer when it has ended.
    pub wait: Option<bool>,
}

/// Parameters of `RemoveImage`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveImageParameters {
    /// Its ID, or its PID if no other image has that.
    pub image: String,
}

/// A stored program.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Image {
    /// Its name.
    pub id: String,
    /// `checkpoint`, `suspended`, `parked`, `protected`, or `files` for the temporary files of parked programs.
    pub kind: String,
    /// Its first process.
    pub pid: u32,
    /// The user of that.
    pub uid: u32,
    /// Its name.
    pub comm: String,
    /// The node that has the image, or that has restarted it; none without a cluster.
    pub node: Option<u32>,
    /// When it was made, since 1970.
    pub made_ms: u64,
    /// Its size.
    pub bytes: u64,
    /// What its last version has added.
    pub written_bytes: u64,
    /// How long the program stood still.
    pub stopped_us: u64,
    /// What the program loses, what was done to its files, and what has failed; for people.
    pub notes: Vec<String>,
    /// When it is deleted, since 1970, if it is kept only for another attempt.
    pub expires_ms: Option<u64>,
}

/// Answer of the methods about one image.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ImageReply {
    /// The image, if there is one yet.
    pub image: Option<Image>,
    /// The wait status of a program whose end was awaited.
    pub status: Option<i32>,
}

/// Answer of `Images`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ImagesReply {
    /// Those of the caller, or all for an administrator; the oldest first.
    pub images: Vec<Image>,
    /// The nodes that do not answer.
    pub missing: Vec<u32>,
}
