// SPDX-License-Identifier: GPL-2.0-only

//! Requests to the leader of a segment: how a node finds it, and what the leader does.

use super::calls::{self, Data};
use super::round;
use super::segment::{segments, Meta, Mount, Phase, Segment, State, MS};
use crate::base::bytes::joined;
use crate::dsm::nodes::Nodes;
use crate::dsm::wire::{Attributes, Change, Changed, Description, Name, Op, MAX_NAMES};
use crate::process::strangers::is_other_user;
use crate::proto::id::NodeId;
use crate::proto::wire;
use crate::sys::prelude::*;
use crate::sys::sync::wait::fatal_signal_pending;
use crate::sys::sync::work;
use crate::sys::task::now_ns;
use zerocopy::{FromBytes, IntoBytes};

/// How long a program waits for a segment that is in a round. That is enough to give a dead node up.
const PATIENCE_NS: u64 = 90_000 * MS;
/// The longest pause between two tries, ms.
const PAUSE_MS: u64 = 200;
/// For how long no member may leave after there was no room for the pages of one. It asks at once after the last part of them.
const NO_ROOM_NS: u64 = 500 * MS;
/// `F_SEAL_SHRINK`, `F_SEAL_GROW` and `F_SEAL_EXEC` in the mode of a segment.
const SEAL_SHRINK: u32 = 0x2 << 16;
const SEAL_GROW: u32 = 0x4 << 16;
const SEAL_EXEC: u32 = 0x20 << 16;

/// Calls `f` until it fails with none of the errors that say "later". The pauses are random, so that two nodes which have
/// hindered each other do not do so again.
///
/// # Errors
/// The other errors of `f`; `EIO` when that takes too long; `EINTR` when the caller is being killed.
pub(super) fn patiently<T>(mut f: impl FnMut() -> Result<T>) -> Result<T> {
    let begun_ns = now_ns();
    loop {
        match f() {
            Err(e) if [EAGAIN, EBUSY, ENOTCONN, ETIMEDOUT].contains(&e) => {}
            result => return result,
        }
        let passed_ns = now_ns().saturating_sub(begun_ns);
        if fatal_signal_pending() {
            return Err(EINTR);
        }
        if passed_ns > PATIENCE_NS {
            return Err(EIO);
        }
        let longest_ms = (passed_ns / MS).clamp(2, PAUSE_MS);
        let more_ms = work::random_nonzero().checked_rem(longest_ms).unwrap_or(0);
        work::sleep((more_ms as u32).saturating_add(1));
    }
}

/// What the members of a segment know of it.
///
/// # Errors
/// `ESTALE` when no node has it; `EACCES` when the ID of its owner belongs to somebody else on this node.
pub(super) fn find(mount: &Mount, id: u64) -> Result<Description> {
    let mine = segments::get(id).map(|s| s.state.lock().meta.description);
    if let Some(mine) = mine.filter(|mine| mine.members().has(mount.me)) {
        return Ok(mine);
    }
    let found = calls::ask_around(mount.me, &calls::call(Op::Find, id), &[], |node, data| {
        let description = Meta::read(id, &data)?.description;
        match is_other_user(node, description.attributes.uid.get()) {
            true => Err(EACCES),
            false => Ok(Some(description)),
        }
    });
    found?.ok_or(ESTALE)
}

/// Has the leader of a segment carry out a request. It may be this node.
///
/// # Errors
/// `EAGAIN` when the segment is in a round, or has another leader by now; the errors of [`find`] and of the request.
pub(super) fn request(mount: &Mount, id: u64, op: Op, data: &[u8]) -> Result<Data> {
    let leader = find(mount, id)?.leader().ok_or(EAGAIN)?;
    let result = match leader == mount.me {
        true => serve(leader, op, id, data),
        false => calls::ask(leader, &calls::call(op, id), data),
    };
    result.map_err(|e| if e == ENOENT { EAGAIN } else { e })
}

/// Carries out the request of `from`, which may be this node.
pub(super) fn serve(from: NodeId, op: Op, id: u64, data: &[u8]) -> Result<Data> {
    let segment = segments::get(id).ok_or(ENOENT)?;
    let _leading = match op {
        Op::Change | Op::Join => segment.leading.lock(),
        // A round that is under way may do what is asked for.
        _ => segment.leading.try_lock().ok_or(EAGAIN)?,
    };
    let state = segment.state.lock();
    let runs = state.phase == Phase::Running;
    let joiners = match op {
        _ if !state.is_member() => return Err(ENOENT),
        // The caller finds out in a round of its own that it was left out.
        Op::Repair if !state.members().has(from) => return Err(ENOENT),
        Op::Repair => Nodes::NONE,
        Op::Lead if runs && state.users != 0 => Nodes::NONE,
        Op::Lead => return Err(EBUSY),
        _ if !runs || !state.is_leader() => return Err(EAGAIN),
        Op::Leave if !state.leavers.0.is_empty() || state.parting.is_some() => return Err(EAGAIN),
        Op::Leave if now_ns() < state.lacked_room_ns.saturating_add(NO_ROOM_NS) => {
            return Err(EAGAIN)
        }
        Op::Leave => Nodes::NONE,
        Op::Join => Nodes::of(from).without(segment.mount.me),
        _ => {
            drop(state);
            return joined(&[change(&segment, data)?.as_bytes()]);
        }
    };
    let is_member = state.others().has(from);
    drop(state);
    match op {
        // It has asked again while its first request was being carried out.
        Op::Join if is_member && calls::ask(from, &calls::call(Op::Find, id), &[]).is_ok() => {
            Ok(())
        }
        Op::Join => round::run_short(&segment, joiners, Nodes::NONE, None),
        Op::Leave => round::run_short(&segment, joiners, Nodes::of(from), None),
        _ => round::run(&segment, joiners, None),
    }
    .map(|()| Data::new())
}

/// The description and the names after a change of names.
fn renamed(state: &State, change: &Change, names: &[Name]) -> Result<Meta> {
    let mut meta = Meta::new(state.meta.description, &state.meta.names)?;
    if change.has(Change::UNLINK) {
        let old = names.last().ok_or(EPROTO)?;
        // Another node has removed or renamed it first.
        if !meta.names.contains(old) {
            return Err(ESTALE);
        }
        meta.names.retain(|name| name != old);
    }
    if let Some(new) = names
        .first()
        .filter(|new| change.has(Change::LINK) && !meta.names.contains(new))
    {
        if meta.names.len() >= MAX_NAMES {
            return Err(EMLINK);
        }
        meta.names.push(*new, GFP_KERNEL_ACCOUNT)?;
    }
    meta.description
        .attributes
        .links
        .set(meta.names.len() as u32);
    Ok(meta)
}

/// Whether the seals of a segment forbid a change.
fn breaks_seal(before: &Attributes, change: &Change) -> bool {
    let mut after = *before;
    after.apply(change);
    let (mode, size) = (before.mode.get(), before.size.get());
    mode & SEAL_SHRINK != 0 && after.size.get() < size
        || mode & SEAL_GROW != 0 && after.size.get() > size
        || mode & SEAL_EXEC != 0 && (after.mode.get() ^ mode) & 0o111 != 0
}

/// Changes a segment that this node leads. All members know of it when this returns.
fn change(segment: &Segment, data: &[u8]) -> Result<Changed> {
    let (change, names) = wire::split::<Change>(data)?;
    let names = <[Name]>::ref_from_bytes(names).map_err(|_| EPROTO)?;
    let mut state = segment.state.lock();
    if state.phase != Phase::Running {
        return Err(EAGAIN);
    }
    if breaks_seal(&state.meta.description.attributes, change) {
        return Err(EPERM);
    }
    if change.has(Change::APPEND) {
        let d = &mut state.meta.description;
        let offset = d.reserve(change.end.get()).into();
        return Ok(Changed {
            attributes: d.attributes,
            offset,
        });
    }
    let is_new = state.others().is_empty() && state.pages.is_empty();
    if change.has(Change::COPIES)
        && !is_new
        && change.end.get() != u64::from(state.meta.description.copies())
    {
        return Err(ENOTEMPTY);
    }
    let mut meta = renamed(&state, change, names)?;
    if meta.names.len() > state.meta.names.len().max(1) {
        segment.mount.names.lock().must_have_room(segment.user)?;
    }
    let cut = meta.description.apply(change);
    let (others, cuts) = (state.others(), cut.0 < cut.1);
    if cuts && cut.0 < meta.description.lost_below.get() {
        // The hole would look like pages that are lost.
        return Err(EIO);
    }
    if cuts && !others.is_empty() {
        drop(state);
        round::run_short(segment, Nodes::NONE, Nodes::NONE, Some(change))?;
    } else if cuts {
        segment.set_meta(&mut state, meta)?;
        state.forget_pages(cut.0, cut.1);
        // No page fault may take a page for new that still has its old contents.
        state.enter(Phase::Installed);
        drop(state);
        segment.inode.cut(cut.0, cut.1);
        let mut state = segment.state.lock();
        if state.phase == Phase::Installed {
            state.enter(Phase::Running);
        }
        segment.changed.ring();
    } else {
        let update = meta.write(&[])?;
        segment.set_meta(&mut state, meta)?;
        drop(state);
        let call = calls::call(Op::Update, segment.id);
        if calls::ask_all(others, &call, &update, |_, answer| {
            answer.map(|_| None::<()>)
        })
        .is_err()
        {
            // The next round tells them.
            segment.doubt(&mut segment.state.lock());
        }
    }
    let attributes = segment.state.lock().meta.description.attributes;
    if change.has(Change::UNLINK) {
        release(segment);
    }
    Ok(Changed {
        attributes,
        ..Changed::default()
    })
}

/// Frees a segment at once that has no name, no user and no other member. The caller holds `leading`.
pub(super) fn release(segment: &Segment) {
    let mut state = segment.state.lock();
    if state.users == 0 && state.meta.names.is_empty() && state.others().is_empty() {
        // A program that opens it now has to wait, and then finds it gone.
        state.enter(Phase::Doubtful);
        drop(state);
        segment.forget();
    }
}
