// SPDX-License-Identifier: GPL-2.0-only

//! The calls that a node answers by itself: questions about names and segments, and its part in a round.

use super::calls::Data;
use super::count_if;
use super::pages::entry_of;
use super::parting::PART_PAGES;
use super::segment::{segments, Meta, Mount, Phase, Segment, State, MOUNT, MS};
use crate::base::bytes::joined;
use crate::dsm::batch::Stage;
use crate::dsm::nodes::Nodes;
use crate::dsm::page::{Access, Safety};
use crate::dsm::wire::{Assigned, Attributes, Call, Figures, Frozen, HotPage, Name, Op, Reported};
use crate::proto::id::NodeId;
use crate::proto::wire;
use crate::sys::prelude::*;
use crate::sys::sync::wait::{Until, Woken};
use crate::sys::task::{now_ns, thread_ending, Ending};
use zerocopy::little_endian::U64;
use zerocopy::{FromBytes, IntoBytes};

/// Maximum number of pages in one call or answer of a round.
pub(super) const PAGES_AT_ONCE: usize = 8192;
/// Maximum number of names in one answer.
pub(super) const NAMES_AT_ONCE: usize = 128;
/// How long a round may take before a member asks whether it still goes on.
pub(super) const ROUND_NS: u64 = 2_000 * MS;
/// How long a short round waits for the pages that are on their way, ms.
const PAUSE_MS: u32 = 1_000;

/// Answers a call of `from`, which may be this node.
pub(super) fn answer(from: NodeId, op: Op, call: &Call, data: &[u8]) -> Result<Data> {
    let mount = MOUNT.get().ok_or(ENOENT);
    let name = || wire::split::<Name>(data).map(|found| found.0);
    match op {
        Op::Lives => match thread_ending(call.first.get() as u32) {
            Ending::Over => Err(ENOENT),
            Ending::No | Ending::Soon => Ok(Data::new()),
        },
        Op::Lookup => {
            let mount = mount?;
            // In this order: a claim ends when the name is there.
            if mount.names.lock().is_claimed(name()?) {
                return Err(EBUSY);
            }
            joined(&[named(&mount, name()?).ok_or(ENOENT)?.as_bytes()])
        }
        Op::List => {
            let count = NAMES_AT_ONCE.min(call.first.get() as usize);
            let found = mount?.names.lock().after(name()?, count)?;
            joined(&[found.as_slice().as_bytes()])
        }
        Op::IsEmpty => mount?
            .names
            .lock()
            .must_be_empty(call.segment.get())
            .map(|()| Data::new()),
        Op::Pause => pause(&*segments::get(call.segment.get()).ok_or(ENOENT)?, call),
        _ => {
            let segment = segments::get(call.segment.get()).ok_or(ENOENT)?;
            about(&segment, from, op, call, data)
        }
    }
}

/// The attributes of the segment with this name, if this node is a member of it.
pub(super) fn named(mount: &Mount, name: &Name) -> Option<Attributes> {
    let id = mount.names.lock().find(name)?;
    let attributes = segments::get(id)?.state.lock().meta.description.attributes;
    Some(attributes)
}

fn about(segment: &Segment, from: NodeId, op: Op, call: &Call, data: &[u8]) -> Result<Data> {
    let mut state = segment.state.lock();
    let is_in = |phase| state.phase == phase && state.ballot == call.ballot.get();
    let is_stopped = is_in(Phase::Frozen) || is_in(Phase::Paused);
    match op {
        _ if state.phase == Phase::Gone => return Err(ENOENT),
        Op::Freeze if state.is_cutting => return Err(EAGAIN),
        Op::Freeze => return freeze(segment, &mut state, call),
        Op::Recover if is_in(Phase::Paused) => return recover(&mut state, data),
        Op::Report if is_stopped => {
            if state.is_leaving() {
                state.left_up_to = state.left_up_to.max(call.first.get());
            }
            return report(&state, call.first.get());
        }
        Op::Assign if is_stopped => {
            for one in <[Assigned]>::ref_from_bytes(data).map_err(|_| EPROTO)? {
                let entry = entry_of(&mut state, one.page.get())?;
                entry.page.assign(segment.mount.me, one.placement());
            }
        }
        Op::Forget if is_in(Phase::Paused) && !state.is_leader() => {
            let pages = <[U64]>::ref_from_bytes(data).map_err(|_| EPROTO)?;
            for page in pages {
                state.pages.remove(&page.get());
            }
            state.is_cutting = true;
            drop(state);
            for page in pages {
                segment.inode.cut(page.get(), page.get().saturating_add(1));
            }
            segment.state.lock().is_cutting = false;
        }
        Op::Install if is_stopped && state.saving.batch.stage() != Stage::Sent => {
            let meta = Meta::read(segment.id, data)?;
            let [first, end] = meta.description.cut.map(|page| page.get());
            if !meta.description.members().has(segment.mount.me) {
                if state.users == 0 {
                    // This node leaves in good order, and others have all its pages. So `save_all`, in a rename or
                    // truncate, must succeed rather than fail with EIO.
                    state.meta.description.has_two_copies.set(0);
                }
                // Until it is forgotten, it takes part in no other round.
                state.is_cutting = true;
                drop(state);
                segment.forget();
                return Ok(Data::new());
            }
            segment.set_meta(&mut state, meta)?;
            state.forget_pages(first, end);
            if state.was_frozen {
                state.pages.values_mut().for_each(|entry| entry.page.thaw());
            }
            resume_saving(&mut state);
            state.enter(Phase::Installed);
            state.is_cutting = true;
            drop(state);
            segment.inode.cut(first, end);
            segment.state.lock().is_cutting = false;
        }
        Op::Go if is_in(Phase::Installed) => {
            state.enter(Phase::Running);
            state.due_ns = 0;
            // Upkeep forgets a segment while this node is no member yet. Queue it again, so that it is saved each second.
            segment.needs_upkeep();
            segment.changed.ring();
            if core::mem::take(&mut state.was_frozen) {
                super::waiters::recheck(segment.id);
            }
        }
        Op::Recover | Op::Report | Op::Assign | Op::Forget | Op::Install | Op::Go => {
            return Err(EAGAIN)
        }
        _ if !state.is_member() => return Err(ENOENT),
        Op::Find => return state.meta.write(&[]),
        Op::Figures => return joined(&[figures(segment, &state).as_bytes()]),
        Op::Update => {
            let meta = Meta::read(segment.id, data)?;
            let (old, new) = (&state.meta.description, &meta.description);
            if new.epoch != old.epoch || new.members != old.members || new.leader != old.leader {
                return Err(EAGAIN);
            }
            segment.set_meta(&mut state, meta)?;
        }
        Op::Dropped if state.members().has(from) => segment.doubt(&mut state),
        Op::Dropped => {}
        _ => return Err(EOPNOTSUPP),
    }
    Ok(Data::new())
}

/// Takes part in a round, unless there is a later one, or the caller has missed one that has left it out.
fn freeze(segment: &Segment, state: &mut State, call: &Call) -> Result<Data> {
    let ballot = call.ballot.get();
    let is_in = crate::dsm::wire::coordinator(ballot).is_some_and(|node| state.members().has(node));
    let is_left_out = !is_in && call.first.get() < state.meta.description.epoch.get();
    if ballot > state.ballot && !is_left_out {
        state.ballot = ballot;
        state.enter(Phase::Frozen);
        state.leavers = (Nodes::NONE, 0);
        state.parting = None;
        // The requests for the pages ahead are dropped.
        *state.streams = Default::default();
        freeze_pages(state);
        state.due_ns = now_ns().saturating_add(ROUND_NS);
        segment.needs_upkeep();
    }
    stopped(state)
}

/// Takes part in a short round. `EAGAIN`: it has to be a full one.
fn pause(segment: &Segment, call: &Call) -> Result<Data> {
    let (mut state, ballot) = (segment.state.lock(), call.ballot.get());
    if state.phase != Phase::Running
        || state.meta.description.epoch != call.first
        || ballot <= state.ballot
    {
        return Err(EAGAIN);
    }
    state.ballot = ballot;
    state.enter(Phase::Paused);
    let begun_ns = now_ns();
    state.due_ns = begun_ns.saturating_add(ROUND_NS);
    segment.needs_upkeep();
    while state.requested != 0 || state.saving.batch.stage() == Stage::Sent {
        let seen = segment.changed.rings();
        drop(state);
        let left_ms = u64::from(PAUSE_MS).saturating_sub(now_ns().saturating_sub(begun_ns) / MS);
        let woken = segment.changed.wait(seen, Until::Kill, left_ms as u32);
        state = segment.state.lock();
        if woken != Woken::Ready || left_ms == 0 || state.phase != Phase::Paused {
            return Err(EAGAIN);
        }
    }
    stopped(&state)
}

/// Stops and reports the pages that a member knows which leaves. None is on its way.
fn recover(state: &mut State, theirs: &[u8]) -> Result<Data> {
    let mut all = Data::new();
    for one in <[Reported]>::ref_from_bytes(theirs).map_err(|_| EPROTO)? {
        let Some(entry) = state.pages.get_mut(&one.page.get()) else {
            continue;
        };
        entry.page.freeze();
        entry.page.thaw();
        state.recovered.all = state.recovered.all.saturating_add(1);
        if let Some(holding) = entry.page.holding() {
            all.extend_from_slice(
                Reported::new(one.page.get(), holding).as_bytes(),
                GFP_KERNEL,
            )?;
        }
    }
    Ok(all)
}

/// The answer to the call that begins a round.
fn stopped(state: &State) -> Result<Data> {
    let frozen = Frozen {
        ballot: state.ballot.into(),
        is_used: u32::from(state.users != 0).into(),
    };
    state.meta.write(frozen.as_bytes())
}

fn freeze_pages(state: &mut State) {
    if !state.is_member() {
        // An earlier round, which has failed, may have told it of pages.
        state.forget_pages(0, u64::MAX);
    }
    (state.requested, state.was_frozen) = (0, true);
    state.saving.batch.take_back();
    for (index, entry) in state.pages.iter_mut() {
        entry.page.freeze();
        state.recovered.all = state.recovered.all.saturating_add(1);
        // Programs may have written to it at any time, so its last save does not fit those of the other pages.
        if entry.page.is_unsaved() && !state.saving.batch.pages().contains(index) {
            entry.page.outdate_saves();
        }
    }
}

/// Has the pages saved that need it after a round. A node that is alone has no batch.
fn resume_saving(state: &mut State) {
    let (has_keeper, pages) = (state.keeper().is_some(), &state.pages);
    let is_unsaved = |index| {
        pages
            .get(&index)
            .is_some_and(|entry| entry.page.is_unsaved())
    };
    state
        .saving
        .batch
        .remove(|index| !has_keeper || !is_unsaved(index));
    if state.was_frozen {
        state.saving.next_single = has_keeper.then_some(0);
        state.saving.has_refused = false;
    }
}

fn report(state: &State, mut next: u64) -> Result<Data> {
    let most = match state.phase {
        Phase::Paused => PART_PAGES,
        _ => PAGES_AT_ONCE,
    };
    let mut all = Data::new();
    while let Some((index, page)) = state.page_from(next) {
        if all.len() == most.saturating_mul(size_of::<Reported>()) {
            break;
        }
        if let Some(holding) = page.holding() {
            all.extend_from_slice(Reported::new(index, holding).as_bytes(), GFP_KERNEL)?;
        }
        let Some(after) = index.checked_add(1) else {
            break;
        };
        next = after;
    }
    Ok(all)
}

fn figures(segment: &Segment, state: &State) -> Figures {
    let mut f = Figures {
        node: segment.mount.me.get().into(),
        is_leader: u16::from(state.is_leader()).into(),
        copies: state.meta.description.copies().into(),
        users: state.users.into(),
        ..*state.figures
    };
    for (index, entry) in &state.pages {
        count_if(&mut f.shared, entry.page.access() == Access::Shared);
        count_if(&mut f.modified, entry.page.access() == Access::Modified);
        count_if(&mut f.lost, entry.page.is_lost());
        count_if(&mut f.unsaved, entry.page.safety() != Safety::Saved);
        let mut page = HotPage {
            page: (*index).into(),
            waits: u64::from(entry.waits).into(),
        };
        for hot in &mut f.hot {
            if hot.waits.get() < page.waits.get() {
                core::mem::swap(hot, &mut page);
            }
        }
    }
    f
}
