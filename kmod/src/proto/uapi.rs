// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The generic netlink family `ssi`: messages between ssid and the module.
//!
//! One message is a [`Cmd`] and a flat list of attributes. Every attribute has one number and one type, whatever command
//! carries it. [`Attr`] says what it means, and where that depends on the command. The module and the daemon both encode
//! with [`Writer`] and decode with [`Attrs`].
//!
//! Attributes are laid out as netlink lays them out (`u16` length with header, `u16` type, value, padding to 4 bytes),
//! native endian: they never leave the machine.

mod attributes;
mod reason;

use crate::formats::{aligned, numbered, unaligned};
pub use attributes::*;
pub use reason::*;

use zerocopy::little_endian::{U16, U32, U64};

/// The name the family is registered under.
pub const FAMILY: &str = "ssi";
/// The multicast group that carries the module's events.
pub const EVENTS: &str = "events";
/// Version of this protocol. The module speaks no other.
pub const VERSION: u8 = 8;
/// The oldest version that ssid speaks, too: after an upgrade, the module of the last release stays until the next boot. It
/// ignores attributes that it does not know, and refuses such commands with `EOPNOTSUPP`.
pub const OLDEST_VERSION: u8 = 8;

/// The control device of the module, through which stubs become guests.
pub const DEVICE: &str = "/dev/ssi";

/// The interface that connects the network namespace of a program with an address of its own to the wire. The module knows such a
/// namespace by it, and turns its ARP on when the address arrives.
pub const WIRE_INTERFACE: &str = "unum0";
/// The interface that connects that namespace to its node. It is up while the address is there.
pub const HOST_INTERFACE: &str = "unum1";

/// `ioctl(fd, BECOME, token)`: the caller, a stub started by ssid, waits for the process of the migration `token` and
/// becomes its guest. The call never returns to the caller's own code. `_IO(0xb5, 1)`.
pub const BECOME: u32 = 0xb501;

numbered! {
    /// Commands (ssid to module; the module answers with the same number) and events (module to ssid).
    pub enum Cmd: u8 {
        /// The first command of ssid: [`Attr::Version`], [`Attr::Node`]. Gives the module its node ID, and so its PID
        /// range. Hello can be repeated with the same ID, but another ID is `EBUSY`. [`Attr::LeaseEnd`] and
        /// [`Attr::HostsEndMs`] are as for [`Cmd::Lease`], but a lease that is not over stays as it is. Answer:
        /// [`Attr::Version`], [`Attr::Wire`], [`Attr::OldestWire`], [`Attr::Node`], [`Attr::Incarnation`]. If ssid's
        /// version is not the module's, only the first three are in the answer, and nothing changes.
        Hello = 1,
        /// Hand down a connected socket: [`Attr::Peer`], [`Attr::Class`], [`Attr::Fd`]. [`Attr::Wire`]: the highest
        /// version that both modules speak. Replaces the socket of that peer and class, if any, without losing a frame.
        Link = 2,
        /// Close the sockets of [`Attr::Peer`] in all classes. The peer is not declared dead.
        Unlink = 3,
        /// [`Attr::Peer`] is dead: end the guests that came from it, end the deputies of processes that it hosted, and
        /// end the session. The peer learns this when it connects again.
        PeerDead = 4,
        /// Move the process [`Attr::Pid`], which runs on this node, to [`Attr::Peer`], where a stub (or the deputy)
        /// waits for [`Attr::Token`]. [`Attr::Files`]: the [`FileId`]s of mapped files whose contents were proven equal
        /// there. The answer comes at once: empty, or a refusal ([`Attr::Reason`], [`Attr::Detail`], [`Attr::Text`]).
        /// After an empty answer, the event [`Cmd::Migrated`] follows.
        Migrate = 5,
        /// Test whether [`Attr::Pid`] could move, to [`Attr::Peer`] if that is given. The answer is as for
        /// [`Cmd::Migrate`], but the process is left alone.
        Why = 6,
        /// List the processes that have moved, as far as this node knows them. The answer is [`Attr::Procs`]: the next
        /// [`ProcRecord`]s with PIDs above [`Attr::Pid`], or from the first one without that attribute. They are at
        /// most [`Attr::Most`], and never more than [`MAX_PROCS`]. An empty answer ends the list.
        Ps = 7,
        /// Cancel the migration [`Attr::Token`], which this node was preparing to receive: its stub ends.
        Cancel = 8,
        /// Counters of the module: answer [`Attr::Stats`], [`Attr::LeavingSegments`]. Also [`Attr::KeptOpenSegments`],
        /// if the request has that attribute without a value.
        Stat = 9,
        /// Expect the process [`Attr::Pid`] from [`Attr::Peer`] with [`Attr::Token`]. [`Attr::Uids`]: the user IDs that
        /// it may have; [`Attr::Groups`]: the supplementary groups that count here, or all without it; [`Attr::Marks`]:
        /// the files whose contents were found equal. Without this command the module accepts no image. [`Cmd::Cancel`]
        /// revokes it.
        Expect = 10,
        /// Keep what this node shares with others until [`Attr::LeaseEnd`]. Without another such command before that
        /// time, the module ends all sessions, as if all other nodes were dead. [`Attr::HostsEndMs`].
        /// [`Attr::Alive`] and [`Attr::AliveSince`]: what the majority says, without which no segment survives a node.
        Lease = 11,
        /// [`Attr::Uids`]: the user IDs that belong to other people on [`Attr::Peer`] than here, in ascending order, at
        /// most [`MAX_STRANGERS`]. Such a user of that node owns no process here. Replaces the earlier list. Before the
        /// first one, this holds for all users of that node but root.
        Strangers = 12,
        /// Have the process [`Attr::Pid`] of this node, which is away, do without it: its deputies end, and it lives on when
        /// this node goes down. `EINPROGRESS`: its host was asked; `EBUSY`: its memory is still here. Then the command must
        /// be repeated.
        Detach = 13,
        /// The sender's child with the number [`Attr::Pid`] is a keeper: it has the PID of a process that does without this
        /// node and runs on [`Attr::Peer`]. [`Attr::Text`]: the name of that process.
        Keep = 14,
        /// End the keeper of [`Attr::Pid`], because that process comes home. Without [`Attr::Peer`], the process has ended.
        Unkeep = 15,
        /// Like [`Cmd::Detach`], for the whole family [`Attr::Members`] at once, and only if it does not need this node.
        /// `EINPROGRESS`: its host was asked, and the command must be repeated. `EBUSY`: it needs this node.
        DetachUntied = 16,
        /// Answers [`Cmd::Paused`]: the migration [`Attr::Token`] goes on, or fails if there is an [`Attr::Errno`].
        /// [`Attr::Forwarded`] adds to that of [`Cmd::Migrate`].
        Proceed = 17,
        /// Type on the kept terminal of the session [`Attr::Pid`], and get its output: [`Attr::Exchange`]. `EBUSY` while the
        /// session moves. Without a PID, the answer is [`Attr::Terminals`], of the one user in [`Attr::Uids`].
        Terminal = 18,
        /// Request all pages that the processes [`Attr::Members`] still have on other nodes. `EINPROGRESS` until they are here.
        Fetch = 19,
        /// For the next [`Attr::ForMs`], report with [`Cmd::Held`] each child of one of the [`STARTERS`] that executes a program
        /// while it has a sibling.
        Hold = 20,
        /// Answers [`Cmd::Held`]: [`Attr::Pid`] runs here, and so do the jobs of [`Attr::Parent`] in the next [`Attr::ForMs`].
        Release = 21,
        /// Read the arrival [`Attr::Token`], which is expected from this node itself, from the [tape](super::tape) [`Attr::Fd`].
        /// [`Attr::Tokens`]. Without a token, go on with the pages that an earlier tape has not brought. Or only expire what NFS has cached for [`Attr::Uids`].
        Play = 22,
        /// Give no new task one of the IDs [`Attr::Reserved`]. It may come before [`Cmd::Hello`].
        Reserve = 23,
        /// Freeze the families [`Attr::Generations`] when the lease ends. Thaw that of [`Attr::Pid`], or kill it if there is an
        /// [`Attr::Errno`]. The answer has the [`Attr::Generations`] of those that are frozen.
        Protect = 24,
        /// Drop the packets of [`Attr::Connections`], and of those named before, for at least [`Attr::ForMs`]. Without a time, let
        /// the packets of these connections pass again. It may come before [`Cmd::Hello`].
        Gate = 25,
        /// Write the anonymous memory of the running process [`Attr::Pid`] to the [tape](super::tape) [`Attr::Fd`], in frames with
        /// [`Attr::Token`]. With [`Attr::Fork`], that is the memory of a fork, which then stays. Pages that the process still shares with
        /// the fork of [`Attr::Tokens`] are omitted.
        WriteAhead = 26,
        /// Event: the socket of [`Attr::Peer`] and [`Attr::Class`] broke ([`Attr::Errno`]); ssid must connect again.
        LinkDown = 32,
        /// Event: the migration [`Attr::Token`] of [`Attr::Pid`] has ended at the source. [`Attr::Errno`] is 0 with an
        /// [`Attr::Report`], or an errno with [`Attr::Reason`] and [`Attr::Text`].
        Migrated = 33,
        /// Event: all memory of [`Attr::Pid`], moved with [`Attr::Token`], has arrived at its new node.
        /// [`Attr::Report`] is final.
        Filled = 34,
        /// Event: the socket of [`Attr::Peer`] and [`Attr::Class`] nears its limit of TLS records; ssid must connect
        /// again. The event is repeated until then. At the limit the module closes the socket.
        Renew = 35,
        /// Event: this node does not wait any more for the process of the migration [`Attr::Token`]. It runs here, or does
        /// not come.
        Arrived = 36,
        /// Event: the processes of the migration [`Attr::Token`], which has [`Attr::Pause`], stand still. It fails unless
        /// [`Cmd::Proceed`] comes within [`PAUSE_MS`]. The event is repeated if they have to be stopped again.
        Paused = 37,
        /// Event: the job [`Attr::Pid`] of [`Attr::Parent`] waits for its move or for [`Cmd::Release`], at most for [`HOLD_MS`].
        /// [`Attr::Starts`].
        Held = 38,
        /// Event: the process [`Attr::Pid`] has got its [`Attr::HugePages`] as small ones.
        Collapse = 39,
    }
}

/// Number of commands. They have the numbers from 1 on, without gaps. The kernel passes on no others.
pub const COMMANDS: u8 = Cmd::WriteAhead as u8;

/// The most connections for which [`Cmd::Gate`] drops packets.
pub const MAX_GATED: usize = 32_768;

/// The names of the programs whose parallel children do not depend on each other. GNU parallel is `perl`.
pub const STARTERS: [&str; 6] = ["make", "gmake", "ninja", "xargs", "parallel", "perl"];
/// How long a new job waits for ssid, ms. The first move to a node takes seconds on a slow machine.
pub const HOLD_MS: u32 = 8_000;

/// How long the module waits for [`Cmd::Proceed`], ms.
pub const PAUSE_MS: u32 = 22_000;

/// Attribute numbers. Each description begins with the type of the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum Attr {
    /// `u32`: [`VERSION`].
    Version = 1,
    /// `u32`: ID of this node, 1..=31.
    Node = 2,
    /// `u64`: a random number, new each time the module is loaded.
    Incarnation = 3,
    /// `u32`: node ID of a peer.
    Peer = 4,
    /// `u32`: link class, see [`crate::proto::wire::Class`].
    Class = 5,
    /// `u32`: a file descriptor of the caller.
    Fd = 6,
    /// `u32`: a cluster-wide PID.
    Pid = 7,
    /// `u64`: identifies one migration; chosen at random by the ssid that requests it.
    Token = 8,
    /// Array of [`FileId`].
    Files = 9,
    /// `u32`: a [`Reason`].
    Reason = 10,
    /// `u64`: the file descriptor, address or thread that is the reason.
    Detail = 11,
    /// Text, UTF-8 without a final zero: the path or name that is the reason. In [`Cmd::Keep`]: the name of the process.
    Text = 12,
    /// Array of [`ProcRecord`].
    Procs = 13,
    /// `u32`: an errno (positive), 0 for success.
    Errno = 14,
    /// One [`Report`].
    Report = 15,
    /// Array of `u64` little endian counters, see [`STATS`].
    Stats = 16,
    /// `u32`: a version of the protocol between modules; in an answer, the newest that the module speaks.
    Wire = 17,
    /// Array of `u32`: user IDs.
    Uids = 18,
    /// Array of [`FileMark`], at most [`MAX_MARKS`].
    Marks = 19,
    /// No value. In [`Cmd::Migrate`] and [`Cmd::Why`]: children of the process stay at its home, and do not prevent its
    /// migration.
    LeaveChildren = 20,
    /// `u64`: the end of the lease, in ns of `CLOCK_BOOTTIME`.
    LeaseEnd = 21,
    /// `u32`: time after which a node that no longer answers has surely ended what it ran for this node, ms.
    HostsEndMs = 22,
    /// `u32`: the oldest version of the protocol between modules that the module speaks.
    OldestWire = 23,
    /// `u32`, in the answer to a [`Cmd::Hello`] that is accepted: how many lanes for pushed pages the module asks for.
    Lanes = 158,
    /// Array of `u32`: group IDs.
    Groups = 24,
    /// Array of `u32`. In [`Cmd::Expect`]: the real, effective, saved and file system group IDs that the members may have.
    Gids = 33,
    /// `u32`: the number of records that are wanted.
    Most = 25,
    /// Array of [`Device`]. In [`Cmd::Migrate`]: the file systems that the target has mounted in the same places. In
    /// [`Cmd::Why`]: those that other nodes may have mounted.
    Devices = 26,
    /// `u32`: bit N is set if node N counts as alive.
    Alive = 40,
    /// `u64`: names the time in which this node counts as alive, without a break; 0 if it was declared dead.
    AliveSince = 41,
    /// `u32`: the number of segments that no program of this node uses, and that other nodes still share with it.
    /// Guests and files in memory whose pages follow a move away from this node count, too.
    LeavingSegments = 42,
    /// `u32`: the number of segments that programs of this node use, and that other nodes may lose pages of if it goes down.
    KeptOpenSegments = 45,
    /// No value. In [`Cmd::Migrate`]: the target has segments, so memory that is shared with processes which stay may become some.
    CommonShm = 44,
    /// No value. In [`Cmd::Migrate`]: the process leaves this node for good, so its listening unix sockets are bound again at the
    /// target. If that fails, the reason is [`Reason::TargetRefused`], with `EADDRNOTAVAIL` as its detail.
    ForGood = 27,
    /// Array of `u32`, little endian: the PIDs of a family, that of its root first.
    Members = 28,
    /// Array of `u32`, at most [`MAX_COMPANIONS`]. In [`Cmd::Migrate`], [`Cmd::Why`] and [`Cmd::Expect`]: the roots of other
    /// families of the same home, which move with [`Attr::Pid`]. Each has a stub or deputies of its own.
    Companions = 71,
    /// An [`Exchange`](super::attach::Exchange) and input; in the answer, a [`Position`](super::attach::Position) and output.
    Exchange = 110,
    /// Array of triples of `u32`, for the sessions that have got a terminal when they arrived: the PID of the leader, the owner of
    /// the terminal, and 1 if it is kept. Root gets those of all users. What exceeds [`MAX_VALUE_BYTES`] is left out.
    Terminals = 111,
    /// Array of `u32`. In [`Cmd::Why`]: members that would be ended before the move, with their descendants.
    Omitted = 112,
    /// Array of [`FileId`]. In [`Cmd::Migrate`]: files that the target cannot open by their paths, and listening sockets that it
    /// cannot bind. They stay open here.
    Forwarded = 60,
    /// Array of pairs of `u32`: a PID and a descriptor, for each open file that is not the processes' own to take along. It answers
    /// a [`Cmd::Why`] with [`Attr::Members`], as [`Attr::Wire`] does with the version of the link. A list of
    /// [`MAX_VALUE_BYTES`] was cut off.
    Staying = 61,
    /// Array of pairs of `u64`, in the same answer: a segment, and the bytes that the target would reserve for it. The number 0
    /// stands for memory that is no segment yet, and for segments beyond the first 256.
    Segments = 62,
    /// `u64`, with [`Attr::Segments`]: the bytes that the target has left for segments.
    SegmentRoom = 63,
    /// Array of triples of `u32`, for the last processes that have ended here after a move: the PID, the wait status, and the
    /// seconds since then. A [`Cmd::Stat`] that has it without a value gets only this as its answer.
    Fates = 64,
    /// Array of triples of `u64`, for memory that is leaving this node: the token of a migration, its root, and the bytes sent so
    /// far. Or a segment, 0, and the offset that was reached. What exceeds [`MAX_VALUE_BYTES`] is left out. It is requested like
    /// [`Attr::Fates`].
    Transfers = 65,
    /// No value. In [`Cmd::Migrate`]: ssid wants [`Cmd::Paused`].
    Pause = 70,
    /// Array of [`NewName`]. In [`Cmd::Proceed`]: the addresses and ports that sockets get at the target.
    NewNames = 90,
    /// No value. In [`Cmd::Migrate`] and [`Cmd::Why`]: ssid copies the local files of the user to the target.
    TakesFiles = 80,
    /// Sorted array of [`CarriedFile`](super::local_files::CarriedFile). In [`Cmd::Proceed`]: those of them that the processes use.
    Carried = 81,
    /// `u32`: a time from now on, ms.
    ForMs = 120,
    /// `u32`: the PID of a parent.
    Parent = 121,
    /// `u32`: how many programs the children of that parent have executed before, since some moment.
    Starts = 122,
    /// No value. In [`Cmd::Migrate`]: the process moves only if its program has not run yet.
    Unstarted = 123,
    /// Array of `u32`: the descriptors of [`Attr::Pid`], without those of sockets and character devices. It is requested like
    /// [`Attr::Fates`]. `E2BIG` if they exceed [`MAX_VALUE_BYTES`].
    Descriptors = 124,
    /// Array of `u64`: the addresses of huge pages.
    HugePages = 125,
    /// `u32`, an [`Afterwards`](super::tape::Afterwards). In [`Cmd::Migrate`] and [`Cmd::Why`]: the target is the tape [`Attr::Fd`].
    Stored = 130,
    /// Array of `u64`: the tokens by which the members of a family request their pages.
    Tokens = 131,
    /// One bit for each PID in the range of this node, the lowest first.
    Reserved = 132,
    /// Array of pairs of `u32`: the root of a protected family, and how often it was restarted.
    Generations = 133,
    /// No value. In [`Cmd::Hello`]: this machine is in no cluster, and may still become any node. One that was a node stays that.
    /// In [`Cmd::Ps`]: asks only whether [`Attr::Pid`] is from before this machine was a node. If so, the answer has it too.
    Alone = 134,
    /// No value. In [`Cmd::Expect`]: the memory has to be here before the commit.
    MemoryFirst = 135,
    /// No value. In [`Cmd::Migrate`] to a tape: the image has the TCP connections to other machines. In [`Cmd::Play`]: those go on
    /// for which [`Cmd::Gate`] drops the packets. All others are reset.
    SameMachine = 136,
    /// Array of [`ConnectionEnds`].
    Connections = 137,
    /// Flag: the stored processes may have mounts of their own and `PR_SET_MDWE`, because they return into their unit.
    InUnit = 138,
    /// No value. In [`Cmd::WriteAhead`]: the process may fork.
    Fork = 139,
}

/// In a status of [`Attr::Fates`]: it is that of a descendant which the process has started after its move.
pub const FATE_OF_DESCENDANT: u32 = 1 << 16;

/// Maximum number of [`ProcRecord`]s in one answer to [`Cmd::Ps`].
pub const MAX_PROCS: usize = 256;

/// Maximum number of [`Attr::Companions`].
pub const MAX_COMPANIONS: usize = 63;

/// Maximum number of user IDs in one [`Cmd::Strangers`].
pub const MAX_STRANGERS: usize = 8192;

/// Maximum number of [`FileMark`]s in one [`Cmd::Expect`].
pub const MAX_MARKS: usize = 1000;
/// Maximum size of all files that are copied for one family, without their holes. It stands still meanwhile.
pub const MAX_COPIED_BYTES: u64 = 4 << 30;
/// Maximum size of a local file that a process takes along because it has it open for reading, without its holes.
pub const MAX_READ_BYTES: u64 = 1 << 30;

/// Names of the counters in [`Attr::Stats`], in their order.
pub const STATS: [&str; 13] = [
    "deputies",
    "guests",
    "migrations_out",
    "migrations_in",
    "migrations_failed",
    "pages_requested",
    "pages_pushed",
    "pages_received",
    "forwarded_operations",
    "frames_sent",
    "frames_received",
    "tasks_inside",
    "links_renewed",
];

unaligned! {
    /// A file system, identified by its device.
    pub struct Device {
        /// Major number.
        pub major: U32,
        /// Minor number.
        pub minor: U32,
    }

    /// A mapped file, identified as in `/proc/PID/maps`.
    pub struct FileId {
        /// Major number of the file system's device.
        pub major: U32,
        /// Minor number of the file system's device.
        pub minor: U32,
        /// Inode number.
        pub ino: U64,
    }
}

impl FileId {
    /// In [`FileId::major`]: the file was deleted, and the target has its contents under its last name. A module that does not
    /// know this bit finds no such file.
    pub const DELETED: u32 = 1 << 31;
}

aligned! {
    /// The name of a TCP listener or a UDP socket, here and at the target. Addresses of IPv4 are mapped into IPv6.
    pub struct NewName {
        /// Its address here.
        pub address: [u8; 16],
        /// Its address there.
        pub new_address: [u8; 16],
        /// Its port here. 0 stands for all TCP connections on the address, which keep their ports.
        pub port: u16,
        /// Its port there.
        pub new_port: u16,
        /// 1 for UDP.
        pub is_udp: u16,
    }

    /// The names of a TCP connection. Addresses of IPv4 are mapped into IPv6.
    pub struct ConnectionEnds {
        /// The address on this machine.
        pub local: [u8; 16],
        /// The address of the peer.
        pub peer: [u8; 16],
        /// The port on this machine.
        pub local_port: u16,
        /// The port of the peer.
        pub peer_port: u16,
    }

    /// Identifies a file and its last change, with the values of stat(2).
    #[derive(Default)]
    pub struct FileMark {
        /// Major number of the file system's device.
        pub major: u32,
        /// Minor number of the file system's device.
        pub minor: u32,
        /// Inode number.
        pub ino: u64,
        /// Length.
        pub size_bytes: u64,
        /// Time of the last change of content or attributes, since 1970.
        pub changed_ns: u64,
    }
}

unaligned! {
    /// Where a process runs, as this node knows it.
    pub struct ProcRecord {
        /// Its cluster-wide PID.
        pub pid: U32,
        /// Node on which it was created.
        pub home: U16,
        /// Node that runs it.
        pub node: U16,
        /// One of the `STATE_` numbers.
        pub state: U16,
        /// Number of threads.
        pub threads: U16,
        /// Number of operations on its files that its home has carried out since it left.
        pub forwarded: U64,
        /// 1 while pages of its memory are still on the node it came from, otherwise 0.
        pub missing_pages: U64,
        /// The version of the kernel on which its program was started: 0x703 for 7.3.
        pub series: U32,
        /// What its home has of it while it is away. One of the `HOME_` numbers.
        pub at_home: U32,
        /// The node that still has pages of its memory, or 0.
        pub memory_at: U32,
        /// Name of its main thread, padded with zeros.
        pub comm: [u8; 16],
    }
}

/// [`ProcRecord::state`]: the process is from this node and runs elsewhere.
pub const STATE_AWAY: u16 = 1;
/// [`ProcRecord::state`]: the process is from another node and runs here.
pub const STATE_GUEST: u16 = 2;
/// [`ProcRecord::state`]: the process is on its way from or to this node.
pub const STATE_MOVING: u16 = 3;

/// [`ProcRecord::at_home`]: its deputies.
pub const HOME_DEPUTIES: u32 = 0;
/// [`ProcRecord::at_home`]: nothing, because the process does without its home. Another process may get its PID.
/// The node that runs such a process says this, too, whether there is a keeper or not.
pub const HOME_NOTHING: u32 = 1;
/// [`ProcRecord::at_home`]: a keeper, which has its PID.
pub const HOME_KEEPER: u32 = 2;

unaligned! {
    /// Durations and sizes of a migration. All durations are in microseconds from the start of the freeze.
    #[derive(Default)]
    pub struct Report {
        /// Until all threads were stopped.
        pub frozen_us: U64,
        /// Until the image was passed to the link.
        pub sent_us: U64,
        /// Until the target reported that it is ready.
        pub ready_us: U64,
        /// Until the commit was acknowledged: the downtime as the source sees it.
        pub committed_us: U64,
        /// Until the last page was at the target; 0 before that.
        pub filled_us: U64,
        /// Size of the image, without the pages that follow it.
        pub image_bytes: U64,
        /// Bytes of pages sent on request.
        pub fetched_bytes: U64,
        /// Bytes of pages sent without a request.
        pub pushed_bytes: U64,
    }
}

#[cfg(test)]
mod tests;
