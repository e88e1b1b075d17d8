// SPDX-License-Identifier: GPL-2.0-only

//! The two nodes of a migration tell each other that they make headway. So a large move has all the time that it needs, and one
//! that hangs ends as soon as a small one.

use crate::link;
use crate::process::processes;
use crate::proto::id::NodeId;
use crate::proto::process::Notice;
use crate::proto::wire::{self, Class, Kind};
use crate::puppet::{headway_of, puppets};
use crate::sys::sync::wait::{Until, WaitQueue, Woken};
use crate::sys::task::{self, family::family};
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

/// The time between two looks at the headway, ms.
pub(super) const PULSE_MS: u32 = 2_000;

/// The headway of one migration.
#[derive(Default)]
pub(super) struct Pulse {
    /// The thread that works for it on this node; 0 if there is none yet.
    worker: AtomicU32,
    /// The headway of this node at the last look.
    told: AtomicU64,
    /// When the other node has last made some.
    heard_ns: AtomicU64,
}

impl Pulse {
    /// The caller does the work from now on.
    pub(super) fn set_worker(&self) {
        self.worker.store(task::tid(), Relaxed);
    }

    /// Tells `peer` if the worker, the families of `roots` or the `bytes` received have got further since the last call.
    pub(super) fn tell(
        &self,
        peer: NodeId,
        v: Notice,
        roots: impl Iterator<Item = u32>,
        bytes: usize,
    ) {
        let leader =
            |pid: u32| puppets::get(pid.into()).or_else(|| processes::get(pid.into())?.leader());
        let mut now = headway_of(self.worker.load(Relaxed)).wrapping_add(bytes as u64);
        for root in roots {
            for member in family(root).unwrap_or_default() {
                now = now.wrapping_add(leader(member.pid).map_or(0, |p| p.headway()));
            }
        }
        if self.told.swap(now, Relaxed) != now {
            let _ = link::say(peer, Class::Control, Kind::Working, wire::bytes(&v));
        }
    }

    /// The other node has made headway, or its turn begins.
    pub(super) fn hear(&self) {
        self.heard_ns.store(task::now_ns(), Relaxed);
    }

    /// What is left of `timeout_ms` since then.
    pub(super) fn left_ms(&self, timeout_ms: u32) -> u32 {
        let silent_ms = task::now_ns().saturating_sub(self.heard_ns.load(Relaxed)) / 1_000_000;
        u64::from(timeout_ms).saturating_sub(silent_ms) as u32
    }

    /// Waits until `ready` returns true, or the other node has made no headway for `timeout_ms`.
    pub(super) fn wait(
        &self,
        queue: &WaitQueue,
        timeout_ms: u32,
        ready: impl Fn() -> bool,
    ) -> Woken {
        self.hear();
        loop {
            let woken = queue.wait(Until::Kill, self.left_ms(timeout_ms), &ready);
            if woken != Woken::Timeout || self.left_ms(timeout_ms) == 0 {
                return woken;
            }
        }
    }
}
