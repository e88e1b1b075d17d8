// SPDX-License-Identifier: GPL-2.0-only

//! The system calls on the file system of segments.

mod open;
mod xattr;

use super::futex_calls::FutexCalls;
use super::segment::{segments, Mount, MOUNT};
use super::{alias, files, pages, upkeep};
use crate::dsm::wire::{Attributes, Change, Listed, Name};
use crate::sys::fs::segment::{FileSystem, OpenSegment, SEAL_SHRINK};
use crate::sys::mm::alias::sysv;
use crate::sys::mm::segment::{Mounted, Node};
use crate::sys::mm::PAGE64;
use crate::sys::prelude::*;
use crate::sys::probe::function::Probe;
use crate::sys::probe::futex::Tracer;
use crate::sys::sync::slot::Slot;
use crate::sys::sync::work::Thread;
use kernel::sync::Arc;
use open::Use;

/// The threads that run while the file system is mounted.
static THREADS: Slot<[Thread; 2]> = Slot::new();
/// These notice calls on futexes and on System V memory until the last inode is gone.
static PROBES: Slot<([Tracer; 2], Probe)> = Slot::new();

pub(super) struct Segments;

impl FileSystem for Segments {
    /// Fails with `ENXIO` until this machine is a node.
    fn mount(&self, mounted: Mounted) -> Result {
        let futexes = Tracer::for_futexes::<FutexCalls>()?;
        let shm = sysv::probe::<alias::ShmCalls>()?;
        PROBES.put(Arc::new((futexes, shm), GFP_KERNEL)?)?;
        let mount = Mount::new(crate::link::me().ok_or(ENXIO)?, mounted)?;
        let (of_turns, of_upkeep) = (mount.clone(), mount.clone());
        let threads = [
            Thread::start(c"ssi-shm-turns", move |_| pages::end_turns(&of_turns))?,
            Thread::start_busy(c"ssi-shm-upkeep", move |_| upkeep::run(&of_upkeep))?,
        ];
        THREADS.put(Arc::new(threads, GFP_KERNEL)?)?;
        MOUNT.put(mount)
    }

    /// As with a tmpfs, what only this node has is lost.
    fn unmount(&self) {
        let mount = MOUNT.take();
        drop(THREADS.take());
        for (_, s) in segments::all() {
            s.abandon();
        }
        if let Some(mount) = mount {
            mount.close();
        }
    }

    fn unmounted(&self) {
        PROBES.take();
    }

    fn lookup(&self, name: &Name) -> Result<Attributes> {
        files::lookup(name)
    }

    fn list(&self, last: &mut Name, take: &mut dyn FnMut(&Listed) -> bool) -> Result {
        /// Number of names that are asked for at a time.
        const LISTED: usize = 112;
        loop {
            let all = files::list(last, LISTED)?;
            for one in &all {
                if !take(one) {
                    return Ok(());
                }
                *last = one.name;
            }
            if all.len() < LISTED {
                return Ok(());
            }
        }
    }

    fn create(&self, name: Option<&Name>, attributes: Attributes) -> Result<Attributes> {
        files::create(name, attributes)
    }

    fn rename(&self, node: &Node, old: Option<&Name>, new: Option<&Name>, replaced: u64) -> Result {
        files::rename(node.id(), old, new, replaced, node.is_directory())
    }

    fn refresh(&self, node: &Node) -> Result {
        files::refresh(node.id())
    }

    fn change(&self, node: &Node, change: Change) -> Result {
        let end = change.end.get();
        let shrinks = change.has(Change::RESIZE) && end < node.size();
        if shrinks && end % PAGE64 != 0 && node.origin() & SEAL_SHRINK == 0 {
            // What lies behind the new end in its page must be zero when the segment grows again.
            let end_of_page = end.checked_next_multiple_of(PAGE64).ok_or(EFBIG)?;
            Use::open(node.id())?.zero(end, end_of_page)?;
        }
        open::change(node.id(), change)?;
        match change.has(Change::UID) {
            true => alias::follow_all(node.id()),
            false => Ok(()),
        }
    }

    fn open(&self, node: &Node) -> Result<KBox<dyn OpenSegment>> {
        Ok(KBox::new(Use::open(node.id())?, GFP_KERNEL)?)
    }

    fn get_xattr(&self, node: &Node, name: &[u8], room: usize) -> Result<KVec<u8>> {
        xattr::get(node, name, room)
    }

    fn set_xattr(&self, node: &Node, name: &[u8], value: &[u8]) -> Result {
        xattr::set(node, name, value)
    }
}
