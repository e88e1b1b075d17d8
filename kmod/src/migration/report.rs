// SPDX-License-Identifier: GPL-2.0-only

//! Reports of migrations for ssid: that a process has moved or stays, and that all its memory has arrived.

use super::outgoing::Leaving;
use crate::base::events;
use crate::capture::Refusal;
use crate::memory::source::sources;
use crate::process::processes;
use crate::proto::id::NodeId;
use crate::proto::uapi::{Attr, Cmd, Writer};
use crate::proto::wire;
use crate::sys::prelude::*;

/// Tells ssid how a migration has ended: `errno` is 0, or an error whose reason is `r`.
pub(super) fn tell_moved(m: &Leaving, errno: u32, r: &Refusal) {
    let told = events::tell(Cmd::Migrated, |w| describe_end(m, errno, r, w));
    if let Err(e) = told {
        pr_warn!(
            "migration of {}: cannot report its end: {:?}\n",
            m.process.pid,
            e
        );
    }
}

/// The target has received all pages.
pub(super) fn pages_taken(peer: NodeId, token: u64) -> Result {
    let Some(s) = sources::get(token).filter(|s| s.serves(peer)) else {
        return Ok(());
    };
    s.end();
    match processes::get(u64::from(s.pid)).filter(|_| s.has_process()) {
        Some(p) => p.memory_taken(),
        None => Ok(()),
    }
}

/// The attributes of [`Cmd::Migrated`].
pub(super) fn describe_end(
    m: &Leaving,
    errno: u32,
    r: &Refusal,
    w: &mut Writer<'_>,
) -> events::Attributes {
    let report = m.timing.report();
    w.u64(Attr::Token, m.token)?;
    w.u32(Attr::Pid, m.process.pid)?;
    w.u32(Attr::Peer, u32::from(m.target.get()))?;
    w.u32(Attr::Errno, errno)?;
    w.u32(Attr::Reason, r.reason as u32)?;
    w.u64(Attr::Detail, r.detail)?;
    w.bytes(Attr::Text, &r.text)?;
    w.bytes(Attr::Report, wire::bytes(&report))
}
