// SPDX-License-Identifier: GPL-2.0-only

//! The system calls on the file system of segments.

mod open;
mod xattr;

use super::{alias, files};
use crate::dsm::wire::{Attributes, Change, Listed, Name};
use crate::sys::fs::segment::{FileSystem, OpenSegment, SEAL_SHRINK};
use crate::sys::mm::segment::{Mounted, Node};
use crate::sys::mm::PAGE64;
use crate::sys::prelude::*;
use open::Use;

pub(super) struct Segments;

impl FileSystem for Segments {
    fn mount(&self, mounted: Mounted) -> Result {
        super::mount(mounted)
    }

    fn unmount(&self) {
        super::unmount();
    }

    fn unmounted(&self) {
        super::unmounted();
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
            Use::open(node.id())?.zero(end, end.next_multiple_of(PAGE64))?;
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
