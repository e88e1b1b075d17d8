// SPDX-License-Identifier: MIT OR Apache-2.0

//! What `ssid` and the agents of volumes tell each other. All of it is stored, so fields are only ever added.
#![forbid(unsafe_code)]

mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use crate::task::{Growth, Limits, Owners, Quota, Task};

/// Of a [`Record`]. A cluster writes it only when all its nodes know it.
pub const FORMAT: u32 = 2;
/// Has no [`Task`] and no [`Phase::Trying`]. Its first node copies the files in [`Phase::Making`].
pub const FIRST_FORMAT: u32 = 1;
/// The mount options that a volume takes over.
pub const RESTRICTIONS: [&str; 3] = ["nodev", "noexec", "nosuid"];
/// The name of a copy on the partition that its volume covers.
pub const COPY_ON_PARTITION: &str = ".unum-disk";
/// A [`Record`] is the value of this name and that of its volume.
pub const RECORDS: &str = "unum/volumes/";
/// A [`Report`] is the value of this name and `VOLUME/NODE`.
pub const REPORTS: &str = "unum/volume-reports/";
/// Has a directory for each volume.
pub const DIRECTORY: &str = "/var/lib/unum-volumes";
/// The most in one cluster.
pub const MAX_VOLUMES: u8 = 16;

/// A machine could not boot or run its engines with a volume at, above or below one of these.
const SYSTEM: [&str; 19] = [
    "/bin",
    "/boot",
    "/dev",
    "/etc",
    "/lib",
    "/lib64",
    "/proc",
    "/root",
    "/run",
    "/sbin",
    "/sys",
    "/tmp",
    "/usr/bin",
    "/usr/lib",
    "/usr/libexec",
    "/usr/sbin",
    "/var/cache",
    "/var/lib",
    "/var/log",
];

/// A volume. Only a compare-and-set changes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// See [`FORMAT`].
    pub format: u32,
    /// Tells it from earlier volumes of this name.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Where the nodes mount it.
    pub mount: String,
    /// Whether they use FS-Cache.
    pub cache: bool,
    /// How far it has come.
    pub phase: Phase,
    /// What they mount, if no node serves it.
    pub source: Option<Source>,
    /// The address of its server otherwise.
    pub address: Option<Ipv4Addr>,
    /// Gives it names for devices, and a port. Below [`MAX_VOLUMES`].
    pub slot: u8,
    /// The directory of its first node that it has taken over.
    pub from: String,
    /// The size of each of two copies.
    pub bytes: u64,
    /// None, one or two.
    pub copies: Vec<Replica>,
    /// The node that has served it last.
    pub server: u32,
    /// The node to which the server is to hand over.
    pub wanted: Option<u32>,
    /// The verdict: the only node that may go on without the other copy. That node alone clears it, when both are equal again.
    pub alone: Option<u32>,
    /// What the agents are asked, with a random number for their answers.
    pub question: Option<(u64, Question)>,
    /// Those of [`RESTRICTIONS`] with which it is mounted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: BTreeSet<String>,
    /// The IDs that its first files had.
    #[serde(default, skip_serializing_if = "is_default")]
    pub owners: Owners,
    /// Whether an administrator has said that no node may serve it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_stopped: bool,
    /// Grows with each change of its size or copies. So the nodes know the record of an older backup, which they must not follow.
    #[serde(default, skip_serializing_if = "is_default")]
    pub generation: u64,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The life of a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// Nothing is changed yet.
    #[default]
    Checking,
    /// Its two copies get their file system.
    Making,
    /// It is served, and gets its files. The nodes still have their own.
    Trying,
    /// It is served and mounted.
    Ready,
    /// It is only served.
    Unmounting,
    /// The nodes forget it, and keep its data.
    Removing,
    /// They delete its data.
    Deleting,
}

/// A file system of the site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// As in fstab(5).
    pub what: String,
    /// `nfs` or `ceph`.
    pub fs_type: String,
    /// As in fstab(5).
    pub options: String,
}

/// A copy of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// Its node.
    pub node: u32,
    /// Its block device or file; empty for the default.
    pub device: String,
    /// Made for this copy by its machine, so a later node with that number is not taken for it. With two copies, that of WireGuard.
    pub key: String,
}

/// Whether something could be done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Question {
    /// Make and mount the volume.
    Create,
    /// Make this copy.
    Repair(Replica),
    /// Unmount the volume.
    Remove,
    /// Do this on these nodes.
    Do(BTreeSet<u32>, Task),
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    /// The number of the question.
    pub to: u64,
    /// Why not.
    pub obstacle: Option<String>,
    /// The host name, by which NFS knows its clients.
    pub host: String,
    /// For [`Replica::key`].
    pub key: String,
    /// The bytes that a copy can have.
    pub room: u64,
    /// The bytes that it gets unless a size is given.
    pub usual: u64,
    /// The bytes that are to be taken over.
    pub used: u64,
    /// [`Answer::room`] and [`Answer::usual`] on the partition of the mount point, if it has one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub partition: Option<(u64, u64)>,
    /// Those of [`RESTRICTIONS`] that its own files have.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: BTreeSet<String>,
    /// Of the files that are to be taken over.
    #[serde(default, skip_serializing_if = "is_default")]
    pub owners: Owners,
    /// For [`Task::Quota`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub quotas: Vec<Quota>,
    /// What an administrator should know.
    #[serde(default, skip_serializing_if = "is_default")]
    pub notes: Vec<String>,
}

/// The state of a copy, as DRBD names it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Disk {
    /// DRBD does not run, or is not connected to it.
    #[default]
    Unknown,
    /// Its device does not work.
    Failed,
    /// It is of no use before the end of a resync.
    Inconsistent,
    /// The other one is newer.
    Outdated,
    /// The other one may be newer.
    Consistent,
    /// It has all that was written.
    UpToDate,
}

/// What the agent of a node says.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// [`Record::id`].
    pub id: u64,
    /// [`View::since`]. A report of an earlier boot does not count.
    pub since: u64,
    /// The last phase whose work this node has done.
    pub done: Phase,
    /// Whether it reads, copies or deletes files, which may take hours.
    pub is_busy: bool,
    /// Its answer to the present question.
    pub answer: Option<Answer>,
    /// Whether it has mounted the volume, and that answers.
    pub is_mounted: bool,
    /// Whether it serves the volume.
    pub serves: bool,
    /// Its copy.
    pub disk: Disk,
    /// Whether that is connected to the other one.
    pub is_connected: bool,
    /// How far a resync is, in thousandths.
    pub synced: Option<u64>,
    /// The size of the file system in bytes, and how many hundredths of it are used.
    pub usage: Option<(u64, u64)>,
    /// What has failed, or what it waits for.
    pub trouble: Option<String>,
    /// Where it has put files.
    pub notes: Vec<String>,
    /// The inodes of the file system, and how many hundredths of them are used.
    #[serde(default, skip_serializing_if = "is_default")]
    pub inodes: Option<(u64, u64)>,
    /// The bytes that it has done for the present question, and all of them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub progress: Option<(u64, u64)>,
    /// Whether it should have the volume mounted, and gets no answer.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_waiting: bool,
    /// What the server has found of itself.
    #[serde(default, skip_serializing_if = "is_default")]
    pub health: Health,
    /// The bytes in which a verification has found the copies to differ.
    #[serde(default, skip_serializing_if = "is_default")]
    pub differing: u64,
    /// The [`Record::generation`] that it follows.
    #[serde(default, skip_serializing_if = "is_default")]
    pub generation: u64,
}

/// What is wrong with the server of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// Why its last write has failed.
    pub write_error: Option<String>,
    /// The errors that ext4 has met since its last check.
    pub ext4_errors: u64,
    /// The last complaint of nfsdcld, which keeps the records that let clients get their locks back.
    pub tracker_error: Option<String>,
}

/// What `ssid` knows of a volume. It keeps this in a file for the agent, which can thus start without it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The ID of the cluster.
    pub cluster: String,
    /// Where `ssid` listens.
    pub socket: PathBuf,
    /// This node.
    pub own: u32,
    /// The start of its liveness epoch.
    pub since: u64,
    /// The address of each member, and whether it is alive.
    pub members: BTreeMap<u32, (IpAddr, bool)>,
    /// What this node does for other sites.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<SiteRole>,
    /// The volume.
    pub record: Record,
    /// The revision of the record; 0 if the cluster has it no longer.
    pub revision: u64,
    /// Why this node must not begin to mount it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub obstacle: Option<String>,
    /// Whether this node serves it, and all others wait for an answer.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_unheard: bool,
}

/// The address of a volume exists only at the main site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SiteRole {
    /// It is elsewhere, and mounts the volume through the tunnel, with a cache.
    Far,
    /// It passes on the connections of such nodes.
    Gateway,
}

/// Whether a volume can have this name.
pub fn is_name(text: &str) -> bool {
    text.len() <= 32
        && text.starts_with(|c: char| c.is_ascii_lowercase())
        && text
            .bytes()
            .all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'))
}

fn is_line(text: &str) -> bool {
    text.len() <= 1024 && !text.contains(char::is_control)
}

fn is_path(text: &str) -> bool {
    is_line(text)
        && text
            .strip_prefix('/')
            .is_some_and(|rest| rest.split('/').all(|part| !["", ".", ".."].contains(&part)))
}

/// Whether one path is, or is below, the other.
pub fn overlap(a: &str, b: &str) -> bool {
    Path::new(a).starts_with(b) || Path::new(b).starts_with(a)
}

impl Record {
    /// Nothing if this release must not act on it.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes)
            .ok()
            .filter(|record: &Self| record.fault().is_none())
    }

    /// Why there can be no such volume.
    pub fn fault(&self) -> Option<String> {
        if !is_name(&self.name) {
            return Some(
                "a name begins with a small letter, and has up to 32 of them, digits, - and _"
                    .into(),
            );
        }
        let asked = self
            .question
            .iter()
            .filter_map(|question| match &question.1 {
                Question::Repair(copy) => Some(copy),
                _ => None,
            });
        let devices = Vec::from_iter(
            self.copies
                .iter()
                .chain(asked)
                .map(|copy| &copy.device)
                .filter(|path| !path.is_empty()),
        );
        let directories = [&self.mount, &self.from];
        if let Some(path) = directories
            .iter()
            .chain(&devices)
            .find(|path| !is_path(path))
        {
            return Some(format!(
                "{path:?} is no absolute path without `..` and control characters"
            ));
        }
        if let Some(path) = directories
            .iter()
            .find(|path| SYSTEM.iter().any(|system| overlap(path, system)))
        {
            return Some(format!("each machine needs its own {path}"));
        }
        if let Some(path) = devices
            .iter()
            .find(|path| directories.iter().any(|other| overlap(path, other)))
        {
            return Some(format!("{path} would lie inside the volume"));
        }
        if self.from != self.mount && overlap(&self.from, &self.mount) {
            return Some(format!(
                "one of {} and {} lies inside the other",
                self.from, self.mount
            ));
        }
        if let Some(Source {
            what,
            fs_type,
            options,
        }) = &self.source
        {
            if !["nfs", "ceph"].contains(&fs_type.as_str())
                || !is_line(what)
                || !is_line(options)
                || what.starts_with('-')
                || !(what.contains(":/") || what.contains("=/"))
            {
                return Some(
                    "a source has the type nfs or ceph, and looks like SERVER:/PATH".into(),
                );
            }
            if options.contains("secret=") {
                return Some(
                    "all users can read the options: use secretfile= in place of secret=".into(),
                );
            }
        }
        let is_restriction = |option: &String| RESTRICTIONS.contains(&option.as_str());
        let is_whole = (FIRST_FORMAT..=FORMAT).contains(&self.format)
            && self.options.iter().all(is_restriction)
            && self.slot < MAX_VOLUMES
            && self.source.is_some() == self.copies.is_empty()
            && self.source.is_some() != self.address.is_some();
        match &self.copies[..] {
            [a, b] if a.node == b.node => Some("two copies need two nodes".into()),
            [] | [_] | [_, _] if is_whole => None,
            _ => Some("a volume has one copy or two".into()),
        }
    }

    /// The copy of a node.
    pub fn copy_on(&self, node: u32) -> Option<&Replica> {
        self.copies.iter().find(|copy| copy.node == node)
    }

    /// The other copy, if this node has one.
    pub fn other_than(&self, node: u32) -> Option<&Replica> {
        self.copy_on(node)
            .and(self.copies.iter().find(|copy| copy.node != node))
    }

    /// The [`Replica::device`] of a copy on the partition of the mount point. The agent keeps that in view there.
    pub fn on_partition(&self) -> String {
        format!("{DIRECTORY}/{}/partition/{COPY_ON_PARTITION}", self.name)
    }

    /// Where an administrator finds a copy while the volume is not mounted.
    pub fn place_of(&self, copy: &Replica) -> String {
        match &copy.device {
            _ if self.copies.len() == 1 => self.from.clone(),
            device if device.is_empty() => format!("{DIRECTORY}/{}/disk", self.name),
            device if *device == self.on_partition() => {
                format!("{}/{COPY_ON_PARTITION}", self.mount)
            }
            device => device.clone(),
        }
    }

    /// Whether it has the claims of pods, whose root changes owners, and whose groups the server does not know.
    pub fn is_for_claims(&self) -> bool {
        self.name == "pod-claims"
    }

    /// What the nodes mount.
    pub fn what(&self) -> String {
        let served = self.address.map(|address| format!("{address}:/"));
        served
            .or(self.source.as_ref().map(|source| source.what.clone()))
            .unwrap_or_default()
    }
}

impl View {
    /// Whether this node uses FS-Cache.
    pub fn caches(&self) -> bool {
        self.record.cache || self.site == Some(SiteRole::Far)
    }

    /// Its file.
    pub fn path(name: &str) -> PathBuf {
        Path::new(DIRECTORY).join(name).join("view.json")
    }

    /// Those that this machine has.
    pub fn all() -> impl Iterator<Item = Self> {
        let entries = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
        entries.filter_map(|entry| Self::read(entry.file_name().to_str()?))
    }

    /// Nothing if there is none that this release understands.
    pub fn read(name: &str) -> Option<Self> {
        let view: Self = serde_json::from_slice(&fs::read(Self::path(name)).ok()?).ok()?;
        (view.record.name == name && view.record.fault().is_none()).then_some(view)
    }
}

#[cfg(test)]
mod tests;
