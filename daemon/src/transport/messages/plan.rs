// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a move needs of its target, and how the target meets that.

/// Maximum number of open files, and of listening sockets, in [`Needs`].
pub const MAX_PATHS: usize = 1000;

/// What a process tree needs besides its accounts, directories, mounts and mapped files.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Needs {
    /// Private memory. Pages that processes share since a fork count once if they are shared again.
    #[prost(uint64, tag = "1")]
    pub private_bytes: u64,
    /// How much longer than usual the processes may stand still, because of their size.
    #[prost(uint64, tag = "120")]
    pub extra_ms: u64,
    /// Whether the memory has to arrive before the commit. So it is between sites.
    #[prost(bool, tag = "200")]
    pub memory_first: bool,
    /// What such pages would add if they counted for each process.
    #[prost(uint64, tag = "121")]
    pub repeated_bytes: u64,
    /// Shared memory and memfds, each object once.
    #[prost(uint64, tag = "2")]
    pub shared_bytes: u64,
    /// Whether it leaves for good, as in a drain. Swap is no room then.
    #[prost(bool, tag = "3")]
    pub for_good: bool,
    /// Its members that belong to other users than its first process.
    #[prost(message, optional, tag = "130")]
    pub others: Option<OtherUsers>,
    /// The restrictions that it has from the slices of its user.
    #[prost(string, repeated, tag = "140")]
    pub filters: Vec<String>,
    /// The cgroups that limit it. Since protocol 15.
    #[prost(message, repeated, tag = "141")]
    pub cgroups: Vec<Cgroup>,
    /// The ports that it may take along.
    #[prost(message, repeated, tag = "90")]
    pub ports: Vec<Port>,
    /// Its open files on shared file systems.
    #[prost(message, repeated, tag = "4")]
    pub open: Vec<OpenFile>,
    /// The names of the listening unix sockets that it takes along, as in `/proc/net/unix`.
    #[prost(bytes = "vec", repeated, tag = "5")]
    pub listeners: Vec<Vec<u8>>,
    /// Only in a rehearsal.
    #[prost(message, optional, tag = "6")]
    pub objects: Option<Objects>,
}

/// A cgroup with limits, and its processes that move. One without limits lists the other processes of their trees.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Cgroup {
    /// Where the limits were set.
    #[prost(message, required, tag = "1")]
    pub origin: Origin,
    /// The cgroup of its first process at the source, as in `/proc/PID/cgroup`.
    #[prost(string, tag = "2")]
    pub present: String,
    /// The contents of files like `memory.max`, by their names.
    #[prost(btree_map = "string, string", tag = "3")]
    pub limits: std::collections::BTreeMap<String, String>,
    /// The roots of the trees that are wholly in it.
    #[prost(uint32, repeated, tag = "4")]
    pub trees: Vec<u32>,
    /// Its processes in other trees.
    #[prost(uint32, repeated, tag = "5")]
    pub members: Vec<u32>,
    /// A cgroup above it that has limits, too. The lower of two limits is in `limits`.
    #[prost(string, optional, tag = "6")]
    pub outer: Option<String>,
    /// A limit that cannot go along, for people.
    #[prost(string, optional, tag = "7")]
    pub lost: Option<String>,
    /// The anonymous memory that is charged to it, with what is swapped out.
    #[prost(uint64, tag = "8")]
    pub private_bytes: u64,
    /// Whether its processes are parked, and resume without what is `lost` only if an administrator forces that.
    #[prost(bool, tag = "9")]
    pub needs_force: bool,
}

/// The cgroup in which a job was before its first move.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Origin {
    /// Tells it from the cgroups of other machines, and from later ones with its name.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Its path.
    #[prost(string, tag = "2")]
    pub path: String,
    /// The same, or the cgroup below it that had the processes.
    #[prost(string, tag = "3")]
    pub leaf: String,
}

/// What the kernel of the target would have to create for a process tree.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Objects {
    /// The IDs of its processes and threads.
    #[prost(uint32, repeated, tag = "1")]
    pub tasks: Vec<u32>,
    /// The paths of its POSIX message queues.
    #[prost(string, repeated, tag = "2")]
    pub queues: Vec<String>,
    /// Whether it has a ring of io_uring.
    #[prost(bool, tag = "3")]
    pub has_ring: bool,
}

/// The members of a process tree that sudo, su or a set-user-ID program has given to other users.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OtherUsers {
    /// Their user IDs.
    #[prost(uint32, repeated, tag = "1")]
    pub uids: Vec<u32>,
    /// Their working directories.
    #[prost(message, repeated, tag = "2")]
    pub directories: Vec<WorkingDirectory>,
    /// The PIDs of the shells among them.
    #[prost(uint32, repeated, tag = "3")]
    pub shells: Vec<u32>,
    /// In a tree of root: the users in whose logins its members have become root.
    #[prost(uint32, repeated, tag = "4")]
    pub logins: Vec<u32>,
    /// Whether the target also asks its `sudoers`.
    #[prost(bool, tag = "5")]
    pub asks_sudoers: bool,
}

/// The working directory of such a member, and its rights to files.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WorkingDirectory {
    /// Absolute path.
    #[prost(bytes = "vec", tag = "1")]
    pub path: Vec<u8>,
    /// Its user ID.
    #[prost(uint32, tag = "2")]
    pub fsuid: u32,
    /// Its group ID.
    #[prost(uint32, tag = "3")]
    pub fsgid: u32,
    /// Its supplementary groups.
    #[prost(uint32, repeated, tag = "4")]
    pub groups: Vec<u32>,
}

/// The name of a TCP listener or a UDP socket. With the port 0, an address that TCP connections use.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Port {
    /// The address with the port, like `[::1]:8888`.
    #[prost(string, tag = "1")]
    pub address: String,
    /// Whether it is one of UDP.
    #[prost(bool, tag = "2")]
    pub is_udp: bool,
    /// `IPV6_V6ONLY`.
    #[prost(bool, tag = "3")]
    pub is_v6_only: bool,
    /// The name that it should get: the same, or the one that it had before an earlier move.
    #[prost(string, tag = "4")]
    pub wanted: String,
    /// Whether any port is better than a refusal.
    #[prost(bool, tag = "5")]
    pub may_change: bool,
    /// A process that has it open.
    #[prost(uint32, tag = "6")]
    pub pid: u32,
}

/// An open file that the target would open by its path.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OpenFile {
    /// Absolute path.
    #[prost(bytes = "vec", tag = "1")]
    pub path: Vec<u8>,
    /// Inode number.
    #[prost(uint64, tag = "2")]
    pub ino: u64,
    /// Its access mode, and `O_APPEND`.
    #[prost(int32, tag = "3")]
    pub flags: i32,
}

/// A thing that a program has, and its fate in a move. Since protocol 15.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PlanItem {
    /// The kind of state.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// The name of the thing.
    #[prost(string, tag = "2")]
    pub object: String,
    /// The name of its fate.
    #[prost(string, tag = "3")]
    pub fate: String,
    /// What is different, for people.
    #[prost(string, optional, tag = "4")]
    pub note: Option<String>,
}

/// A plan for a client. Only dry runs have one, and none on a node of 0.3.0.
pub fn for_client(items: Vec<PlanItem>) -> Option<Vec<unum_api::PlanItem>> {
    let convert = |item: PlanItem| unum_api::PlanItem {
        kind: item.kind,
        object: item.object,
        fate: item.fate,
        note: item.note,
    };
    (!items.is_empty()).then(|| items.into_iter().map(convert).collect())
}

/// The answer of a target that has room.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Fit {
    /// The memory that the move takes there, with the copies of files.
    #[prost(uint64, tag = "1")]
    pub bytes: u64,
    /// The room on the machine before the move.
    #[prost(uint64, tag = "2")]
    pub machine_room: u64,
    /// The room below the tightest limit of a cgroup, if there is one.
    #[prost(uint64, optional, tag = "3")]
    pub cgroup_room: Option<u64>,
    /// For each of [`Needs::open`], whether the user cannot open that file there.
    #[prost(bool, repeated, tag = "4")]
    pub unopened: Vec<bool>,
    /// For each of [`Needs::listeners`], whether the name is in use there.
    #[prost(bool, repeated, tag = "5")]
    pub taken: Vec<bool>,
    /// The same for [`Needs::ports`].
    #[prost(bool, repeated, tag = "90")]
    pub taken_ports: Vec<bool>,
    /// For each of [`Needs::ports`], its address and port there.
    #[prost(string, repeated, tag = "91")]
    pub port_names: Vec<String>,
    /// For each mount of the request, whether the target is its file server, and has the directory in the same place.
    #[prost(bool, repeated, tag = "6")]
    pub served: Vec<bool>,
    /// The CPUs that the processes may use there, like `0-3,8`.
    #[prost(string, tag = "7")]
    pub cpus: String,
    /// The room in their `/dev/shm` there, if that has a limit.
    #[prost(uint64, optional, tag = "8")]
    pub shm_room: Option<u64>,
    /// The NUMA nodes from which they may get memory there, like `0-1`.
    #[prost(string, tag = "9")]
    pub numa_nodes: String,
    /// Whether the target has read [`Needs::cgroups`].
    #[prost(bool, tag = "141")]
    pub knows_cgroups: bool,
    /// How these cgroups differ there, for people.
    #[prost(string, repeated, tag = "142")]
    pub cgroup_notes: Vec<String>,
}

impl Needs {
    /// [`Self::extra_ms`], up to four hours. Memory that comes first may take them all.
    pub fn extra_time(&self) -> std::time::Duration {
        std::time::Duration::from_millis(
            if self.memory_first {
                u64::MAX
            } else {
                self.extra_ms
            }
            .min(4 * 3_600_000),
        )
    }
}
