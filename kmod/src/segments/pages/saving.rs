// SPDX-License-Identifier: GPL-2.0-only

//! Segments with two copies: saves what programs of this node have written on another member.
//!
//! A [`Batch`](crate::dsm::batch::Batch) is saved when another node waits for one of its pages, when it is full, when a
//! program asks for that, and by the thread of upkeep. Pages that a round has left without a second copy fill batches up.
//!
//! A batch cannot wait for pins for ever: `process_vm_writev` and direct I/O pin many pages before they write to any, so
//! they may be waiting for the next batch themselves. A page that is saved while it is pinned therefore stays unsaved.

use super::{with_steps, Steps, LOOK_NS, PINNED_NS, SAVING, STOPPED_NS, UNANSWERED_MS};
use crate::dsm::batch::Stage;
use crate::dsm::page::{Event, Message, Safety};
use crate::dsm::wire::Record;
use crate::proto::id::NodeId;
use crate::segments::segment::{Phase, Segment, State, MS};
use crate::sys::prelude::*;
use crate::sys::sync::wait::{Until, Woken};
use crate::sys::task::now_ns;

/// Maximum number of pages that are looked at to fill one batch up.
const SEARCHED: usize = 4096;
/// The pause before a batch that nobody waits for, in which programs and other nodes get their turns.
const REST_NS: u64 = 2 * LOOK_NS.1;
/// How often a program that waits for a save looks whether it is done, ms.
const SYNC_MS: u32 = 20;

fn safety(state: &State, index: u64) -> Option<Safety> {
    state.pages.get(&index).map(|entry| entry.page.safety())
}

/// Adds pages to the batch that a round has left without a second copy.
fn fill_up(state: &mut State) {
    for _ in 0..SEARCHED {
        let Some((index, page)) = state
            .saving
            .next_single
            .and_then(|next| state.page_from(next))
        else {
            state.saving.next_single = None;
            return;
        };
        if page.is_unsaved() && !state.saving.batch.add(index) {
            return;
        }
        state.saving.next_single = index.checked_add(1);
    }
}

/// Has `fill_up` find the pages that were saved while they were pinned.
fn save_pinned_again(state: &mut State) {
    if let Some(first) = state.saving.first_pinned.take() {
        state.saving.next_single = lowest(state.saving.next_single, first);
    }
}

fn lowest(old: Option<u64>, new: u64) -> Option<u64> {
    Some(old.unwrap_or(new).min(new))
}

impl Steps<'_> {
    /// Lets programs write to a page that no other node may read. `EAGAIN`: they have to wait until the batch is saved.
    pub(super) fn admit_write(&mut self, index: u64) -> Result {
        let is_admitted = match (self.state.keeper(), self.state.saving.next_single) {
            (None, _) => true,
            (Some(_), None) => self.state.saving.batch.admits(index),
            // Keep half of the batch for pages that still lack a second copy, or a busy writer starves them.
            (Some(_), Some(_)) => self.state.saving.batch.admits_to_half(index),
        };
        if !is_admitted {
            self.save_soon();
            return Err(EAGAIN);
        }
        self.step(index, Event::Write, &[]);
        match safety(self.state, index) {
            Some(Safety::Unsaved) => Ok(()),
            _ => Err(EAGAIN),
        }
    }

    /// Saves the batch: now, or when its pages are no longer in use.
    pub(super) fn save_soon(&mut self) {
        self.state.saving.batch.close();
        if self.save().is_some() && !self.state.saving.is_in_turns {
            self.state.saving.is_in_turns = self.add_turn(SAVING);
        }
    }

    /// Sends the batch if it is closed, or if pages without a second copy are left. Returns after what time to go on.
    pub(super) fn save(&mut self) -> Option<u64> {
        let phase = self.state.phase;
        let keeper = self.state.keeper().filter(|_| {
            phase == Phase::Running || phase == Phase::Paused && self.is_save_awaited
        })?;
        let passed_ns = self.now_ns.saturating_sub(self.state.saving.since_ns);
        let has_more = self.state.saving.next_single.is_some();
        match self.state.saving.batch.stage() {
            Stage::Sent => self.has_failed |= passed_ns > const { UNANSWERED_MS as u64 * MS },
            Stage::Open if !has_more || passed_ns < REST_NS => {}
            Stage::Open | Stage::Closed => {
                fill_up(self.state);
                self.state.saving.batch.close();
                if !self.protect_batch() {
                    return Some(LOOK_NS.1 / 4);
                }
                self.send_batch(keeper);
            }
        }
        has_more.then_some(LOOK_NS.1)
    }

    fn page_of_batch(&self, place: usize) -> Option<u64> {
        self.state.saving.batch.pages().get(place).copied()
    }

    /// Returns whether no program can write to any page of the batch.
    fn protect_batch(&mut self) -> bool {
        let (mut place, mut has_all) = (0, true);
        while let Some(index) = self.page_of_batch(place) {
            self.step(index, Event::Protect, &[]);
            let is_protected = safety(self.state, index) == Some(Safety::Protected);
            if let Some(entry) = self.state.pages.get_mut(&index) {
                let busy_ns = self.now_ns.saturating_sub(entry.busy_since_ns);
                entry.is_pinned |= entry.busy_since_ns != 0 && busy_ns >= PINNED_NS;
            }
            self.note_busy(index, !is_protected);
            has_all &= is_protected;
            place = place.saturating_add(1);
        }
        has_all
    }

    fn send_batch(&mut self, keeper: NodeId) {
        let mut place = 0;
        while let Some(index) = self.page_of_batch(place) {
            self.step(index, Event::Save(keeper), &[]);
            if self.state.pages.get(&index).is_some_and(|e| e.is_pinned) {
                self.state.saving.first_pinned = lowest(self.state.saving.first_pinned, index);
            }
            place = place.saturating_add(1);
        }
        if place != 0 {
            self.state.saving.batch.send();
            self.state.saving.since_ns = self.now_ns;
        }
    }

    /// If these records are the batch of another node, makes sure that all of them can be handled.
    pub(super) fn prepare_for_batch(&mut self, mut records: &[u8]) -> Result {
        while !records.is_empty() {
            let r = Record::take(&mut records)?;
            if !matches!(r.message, Message::Save { .. }) {
                break;
            }
            self.entry(r.page)?;
        }
        Ok(())
    }

    /// The keeper has confirmed a page.
    pub(super) fn confirm(&mut self, keeper: NodeId, index: u64) {
        let is_refused = safety(self.state, index) == Some(Safety::Refused);
        if let Some(entry) = self.state.pages.get_mut(&index) {
            // Another node that wants the page has waited long enough.
            if core::mem::take(&mut entry.is_pinned) && !entry.page.is_demanded() {
                self.step(index, Event::Write, &[]);
            }
        }
        let saving = &mut self.state.saving;
        saving.batch.remove(|page| page == index);
        saving.since_ns = self.now_ns;
        if is_refused && !core::mem::replace(&mut saving.has_refused, true) {
            pr_warn!(
                "segment {}: {keeper} has no room for the second copy of some pages\n",
                self.segment.id
            );
        }
    }
}

/// Begins to save what programs have written.
pub(in crate::segments) fn begin_save(segment: &Segment, state: &mut State) {
    if state.keeper().is_some() {
        // While the pins last, another save would only stop the programs again.
        let pinned = state
            .saving
            .first_pinned
            .and_then(|index| segment.inode.page(index));
        if pinned.is_none_or(|folio| folio.restrict(true, true)) {
            save_pinned_again(state);
        }
        with_steps(segment, state, |steps| steps.save_soon());
    }
}

/// Waits until all that programs of this node have written so far is saved, if there is a node to save it on.
///
/// # Errors
/// `EIO` when this node has lost the segment; `EINTR` when the caller is being killed.
pub(in crate::segments) fn save_all(segment: &Segment) -> Result {
    let mut last_batch = None;
    save_pinned_again(&mut segment.state.lock());
    loop {
        let seen = segment.changed.rings();
        let mut state = segment.state.lock();
        match state.phase {
            _ if !state.has_two_copies() => return Ok(()),
            Phase::Running if state.keeper().is_none() => return Ok(()),
            Phase::Running => {
                let (batch, is_last) = (&state.saving.batch, state.saving.next_single.is_none());
                if !is_last {
                    last_batch = None;
                } else if batch.pages().is_empty()
                    || *last_batch.get_or_insert(batch.number()) != batch.number()
                {
                    return Ok(());
                }
                with_steps(segment, &mut state, |steps| steps.save_soon());
            }
            Phase::Gone => return Err(EIO),
            _ if now_ns().saturating_sub(state.stopped_ns) > STOPPED_NS => return Err(EIO),
            _ => {}
        }
        drop(state);
        if segment.changed.wait(seen, Until::Kill, SYNC_MS) == Woken::Signal {
            return Err(EINTR);
        }
    }
}

/// Like [`save_all`], but fails with `ENOSPC` if a keeper had no room for a page that has not left this node since.
pub(in crate::segments) fn sync(segment: &Segment) -> Result {
    save_all(segment)?;
    let state = segment.state.lock();
    match state.saving.has_refused
        && state
            .pages
            .values()
            .any(|entry| entry.page.safety() == Safety::Refused)
    {
        true => Err(ENOSPC),
        false => Ok(()),
    }
}
