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

/// The process of such an open file, like [`process_in`].
pub fn process_of(file: &Held, path: &[u8], first: u32) -> Option<u32> {
    // After an exec, these stay with the old program. Their reader may have no right to see the new one.
    let is_one = |names: &[&[u8]]| names.iter().any(|name| path.ends_with(name));
    process_in(path, first).filter(|pid| {
        let task = TaskRef::first_of(*pid);
        if is_one(&MEMORY_NAMES) {
            task.is_some_and(|t| file.shows_memory_of(&t))
        } else {
            !is_one(&OWN_NAMES) || task.is_some_and(|t| file.was_opened_like(&t))
        }
    })
}

/// The process in the path of such a file. `first` is the process that opens them.
fn process_in(path: &[u8], first: u32) -> Option<u32> {
    let mut parts = path.strip_prefix(b"/proc/")?.split(|b| *b == b'/');
    let (pid, mut name) = (parts.next()?, parts.next()?);
    // Of its threads, only the main one is there when the files are opened.
    if name == b"task" && parts.next()? == pid {
        name = parts.next()?;
    }
    let pid = core::str::from_utf8(pid).ok()?.parse().ok()?;
    let can = NAMES.contains(&name)
        || pid == first && (OWN_NAMES.contains(&name) || MEMORY_NAMES.contains(&name));
    (can && parts.next().is_none()).then_some(pid)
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
        process_in(state, by.puppet.tid).ok_or(EBADMSG)?;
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
