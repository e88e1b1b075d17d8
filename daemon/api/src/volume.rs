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
}

/// Parameters of `MoveVolume`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct MoveVolumeParameters {
    /// Its name.
    pub name: String,
    /// The node that is to serve it.
    pub to: Option<String>,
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
}

/// Answer of `Volumes`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct VolumesReply {
    /// Ordered by name.
    pub volumes: Vec<Volume>,
}
