// SPDX-License-Identifier: GPL-2.0-only

//! Which rings of io_uring can move: those that are idle, and consist only of their memory.

use super::super::flags::{VM_MAYSHARE, VM_MIXEDMAP, VM_NOT_CARRIED};
use super::{Found, Judged, OwnFiles, Refusal};
use crate::image::OwnKind;
use crate::proto::uapi::Reason;
use crate::sys::fs::ring::{begins_part, PlainRing};
use crate::sys::mm::{Memory, Vma, PAGE64};
use crate::sys::prelude::*;
use crate::sys::task;

/// How often, and after what pause, the ring of a running process is looked at until it is idle.
const LOOKS: u32 = 25;
const PAUSE_MS: u32 = 4;

fn passing(fd: u32, why: &[u8]) -> Refusal {
    Refusal {
        is_passing: true,
        ..Refusal::named(Reason::AsyncIo, fd.into(), why)
    }
}

/// The refusal because of requests that may end in a moment.
pub(crate) fn busy_ring(fd: u32) -> Refusal {
    passing(fd, b"io_uring with requests under way")
}

/// Checks that a ring can move. None can stay.
#[inline(never)]
pub(super) fn judge(
    f: &Found,
    is_alone: bool,
    stand_still: bool,
    processes: &[(u32, &task::TaskRef)],
) -> Judged<bool> {
    let no = |reason, why: &[u8]| Err(Refusal::named(reason, f.fd.into(), why));
    let Ok(ring) = PlainRing::of(&f.file) else {
        return no(
            Reason::AsyncIo,
            b"io_uring with a flag such as SQPOLL or SINGLE_ISSUER",
        );
    };
    if stand_still && !is_alone {
        return Err(passing(f.fd, b"io_uring that a process uses which stays"));
    }
    let has_stuck_thread = || {
        let threads = processes.iter().flat_map(|p| p.1.threads());
        threads.flatten().any(task::ring_wait::is_stuck)
    };
    for _ in 0..LOOKS {
        match ring.state() {
            Err(e) if e == EOPNOTSUPP => {
                return no(
                    Reason::AsyncIo,
                    b"io_uring with registered files, buffers or settings",
                );
            }
            Err(_) if stand_still => break,
            Err(e) if e == EBUSY => task::sleep_ms(PAUSE_MS),
            _ if !stand_still && ring.has_waiters() && has_stuck_thread() => {
                task::sleep_ms(PAUSE_MS)
            }
            _ => return Ok(true),
        }
    }
    Err(busy_ring(f.fd))
}

fn may_be_ring(v: &Vma) -> bool {
    v.flags & (VM_MIXEDMAP | VM_MAYSHARE) == VM_MIXEDMAP | VM_MAYSHARE
}

/// Whether this is a shared mapping of a ring.
pub(super) fn is_mapped(v: &Vma, memory: &Memory) -> bool {
    may_be_ring(v) && memory.file_at(v.start).is_some_and(|f| f.is_ring())
}

impl OwnFiles {
    /// Whether this is a mapping of a ring that the target can make again.
    pub(crate) fn is_ring(&self, v: &Vma) -> bool {
        may_be_ring(v)
            && v.flags & VM_NOT_CARRIED == 0
            && begins_part(v.pgoff.saturating_mul(PAGE64))
            && self
                .with_key(v.file_key)
                .is_some_and(|o| o.kind == OwnKind::Ring)
    }
}
