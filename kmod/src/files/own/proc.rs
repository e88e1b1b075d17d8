// SPDX-License-Identifier: GPL-2.0-only

//! Files of `/proc` about processes that move together with those that have them open. The target opens its own.

use super::{Creator, Ends, Kind};
use crate::proto::file::{flag, MAX_PATH_BYTES};
use crate::puppet::Puppet;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use crate::sys::task::{self, TaskRef};
use kernel::sync::Arc;

/// Those that everybody may open, also while the process still arrives. Where not all may read, the kernel checks each read.
const NAMES: [&[u8]; 21] = [
    b"cgroup",
    b"cmdline",
    b"comm",
    b"limits",
    b"oom_score",
    b"sched",
    b"stat",
    b"statm",
    b"status",
    b"coredump_filter",
    b"io",
    b"loginuid",
    b"mountinfo",
    b"mounts",
    b"oom_adj",
    b"oom_score_adj",
    b"personality",
    b"schedstat",
    b"sessionid",
    b"syscall",
    b"wchan",
];

/// Those that only the process itself may open at that time.
const OWN_NAMES: [&[u8]; 4] = [b"maps", b"numa_maps", b"smaps", b"smaps_rollup"];

/// Such files that show the memory which the process had when they were opened.
const MEMORY_NAMES: [&[u8]; 2] = [b"auxv", b"environ"];

/// The path of one of these files.
pub struct TaskPath<'a> {
    /// The process that it describes.
    pub pid: u32,
    /// The thread. For a file outside of `task/`, that is the main one.
    pub tid: u32,
    name: &'a [u8],
}

impl<'a> TaskPath<'a> {
    /// `None` for any other path.
    pub fn parse(path: &'a [u8]) -> Option<Self> {
        let number = |text| core::str::from_utf8(text).ok()?.parse().ok();
        let mut parts = path.strip_prefix(b"/proc/")?.split(|b| *b == b'/');
        let pid = number(parts.next()?)?;
        let (tid, name) = match parts.next()? {
            b"task" => (number(parts.next()?)?, parts.next()?),
            name => (pid, name),
        };
        let this = Self { pid, tid, name };
        let is_known =
            this.is_public() || OWN_NAMES.contains(&name) || MEMORY_NAMES.contains(&name);
        (is_known && parts.next().is_none()).then_some(this)
    }

    /// Whether everybody may open it.
    pub fn is_public(&self) -> bool {
        NAMES.contains(&self.name)
    }

    /// Whether the open `file` shows what the path leads to now. After an exec, some stay with the old program. Their reader may have
    /// no right to see the new one.
    pub fn is_shown_by(&self, file: &Held) -> bool {
        self.is_public()
            || TaskRef::first_of(self.pid).is_some_and(|t| {
                match MEMORY_NAMES.contains(&self.name) {
                    true => file.shows_memory_of(&t),
                    false => file.was_opened_like(&t),
                }
            })
    }

    /// Whether the process `first` can open it together with the other files. Only main threads are there at that time.
    fn opens_early(&self, first: u32) -> bool {
        self.tid == self.pid && (self.is_public() || self.pid == first)
    }
}

/// The process that an open file describes, if the process `first` can open it again together with the other files.
pub fn process_of(file: &Held, path: &[u8], first: u32) -> Option<u32> {
    let path = TaskPath::parse(path)?;
    (path.opens_early(first) && path.is_shown_by(file)).then_some(path.pid)
}

pub(super) struct Proc;

impl Kind for Proc {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let file = end.ok_or(EINVAL)?;
        let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
        let (_, n) = file.look(None, &mut path)?;
        path.truncate(n);
        Ok(path)
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        TaskPath::parse(state)
            .filter(|path| path.opens_early(by.puppet.tid))
            .ok_or(EBADMSG)?;
        let mut path = KVec::new();
        path.extend_from_slice(state, GFP_KERNEL)?;
        let creds = by.creds;
        super::only(by.puppet.ask(move || {
            // Without regard to its mode: the files of a process belong to root until it has arrived.
            let open = || Held::open(&path, flag::PATH)?.again(flag::NONBLOCK | flag::LARGE);
            match creds {
                Some(c) => task::acting_as(&c, &[], open)?,
                None => open(),
            }
        })?)
    }
}
