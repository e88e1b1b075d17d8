// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads processes from `/proc`, with the rights of the caller.

use std::fs;
use std::os::unix::fs::MetadataExt;

const PAGE_BYTES: u64 = 4096;
/// The flag `PF_KTHREAD`.
const KERNEL_THREAD: u64 = 0x0020_0000;

/// A process as `/proc` shows it. Its texts are its user's, and may have control characters.
#[derive(Debug)]
pub(crate) struct Seen {
    pub(crate) pid: u32,
    pub(crate) uid: u32,
    pub(crate) comm: String,
    pub(crate) state: char,
    pub(crate) threads: u32,
    pub(crate) is_kernel_thread: bool,
    /// The clock ticks that it has used.
    pub(crate) ticks: u64,
    /// Its resident memory.
    pub(crate) memory_bytes: u64,
}

fn read(pid: u32, file: &str) -> Option<String> {
    let bytes = fs::read(format!("/proc/{pid}/{file}")).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// All processes that the caller may see.
pub(crate) fn all() -> impl Iterator<Item = Seen> {
    let entries = fs::read_dir("/proc").into_iter().flatten();
    entries.filter_map(|entry| one(entry.ok()?.file_name().to_str()?.parse().ok()?))
}

/// None if it has ended, or is hidden.
pub(crate) fn one(pid: u32) -> Option<Seen> {
    let stat = read(pid, "stat")?;
    let (head, rest) = stat.rsplit_once(") ")?;
    let fields = Vec::from_iter(rest.split(' '));
    let number = |n: usize| fields.get(n)?.parse::<u64>().ok();
    Some(Seen {
        pid,
        uid: fs::metadata(format!("/proc/{pid}")).ok()?.uid(),
        comm: head.split_once('(')?.1.to_owned(),
        state: fields.first()?.chars().next()?,
        threads: number(17)?.try_into().ok()?,
        is_kernel_thread: number(6)? & KERNEL_THREAD != 0,
        ticks: number(11)?.saturating_add(number(12)?),
        memory_bytes: number(21)?.saturating_mul(PAGE_BYTES),
    })
}

impl Seen {
    /// Its command line, or else its name in brackets. This waits for the memory of the process.
    pub(crate) fn command(&self) -> String {
        let arguments = read(self.pid, "cmdline").unwrap_or_default();
        match arguments.replace('\0', " ").trim() {
            "" => format!("[{}]", self.comm),
            text => text.to_owned(),
        }
    }

    /// The part of its memory that no file has.
    pub(crate) fn own_bytes(&self) -> Option<u64> {
        let status = read(self.pid, "status")?;
        let kib = |key| {
            let line = status.lines().find_map(|line| line.strip_prefix(key))?;
            line.split_whitespace().next()?.parse::<u64>().ok()
        };
        let all = ["RssAnon:", "RssShmem:", "VmSwap:"].into_iter();
        Some(all.filter_map(kib).sum::<u64>() << 10)
    }

    /// The path of its control group.
    pub(crate) fn cgroup(&self) -> Option<String> {
        let all = read(self.pid, "cgroup")?;
        let path = all.lines().find_map(|line| line.strip_prefix("0::"));
        path.map(str::to_owned)
    }
}
