// SPDX-License-Identifier: GPL-2.0-only

//! The owner and the signal of a forwarded file (`F_SETOWN`, `F_SETSIG`). All who have the open file share them, so its home keeps
//! them. A proxy has a copy, for the signals of `O_ASYNC`.

use super::answer::Outcome;
use super::caller::acting_for;
use super::entry::Entry;
use super::guest::Proxy;
use super::request::OnSignal;
use crate::image::FileSignals;
use crate::process::processes;
use crate::proto::file::request::{Caller, Owner, Request};
use crate::proto::file::{Op, Ownership, What};
use crate::proto::id::NodeId;
use crate::proto::wire;
use crate::sys::fs::file::{self, Held};
use crate::sys::prelude::*;
use crate::sys::probe::remote::{caller, leader_of};
use crate::sys::task::{self, landlock, TaskRef};
use zerocopy::{FromBytes, IntoBytes};

const F_SETOWN: u64 = 8;
const F_GETOWN: u64 = 9;
const F_SETSIG: u64 = 10;
const F_GETSIG: u64 = 11;
const F_SETOWN_EX: u64 = 15;
const F_OWNER_PGRP: u32 = 2;

/// Shares with the home what this kernel has done for one of these commands. Returns the result.
///
/// # Errors
/// `EIO` when the home dies meanwhile; `EFAULT`.
#[inline(never)]
pub(super) fn call(proxy: &Proxy, file: &Held, command: u64, arg: u64, here: i64) -> Result<i64> {
    if proxy.is_lost() || here < 0 && command != F_GETOWN {
        return Ok(here);
    }
    let copy = file.signals();
    if matches!(command, F_SETSIG | F_SETOWN | F_SETOWN_EX) {
        let (command, value) = match command {
            F_SETSIG => (F_SETSIG, copy.signal),
            _ => (F_SETOWN, copy.owner),
        };
        let request = Owner {
            caller: Caller::user(task::creds()?.0.euid, 0),
            is_unconfined: signals_freely(),
            command,
            value,
            owner_type: copy.owner_type,
        };
        let fill = |o: &mut Op| {
            o.pid.set(file::tgid());
            request.write(o);
        };
        return proxy
            .ask(None, OnSignal::Wait, fill, &[], What::Owner)
            .map(|_| here);
    }
    let s = ask(proxy, copy, OnSignal::Wait)?;
    match command {
        F_GETSIG => Ok(s.signal.into()),
        _ if (s.owner, s.owner_type) == (copy.owner, copy.owner_type) => Ok(here),
        F_GETOWN if s.owner_type == F_OWNER_PGRP => Ok(i64::from(s.owner).saturating_neg()),
        F_GETOWN => Ok(s.owner.into()),
        _ => task::user_write(arg, [s.owner_type, s.owner].as_bytes()).map(|()| 0),
    }
}

/// Whether no security module limits whom the caller signals.
#[inline(never)]
fn signals_freely() -> bool {
    let has_only_landlock = |t: TaskRef| t.facts().confined & 5 == 0;
    caller().confined == 0
        || !landlock::restricts(landlock::SIGNALS)
            && TaskRef::find(task::tid()).is_some_and(has_only_landlock)
}

fn ask(proxy: &Proxy, copy: FileSignals, on: OnSignal) -> Result<FileSignals> {
    // These signals are sent here, and a terminal may have chosen their receiver itself.
    if copy.is_async != 0 {
        return Ok(copy);
    }
    let answer = proxy.ask(None, on, |o| o.arg.set(F_GETOWN), &[], What::Owner)?;
    let got = Ownership::read_from_bytes(answer.data()).map_err(|_| EIO)?;
    let owner = got.owner.get();
    let lives = got.is_present.get() != 0 || owner == copy.owner || TaskRef::find(owner).is_some();
    Ok(FileSignals {
        owner_type: got.kind.get(),
        owner: if lives { owner } else { 0 },
        signal: got.signal.get(),
        ..copy
    })
}

/// Who gets which signal from a file of a process that moves. The copy of a proxy may be outdated.
///
/// # Errors
/// `EIO` or `ETIMEDOUT` when the home of the file does not answer.
#[inline(never)]
pub fn signals_of(file: &Held) -> Result<FileSignals> {
    let copy = file.signals();
    let proxy = file
        .forwarded::<Proxy>()
        .filter(|_| copy.owner != 0 || copy.signal != 0);
    match proxy.filter(|p| !p.is_lost()) {
        Some(proxy) => ask(&proxy, copy, OnSignal::WaitBriefly),
        None => Ok(copy),
    }
}

/// Carries out a [`What::Owner`] on a file of this node.
///
/// # Errors
/// Those of fcntl(2).
#[inline(never)]
pub(super) fn answer(peer: NodeId, e: &Entry, o: &Op) -> Result<Outcome> {
    let request = Owner::read(o);
    match request.command {
        F_SETSIG => e.file.set_signal(request.value)?,
        F_SETOWN => set_owner(peer, e, o.pid.get(), &request)?,
        F_GETOWN => {}
        _ => return Err(EINVAL),
    }
    let s = e.file.signals();
    let now = Ownership {
        kind: s.owner_type.into(),
        owner: s.pid.into(),
        is_present: u32::from(s.owner != 0).into(),
        signal: s.signal.into(),
    };
    Outcome::with(0, wire::bytes(&now))
}

/// This kernel sends signals only to the caller's own deputies, and for a caller that is not confined to their group and the
/// deputies of others on its host. Whether it may signal anybody else is not known here.
fn set_owner(peer: NodeId, e: &Entry, pid: u32, r: &Owner) -> Result {
    let (owner, kind) = (r.value, r.owner_type);
    let is_caller = match kind {
        F_OWNER_PGRP => r.is_unconfined && leader_of(pid as i32, false) == Some(owner),
        _ => TaskRef::find(owner).is_some_and(|t| t.tgid() == pid),
    };
    let is_there =
        |t: TaskRef| processes::peek(t.tgid().into(), |p| p.may_run_on(peer)) == Some(true);
    let may_signal = is_caller || r.is_unconfined && TaskRef::find(owner).is_some_and(is_there);
    let process = processes::get(pid.into()).filter(|p| may_signal && p.may_run_on(peer));
    let deputy = process.and_then(|p| TaskRef::find(p.leader()?.tid));
    match &deputy {
        Some(t) => t.acting(|| acting_for(r.caller, || e.file.set_signal_owner(kind, owner)))?,
        None if owner == 0 => e.file.set_signal_owner(kind, 0),
        None => e
            .file
            .name_signal_owner(kind, owner)
            .and_then(|()| super::far_owners::show(&e.file)),
    }
}
