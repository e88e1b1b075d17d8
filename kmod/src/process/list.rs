// SPDX-License-Identifier: GPL-2.0-only

//! The processes that concern this node, for `ssictl ps`.

use super::role::Role;
use super::{processes, started_on};
use crate::proto::id::NodeId;
use crate::proto::uapi;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use core::sync::atomic::Ordering;
use zerocopy::little_endian::{U16, U32, U64};

/// The processes that have a role on this node, with PIDs above `after`; at most `most`.
pub fn list(after: u32, most: usize) -> Result<KVec<uapi::ProcRecord>> {
    let mut v = KVec::new();
    let mut at = Some(u64::from(after));
    while v.len() < most {
        let Some((k, p)) = processes::next(at) else {
            break;
        };
        at = Some(k);
        let here = crate::link::me().map_or(0, NodeId::get);
        let (node, state) = match p.role() {
            Role::Away(host) => (host.get(), uapi::STATE_AWAY),
            Role::Guest => (here, uapi::STATE_GUEST),
            Role::Leaving => (here, uapi::STATE_MOVING),
            Role::Remnant(_) | Role::Ending => continue,
        };
        let memory_at = p.memory_at().map_or(0, NodeId::get);
        let t = TaskRef::find(p.pid);
        let facts = t.as_ref().map(|t| t.facts()).unwrap_or_default();
        let comm = if node == here && facts.threads > 0 {
            facts.comm
        } else {
            p.comm
        };
        v.push(
            uapi::ProcRecord {
                pid: U32::new(p.pid),
                home: U16::new(p.home.get()),
                node: U16::new(node),
                state: U16::new(state),
                threads: U16::new(facts.threads.min(0xffff) as u16),
                forwarded: U64::new(p.forwarded.load(Ordering::Relaxed)),
                missing_pages: U64::new((memory_at != 0).into()),
                series: started_on(p.pid).series,
                at_home: U32::new(p.at_home()),
                memory_at: U32::new(memory_at.into()),
                comm,
            },
            GFP_KERNEL,
        )?;
    }
    Ok(v)
}
