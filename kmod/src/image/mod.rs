// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The image of a process: a stream of records, each a [`Head`] and a body, in any order but
//! [`Kind::Process`] first and [`Kind::End`] last.
//!
//! A later version of the protocol may append fields to the fixed part of a record that has nothing else, and may add
//! kinds of records. If an older module may do without such a record, it has the flag [`OPTIONAL`]. If not, it is
//! written only for modules that know it, and processes that need it do not move to others:
//! [`since`](crate::proto::wire::since) has the version of each feature.
//!
//! The module's C code fills and reads the fixed structures (kmod/bindings/shared). They are plain numbers without
//! padding, little endian because x86-64 is.

mod aio;
mod attributes;
pub mod births;
pub mod credentials;
pub mod family;
pub mod fdinfo;
pub mod history;
pub mod ipc;
mod later;
mod lock;
mod machine;
mod mapping;
mod namespaces;
mod opener;
mod own;
pub mod policy;
mod terminal;
mod thread;
pub mod vdso;

pub use aio::*;
pub use attributes::*;
pub use later::*;
pub use lock::*;
pub use machine::*;
pub use mapping::*;
pub use namespaces::*;
pub use opener::*;
pub use own::*;
pub use terminal::*;
pub use thread::*;

use crate::formats::{aligned, numbered};
use zerocopy::FromBytes;

#[cfg(target_endian = "big")]
compile_error!("the image's numbers are little endian");

/// In [`Head::kind`]: a module that does not know this kind skips the record. Without this flag it refuses the image.
pub const OPTIONAL: u32 = 1 << 31;
/// Maximum number of signals that are pending for a process or a thread.
pub const MAX_SIGNALS: usize = 16_384;
/// Maximum number of threads of a process.
pub const MAX_THREADS: usize = 8192;
/// Maximum number of mappings of a process.
pub const MAX_MAPPINGS: usize = 1 << 20;
/// Maximum number of pages in an image, beside the four that each thread touches first.
pub const MAX_PAGES: usize = 24_576;
/// Maximum length of a path.
pub const MAX_PATH_BYTES: usize = 4096;
/// Maximum size of a thread's extended register state.
pub const MAX_XSTATE_BYTES: usize = 12 * 1024;
/// Maximum size of the body of a record, except for [`Kind::Files`].
pub const MAX_RECORD_BYTES: usize = 1 << 20;

aligned! {
    /// Start of a record.
    pub struct Head {
        /// A [`Kind`], perhaps with the flag [`OPTIONAL`].
        pub kind: u32,
        /// Bytes of the body. The next record starts at the next multiple of 8.
        pub len: u32,
    }
}

numbered! {
    /// Kinds of records.
    pub enum Kind: u32 {
        /// [`ProcessRecord`].
        Process = 1,
        /// Supplementary groups: `u32` each.
        Groups = 2,
        /// The number of an [`OwnFile`], and the PID of the member with whose credentials it is created: `u32` each. Other files
        /// get those of the first process.
        Opener = 80,
        /// [`OpenedBy`], which overrides an `Opener`. It has the flag [`OPTIONAL`].
        OpenedBy = 85,
        /// A seccomp filter of all threads: its flags for seccomp(2) (`u64`), then its program. The oldest one comes first.
        Seccomp = 81,
        /// [`Namespaces`]. The [`Creds`] of such a process have no capabilities.
        Namespaces = 82,
        /// A [`SandboxRecord`], in the first image.
        Sandbox = 83,
        /// The Landlock domain of all threads, in `u64`s: the number of its layers, the three masks of each, then pairs of a
        /// descriptor and the rights that its file lacks.
        Landlock = 84,
        /// Auxiliary vector: `u64` each.
        Auxv = 3,
        /// Path of the program.
        Exe = 4,
        /// In its place, the number (`u64`) of the [`OwnKind::Copy`] of the program.
        ExeCopy = 41,
        /// Path of the working directory.
        Cwd = 5,
        /// The device number that the process sees for a mount of NFS (`u32`, as the kernel has it), then the mount point.
        Device = 40,
        /// The device and inode number (`u64` each) that it sees for a copied file, a directory above one, or the top of a disk, then the path.
        Inode = 46,
        /// [`Mapping`], then the path of its file.
        Mapping = 6,
        /// [`Thread`], then its extended state.
        Thread = 7,
        /// 64 of [`Action`].
        Actions = 8,
        /// Open files, in the format of [`crate::proto::file`].
        Files = 9,
        /// Address (`u64`), then the contents of memory there, which end before the next page. The rest of the page
        /// contains zeros.
        Page = 10,
        /// Empty. The image is complete.
        End = 11,
        /// Pending signals: thread ID (`u32`, 0 for the process) and zero (`u32`), then a [`SigInfo`] for each signal,
        /// the oldest first.
        Signals = 12,
        /// [`family::Member`] for each process of a family. If there is such a record, it is the first one, and the
        /// images of the members follow.
        Family = 13,
        /// [`OwnFile`]: a file that only the family uses.
        OwnFile = 14,
        /// [`OwnData`], then a part of the contents of such a file.
        OwnData = 15,
        /// [`Attribute`] of such a file, then its value.
        Attribute = 50,
        /// [`FileLock`] on such a file.
        Lock = 60,
        /// The number (`u64`) of such a file on NFS that was deleted. The target deletes it again at the commit.
        Deleted = 61,
        /// [`NetworkPart`]: the processes take TCP and UDP sockets along.
        Network = 30,
        /// [`Terminal`]: the terminal of the session that the root of a family leads, then text.
        Terminal = 16,
        /// Follows it if the session does without its terminal at home: a [`Position`](crate::proto::attach::Position), then the
        /// output that nobody has seen.
        KeptTerminal = 110,
        /// [`Session`]: a process whose terminal only the family uses.
        Session = 17,
        /// [`Later`].
        Later = 18,
        /// [`PosixTimer`]s.
        Timers = 19,
        /// The thread ID (`u64`), then the processors on which it may run, one bit for each.
        Affinity = 20,
        /// [`policy::Policy`].
        Policy = 58,
        /// [`AioContext`], then its unread events.
        Aio = 120,
        /// [`history::History`].
        History = 44,
        /// [`history::Zombie`]. These records follow the last image of a family.
        Zombie = 45,
        /// [`SharedTables`].
        SharedTables = 21,
        /// [`ipc::IpcObject`], then what is in it.
        Ipc = 22,
        /// The name of the process (16 bytes), if its main thread has ended. The image has only the other threads.
        EndedMain = 23,
        /// [`FileSignals`].
        FileSignals = 24,
    }
}

impl Kind {
    /// The value of [`Head::kind`].
    pub fn with_flags(self) -> u32 {
        match self {
            Self::OpenedBy => self as u32 | OPTIONAL,
            _ => self as u32,
        }
    }
}

aligned! {
    /// Credentials: struct ssi_creds of the C side.
    #[derive(Default)]
    #[allow(missing_docs)]
    pub struct Creds {
        pub uid: u32,
        pub euid: u32,
        pub suid: u32,
        pub fsuid: u32,
        pub gid: u32,
        pub egid: u32,
        pub sgid: u32,
        pub fsgid: u32,
        pub cap_inheritable: u64,
        pub cap_permitted: u64,
        pub cap_effective: u64,
        pub cap_bset: u64,
        pub cap_ambient: u64,
        pub securebits: u32,
        pub no_new_privs: u32,
        pub ngroups: u32,
        pub pad: u32,
    }
}
const _: () = assert!(size_of::<Creds>() == 88);

aligned! {
    /// One signal: struct ssi_siginfo of the C side. All but the last two fields are the start of a `siginfo_t`.
    #[derive(Default)]
    #[allow(missing_docs)]
    pub struct SigInfo {
        pub signo: i32,
        pub err: i32,
        pub code: i32,
        /// A program can send something even here, where no field of a `siginfo_t` is.
        pub gap: u32,
        pub pid: i32,
        pub uid: u32,
        pub value: u64,
        /// For SIGCHLD, the processor time that the child has used.
        pub more: [u64; 2],
        pub thread_directed: u32,
        pub reserved: u32,
    }
}
const _: () = assert!(size_of::<SigInfo>() == 56);

/// The part of the page at `addr` that is left without the zeros at its start and at its end, and the address of that
/// part. Of a page of zeros, nothing is left at `addr`.
pub fn without_zeros(addr: u64, page: &[u8]) -> (u64, &[u8]) {
    const WORD: usize = 8;
    let is_zero = |word: &&[u8]| word.iter().all(|b| *b == 0);
    let start = WORD.saturating_mul(page.chunks(WORD).take_while(is_zero).count());
    let rest = page.get(start..).unwrap_or_default();
    if rest.is_empty() {
        return (addr, rest);
    }
    let end = WORD.saturating_mul(rest.rchunks(WORD).take_while(is_zero).count());
    let len = rest.len().saturating_sub(end);
    let data = rest.get(..len).unwrap_or_default();
    (addr.saturating_add(start as u64), data)
}

/// Returns the signals of `waiting` that arrived after `known` was read. Both lists are from one queue, the oldest
/// first. Signals of the same number are delivered oldest first: of each number, as many are skipped as `known` has.
pub fn came_later<'a>(
    known: &[SigInfo],
    waiting: &'a [SigInfo],
) -> impl Iterator<Item = &'a SigInfo> {
    let mut left = [0u16; 65];
    for s in known {
        if let Some(n) = usize::try_from(s.signo).ok().and_then(|i| left.get_mut(i)) {
            *n = n.saturating_add(1);
        }
    }
    waiting.iter().filter(move |s| {
        let n = usize::try_from(s.signo).ok().and_then(|i| left.get_mut(i));
        match n {
            Some(n) if *n > 0 => {
                *n = n.saturating_sub(1);
                false
            }
            _ => true,
        }
    })
}

impl SigInfo {
    /// Whether the signal can be pending: its number is 1 to 64, but not SIGKILL or SIGSTOP.
    pub fn is_sound(&self) -> bool {
        matches!(self.signo, 1..=64) && self.signo != 9 && self.signo != 19
    }

    /// The signal as a `siginfo_t`, which system calls use.
    pub fn to_user(&self) -> [u8; 128] {
        let mut u = [0; 128];
        let head = [
            self.signo,
            self.err,
            self.code,
            0,
            self.pid,
            self.uid as i32,
        ];
        let fields = head.iter().flat_map(|v| v.to_le_bytes());
        for (to, from) in u.iter_mut().zip(fields.chain(self.value.to_le_bytes())) {
            *to = from;
        }
        u
    }
}

aligned! {
    /// The resources that a process has used, including all threads that have ended: struct ssi_usage of the C side.
    #[derive(Default)]
    #[allow(missing_docs)]
    pub struct Usage {
        pub utime_ns: u64,
        pub stime_ns: u64,
        pub runtime_ns: u64,
        pub minflt: u64,
        pub majflt: u64,
        pub nvcsw: u64,
        pub nivcsw: u64,
        pub inblock: u64,
        pub oublock: u64,
        pub maxrss_pages: u64,
    }
}
const _: () = assert!(size_of::<Usage>() == 80);

impl Usage {
    /// A copy with limited values, so that sums of them cannot overflow.
    pub fn bounded(self) -> Self {
        let b = |v: u64| v.min(1 << 60);
        Self {
            utime_ns: b(self.utime_ns),
            stime_ns: b(self.stime_ns),
            runtime_ns: b(self.runtime_ns),
            minflt: b(self.minflt),
            majflt: b(self.majflt),
            nvcsw: b(self.nvcsw),
            nivcsw: b(self.nivcsw),
            inblock: b(self.inblock),
            oublock: b(self.oublock),
            maxrss_pages: self.maxrss_pages.min(1 << 40),
        }
    }
}

aligned! {
    /// The state that all threads of a process share: struct ssi_process of the C side.
    #[derive(Default)]
    #[allow(missing_docs)]
    pub struct ProcessState {
        /// start_code, end_code, start_data, end_data, start_brk, brk, start_stack, arg_start,
        /// arg_end, env_start, env_end.
        pub mm: [u64; 11],
        pub rlim: [[u64; 2]; 16],
        pub umask: u32,
        pub personality: u32,
        pub dumpable: u32,
        pub exit_signal: u32,
        pub oom_score_adj: i32,
        /// Flags of mlockall(2) for new mappings.
        pub future_locks: u32,
        /// The process's monotonic clock when it was captured.
        pub monotonic_ns: u64,
        /// The process's boot-time clock when it was captured.
        pub boottime_ns: u64,
        pub usage: Usage,
        /// The commands of membarrier(2) with which it has registered.
        pub membarriers: u32,
        /// Whether it may use AMX, which is 0 or 1.
        pub amx: u32,
    }
}
const _: () = assert!(size_of::<ProcessState>() == 472);

aligned! {
    /// Body of [`Kind::Process`].
    #[derive(Default)]
    #[allow(missing_docs)]
    pub struct ProcessRecord {
        /// The version of the protocol between modules for which the image is written.
        pub version: u32,
        pub pid: u32,
        pub threads: u32,
        /// How often the process has moved, including this time. The home compares these counts to find the latest of
        /// several reports.
        pub hops: u32,
        pub state: ProcessState,
        pub creds: Creds,
        /// `ITIMER_REAL` when the process was captured: the remaining time and the interval, ns.
        pub itimer_real_ns: [u64; 2],
        /// When the process was started, on its own boot-time clock, ns.
        pub started_ns: u64,
        /// The machine on which its program was started.
        pub started_on: Machine,
    }
}
const _: () = assert!(size_of::<ProcessRecord>() == 704);

impl ProcessRecord {
    /// The real-time interval timer when the process's monotonic clock shows `monotonic_ns`; see [`itimer_after`].
    pub fn itimer_at(&self, monotonic_ns: u64) -> [u64; 2] {
        let passed = monotonic_ns.saturating_sub(self.state.monotonic_ns);
        itimer_after(self.itimer_real_ns, passed)
    }
}

/// The remaining time and the interval of a timer after another `rest` ns. A timer that has expired in that time gets 1
/// ns, so that it fires at once. A timer that does not run has 0. All values are in ns.
pub fn itimer_after([left, interval]: [u64; 2], rest: u64) -> [u64; 2] {
    if left == 0 {
        return [0; 2];
    }
    [left.saturating_sub(rest).max(1), interval]
}

aligned! {
    /// One signal disposition: struct ssi_action of the C side.
    #[derive(Default)]
    #[allow(missing_docs)]
    pub struct Action {
        pub handler: u64,
        pub flags: u64,
        pub restorer: u64,
        pub mask: u64,
    }
}

/// Why an image is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Error {
    /// A record is cut short or longer than it may be.
    Length,
    /// An unknown kind of record.
    Kind,
    /// An invalid value, or a record that is missing or out of place.
    Value,
}

/// Size of a record whose body has `len` bytes: head, body and padding.
pub const fn record_bytes(len: usize) -> usize {
    size_of::<Head>().saturating_add(len.saturating_add(7) & !7)
}

/// An iterator over the records of an image.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    rest: &'a [u8],
}

impl<'a> Records<'a> {
    /// Starts at the first record.
    pub fn new(image: &'a [u8]) -> Self {
        Self { rest: image }
    }

    /// The bytes after the last record that was read.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// The next record of a known kind, `None` after the last one. Skips optional records of unknown kinds.
    ///
    /// # Errors
    /// [`Error::Length`], [`Error::Kind`].
    pub fn next_record(&mut self) -> Result<Option<(Kind, &'a [u8])>, Error> {
        while !self.rest.is_empty() {
            let (h, rest) = Head::read_from_prefix(self.rest).map_err(|_| Error::Length)?;
            let len = h.len as usize;
            if len > MAX_RECORD_BYTES && h.kind != Kind::Files as u32 {
                return Err(Error::Length);
            }
            let body = rest.get(..len).ok_or(Error::Length)?;
            self.rest = rest.get(len.next_multiple_of(8)..).ok_or(Error::Length)?;
            match Kind::from_u32(h.kind & !OPTIONAL) {
                Some(kind) => return Ok(Some((kind, body))),
                None if h.kind & OPTIONAL != 0 => {}
                None => return Err(Error::Kind),
            }
        }
        Ok(None)
    }
}

/// Splits a body into its fixed part `T` and the bytes after it. The fixed part is copied, since bodies are not
/// aligned.
///
/// # Errors
/// [`Error::Length`].
pub fn fixed<T: FromBytes>(body: &[u8]) -> Result<(T, &[u8]), Error> {
    T::read_from_prefix(body).map_err(|_| Error::Length)
}

#[cfg(test)]
mod tests;
