// SPDX-License-Identifier: MIT OR Apache-2.0

//! Messages about what a process needs on other nodes than the one that runs it, and about its return to its home.

use super::Migrate;

/// Maximum number of [`Tie`]s in an answer.
pub const MAX_TIES: usize = 1024;

/// Asks what a process and its descendants need on other nodes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AskTies {
    /// The process, and the user who asks.
    #[prost(message, optional, tag = "1")]
    pub about: Option<Migrate>,
    /// Whether only that is meant which no other node than its home knows. The receiver is its home then.
    #[prost(bool, tag = "2")]
    pub only_of_home: bool,
    /// Asks for [`Ties::dependents`] instead.
    #[prost(bool, tag = "30")]
    pub of_all: bool,
}

/// What a process and its descendants need on other nodes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Ties {
    /// Number of the node that runs the process.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// At most [`MAX_TIES`].
    #[prost(message, repeated, tag = "2")]
    pub ties: Vec<Tie>,
    /// Number of further ones.
    #[prost(uint32, tag = "3")]
    pub left_out: u32,
    /// The real UID of the process.
    #[prost(uint32, optional, tag = "30")]
    pub uid: Option<u32>,
    /// The answer to [`AskTies::of_all`].
    #[prost(message, optional, tag = "31")]
    pub dependents: Option<Dependents>,
}

/// What a node tells one that is being drained.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Dependents {
    /// Its programs that have their home on that node, or files open there.
    #[prost(message, repeated, tag = "1")]
    pub programs: Vec<Dependent>,
    /// Whether there are more than fit into the answer.
    #[prost(bool, tag = "2")]
    pub is_cut: bool,
    /// The last processes that have ended after a move to it.
    #[prost(message, repeated, tag = "3")]
    pub fates: Vec<Fate>,
    /// Whether its module tells these.
    #[prost(bool, tag = "4")]
    pub knows_fates: bool,
}

/// A program that may lose something with the drained node.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Dependent {
    /// PID of its first process.
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    /// Name of that process.
    #[prost(string, tag = "2")]
    pub comm: String,
    /// Its real UID.
    #[prost(uint32, optional, tag = "3")]
    pub uid: Option<u32>,
    /// The PIDs of all its processes.
    #[prost(uint32, repeated, tag = "4")]
    pub members: Vec<u32>,
    /// The names of the first files that they have open there.
    #[prost(string, repeated, tag = "5")]
    pub files: Vec<String>,
    /// If that node is its home: their working directories that are on no shared file system.
    #[prost(bytes = "vec", repeated, tag = "6")]
    pub directories: Vec<Vec<u8>>,
    /// If that node is its home: the first files on NFS to which they append.
    #[prost(string, repeated, tag = "7")]
    pub logs: Vec<String>,
}

/// How a process has ended.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Fate {
    /// Its PID.
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    /// Its wait status.
    #[prost(int32, tag = "2")]
    pub status: i32,
    /// The time since then, in seconds.
    #[prost(uint32, tag = "3")]
    pub age_s: u32,
    /// Whether the status is not its own, but that of a descendant which it has started after its move.
    #[prost(bool, tag = "4")]
    pub of_descendant: bool,
}

/// Something that a process needs on another node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct Tie {
    /// Number of that node.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// PID of the process that needs it.
    #[prost(uint32, tag = "2")]
    pub pid: u32,
    /// Name of that process.
    #[prost(string, tag = "3")]
    pub comm: String,
    /// What it is.
    #[prost(enumeration = "TieKind", tag = "4")]
    pub kind: i32,
    /// Name of the file, or of the program that waits.
    #[prost(string, tag = "5")]
    pub name: String,
    /// Descriptors of the file, in ascending order.
    #[prost(uint32, repeated, tag = "6")]
    pub descriptors: Vec<u32>,
    /// PID of the program that waits.
    #[prost(uint32, tag = "7")]
    pub waiting: u32,
}

/// What a process needs on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum TieKind {
    /// The field is missing, or from a later release.
    Unknown = 0,
    /// The node is its home, and the process ends with it.
    Home = 1,
    /// A program waits there for its end.
    Parent = 2,
    /// A file that is open there.
    File = 3,
    /// Pages of its memory that have not arrived yet.
    Memory = 4,
}

/// Asks a node to send those programs home that live on without their home.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct SendHome {
    /// ID of the user who made the request. An administrator's node has checked that he is one.
    #[prost(uint32, tag = "1")]
    pub uid: u32,
    /// Number of their home.
    #[prost(uint32, tag = "2")]
    pub home: u32,
}
