// SPDX-License-Identifier: GPL-2.0-only

//! While a process stands still for its move, this node pushes no pages of others. They would take the processors of both nodes, and
//! the network, and make the pause many times as long. Nobody waits for pushed pages, and requests are still answered.

use crate::link;
use crate::proto::id::{NodeId, MAX_NODE};
use crate::proto::session::ACK_BYTES;
use crate::proto::wire::Class;
use crate::sys::numbers::slot;
use crate::sys::task;
use kernel::sync::atomic::{Atomic, Relaxed};

/// How often, and how long each time, a move waits for the pages that are on their way to its target.
const EBB_TRIES: u32 = 20;
const EBB_MS: u32 = 4;
/// Pause before a source looks again whether it may push, ms.
const LOOK_MS: u32 = 20;
/// How long a source gives way at most, beyond half of its time, ns.
const GRACE_NS: u64 = 500_000_000;

/// For each target, the number of moves that want a lull.
static WANTED: [Atomic<u32>; NODES] = [const { Atomic::new(0) }; NODES];
/// Not 0 for one that takes the memory first, which may last for hours.
static IS_FAR: [Atomic<u32>; NODES] = [const { Atomic::new(0) }; NODES];
const NODES: usize = MAX_NODE as usize + 1;

fn of(all: &[Atomic<u32>; NODES], node: NodeId) -> &Atomic<u32> {
    slot(all, node.get().into())
}

/// The present moves to this node get no lull any more.
pub fn forgo(target: NodeId) {
    of(&IS_FAR, target).store(1, Relaxed);
}

/// No pages are pushed until this is dropped.
pub struct Lull {
    target: NodeId,
}

impl Lull {
    /// Begins one, and waits a moment until `target` has the pages that were pushed before.
    pub fn begin(target: NodeId) -> Self {
        of(&WANTED, target).add(1, Relaxed);
        let lull = Self { target };
        lull.ebb();
        lull
    }

    /// Lets pages be pushed during `work`, which may take long.
    pub fn lifted_for<T>(&mut self, work: impl FnOnce() -> T) -> T {
        of(&WANTED, self.target).fetch_sub(1, Relaxed);
        let result = work();
        of(&WANTED, self.target).add(1, Relaxed);
        self.ebb();
        result
    }

    fn ebb(&self) {
        for _ in 0..EBB_TRIES {
            let bytes = link::bulk_bytes(self.target, Class::Bulk);
            if bytes != 0 {
                task::sleep_ms(EBB_MS);
            }
            // Fewer bytes are acknowledged only later.
            if bytes < ACK_BYTES {
                break;
            }
        }
    }
}

impl Drop for Lull {
    fn drop(&mut self) {
        if of(&WANTED, self.target).fetch_sub(1, Relaxed) == 1 {
            of(&IS_FAR, self.target).store(0, Relaxed);
        }
    }
}

/// How long a source has given way. It keeps half of its time, because a user can move processes without end.
#[derive(Clone, Copy, Default)]
pub struct Patience {
    began_ns: u64,
    waited_ns: u64,
}

impl Patience {
    /// For a source that begins to push.
    pub fn from_now() -> Self {
        Self {
            began_ns: task::now_ns(),
            waited_ns: 0,
        }
    }

    /// Waits until there is no lull, or until the source has waited enough.
    pub fn give_way(&mut self) {
        while WANTED
            .iter()
            .zip(&IS_FAR)
            .any(|(moves, is_far)| moves.load(Relaxed) != 0 && is_far.load(Relaxed) == 0)
        {
            let now_ns = task::now_ns();
            if self.waited_ns >= GRACE_NS.saturating_add(now_ns.saturating_sub(self.began_ns) / 2) {
                return;
            }
            task::sleep_ms(LOOK_MS);
            self.waited_ns = self
                .waited_ns
                .saturating_add(task::now_ns().saturating_sub(now_ns));
        }
    }
}
