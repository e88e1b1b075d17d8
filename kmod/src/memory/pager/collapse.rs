// SPDX-License-Identifier: GPL-2.0-only

//! A huge page arrives as small pages on Linux 6.12, and elsewhere if a fault has fetched a part of it. Only user space can have the
//! kernel collapse them.

use super::spaces::Space;
use super::Pager;
use crate::base::events;
use crate::memory::spans::{Room, Spans};
use crate::proto::runs::HUGE_BYTES;
use crate::proto::uapi::{Attr, Cmd};
use crate::sys::mm::entry::Size;
use crate::sys::mm::Memory;
use crate::sys::prelude::*;
use crate::sys::task;
use zerocopy::IntoBytes;

/// How many huge pages one event names.
const PER_EVENT: usize = 32;
/// How often, and how long each time, the next huge page is waited for.
const LOOKS: u32 = 200;
const LOOK_MS: u32 = 10;
/// After so many events in a row that have left most pages small, this node has no huge pages to spare. One may be due to a busy machine.
const FAILURES: u32 = 5;

/// Where the blocks with these origins are now. mremap(2) may have moved them.
fn present_places(split: &Spans<u64>, memory: &Memory) -> Option<Spans<u64>> {
    split.next(0)?;
    let (mut places, locked) = (Spans::default(), memory.lock_read());
    for area in locked
        .areas(0)
        .take_while(|_| !memory.is_unstable())
        .filter(|area| area.ops().is_null())
    {
        let origins = area.origin(area.start())..area.origin(area.end());
        let now = |origin: u64| origin.wrapping_sub(area.origin(0));
        let blocks = split.iter_from(origins.start);
        for (block, used) in blocks.take_while(|one| one.0.end <= origins.end) {
            if block.start >= origins.start && now(block.start) % HUGE_BYTES == 0 {
                places.add(
                    now(block.start)..now(block.end),
                    now(used),
                    Room::new(GFP_KERNEL).ok()?,
                );
            }
        }
    }
    Some(places)
}

impl Pager {
    /// Has ssid collapse such pages, and waits while that makes progress. The next move would find small pages otherwise.
    pub(super) fn collapse(&self, space: &Space) {
        let split = core::mem::take(&mut self.inner.lock().split);
        let Some(split) = space
            .memory
            .with(|memory| present_places(&split, memory))
            .flatten()
        else {
            return;
        };
        let is_small = |addr: u64| {
            let mut page = [None];
            let size = space
                .memory
                .with(|memory: &Memory| memory.lock_read().resident(addr, &mut page));
            size != Some(Size::Huge) && page[0].as_ref().is_some_and(|page| !page.may_be_shared())
        };
        let (mut all, mut failures) = (split.iter_from(0), 0u32);
        while failures < FAILURES {
            let (mut starts, mut count) = ([0; PER_EVENT], 0usize);
            let small = all.by_ref().filter(|one| is_small(one.1));
            for (start, (block, _)) in starts.iter_mut().zip(small) {
                (*start, count) = (block.start, count.saturating_add(1));
            }
            let Some(starts @ [_, ..]) = starts.get(..count) else {
                return;
            };
            let ask = || {
                events::tell(Cmd::Collapse, |w| {
                    w.u32(Attr::Pid, self.pid)?;
                    w.bytes(Attr::HugePages, starts.as_bytes())
                })
            };
            if ask().is_err() {
                return;
            }
            let (mut left, mut looks) = (count, 0u32);
            while left > 0 && looks < LOOKS {
                task::sleep_ms(LOOK_MS);
                let now = starts
                    .iter()
                    .filter_map(|start| split.at(*start))
                    .filter(|one| is_small(one.1))
                    .count();
                (left, looks) = match now < left {
                    true => (now, 0),
                    false => (left, looks.saturating_add(1)),
                };
            }
            failures = match left > count / 2 {
                true => failures.saturating_add(1),
                false => 0,
            };
        }
    }
}
