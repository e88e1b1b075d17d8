// SPDX-License-Identifier: GPL-2.0-only

//! The memory policies of an arriving process. Its threads set them, so the kernel checks them against the NUMA nodes here.

use super::parse::bad;
use super::progress::Progress;
use crate::base::bytes::joined;
use crate::base::index::index;
use crate::image::policy::{Policy, MAX_POLICIES};
use crate::image::{fixed, Kind, Records};
use crate::puppet::{Puppet, Syscall};
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use kernel::sync::Arc;
use zerocopy::IntoBytes;

/// Sets the policies in the image of `p`.
#[inline(never)]
pub(super) fn restore(image: &[u8], threads: &[Arc<Puppet>], progress: &Progress) -> Result {
    // A deputy has the policy with which its thread has left, and a stub that of ssid.
    for q in threads {
        if TaskRef::find(q.tid).is_some_and(|t| t.memory_policy().is_some()) {
            q.call(Syscall::new(nr::SET_MEMPOLICY, &[0, 0, 0]))?;
        }
    }
    let by_tid = index(threads.iter().map(|q| (u64::from(q.tid), q)))?;
    let (mut records, mut room) = (Records::new(image), 0..MAX_POLICIES);
    while let Some((kind, body)) = records.next_record().map_err(bad)? {
        if kind == Kind::Policy {
            room.next().ok_or(EBADMSG)?;
            let (policy, _) = fixed::<Policy>(body).map_err(bad)?;
            let q = match policy.tid {
                0 => threads.first(),
                tid => by_tid.get(&tid).copied(),
            };
            set(&policy, q.ok_or(EBADMSG)?)
                .inspect_err(|_| progress.blame(b"the NUMA nodes of a memory policy"))?;
        }
    }
    Ok(())
}

#[inline(never)]
fn set(p: &Policy, q: &Puppet) -> Result {
    let (s, len, mode) = (q.scratch(), p.end.wrapping_sub(p.start), p.mode.into());
    // The kernel reads one bit less.
    let bits = (size_of_val(&p.nodes) as u64)
        .saturating_mul(8)
        .saturating_add(1);
    let call = match p.tid {
        0 => Syscall::new(nr::MBIND, &[p.start, len, mode, s, bits, 0]),
        _ => Syscall::new(nr::SET_MEMPOLICY, &[mode, s, bits]),
    };
    q.call(call.with(s, joined(&[p.nodes.as_bytes()])?))?;
    if let Ok(node) = u64::try_from(p.home_node) {
        q.call(Syscall::new(
            nr::SET_MEMPOLICY_HOME_NODE,
            &[p.start, len, node, 0],
        ))?;
    }
    Ok(())
}
