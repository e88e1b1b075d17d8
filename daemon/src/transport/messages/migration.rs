// SPDX-License-Identifier: MIT OR Apache-2.0

//! Messages about processes and their migration.

use std::net::Ipv4Addr;

use super::accounts::Owner;
use super::plan::{Fit, Needs, PlanItem};

/// Maximum number of files in a [`Prepare`].
pub const MAX_FILES: usize = 2048;
/// Maximum number of directories that one migration may name.
pub const MAX_DIRS: usize = 16;

/// Asks to move a process, or whether it can move.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Migrate {
    /// PID of the process.
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    /// Number of the target; 0 in a question without a target.
    #[prost(uint32, tag = "2")]
    pub to: u32,
    /// ID of the user who made the request.
    #[prost(uint32, tag = "3")]
    pub uid: u32,
    /// Number of times that this request may still be forwarded.
    #[prost(uint32, tag = "4")]
    pub forwards_left: u32,
    /// Whether the answer waits until all memory has arrived at the target.
    #[prost(bool, tag = "5")]
    pub wait: bool,
    /// Whether the user may move the processes of all users.
    #[prost(bool, tag = "6")]
    pub is_admin: bool,
    /// Whether the process leaves its home without its children.
    #[prost(bool, tag = "7")]
    pub leave_children: bool,
    /// The process that a capability names. Another one with its PID is not meant.
    #[prost(message, optional, tag = "8")]
    pub birth: Option<Birth>,
}

/// Tells a process from others that have had or will have its PID, on every node.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message, serde::Deserialize, serde::Serialize)]
pub struct Birth {
    /// Its start on its own `CLOCK_BOOTTIME`, which moves with it.
    #[prost(int64, tag = "1")]
    pub started_ns: i64,
    /// A moment at which it existed, since 1970.
    #[prost(uint64, tag = "2")]
    pub seen_ms: u64,
}

/// Asks the target to prepare for a process.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Prepare {
    /// Token of the migration.
    #[prost(uint64, tag = "1")]
    pub token: u64,
    /// PID of the process.
    #[prost(uint32, tag = "2")]
    pub pid: u32,
    /// Number of its home node.
    #[prost(uint32, tag = "3")]
    pub home: u32,
    /// Name of the program, as in `/proc/PID/comm`.
    #[prost(string, tag = "4")]
    pub comm: String,
    /// The files that it has mapped.
    #[prost(message, repeated, tag = "5")]
    pub files: Vec<File>,
    /// The directories that it needs.
    #[prost(bytes = "vec", repeated, tag = "6")]
    pub dirs: Vec<Vec<u8>>,
    /// Time of its monotonic clock in nanoseconds.
    #[prost(int64, tag = "7")]
    pub monotonic_ns: i64,
    /// Time of its boot-time clock in nanoseconds.
    #[prost(int64, tag = "8")]
    pub boottime_ns: i64,
    /// Its user IDs.
    #[prost(uint32, repeated, tag = "9")]
    pub uids: Vec<u32>,
    /// User ID for its file accesses.
    #[prost(uint32, tag = "10")]
    pub fsuid: u32,
    /// Group ID for its file accesses.
    #[prost(uint32, tag = "11")]
    pub fsgid: u32,
    /// Its supplementary groups.
    #[prost(uint32, repeated, tag = "12")]
    pub groups: Vec<u32>,
    /// Series of the kernel on which its program was started, as in [`ssi::proto::uapi::ProcRecord::series`].
    #[prost(uint32, tag = "13")]
    pub series: u32,
    /// The accounts that own it.
    #[prost(message, optional, boxed, tag = "14")]
    pub owner: Option<Box<Owner>>,
    /// The file systems on which it has files open, and which other machines can have mounted, too.
    #[prost(message, repeated, tag = "15")]
    pub mounts: Vec<Mount>,
    /// The cluster session in which it was started.
    #[prost(message, optional, boxed, tag = "16")]
    pub session: Option<Box<Session>>,
    /// Its own address.
    #[prost(message, optional, tag = "20")]
    pub address: Option<Address>,
    /// Its memory and its open files.
    #[prost(message, optional, boxed, tag = "30")]
    pub needs: Option<Box<Needs>>,
    /// The other programs of its convoy. Its files, directories, mounts and needs include theirs. A node that skips this field
    /// has a module to which no convoy is sent.
    #[prost(message, repeated, tag = "70")]
    pub companions: Vec<Companion>,
}

/// A program that moves with another one.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Companion {
    /// PID of its first process.
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    /// How far its monotonic clock is ahead of the other program's, in nanoseconds.
    #[prost(int64, tag = "2")]
    pub monotonic_ns: i64,
    /// The same for its boot-time clock.
    #[prost(int64, tag = "3")]
    pub boottime_ns: i64,
    /// The cluster session in which it was started.
    #[prost(message, optional, boxed, tag = "4")]
    pub session: Option<Box<Session>>,
}

/// The own address of a program.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Address {
    /// The address as a number: [`Ipv4Addr::to_bits`].
    #[prost(fixed32, tag = "1")]
    pub ipv4: u32,
}

impl From<Ipv4Addr> for Address {
    fn from(address: Ipv4Addr) -> Self {
        Self {
            ipv4: address.to_bits(),
        }
    }
}

impl From<Address> for Ipv4Addr {
    fn from(address: Address) -> Self {
        Self::from_bits(address.ipv4)
    }
}

/// A cluster session.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Session {
    /// Whether `/proc` shows the kernel threads of other nodes.
    #[prost(bool, tag = "1")]
    pub kernel_threads: bool,
    /// Whether `/proc` shows sums over all nodes.
    #[prost(bool, tag = "2")]
    pub sums: bool,
    /// What all nodes have on `/tmp`.
    #[prost(message, optional, tag = "3")]
    pub tmp: Option<Mount>,
    /// Whether all nodes have the same `/dev/shm`.
    #[prost(bool, tag = "4")]
    pub common_shm: bool,
    /// What its user has mounted: see [`unum_api::bindings`].
    #[prost(bytes = "vec", tag = "5")]
    pub bindings: Vec<u8>,
}

/// A mounted file system.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Mount {
    /// Where it is mounted.
    #[prost(bytes = "vec", tag = "1")]
    pub path: Vec<u8>,
    /// Its type, like `nfs4`.
    #[prost(string, tag = "2")]
    pub fs_type: String,
    /// Its source, like `server:/export`.
    #[prost(bytes = "vec", tag = "3")]
    pub source: Vec<u8>,
    /// The part of the file system that is mounted.
    #[prost(bytes = "vec", tag = "4")]
    pub root: Vec<u8>,
    /// Inode number of its top directory.
    #[prost(uint64, tag = "5")]
    pub ino: u64,
}

/// Asks whether a node would host a process.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Host {
    /// Number of its home node.
    #[prost(uint32, tag = "1")]
    pub home: u32,
    /// Its user IDs.
    #[prost(uint32, repeated, tag = "2")]
    pub uids: Vec<u32>,
    /// Series of the kernel on which its program was started, as in [`ssi::proto::uapi::ProcRecord::series`].
    #[prost(uint32, tag = "3")]
    pub series: u32,
    /// The accounts that own it.
    #[prost(message, optional, boxed, tag = "4")]
    pub owner: Option<Box<Owner>>,
    /// The directories that it needs.
    #[prost(message, optional, boxed, tag = "5")]
    pub directories: Option<Box<Directories>>,
    /// What its move would ask. A node that knows this field prepares nothing, but answers as it would then.
    #[prost(message, optional, boxed, tag = "30")]
    pub rehearsal: Option<Box<Prepare>>,
}

/// The directories that a process needs on another node, and how it reaches them.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Directories {
    /// Their absolute paths.
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub paths: Vec<Vec<u8>>,
    /// User ID for its file accesses.
    #[prost(uint32, tag = "2")]
    pub fsuid: u32,
    /// Group ID for its file accesses.
    #[prost(uint32, tag = "3")]
    pub fsgid: u32,
    /// Its supplementary groups.
    #[prost(uint32, repeated, tag = "4")]
    pub groups: Vec<u32>,
    /// The cluster session in which it was started.
    #[prost(message, optional, boxed, tag = "5")]
    pub session: Option<Box<Session>>,
}

/// A file, identified by its path and its content.
#[derive(Clone, PartialEq, prost::Message)]
pub struct File {
    /// Absolute path.
    #[prost(bytes = "vec", tag = "1")]
    pub path: Vec<u8>,
    /// SHA-256 of the content; empty if that was not read.
    #[prost(bytes = "vec", tag = "2")]
    pub sha256: Vec<u8>,
    /// Length in bytes.
    #[prost(uint64, tag = "3")]
    pub size: u64,
    /// The memory that a copy needs, if the target has no equal file.
    #[prost(uint64, tag = "4")]
    pub copy_bytes: u64,
    /// The user who owns it.
    #[prost(uint32, optional, tag = "5")]
    pub owner: Option<u32>,
    /// In place of a hash, if it is on a file server.
    #[prost(message, optional, tag = "6")]
    pub identity: Option<FileIdentity>,
}

/// What identifies a file of a file server on all its clients.
#[derive(Clone, PartialEq, prost::Message)]
pub struct FileIdentity {
    /// The name of the server.
    #[prost(bytes = "vec", tag = "1")]
    pub server: Vec<u8>,
    /// Inode number.
    #[prost(uint64, tag = "2")]
    pub ino: u64,
    /// When its content was changed last, in seconds since 1970.
    #[prost(int64, tag = "3")]
    pub modified_s: i64,
}

/// Asks the target to cancel a migration.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Cancel {
    /// Token of the migration.
    #[prost(uint64, tag = "1")]
    pub token: u64,
}

/// Asks a node for the processes that run there or have their home there.
#[derive(Clone, PartialEq, prost::Message)]
pub struct List {}

/// Asks a node to move the programs of users to other nodes, and to have them live on without it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Drain {
    /// ID of the user who made the request. An administrator's node has checked that he is one.
    #[prost(uint32, tag = "1")]
    pub uid: u32,
    /// Whether the node only says which programs would move.
    #[prost(bool, tag = "2")]
    pub dry_run: bool,
    /// Time after which no other move begins, in seconds; 0 if there is no limit.
    #[prost(uint32, tag = "3")]
    pub seconds: u32,
    /// A process whose program stays; 0 if there is none.
    #[prost(uint32, tag = "4")]
    pub spare: u32,
    /// Whether the node takes programs again, and gets these back, when it has booted.
    #[prost(bool, tag = "5")]
    pub until_boot: bool,
    /// Names of the services of the machine that move, too.
    #[prost(string, repeated, tag = "6")]
    pub services: Vec<String>,
    /// Whether nothing moves unless a dry run finds the reboot safe. Since protocol 14.
    #[prost(bool, tag = "30")]
    pub strict: bool,
    /// Whether it is part of a reboot of all nodes. Since protocol 14.
    #[prost(bool, tag = "40")]
    pub rolling: bool,
    /// Whether processes that can never move are ended. Since protocol 14.
    #[prost(bool, tag = "110")]
    pub end_unmovable: bool,
    /// Whether the programs that stay are put on the disk.
    #[prost(bool, tag = "160")]
    pub park: bool,
    /// Whether `seconds` leaves out the time in which memory is transferred. Since protocol 14.
    #[prost(bool, tag = "111")]
    pub extend: bool,
}

/// What a node that is being drained has done with a program.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Drained {
    /// Number of its first process.
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    /// Name of that process.
    #[prost(string, tag = "2")]
    pub comm: String,
    /// The user to whom it belongs.
    #[prost(uint32, tag = "3")]
    pub uid: u32,
    /// The node to which it moved; 0 if it did not.
    #[prost(uint32, tag = "4")]
    pub to: u32,
    /// How long it stood still, in microseconds.
    #[prost(uint64, tag = "5")]
    pub stopped_us: u64,
    /// Why it stays.
    #[prost(string, tag = "6")]
    pub why: String,
    /// In a dry run: how much memory would move with it.
    #[prost(uint64, tag = "7")]
    pub memory_bytes: u64,
    /// Whether it has ended after its move.
    #[prost(bool, tag = "30")]
    pub ended: bool,
    /// Whether it is on the disk of its node.
    #[prost(bool, tag = "160")]
    pub is_parked: bool,
    /// What would be different after the move without being lost.
    #[prost(string, tag = "31")]
    pub note: String,
    /// The code of `why`, if it was declined with one.
    #[prost(string, tag = "32")]
    pub reason: String,
    /// The plan of a dry run.
    #[prost(message, repeated, tag = "33")]
    pub plan: Vec<PlanItem>,
}

/// A migration has entered a new phase, or a node that is being drained has done with a program.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Progress {
    /// Name of the phase, see `crate::migration::steps::Phase`.
    #[prost(string, tag = "1")]
    pub phase: String,
    /// The program.
    #[prost(message, optional, tag = "2")]
    pub program: Option<Drained>,
    /// What an administrator should know before the node is rebooted.
    #[prost(string, tag = "3")]
    pub warning: String,
    /// If the warning is about a program or a user: who loses what, in short.
    #[prost(string, tag = "30")]
    pub loss: String,
    /// The code of the warning, if it has one.
    #[prost(string, tag = "31")]
    pub reason: String,
    /// A report that has this has nothing else, and may be dropped. Since protocol 14.
    #[prost(message, optional, tag = "32")]
    pub transfer: Option<Transfer>,
    /// What a drain does beside moving programs, and that does no harm. Since protocol 15.
    #[prost(string, tag = "40")]
    pub note: String,
    /// The user whom the warning concerns, if that is known. Since protocol 15.
    #[prost(uint32, optional, tag = "41")]
    pub uid: Option<u32>,
    /// The unmovable process that the drain ends with its descendants, if the warning is about that. Since protocol 15.
    #[prost(uint32, optional, tag = "42")]
    pub ends: Option<u32>,
}

/// How far the memory of a move, or of all moves of a node, has come.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Transfer {
    /// The node that reports.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// What was transferred.
    #[prost(uint64, tag = "2")]
    pub done_bytes: u64,
    /// An estimate of the rest; 0 if it is unknown.
    #[prost(uint64, tag = "3")]
    pub left_bytes: u64,
}

impl From<Transfer> for Progress {
    fn from(transfer: Transfer) -> Self {
        Self {
            transfer: Some(transfer),
            ..Self::default()
        }
    }
}

impl From<Transfer> for unum_api::Transfer {
    fn from(t: Transfer) -> Self {
        Self {
            node: t.node,
            done_bytes: t.done_bytes,
            left_bytes: t.left_bytes,
        }
    }
}

impl From<Drained> for Progress {
    fn from(program: Drained) -> Self {
        Self {
            program: Some(program),
            ..Self::default()
        }
    }
}

/// Result of a migration.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Migrated {
    /// PID of the process.
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    /// Number of the source.
    #[prost(uint32, tag = "2")]
    pub from: u32,
    /// Number of the target.
    #[prost(uint32, tag = "3")]
    pub to: u32,
    /// Time the source took to read and hash the mapped files, in microseconds.
    #[prost(uint64, tag = "4")]
    pub digest_us: u64,
    /// Time the target took to prepare for the process, in microseconds.
    #[prost(uint64, tag = "5")]
    pub prepare_us: u64,
    /// See [`ssi::proto::uapi::Report`], like the following fields.
    #[prost(uint64, tag = "6")]
    pub frozen_us: u64,
    /// See [`ssi::proto::uapi::Report`].
    #[prost(uint64, tag = "7")]
    pub sent_us: u64,
    /// See [`ssi::proto::uapi::Report`].
    #[prost(uint64, tag = "8")]
    pub ready_us: u64,
    /// See [`ssi::proto::uapi::Report`].
    #[prost(uint64, tag = "9")]
    pub committed_us: u64,
    /// See [`ssi::proto::uapi::Report`].
    #[prost(uint64, tag = "10")]
    pub filled_us: u64,
    /// See [`ssi::proto::uapi::Report`].
    #[prost(uint64, tag = "11")]
    pub image_bytes: u64,
    /// See [`ssi::proto::uapi::Report`].
    #[prost(uint64, tag = "12")]
    pub fetched_bytes: u64,
    /// See [`ssi::proto::uapi::Report`].
    #[prost(uint64, tag = "13")]
    pub pushed_bytes: u64,
    /// Where the ports are that it has taken along; empty if there are none.
    #[prost(string, tag = "90")]
    pub note: String,
    /// The first local files of its user that have stayed at the source.
    #[prost(string, repeated, tag = "80")]
    pub files_left: Vec<String>,
}

/// The target is ready to receive the process.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Prepared {
    /// For each file of the request, whether the local file has the same content.
    #[prost(bool, repeated, tag = "1")]
    pub equal: Vec<bool>,
    /// For each mount of the request, whether this node has the same one.
    #[prost(bool, repeated, tag = "2")]
    pub mounted: Vec<bool>,
    /// Whether this node has the memory that nodes share.
    #[prost(bool, tag = "3")]
    pub common_shm: bool,
    /// The answer to [`Prepare::needs`].
    #[prost(message, optional, boxed, tag = "30")]
    pub fit: Option<Box<Fit>>,
}

/// The processes of a node.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Processes {
    /// The processes.
    #[prost(message, repeated, tag = "1")]
    pub processes: Vec<Process>,
    /// Number of further processes that are not listed.
    #[prost(uint32, tag = "2")]
    pub left_out: u32,
}

/// A process of the cluster.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Process {
    /// PID.
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    /// Number of the node that runs it.
    #[prost(uint32, tag = "2")]
    pub node: u32,
    /// Number of its home node.
    #[prost(uint32, tag = "3")]
    pub home: u32,
    /// Where it is, as seen by the reporting node.
    #[prost(enumeration = "Place", tag = "4")]
    pub place: i32,
    /// Number of file operations that the home node has carried out for it since it left.
    #[prost(uint64, tag = "5")]
    pub forwarded: u64,
    /// Number of threads.
    #[prost(uint32, tag = "6")]
    pub threads: u32,
    /// Number of pages that have not yet arrived from the previous node.
    #[prost(uint64, tag = "7")]
    pub missing_pages: u64,
    /// Name of the program, as in `/proc/PID/comm`.
    #[prost(string, tag = "8")]
    pub comm: String,
    /// Whether it lives on when its home goes down.
    #[prost(bool, tag = "9")]
    pub lives_without_home: bool,
    /// Number of the node that still has pages of its memory; 0 if there is none, or if the node that runs it does not say.
    #[prost(uint32, tag = "10")]
    pub memory_at: u32,
    /// Who may see it.
    #[prost(message, optional, tag = "11")]
    pub visibility: Option<super::Visibility>,
}

/// The place of a process, as seen by the reporting node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Place {
    /// The field is missing.
    Unknown = 0,
    /// The reporting node is its home and runs it.
    Home = 1,
    /// The reporting node is its home, but another node runs it.
    Away = 2,
    /// The reporting node runs it, but is not its home.
    Guest = 3,
    /// It is being moved.
    Moving = 4,
}

/// The process can move.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Movable {
    /// Number of the node that runs it.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// About how much memory moves with it. 0 if the node that answers does not run it, or has an earlier release.
    #[prost(uint64, tag = "2")]
    pub memory_bytes: u64,
    /// What would be different after the move without being lost.
    #[prost(string, tag = "31")]
    pub note: String,
    /// The plan of a dry run.
    #[prost(message, repeated, tag = "33")]
    pub plan: Vec<PlanItem>,
}
