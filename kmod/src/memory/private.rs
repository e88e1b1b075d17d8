// SPDX-License-Identifier: GPL-2.0-only

//! Private mappings whose pages are still on another node. Those of files have [hooks](super::hooks); the others are in [`anonymous`].

use super::anonymous;
use super::hooks::{hooked, HOOKS};
use super::pager::spaces::Space;
use super::pager::{Load, Pager, Parcel, Place};
use super::spans::Room;
use crate::sys::mm::charge::{with_swapping, Payer};
use crate::sys::mm::vm_flags::VM_GROWSDOWN;
use crate::sys::mm::weak::WeakMemory;
use crate::sys::mm::{pages_at, Memory, PAGE64};
use crate::sys::prelude::*;
use core::ops::Range;
use kernel::sync::Arc;

/// Lets a pager provide the pages of one private mapping.
///
/// # Errors
/// `EINVAL` when there is no such mapping; `ENOMEM`.
pub fn hook(memory: &Memory, start: u64, end: u64, pager: &Arc<Pager>) -> Result {
    if pager.spaces(0).next().is_none() {
        pager.join(WeakMemory::of(memory))?;
    }
    let mut locked = memory.lock_write();
    let area = locked.areas_mut(start).next();
    let mut area = area
        .filter(|area| (area.start(), area.end()) == (start, end))
        .ok_or(EINVAL)?;
    if area.has(VM_GROWSDOWN) {
        let room = Room::new(GFP_KERNEL)?;
        pager.spaces.lock().stacks.add(start..end, (), room);
    }
    match area.ops().is_null() {
        true => area.expect_pages(),
        false => HOOKS.attach(area, pager.clone()),
    }
}

/// The [spaces](super::pager::spaces) of the pager of a process.
pub struct Private;

fn install(space: &Space, memory: &Memory, part: &Range<u64>, parcel: &Parcel) -> Result {
    let (mut locked, mut left) = (memory.lock_read(), part.clone());
    // Its fork has failed, or its process is being killed.
    if memory.is_unstable() {
        return Ok(());
    }
    anonymous::install(space, &locked, part, parcel)?;
    while let Some(area) = hooked(&locked, &left, &space.pager).filter(|_| !left.is_empty()) {
        let start = left.start.max(area.start());
        let count = (start..left.end.min(area.end())).length() / PAGE64;
        left.start = match locked.populate(start, count as usize)? {
            0 => return Err(EAGAIN),
            installed => pages_at(start, installed)?.end,
        };
        locked = memory.lock_read();
    }
    Ok(())
}

impl Place for Private {
    fn payer(&self, pager: &Pager) -> Option<Payer> {
        pager.spaces(0).next()?.memory.with(Payer::of)
    }

    fn give(&self, part: &Range<u64>, load: &mut Load<'_>, pager: &Pager) -> bool {
        let mut spaces = pager.spaces(0);
        let Some(space) = spaces.next() else {
            return true;
        };
        let given = space.memory.with(|memory| {
            let locked = memory.try_lock_read().filter(|_| !memory.is_unstable())?;
            let is_simple = spaces.next().is_none()
                && hooked(&locked, part, pager).is_none()
                && Payer::of(memory).has_room_for(part.length());
            is_simple
                .then(|| with_swapping(|| anonymous::give(&space, &locked, part, load)))?
                .ok()
        });
        given.flatten().is_some()
    }

    fn install(&self, part: &Range<u64>, parcel: &Parcel, pager: &Pager) -> Result {
        pager.spaces(0).try_for_each(|space| {
            let installed = space
                .memory
                .with(|memory| install(&space, memory, part, parcel));
            installed.unwrap_or(Ok(()))
        })
    }

    fn complete(&self, pager: &Pager) {
        for space in pager.spaces(0) {
            space.memory.with(|memory| {
                let mut locked = memory.lock_write();
                if !memory.is_unstable() {
                    for mut area in locked.areas_mut(0) {
                        area.expect_no_pages();
                        HOOKS.detach(area, pager);
                    }
                }
            });
        }
    }
}
