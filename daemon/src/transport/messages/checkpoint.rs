// SPDX-License-Identifier: MIT OR Apache-2.0

//! What nodes ask each other about stored programs.

use super::Migrate;

/// What lists show of an image. It is stored like this.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Head {
    /// Its name.
    #[prost(string, tag = "1")]
    pub id: String,
    /// Why it was made.
    #[prost(enumeration = "Purpose", tag = "2")]
    pub purpose: i32,
    /// Its first process.
    #[prost(uint32, tag = "3")]
    pub pid: u32,
    /// The user of that.
    #[prost(uint32, tag = "4")]
    pub uid: u32,
    /// Its name.
    #[prost(string, tag = "5")]
    pub comm: String,
    /// The node that ran it.
    #[prost(uint32, tag = "6")]
    pub node: u32,
    /// The boot of that node.
    #[prost(string, tag = "7")]
    pub boot: String,
    /// When it was made, since 1970.
    #[prost(uint64, tag = "8")]
    pub made_ms: u64,
    /// The size of its files.
    #[prost(uint64, tag = "9")]
    pub bytes: u64,
    /// What its last version has added.
    #[prost(uint64, tag = "10")]
    pub written_bytes: u64,
    /// How long the processes stood still.
    #[prost(uint64, tag = "11")]
    pub stopped_us: u64,
    /// The IDs of their processes and threads.
    #[prost(uint32, repeated, tag = "12")]
    pub ids: Vec<u32>,
    /// Those of their groups and sessions.
    #[prost(uint32, repeated, tag = "13")]
    pub groups: Vec<u32>,
    /// Whether their user could trace them all.
    #[prost(bool, tag = "14")]
    pub is_plain: bool,
    /// Whether they have the limits of a cgroup.
    #[prost(bool, tag = "30")]
    pub has_limits: bool,
    /// Whether they may run only in their service of the machine, which may confine them. No copy of the image has that unit.
    #[prost(bool, tag = "31")]
    pub needs_unit: bool,
    /// What a restart will lose, for people.
    #[prost(string, repeated, tag = "15")]
    pub notes: Vec<String>,
    /// What has failed last, for people.
    #[prost(string, tag = "16")]
    pub trouble: String,
    /// The number of its version.
    #[prost(uint64, tag = "17")]
    pub serial: u64,
    /// XXH3 of the index of that.
    #[prost(bytes = "vec", tag = "18")]
    pub index_hash: Vec<u8>,
    /// The SHA-256 of the mapped files that it keeps.
    #[prost(string, repeated, tag = "19")]
    pub kept: Vec<String>,
    /// How often a protected program had been restarted.
    #[prost(uint32, tag = "20")]
    pub generation: u32,
    /// The protections that begin again with the processes.
    #[prost(message, repeated, tag = "21")]
    pub protections: Vec<Protection>,
    /// The image with the temporary files that were parked with it.
    #[prost(string, tag = "22")]
    pub files: String,
    /// When the image is deleted, since 1970, or 0 for never. Only an image whose program has run on from it has such a time.
    #[prost(uint64, tag = "23")]
    pub expires_ms: u64,
    /// The format of the image, which its first line repeats. Format 1 has 0 here.
    #[prost(uint32, tag = "24")]
    pub format: u32,
    /// The logs to which others may have appended. Each is XXH3 of its path, inode number and time of birth.
    #[prost(fixed64, repeated, tag = "25")]
    pub shared_logs: Vec<u64>,
    /// Whether a park has written it, and its purpose has changed since.
    #[prost(bool, tag = "40")]
    pub was_parked: bool,
    /// The size of the holes in its file of pages.
    #[prost(uint64, tag = "41")]
    pub hole_bytes: u64,
}

/// Why an image was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Purpose {
    /// The program may have run on since.
    Checkpoint = 0,
    /// It has ended, and is resumed once.
    Suspended = 1,
    /// The same, and that happens after the next boot.
    Parked = 2,
    /// It is restarted when its node dies.
    Protected = 3,
    /// The image has only the temporary files of a user whose programs are parked.
    Files = 4,
}

/// How a program is protected.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Protection {
    /// Its first process.
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    /// The time between two checkpoints; 0 for the default.
    #[prost(uint64, tag = "2")]
    pub every_s: u64,
    /// Whether they contain the files that it writes.
    #[prost(bool, tag = "3")]
    pub copies_files: bool,
}

/// The rights of the process that asks for a restart.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Bounds {
    /// Its hard limits.
    #[prost(uint64, repeated, tag = "1")]
    pub limits: Vec<u64>,
    /// Its nice value.
    #[prost(int32, tag = "2")]
    pub nice: i32,
    /// Its `oom_score_adj`.
    #[prost(int32, tag = "3")]
    pub oom: i32,
    /// Its groups.
    #[prost(uint32, repeated, tag = "4")]
    pub groups: Vec<u32>,
}

/// A process that runs without its home.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Stray {
    /// Its PID.
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    /// Its name.
    #[prost(string, tag = "2")]
    pub comm: String,
    /// Its other threads.
    #[prost(uint32, repeated, tag = "3")]
    pub threads: Vec<u32>,
}

/// A request.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ImageRequest {
    /// What is to be done.
    #[prost(enumeration = "Deed", tag = "1")]
    pub deed: i32,
    /// The process, who asks, whether he waits for its end, and another node.
    #[prost(message, required, tag = "2")]
    pub about: Migrate,
    /// The image.
    #[prost(string, tag = "3")]
    pub id: String,
    /// The options of a checkpoint or a protection.
    #[prost(message, required, tag = "4")]
    pub how: Protection,
    /// Whether nothing is stored now.
    #[prost(bool, tag = "5")]
    pub is_dry: bool,
    /// For a restart: the files that may have changed. For [`Deed::Read`]: the file.
    #[prost(string, repeated, tag = "6")]
    pub files: Vec<String>,
    /// For a restart: also on a processor that lacks features, and while nodes do not answer.
    #[prost(bool, tag = "7")]
    pub force: bool,
    /// For a restart, unless an administrator asks.
    #[prost(message, optional, tag = "8")]
    pub bounds: Option<Bounds>,
    /// The numbers of pages for [`Deed::Read`], or IDs for [`Deed::Reserve`].
    #[prost(uint32, repeated, tag = "9")]
    pub numbers: Vec<u32>,
    /// For [`Deed::Reserve`]: the processes of the receiver that the sender has restarted.
    #[prost(message, repeated, tag = "10")]
    pub strays: Vec<Stray>,
    /// For a restart: also the temporary files that the program does not use. Since protocol 16.
    #[prost(bool, tag = "20")]
    pub all_files: bool,
}

/// What is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Deed {
    /// The images that the user may see.
    List = 0,
    /// Of the node that runs a program.
    Suspend = 1,
    /// The same.
    Checkpoint = 2,
    /// The same. The other node is the target of a move, for which alone the protection is meant.
    Protect = 3,
    /// Of the node that is to run it. The other node has the image.
    Restart = 4,
    /// Of a node that has the image.
    Remove = 5,
    /// Copy the last version of a protected program from the sender.
    Fetch = 6,
    /// Pages of a file of an image.
    Read = 7,
    /// Replaces the IDs that the receiver reserves for the images of the sender.
    Reserve = 8,
}

/// The answer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ImageAnswer {
    /// The images concerned.
    #[prost(message, repeated, tag = "1")]
    pub heads: Vec<Head>,
    /// For [`Deed::Read`].
    #[prost(bytes = "vec", tag = "2")]
    pub data: Vec<u8>,
    /// The wait status of a restarted program.
    #[prost(int32, optional, tag = "3")]
    pub status: Option<i32>,
}

impl Head {
    /// Whether its program has ended for it, and continues from it once.
    pub(crate) fn is_once(&self) -> bool {
        matches!(self.purpose(), Purpose::Suspended | Purpose::Parked)
    }
}
