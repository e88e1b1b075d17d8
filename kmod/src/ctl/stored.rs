// SPDX-License-Identifier: GPL-2.0-only

//! The commands about stored and protected families.

use super::{answer_list, records};
use crate::link::tape::Tape;
use crate::link::{self, gate, lease};
use crate::migration;
use crate::process::{devices, protected};
use crate::proto::tape::Afterwards;
use crate::proto::uapi::{Attr, Attrs};
use crate::sys::fs::nfs;
use crate::sys::net::genl::Request;
use crate::sys::prelude::*;
use zerocopy::IntoBytes;

pub(super) fn afterwards(a: &Attrs<'_>) -> Option<Afterwards> {
    a.u32(Attr::Stored).ok().and_then(Afterwards::from_u32)
}

#[inline(never)]
pub(super) fn play(req: &Request<'_>, a: &Attrs<'_>) -> Result {
    if let Some(users) = a.get(Attr::Uids) {
        if nfs::is_loaded() {
            nfs::watch_stat::<devices::Table>()?;
            records(users)?.into_iter().for_each(nfs::expire);
        }
        return req.answer(&[]);
    }
    let tape = Tape::of_caller(a.u32(Attr::Fd)?, a.get(Attr::SameMachine).is_some())?;
    let here = link::me().ok_or(ENXIO)?;
    let (token, pagers) = (a.u64(Attr::Token).ok(), records(a.bytes(Attr::Tokens)?)?);
    migration::play(tape, here, token, pagers)?;
    req.answer(&[])
}

#[inline(never)]
pub(super) fn write_ahead(req: &Request<'_>, a: &Attrs<'_>) -> Result {
    migration::write_ahead(migration::Round {
        tape: Tape::of_caller(a.u32(Attr::Fd)?, false)?,
        pid: a.u32(Attr::Pid)?,
        token: a.u64(Attr::Token)?,
        last: a.u64(Attr::Tokens).ok(),
        may_fork: a.get(Attr::Fork).is_some(),
    })?;
    req.answer(&[])
}

#[inline(never)]
pub(super) fn gate(req: &Request<'_>, a: &Attrs<'_>) -> Result {
    let connections = records(a.bytes(Attr::Connections)?)?;
    match a.u32(Attr::ForMs) {
        Ok(ms) => gate::shut(&connections, ms)?,
        Err(_) => gate::open(&connections)?,
    }
    req.answer(&[])
}

#[inline(never)]
pub(super) fn protect(req: &Request<'_>, a: &Attrs<'_>) -> Result {
    // On a machine that has stood still, this may come before the alarm.
    let is_fenced = !lease::holds();
    if is_fenced {
        protected::freeze_all();
    }
    if let Some(all) = a.get(Attr::Generations) {
        protected::set(&records(all)?)?;
    }
    if let Ok(root) = a.u32(Attr::Pid) {
        let ends = a.get(Attr::Errno).is_some();
        if ends || !is_fenced {
            protected::thaw(root, ends);
        }
    }
    if !lease::holds() {
        protected::freeze_all();
    }
    let mut frozen = KVVec::new();
    protected::all_frozen().try_for_each(|one| frozen.push(one, GFP_KERNEL))?;
    answer_list(req, Attr::Generations, frozen.as_bytes())
}
