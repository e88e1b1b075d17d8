// SPDX-License-Identifier: MIT OR Apache-2.0

//! The types of the methods for volumes.

use serde::{Deserialize, Serialize};

/// Parameters of `CreateVolume`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct CreateVolumeParameters {
    /// Its name.
    pub name: String,
    /// Where all nodes mount it.
    pub mount: String,
    /// Whether they cache its files on their disks.
    pub cache: Option<bool>,
    /// One or two.
    pub copies: Option<u8>,
    /// Their places, each `NODE` or `NODE:DEVICE`.
    pub on: Option<Vec<String>>,
    /// For the places that name none.
    pub device: Option<String>,
    /// The size of a copy in a file.
    pub bytes: Option<u64>,
    /// The directory of the first node that it takes over.
    pub from: Option<String>,
    /// The IPv4 address of its server.
    pub address: Option<String>,
    /// Only say what would happen, in the notes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<bool>,
}

/// Parameters of `AddVolume`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct AddVolumeParameters {
    /// Its name.
    pub name: String,
    /// Where all nodes mount it.
    pub mount: String,
    /// Whether they cache its files on their disks.
    pub cache: Option<bool>,
    /// As in fstab(5).
    pub source: String,
    /// `nfs` or `ceph`.
    pub fs_type: Option<String>,
    /// As in fstab(5).
    pub options: Option<String>,
    /// Only say what would happen, in the notes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<bool>,
}

/// Parameters of `MoveVolume`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct MoveVolumeParameters {
    /// Its name.
    pub name: String,
    /// The node that is to serve it.
    pub to: Option<String>,
    /// Only say what would happen, in the notes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<bool>,
}

/// Parameters of `RepairVolume`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RepairVolumeParameters {
    /// Its name.
    pub name: String,
    /// The place of the new copy: `NODE` or `NODE:DEVICE`.
    pub on: Option<String>,
    /// If that names none.
    pub device: Option<String>,
    /// Also replace a copy that works.
    pub force: Option<bool>,
}

/// Parameters of `RemoveVolume`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveVolumeParameters {
    /// Its name.
    pub name: String,
    /// Also delete its files.
    pub delete_data: Option<bool>,
    /// Also if it is in use, or a node does not answer.
    pub force: Option<bool>,
    /// First copy its files to the mount point of its server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to_local: Option<bool>,
}

/// Parameters of `StartVolume` and `AdoptVolume`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeParameters {
    /// Its name.
    pub name: String,
}

/// Parameters of `StopVolume`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct StopVolumeParameters {
    /// Its name.
    pub name: String,
    /// Only say what would happen, in the notes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<bool>,
}

/// Parameters of `ResizeVolume`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ResizeVolumeParameters {
    /// Its name.
    pub name: String,
    /// The new size of each copy.
    pub bytes: u64,
}

/// Parameters of `FsckVolume` and `VerifyVolume`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct CheckVolumeParameters {
    /// Its name.
    pub name: String,
    /// Also correct what is found.
    pub repair: Option<bool>,
}

/// Parameters of `VolumeQuotas`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeQuotasParameters {
    /// Its name.
    pub name: String,
    /// A name or UID; without it, all people.
    pub user: Option<String>,
    /// A new limit for the contents of that user's files; 0 is none.
    pub max_bytes: Option<u64>,
    /// The same for their number.
    pub max_files: Option<u64>,
}

/// What a user has in a volume, and may have.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct VolumeQuota {
    /// The name.
    pub user: String,
    /// The contents of the user's files.
    pub bytes: u64,
    /// Their limit.
    pub max_bytes: Option<u64>,
    /// The number of these files.
    pub files: u64,
    /// Its limit.
    pub max_files: Option<u64>,
}

/// Answer of `VolumeQuotas`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct VolumeQuotasReply {
    /// Those who use most come first.
    pub quotas: Vec<VolumeQuota>,
}

/// A copy of a volume.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct VolumeCopy {
    /// Its node.
    pub node: u32,
    /// `up-to-date`, `syncing`, `stale`, `failed` or `unknown`.
    pub state: String,
    /// How far it is synced, in thousandths.
    pub synced: Option<u64>,
}

/// A directory that all nodes have.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Volume {
    /// Its name.
    pub name: String,
    /// Where they mount it.
    pub mount: String,
    /// What they mount.
    pub source: String,
    /// `ok`, `degraded`, `down`, `creating` or `removing`.
    pub state: String,
    /// The node that serves it.
    pub server: Option<u32>,
    /// None if it is a file system of the site.
    pub copies: Vec<VolumeCopy>,
    /// The nodes on which it is mounted, and answers.
    pub mounted: Vec<u32>,
    /// Whether they cache its files on their disks.
    pub cache: bool,
    /// The size of its file system.
    pub bytes: Option<u64>,
    /// How much of that users cannot fill any more.
    pub used_percent: Option<u64>,
    /// The inodes of its file system.
    pub inodes: Option<u64>,
    /// How many of them are used.
    pub used_inodes_percent: Option<u64>,
    /// The errors that ext4 has met since its last check.
    pub ext4_errors: Option<u64>,
    /// Whether the last test write of its server has succeeded.
    pub writable: Option<bool>,
    /// Whether its server has kept the records by which programs get their locks back from the next one.
    pub keeps_locks: Option<bool>,
    /// What is wrong.
    pub problems: Vec<crate::Problem>,
    /// What else an administrator should know.
    pub notes: Vec<String>,
}

/// Answer of the methods that change a volume.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct VolumeReply {
    /// As it is now.
    pub volume: Volume,
    /// How far the work is, in a reply that is not the last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfer: Option<crate::Transfer>,
}

/// Answer of `Volumes`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct VolumesReply {
    /// Ordered by name.
    pub volumes: Vec<Volume>,
}
