// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The messages with which nodes tell each other about their processes, so that each node can list all processes.
//!
//! A node sends [`Ask`] and receives one or more [`Part`]s. They contain the tasks whose records have changed since the
//! collection that the node already has, and the names of tasks that are gone. So the messages of an idle cluster are
//! small, however many processes it has.

use super::wire::Error;
use crate::formats::{aligned, unaligned};
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::FromBytes;

/// Maximum length of a command line in these messages, including its zeros.
pub const MAX_CMDLINE_BYTES: usize = 16 * 1024;
/// Maximum length of a path in these messages.
pub const MAX_PATH_BYTES: usize = 4096;
/// Maximum size of the records in one [`Part`]; only a single record may be larger.
pub const PART_BYTES: usize = 64 * 1024;

unaligned! {
    /// [`super::wire::Kind::ViewAsk`].
    pub struct Ask {
        /// The collection that the sender has, 0 for none.
        pub have: U64,
        /// What the answer must contain besides processes: 1 their threads, 2 kernel threads, 4 [`Machine`].
        pub wanted: U32,
        /// Zero.
        pub reserved: U32,
    }
}

unaligned! {
    /// The mount options of a node's `/proc` that hide processes from other users (proc(5)).
    #[derive(Default)]
    pub struct Hiding {
        /// `hidepid` as a number; 0 if nothing is hidden.
        pub hidepid: U32,
        /// `gid`: the group from which nothing is hidden.
        pub gid: U32,
    }
}

unaligned! {
    /// Start of [`super::wire::Kind::View`]. Then follow the names ([`name`]) of `gone` tasks, and then the records.
    pub struct Part {
        /// The collection to which this part belongs.
        pub serial: U64,
        /// How far the sender's wall clock is ahead of its boot-time clock, ns.
        pub booted_ns: U64,
        /// Number of names that follow, a [`U64`] each.
        pub gone: U32,
        /// [`Part::FIRST`], [`Part::LAST`].
        pub flags: U32,
        /// What the sender hides from its own users. Other nodes must not show that either.
        pub hiding: Hiding,
    }
}
const _: () = assert!(size_of::<Part>() == 32);

impl Part {
    /// The receiver must drop all that it knew of this node, because the complete collection follows.
    pub const FIRST: u32 = 1;
    /// This is the last part of the collection.
    pub const LAST: u32 = 2;
}

unaligned! {
    /// [`super::wire::Kind::Machine`]. The contents of one file of each kind of `procfs::sums::File` follow.
    pub struct Machine {
        /// Length of each file.
        pub lengths: [U32; 5],
    }
}

/// Splits a [`Machine`] frame into its files.
///
/// # Errors
/// [`Error::Length`] when the frame is shorter than its head says.
pub fn machine(payload: &[u8]) -> Result<[&[u8]; 5], Error> {
    let (head, mut rest) = super::wire::split::<Machine>(payload)?;
    let mut files = [&[][..]; 5];
    for (file, length) in files.iter_mut().zip(head.lengths) {
        (*file, rest) = rest
            .split_at_checked(length.get() as usize)
            .ok_or(Error::Length)?;
    }
    Ok(files)
}

/// One number that identifies a task. In the order of these numbers, the threads of a process are next to each other.
pub const fn name(tgid: u32, tid: u32) -> u64 {
    (tgid as u64) << 22 | (tid & 0x3f_ffff) as u64
}

aligned! {
    /// A task, as its node sees it: struct ssi_record of the C side, which fills these plain numbers.
    #[allow(missing_docs)]
    pub struct Record {
        pub tid: u32,
        pub tgid: u32,
        pub ppid: u32,
        pub pgrp: u32,
        pub session: u32,
        /// In the format of /proc/PID/stat; 0 for none.
        pub tty: u32,
        /// -1 for none.
        pub tty_pgrp: i32,
        pub tracer: u32,
        /// The node that runs the process if this is a deputy, otherwise 0.
        pub host: u32,
        /// Another number means that the process has executed another program.
        pub program: u32,
        pub flags: u32,
        pub threads: u32,
        pub processor: u32,
        pub policy: u32,
        pub rt_priority: u32,
        pub exit_signal: i32,
        pub priority: i32,
        pub nice: i32,
        pub uid: [u32; 4],
        pub gid: [u32; 4],
        pub umask: u32,
        pub oom_score_adj: i32,
        pub no_new_privs: u32,
        pub seccomp: u32,
        /// 1 if its user may trace it.
        pub dumpable: u32,
        pub fd_size: u32,
        /// The letter of its state, as in /proc/PID/stat.
        pub state: u32,
        pub has_memory: u32,
        pub comm: [u8; 16],
        pub user_ns: u64,
        pub system_ns: u64,
        pub children_user_ns: u64,
        pub children_system_ns: u64,
        /// On the boot-time clock of its node.
        pub started_ns: u64,
        pub minor_faults: u64,
        pub major_faults: u64,
        pub children_minor_faults: u64,
        pub children_major_faults: u64,
        pub voluntary_switches: u64,
        pub involuntary_switches: u64,
        pub rss_limit_bytes: u64,
        /// In pages, like the fields after it up to `swap`.
        pub size: u64,
        pub peak_size: u64,
        pub locked: u64,
        pub pinned: u64,
        pub peak_rss: u64,
        pub anon: u64,
        pub file: u64,
        pub shmem: u64,
        pub data: u64,
        pub stack: u64,
        pub code: u64,
        pub library: u64,
        pub swap: u64,
        /// Size of its page tables.
        pub tables_bytes: u64,
        pub pending: u64,
        pub shared_pending: u64,
        pub blocked: u64,
        pub ignored: u64,
        pub caught: u64,
        /// The sets of capabilities: inheritable, permitted, effective, bounding, ambient.
        pub capabilities: [u64; 5],
        /// The numbers of /proc/PID/io, in the same order.
        pub io: [u64; 7],
    }
}
const _: () = assert!(size_of::<Record>() == 496);

unaligned! {
    /// What follows a [`Record`]: the lengths of the strings that come next.
    #[derive(Default)]
    pub struct Lengths {
        /// Its arguments, each with a final zero.
        pub cmdline: U16,
        /// Path of its program.
        pub exe: U16,
        /// Path of its cgroup.
        pub cgroup: U16,
        /// Path of its working directory.
        pub cwd: U16,
    }
}

impl Lengths {
    /// Length of all strings together.
    pub fn total(&self) -> usize {
        let all = [self.cmdline, self.exe, self.cgroup, self.cwd];
        all.iter().map(|bytes| usize::from(bytes.get())).sum()
    }
}

/// A record and its strings.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// The fixed part.
    pub record: Record,
    /// The length of each string.
    pub lengths: Lengths,
    /// All strings, one after the other.
    pub strings: &'a [u8],
}

/// Splits the strings of an entry: command line, program, cgroup, working directory.
pub fn strings<'a>(lengths: &Lengths, strings: &'a [u8]) -> [&'a [u8]; 4] {
    let (cmdline, rest) = strings
        .split_at_checked(lengths.cmdline.get().into())
        .unwrap_or_default();
    let (exe, rest) = rest
        .split_at_checked(lengths.exe.get().into())
        .unwrap_or_default();
    let (cgroup, rest) = rest
        .split_at_checked(lengths.cgroup.get().into())
        .unwrap_or_default();
    let cwd = rest.get(..lengths.cwd.get().into()).unwrap_or_default();
    [cmdline, exe, cgroup, cwd]
}

/// The entries of a [`Part`].
#[derive(Clone, Debug)]
pub struct Entries<'a>(&'a [u8]);

/// Parses a part: its head, the names of tasks that are gone, and the entries.
///
/// # Errors
/// [`Error::Length`] when the part is shorter than its head says. An entry with too long strings is [`Error::Value`].
pub fn part(payload: &[u8]) -> Result<(&Part, &[U64], Entries<'_>), Error> {
    let (head, rest) = super::wire::split::<Part>(payload)?;
    let (gone, rest) = <[U64]>::ref_from_prefix_with_elems(rest, head.gone.get() as usize)
        .map_err(|_| Error::Length)?;
    Ok((head, gone, Entries(rest)))
}

impl<'a> Iterator for Entries<'a> {
    type Item = Result<Entry<'a>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let entry = entry(self.0);
        self.0 = entry.as_ref().map_or(&[], |(_, rest)| rest);
        Some(entry.map(|(entry, _)| entry))
    }
}

fn entry(bytes: &[u8]) -> Result<(Entry<'_>, &[u8]), Error> {
    let (record, rest) = Record::read_from_prefix(bytes).map_err(|_| Error::Length)?;
    let (lengths, rest) = Lengths::read_from_prefix(rest).map_err(|_| Error::Length)?;
    let longest = [
        (lengths.cmdline, MAX_CMDLINE_BYTES),
        (lengths.exe, MAX_PATH_BYTES),
        (lengths.cgroup, MAX_PATH_BYTES),
        (lengths.cwd, MAX_PATH_BYTES),
    ];
    if longest.iter().any(|(n, most)| usize::from(n.get()) > *most) {
        return Err(Error::Value);
    }
    let (strings, rest) = rest
        .split_at_checked(lengths.total())
        .ok_or(Error::Length)?;
    let entry = Entry {
        record,
        lengths,
        strings,
    };
    Ok((entry, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use zerocopy::{FromZeros, IntoBytes};

    fn payload() -> Vec<u8> {
        let head = Part {
            serial: U64::new(7),
            booted_ns: U64::new(0),
            gone: U32::new(2),
            flags: U32::new(Part::LAST),
            hiding: Hiding::default(),
        };
        let mut v = head.as_bytes().to_vec();
        v.extend_from_slice(U64::new(3).as_bytes());
        v.extend_from_slice(U64::new(4).as_bytes());
        for (tid, cmdline, exe) in [(1, "a\0b\0", "/a"), (2, "", "")] {
            let record = Record {
                tid,
                ..Record::new_zeroed()
            };
            let lengths = Lengths {
                cmdline: U16::new(cmdline.len() as u16),
                exe: U16::new(exe.len() as u16),
                ..Lengths::default()
            };
            v.extend_from_slice(record.as_bytes());
            v.extend_from_slice(lengths.as_bytes());
            v.extend_from_slice(cmdline.as_bytes());
            v.extend_from_slice(exe.as_bytes());
        }
        v
    }

    #[test]
    fn entries_are_parsed_with_their_strings() {
        let payload = payload();
        let (head, gone, entries) = part(&payload).unwrap();
        assert_eq!(head.serial.get(), 7);
        assert_eq!(gone, [U64::new(3), U64::new(4)]);
        let entries: Vec<_> = entries.collect::<Result<_, _>>().unwrap();
        assert_eq!(entries.len(), 2);
        assert_eq!(
            strings(&entries[0].lengths, entries[0].strings),
            [&b"a\0b\0"[..], b"/a", b"", b""]
        );
        assert_eq!(entries[1].record.tid, 2);
    }

    #[test]
    fn truncated_part_is_refused_or_has_fewer_entries() {
        let whole = payload();
        for n in 0..whole.len() {
            let Ok((_, _, entries)) = part(&whole[..n]) else {
                continue;
            };
            let good = entries.take_while(Result::is_ok).count();
            assert!(good < 2, "cut at {n}");
        }
    }
}
