// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Files in an image that only the processes of the image use, and that the target creates anew.

use crate::formats::{aligned, numbered};

/// Maximum number of files that wait in all unix sockets of the processes.
pub const MAX_QUEUED_FILES: usize = 4096;
/// Maximum number of entries of all epoll files.
pub const MAX_EPOLL_ENTRIES: usize = 2 << 20;
/// The size of an [`OwnKind::Log`] that the target connects to its system log.
pub const SYSLOG_SOCKET: u32 = 2;

numbered! {
    /// The kind of a file that the target creates anew.
    pub enum OwnKind: u32 {
        /// Memory.
        Memory = 1,
        /// A pipe.
        Pipe = 2,
        /// A counter: eventfd(2).
        Event = 3,
        /// A timer: timerfd_create(2).
        Timer = 4,
        /// Signals of whoever reads it: signalfd(2).
        Signals = 5,
        /// A list of watched files: epoll_create(2).
        Epoll = 6,
        /// Two connected unix sockets: socketpair(2).
        Socket = 7,
        /// A TCP or UDP socket of processes that have an address of their own.
        Inet = 21,
        /// A process: pidfd_open(2).
        Process = 8,
        /// A terminal and the end that shows it: openpty(3).
        Terminal = 9,
        /// A file of a file system that both nodes have mounted, which the target opens by its path.
        Path = 10,
        /// A copy of a file that the target lacks. Its state is a [`CopyState`].
        Copy = 40,
        /// A file that ssid has found equal at the target, open for reading. Its state is its flags (`u64`) and its path.
        Equal = 41,
        /// A unix socket whose connection was reset.
        Reset = 42,
        /// A new socket for the system log (size 0 or [`SYSLOG_SOCKET`]) or the audit log (size 1).
        Log = 80,
        /// One of the other [`OwnKind::Memory`], [`OwnKind::Copy`], [`OwnKind::Terminal`] or [`OwnKind::Fifo`] files, opened once more.
        Again = 11,
        /// A new stream to the journal of the target.
        Journal = 95,
        /// A file of `/proc` about one of the processes.
        Proc = 12,
        /// An idle ring of io_uring(7). Its contents have the offsets with which it is mapped.
        Ring = 50,
        /// A file that each node has for itself, see [`crate::proto::node_file`]. Its state is its flags (`u64`) and its path.
        NodeFile = 51,
        /// A directory that was deleted. Its state is its flags and its mode (`u32` each), its attributes or zeros, and its path.
        Deleted = 52,
        /// A POSIX message queue: mq_open(3).
        Queue = 53,
        /// System V shared memory: shmget(2).
        Segment = 13,
        /// A segment whose pages all nodes share: see [`crate::dsm`].
        ClusterMemory = 20,
        /// System V shared memory that has become such a segment. Its state is a [`ClusterMemoryState`], the user and
        /// the group that have created it, and a [`SegmentState`].
        Attachment = 22,
        /// A listening unix socket of processes that leave a node for good.
        Listener = 14,
        /// Another unix socket of such processes that has a name, or sends datagrams to one. Its size is the number of its peer, or 0.
        /// Each part of its contents is the [`SocketName`] of a sender and a datagram.
        Named = 17,
        /// A file of `/proc` about a thread or process that is not there when the files are created. Its state is the start time of an
        /// outsider or 0 (`u64`), and its path.
        TaskFile = 18,
        /// Watches on file systems that both nodes have mounted: inotify(7).
        Inotify = 15,
        /// A named pipe, or a pipe that is open in other ways than once at each end.
        Fifo = 16,
    }
}

impl OwnKind {
    /// Whether the target may look up or create a name for a file of this kind, so that it matters who does it.
    pub fn has_name(self) -> bool {
        matches!(
            self,
            Self::Path
                | Self::Equal
                | Self::Fifo
                | Self::Listener
                | Self::Named
                | Self::TaskFile
                | Self::Deleted
                | Self::Memory
                | Self::ClusterMemory
                | Self::Queue
                | Self::Journal
        )
    }

    /// What people call a file of this kind.
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Pipe | Self::Fifo => "pipe",
            Self::Event => "eventfd",
            Self::Timer => "timerfd",
            Self::Signals => "signalfd",
            Self::Epoll => "epoll",
            Self::Inotify => "inotify",
            Self::Socket | Self::Listener | Self::Named | Self::Reset => "unix socket",
            Self::Inet | Self::Log => "socket",
            Self::Ring => "io_uring",
            Self::NodeFile => "file of the node",
            Self::Deleted => "deleted directory",
            Self::Queue => "message queue",
            Self::Journal => "stream to the journal",
            Self::Process => "pidfd",
            Self::Terminal => "terminal",
            Self::Path | Self::Proc | Self::TaskFile | Self::Copy | Self::Equal => "file",
            Self::Again => "memory",
            Self::ClusterMemory => "memory that nodes share",
            Self::Segment | Self::Attachment => "System V shared memory",
        }
    }
}

aligned! {
    /// Body of [`super::Kind::OwnFile`] before its state, which depends on the kind.
    #[derive(Default)]
    pub struct OwnFile {
        /// The same number in the images of all members is the same file. If it has two ends, this is the first, and the
        /// next number is the second. The first end of a pipe is that for reading.
        pub number: u32,
        /// An [`OwnKind`].
        pub kind: u32,
        /// Its size, or the capacity of a pipe. For [`OwnKind::Again`], the number of the other file.
        pub bytes: u64,
    }

    /// Start of the body of [`super::Kind::OwnData`]; the data follows.
    #[derive(Default)]
    pub struct OwnData {
        /// The number of the file in which the data waits to be read.
        pub number: u32,
        /// [`OwnData::IN_PAUSE`] or [`OwnData::AFTER_COMMIT`] if the contents are too large for an image; otherwise 0.
        pub follows: u32,
        /// Where the data belongs in memory. Other files get their data in the order of the records. For
        /// [`OwnKind::Socket`], the number of [`QueuedFile`]s before the data. For a pipe, 0 or [`OwnData::BUFFER`].
        pub offset: u64,
    }

    /// A file that waits in a unix socket, with the message that follows.
    #[derive(Default)]
    pub struct QueuedFile {
        /// Its number.
        pub number: u32,
        /// Its flags of open(2).
        pub flags: u32,
        /// Its position.
        pub pos: u64,
    }

    /// State of [`OwnKind::Memory`], unless it is only mapped. Its path follows.
    #[derive(Default)]
    pub struct MemoryState {
        /// What fcntl(F_ADD_SEALS) has forbidden.
        pub seals: u32,
        /// Its permissions, and flags like [`MemoryState::NAMED`].
        pub mode: u32,
        /// Its owner.
        pub uid: u32,
        /// Its group.
        pub gid: u32,
    }

    /// State of [`OwnKind::Copy`]. The ACL and the path of the original follow.
    #[derive(Default)]
    pub struct CopyState {
        /// When its contents were changed last, seconds.
        pub modified_s: i64,
        /// The nanoseconds of that time.
        pub modified_ns: u32,
        /// Its permissions.
        pub mode: u32,
        /// Its owner.
        pub uid: u32,
        /// Its group.
        pub gid: u32,
        /// 1 unless it was deleted.
        pub has_name: u32,
        /// The length of its ACL, which has the format of `system.posix_acl_access`.
        pub acl_bytes: u32,
    }

    /// State of [`OwnKind::Segment`].
    #[derive(Default)]
    pub struct SegmentState {
        /// Its size, which need not be that of whole pages.
        pub bytes: u64,
        /// Its ID, which the processes use.
        pub id: u32,
        /// The key by which others find it, a signed number.
        pub key: u32,
        /// Its permissions, and [`SegmentState::DOOMED`].
        pub mode: u32,
        /// Its owner.
        pub uid: u32,
        /// Its group.
        pub gid: u32,
        /// The process that has created it.
        pub creator: u32,
    }

    /// State of [`OwnKind::Event`].
    #[derive(Default)]
    pub struct EventState {
        /// Its count.
        pub count: u64,
        /// 1 if each read takes 1 from the count, and not all of it.
        pub semaphore: u64,
    }

    /// State of [`OwnKind::Ring`].
    #[derive(Default)]
    pub struct RingState {
        /// The flags of io_uring_setup(2).
        pub flags: u32,
        /// Number of entries for submissions.
        pub sq_entries: u32,
        /// Number of entries for completions.
        pub cq_entries: u32,
        /// Where the completions begin in its memory. The program remembers that.
        pub cq_offset: u32,
        /// The same for the indexes of submissions; 0 if it has none.
        pub array_offset: u32,
        /// How many submissions the kernel has taken.
        pub sq_head: u32,
        /// How many completions it has written.
        pub cq_tail: u32,
        /// Zero.
        pub reserved: u32,
    }

    /// State of [`OwnKind::Queue`]. Its name follows, and then each message after its length and its priority (`u64` each).
    #[derive(Default)]
    pub struct QueueState {
        /// How many messages it can hold.
        pub capacity: u32,
        /// The largest size of one.
        pub message_bytes: u32,
        /// The flags with which it was opened.
        pub flags: u32,
        /// Its permissions.
        pub mode: u32,
        /// 1 if it was deleted.
        pub is_deleted: u32,
        /// Length of its name.
        pub name_bytes: u32,
    }

    /// State of [`OwnKind::Timer`].
    #[derive(Default)]
    pub struct TimerState {
        /// Its clock, like `CLOCK_MONOTONIC`.
        pub clock: u32,
        /// The flags with which it was set.
        pub flags: u32,
        /// How often it has expired since it was read.
        pub ticks: u64,
        /// When it expires next, as its clock shows the time to the process, ns; 0 for never.
        pub expires_ns: u64,
        /// Its period, ns; 0 if it expires once.
        pub interval_ns: u64,
    }

    /// State of one end of [`OwnKind::Socket`]. Zero for an end that was closed.
    #[derive(Default)]
    pub struct SocketEnd {
        /// Its type, like `SOCK_STREAM`.
        pub kind: u32,
        /// Directions that are shut down.
        pub shutdown: u32,
        /// Size of the buffer for sending.
        pub sndbuf: u32,
        /// Size of the buffer for receiving.
        pub rcvbuf: u32,
        /// Whether these sizes were set by the program.
        pub locks: u32,
        /// What comes with messages, like credentials.
        pub accepts: u32,
        /// `SO_RCVLOWAT`.
        pub rcvlowat: u32,
        /// `SO_PEEK_OFF`.
        pub peek_off: i32,
        /// `SO_RCVTIMEO`, ms; negative for none.
        pub rcvtimeo_ms: i64,
        /// `SO_SNDTIMEO`, ms; negative for none.
        pub sndtimeo_ms: i64,
        /// `SO_PEERCRED`: the process that has created the pair.
        pub peer_pid: u32,
        /// `SO_PEERCRED`: the user that it was then.
        pub peer_uid: u32,
        /// `SO_PEERCRED`: its group.
        pub peer_gid: u32,
        /// Zero.
        pub reserved: u32,
    }

    /// State of [`OwnKind::Listener`], behind a [`SocketEnd`] with its options.
    pub struct ListenerState {
        /// How many connections may wait.
        pub backlog: u32,
        /// The permissions of its file.
        pub mode: u32,
        /// Those of the directory of that file.
        pub directory_mode: u32,
        /// Length of its name.
        pub name_bytes: u32,
        /// The path of its file, or an abstract name, which begins with a zero. Padded with zeros.
        pub name: [u8; 112],
    }

    /// State of [`OwnKind::Inet`], as far as socket(2) needs it.
    #[derive(Default)]
    pub struct InetSocket {
        /// Its family, like `AF_INET`.
        pub family: u32,
        /// Its type, like `SOCK_STREAM`.
        pub kind: u32,
    }

    /// Start of the body of [`super::Kind::Network`]. The rest of all these bodies, put together, are the states of the sockets:
    /// struct ssi_inet of the C side.
    #[derive(Default)]
    pub struct NetworkPart {
        /// The IPv4 address of the processes, in the byte order of the network.
        pub address: u32,
        /// 1 if they have none, and use the network of the target from now on.
        pub of_node: u32,
    }

    /// Follows the state of [`OwnKind::Socket`] for each end, unless it is a pair without names.
    pub struct SocketName {
        /// 1 if it has no other end yet.
        pub is_unconnected: u16,
        /// Length of the name.
        pub name_bytes: u16,
        /// What getsockname(2) gives as its path.
        pub name: [u8; 108],
    }

    /// State of [`OwnKind::Named`], behind a [`SocketEnd`] with its options.
    pub struct NamedState {
        /// Where others find it. The name is empty if it has none, or if its file was deleted.
        pub place: ListenerState,
        /// The name that it shows, which may be a relative path.
        pub shown: SocketName,
        /// The name of its peer.
        pub peer: SocketName,
        /// 1 if it listens.
        pub listens: u64,
    }

    /// State of [`OwnKind::Path`] and [`OwnKind::Fifo`]; the path follows, if there is one.
    #[derive(Default)]
    pub struct PathState {
        /// Its inode number, which is the same on all nodes.
        pub ino: u64,
        /// Its length.
        pub bytes: u64,
        /// When its contents were changed last, ns since 1970.
        pub changed_ns: i64,
        /// The flags with which it was opened.
        pub flags: u32,
        /// A hash of its handle if it is on NFS, or zero.
        pub handle: u32,
    }

    /// State of [`OwnKind::Inotify`]. Its watches follow, and then the events that wait, each as an [`InotifyEntry`].
    #[derive(Default)]
    pub struct InotifyState {
        /// Where the search for the next free watch descriptor begins.
        pub next_wd: u32,
        /// Number of its watches.
        pub watches: u32,
    }

    /// A watch, whose path follows, or an event, whose name follows.
    #[derive(Default)]
    pub struct InotifyEntry {
        /// For a watch: the inode number of the file.
        pub ino: u64,
        /// The watch descriptor.
        pub wd: u32,
        /// The mask.
        pub mask: u32,
        /// For an event: what connects the two halves of a rename.
        pub cookie: u32,
        /// Length of the path or name.
        pub name_bytes: u32,
    }

    /// State of [`OwnKind::ClusterMemory`]; the path follows.
    #[derive(Default)]
    pub struct ClusterMemoryState {
        /// Its ID.
        pub id: u64,
        /// The flags with which it was opened.
        pub flags: u32,
        /// 1 if the path is that of an alias in the `/dev/shm` of the machine, which the target gets, too.
        pub has_alias: u32,
    }

    /// Body of [`super::Kind::Session`]: a process whose terminal is an [`OwnKind::Terminal`].
    #[derive(Default)]
    pub struct Session {
        /// The number of the terminal.
        pub number: u32,
        /// The process.
        pub pid: u32,
        /// 1 if it leads the session of the terminal.
        pub leads: u32,
        /// Zero.
        pub reserved: u32,
    }

    /// Body of [`super::Kind::FileSignals`]: struct ssi_file_signals of the C side. Who gets which signal from an open file.
    #[derive(Default)]
    pub struct FileSignals {
        /// A process that has the file open.
        pub pid: u32,
        /// Its descriptor.
        pub fd: u32,
        /// What `owner` is, as for `F_SETOWN_EX`: 0 a thread, 1 a process, 2 a process group.
        pub owner_type: u32,
        /// Who gets the signals; 0 to leave that as it is.
        pub owner: u32,
        /// The value of `F_GETSIG`.
        pub signal: u32,
        /// 1 if the target must set `O_ASYNC`.
        pub is_async: u32,
    }

    /// One entry of [`OwnKind::Epoll`]. Its [`OwnData`] consists of these.
    #[derive(Default)]
    pub struct EpollEntry {
        /// PID of a process that has both files open.
        pub pid: u32,
        /// Its descriptor of the epoll file.
        pub epoll: u32,
        /// The descriptor with which the file is entered.
        pub fd: u32,
        /// Its present descriptor of that file.
        pub file: u32,
        /// The events.
        pub events: u32,
        /// With `EPOLLET`: events that are ready, and must not be reported again.
        pub reported: u32,
        /// What the program gets with an event.
        pub data: u64,
    }
}

impl OwnFile {
    /// The number of the working directory of a process, if that is an [`OwnKind::Deleted`].
    pub fn number_of_cwd(pid: u32) -> u32 {
        1 << 30 | pid
    }
}

impl EpollEntry {
    const ONESHOT: u32 = 1 << 30;
    const EDGE: u32 = 1 << 31;
    /// These two, `EPOLLEXCLUSIVE` and `EPOLLWAKEUP`.
    const MODES: u32 = 0xf << 28;

    /// Whether it has `EPOLLET`.
    pub fn is_edge_triggered(&self) -> bool {
        self.events & Self::EDGE != 0
    }

    /// Whether it has `EPOLLONESHOT`, and has reported its event.
    pub fn is_spent(&self) -> bool {
        self.events & Self::ONESHOT != 0 && self.events & !Self::MODES == 0
    }
}

impl OwnData {
    /// In [`OwnData::offset`] of a pipe: the data is one buffer. Bits 0 to 15 say where it begins in its page, and bits 16 to 31
    /// are its flags. Version 6 ignores the offset, and joins the buffers.
    pub const BUFFER: u64 = 1 << 32;
    /// In [`OwnData::follows`]: the target must ask for the contents before it reports that it is ready.
    pub const IN_PAUSE: u32 = 1;
    /// In [`OwnData::follows`]: it may also request them as pages, by the token in [`OwnData::offset`]. In place of data, the number
    /// of pages that are no holes follows (`u64`).
    pub const AFTER_COMMIT: u32 = 2;
    /// In [`OwnData::follows`]: the data is the rest of the last page of a file in memory, which only mappings show.
    pub const BEHIND_END: u32 = 3;
}

impl SegmentState {
    /// In [`SegmentState::mode`]: it exists only until the last process has detached it.
    pub const DOOMED: u32 = 0o1000;
    /// In [`SegmentState::mode`]: its pages are locked into memory.
    pub const LOCKED: u32 = 0o2000;
}

impl CopyState {
    /// In [`CopyState::mode`]: nobody could open the original for writing, whatever its permissions.
    pub const PROTECTED: u32 = 1 << 31;
}

impl MemoryState {
    /// In [`MemoryState::mode`]: it was opened for reading only. It is not when its mappings are made.
    pub const ONLY_READ: u32 = 1 << 31;
    /// In [`MemoryState::mode`]: it has its name in `/dev/shm`, which moves with it.
    pub const NAMED: u32 = 1 << 30;
    /// In [`MemoryState::mode`]: it is created in the directory of its path, without a name.
    pub const IN_PLACE: u32 = 1 << 29;
    /// With [`MemoryState::IN_PLACE`]: linkat(2) can give it a name.
    pub const LINKABLE: u32 = 1 << 28;
    /// With [`MemoryState::IN_PLACE`]: it was opened for writing only.
    pub const ONLY_WRITE: u32 = 1 << 27;
    /// The permissions in [`MemoryState::mode`].
    pub const MODE: u32 = 0o7777;
}
const _: () = assert!(size_of::<OwnFile>() == 16 && size_of::<OwnData>() == 16);
const _: () = assert!(size_of::<TimerState>() == 32 && size_of::<SocketEnd>() == 64);
const _: () = assert!(size_of::<EpollEntry>() == 32 && size_of::<ListenerState>() == 128);
const _: () = assert!(size_of::<FileSignals>() == 24 && size_of::<InotifyEntry>() == 24);

impl PathState {
    /// In place of the time, for a stored log to which others may append while it is opened.
    pub const GROWING: i64 = i64::MAX;
}
