// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The reasons why a process cannot move.

use crate::formats::numbered;

numbered! {
    /// Why a process cannot move. Numbers and names are stable, because users and scripts see the names.
    /// `tests/manual` copies the comments into the manual.
    pub enum Reason: u32 {
        /// It can move.
        None = 0,
        /// There is no such process in the cluster (status 4).
        NoProcess = 1,
        /// It or its login started before its machine became a node, or during the boot before `ssid`. Restart that.
        TooOld = 2,
        /// It is a kernel thread.
        KernelThread = 3,
        /// It is already moving, or has a descendant that was moved alone.
        Moving = 4,
        /// It is there already.
        AlreadyThere = 5,
        /// The target is not linked or is incompatible, or a node with files of the process does not answer within 5 s.
        NoLink = 6,
        /// It has children, and `--leave-children` can leave them only at its home.
        Children = 7,
        /// Its memory is shared with another process (vfork, `CLONE_VM`).
        SharedMemory = 8,
        /// It is a child of `vfork` that has not called exec yet.
        VforkChild = 9,
        /// It has a shared mapping that others could see and that cannot become a segment, or maps a file that stays
        /// and is open for writing.
        SharedMapping = 10,
        /// It maps a device, special memory, or a file on FUSE.
        SpecialMapping = 11,
        /// It has pinned pages. No release gives this reason.
        Pinned = 12,
        /// It has an open file of a kind that is refused, or shares one that would move with processes that stay.
        FileKind = 13,
        /// It has a lock that cannot move, such as one that its NFS server has revoked or does not hand over. Or it has `O_ASYNC` on a file or for a process that stays, `F_SETOWN` on a file of several users, or a lease on a file that is not at its home.
        FileLock = 14,
        /// A debugger traces it.
        Traced = 15,
        /// It has a seccomp filter that cannot move, is in strict mode, or uses syscall user dispatch, as Wine does.
        Seccomp = 16,
        /// It has a namespace or root directory that cannot move, has other mounts than a new session, or would part from a
        /// process with the same floating IP address.
        Namespace = 17,
        /// It is a 32-bit program.
        Compat = 18,
        /// It has a POSIX timer for the CPU time of another process or an exited thread, or for a clock other than
        /// real, monotonic, boot or CPU time.
        Timer = 19,
        /// It uses a CPU feature that cannot move, such as a shadow stack, or started on a CPU with features that the
        /// target lacks.
        ProcessorFeature = 20,
        /// Its cgroup is frozen. An older module also refuses a process that a signal has stopped.
        Frozen = 21,
        /// It did not leave an uninterruptible wait in time, or an NFS server took more than 10 s for its changes.
        Unreachable = 22,
        /// It uses System V semaphores or queues that cannot move, or has created System V memory without attaching it.
        SysvIpc = 23,
        /// It has requests of asynchronous I/O that do not end, or a ring of io_uring that is busy or has special features.
        AsyncIo = 24,
        /// It exceeds one of the [limits](moving.md#limits) or the limit for copies, or there is too little memory to
        /// describe it.
        TooLarge = 25,
        /// It has real-time or deadline scheduling.
        Scheduling = 26,
        /// It is exiting. An older module also refuses a process whose main thread has exited.
        Ending = 27,
        /// It uses a file, directory or device that the target does not have.
        MissingPath = 28,
        /// Something failed on the target. The text says what.
        TargetRefused = 29,
        /// The target could not be reached, or did not answer in time.
        TargetLost = 30,
        /// It shares its descriptor table or working directory with a process that stays, shares that table and has
        /// locks, or has threads with different tables.
        SharedFiles = 31,
        /// The target is cordoned, or its `[guests]` setting excludes the process.
        NotHosted = 32,
        /// This node or the target has no quorum, or the others would have none without the drained node.
        NoMajority = 33,
        /// A move would end its confinement by AppArmor, Landlock, another security module, or restrictions for
        /// io_uring or speculation, or by the filters of its cgroup.
        Confined = 34,
        /// It has keys in a thread, process or session keyring, or threads with different credentials. Or its
        /// credentials changed during the move, or it gained privileges that its deputy cannot get.
        Rights = 35,
        /// Its user may not open a file on the target that the process has open or mapped here.
        Forbidden = 36,
        /// It started on a newer kernel series than the target has.
        OlderKernel = 37,
        /// The process uses something that the module of the target does not know yet.
        OlderModule = 38,
        /// Its user or group ID belongs to somebody else on the target.
        OtherAccount = 39,
        /// It came to this node with its parent, and moves on only with it.
        Parent = 40,
    }
}

impl Reason {
    /// The stable code shown to users, for example `file-kind`.
    pub fn code(self) -> &'static str {
        match self {
            Reason::None => "none",
            Reason::NoProcess => "no-process",
            Reason::TooOld => "too-old",
            Reason::KernelThread => "kernel-thread",
            Reason::Moving => "moving",
            Reason::AlreadyThere => "already-there",
            Reason::NoLink => "no-link",
            Reason::Children => "children",
            Reason::SharedMemory => "shared-memory",
            Reason::VforkChild => "vfork-child",
            Reason::SharedMapping => "shared-mapping",
            Reason::SpecialMapping => "special-mapping",
            Reason::Pinned => "pinned",
            Reason::FileKind => "file-kind",
            Reason::FileLock => "file-lock",
            Reason::Traced => "traced",
            Reason::Seccomp => "seccomp",
            Reason::Namespace => "namespace",
            Reason::Compat => "compat",
            Reason::Timer => "timer",
            Reason::ProcessorFeature => "processor-feature",
            Reason::Frozen => "frozen",
            Reason::Unreachable => "unreachable",
            Reason::SysvIpc => "sysv-ipc",
            Reason::AsyncIo => "async-io",
            Reason::TooLarge => "too-large",
            Reason::Scheduling => "scheduling",
            Reason::Ending => "ending",
            Reason::MissingPath => "missing-path",
            Reason::TargetRefused => "target-refused",
            Reason::TargetLost => "target-lost",
            Reason::SharedFiles => "shared-files",
            Reason::NotHosted => "not-hosted",
            Reason::NoMajority => "no-majority",
            Reason::Confined => "confined",
            Reason::Rights => "rights",
            Reason::Forbidden => "forbidden",
            Reason::OlderKernel => "older-kernel",
            Reason::OlderModule => "older-module",
            Reason::OtherAccount => "other-account",
            Reason::Parent => "parent",
        }
    }
}
