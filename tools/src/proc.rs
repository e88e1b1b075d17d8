// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads processes from `/proc`, with the rights of the caller.

use std::fs;
use std::os::unix::fs::MetadataExt;

use unum_api::stat::Stat;

const PAGE_BYTES: u64 = 4096;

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
    let stat = Stat::of(pid)?;
    Some(Seen {
        pid,
        uid: fs::metadata(format!("/proc/{pid}")).ok()?.uid(),
        state: stat.state,
        threads: stat.threads,
        is_kernel_thread: stat.is_kernel_thread,
        ticks: stat.ticks,
        memory_bytes: stat.resident_pages.saturating_mul(PAGE_BYTES),
        comm: stat.comm,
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
