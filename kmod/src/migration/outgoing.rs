// SPDX-License-Identifier: GPL-2.0-only

//! Migrations from this node: what the target has reported about each of them.

use super::findings::Findings;
use super::pulse::{Pulse, PULSE_MS};
use crate::base::timing::Timing;
use crate::capture::{Children, Move};
use crate::link::tape::Tape;
use crate::link::Target;
use crate::process::Process;
use crate::procfs::text::Text;
use crate::proto::id::NodeId;
use crate::proto::migration::Contents;
use crate::proto::process::Notice;
use crate::proto::uapi::{Device, FileId};
use crate::proto::wire::Kind;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::{Until, WaitQueue, Woken};
use crate::sys::sync::work::{self, Queue};
use kernel::sync::{new_spinlock, Arc, SpinLock};

table! {
    /// Migrations away from this node, by token.
    leaving: Leaving
}

/// What the target has reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// Nothing yet.
    Sent,
    /// It waits for the data at an offset of the file in memory with this number.
    Asks(u32, u64),
    /// The process is complete there, but does not run.
    Ready,
    /// The process runs there.
    Committed,
    /// The process does not run there: an errno, and the number of the [step](crate::proto::migration::Step) that failed.
    Failed(u32, u64),
    /// The target is dead.
    Lost,
}

struct Reported {
    stage: Stage,
    /// The path with which the target has failed; empty if there is none.
    path: KVec<u8>,
}

/// A migration at its source.
#[pin_data]
pub struct Leaving {
    pub(super) token: u64,
    pub(super) target: NodeId,
    /// What the target knows and has.
    pub(super) there: Target,
    /// The way to it, if it is a disk.
    pub(super) tape: Option<Arc<Tape>>,
    pub(super) process: Arc<Process>,
    /// The roots of other families that move with it.
    pub(super) companions: KVVec<u32>,
    pub(super) here: NodeId,
    pub(super) children: Children,
    /// The file systems that the target has mounted in the same places.
    pub(super) devices: KVec<Device>,
    /// The files that the target cannot open or bind by their names.
    pub(super) forwarded: KVec<FileId>,
    /// Whether ssid works while the processes stand still.
    pub(super) pauses: bool,
    #[pin]
    findings: SpinLock<Option<KBox<Findings>>>,
    #[pin]
    reported: SpinLock<Reported>,
    #[pin]
    changed: WaitQueue,
    pub(super) timing: Arc<Timing>,
    pulse: Pulse,
    /// Wakes the thread that tells the pulse when the migration has ended.
    #[pin]
    ended: WaitQueue,
}

impl Leaving {
    /// A migration of `process` from this node, `here`.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub(super) fn new(
        token: u64,
        target: NodeId,
        (there, tape): (Target, Option<Arc<Tape>>),
        (process, companions): (Arc<Process>, KVVec<u32>),
        here: NodeId,
        children: Children,
        (devices, forwarded, pauses): (KVec<Device>, KVec<FileId>, bool),
    ) -> Result<Arc<Self>> {
        let timing = Timing::new()?;
        let reported = Reported {
            stage: Stage::Sent,
            path: KVec::new(),
        };
        Arc::pin_init(
            pin_init!(Self {
                            token,
                            target,
            there, tape,
                            process,
                            companions,
                            here,
                            children,
                            devices,
                            forwarded,
                            pauses,
                            findings <- new_spinlock!(None),
                            reported <- new_spinlock!(reported),
                            changed <- WaitQueue::new(),
                            pulse: Pulse::default(),
                            ended <- WaitQueue::new(),
                            timing,
                        }),
            GFP_KERNEL,
        )
    }

    pub(super) fn as_move(&self) -> Move<'_> {
        Move {
            pid: self.process.pid,
            companions: &self.companions,
            omitted: &[],
            here: self.here,
            children: self.children,
            target: &self.there,
            devices: &self.devices,
        }
    }

    /// Whether the parent of a process that leaves stays here.
    pub(super) fn is_root(&self, pid: u32) -> bool {
        pid == self.process.pid || self.companions.contains(&pid)
    }

    pub(super) fn stage(&self) -> Stage {
        self.reported.lock().stage
    }

    fn set(&self, stage: Stage, path: KVec<u8>) {
        {
            let mut now = self.reported.lock();
            if matches!(now.stage, Stage::Failed(..) | Stage::Lost) {
                return;
            }
            *now = Reported { stage, path };
        }
        self.changed.wake();
    }

    /// Changes the stage, unless the target has reported something else than `from` meanwhile.
    pub(super) fn replace(&self, from: Stage, to: Stage) {
        let mut now = self.reported.lock();
        if now.stage == from {
            now.stage = to;
        }
        drop(now);
        self.changed.wake();
    }

    /// Waits until the target has reported something else than `s`, or has made no headway for `timeout_ms`.
    pub(super) fn wait_not(&self, s: Stage, timeout_ms: u32) -> Stage {
        if self
            .pulse
            .wait(&self.changed, timeout_ms, || self.stage() != s)
            == Woken::Timeout
        {
            return Stage::Failed(ETIMEDOUT.to_errno().unsigned_abs(), 0);
        }
        self.stage()
    }

    /// Tells the target of the caller's headway until [`Self::end`].
    #[inline(never)]
    pub(super) fn start_pulse(self: &Arc<Self>) {
        self.pulse.set_worker();
        let m = self.clone();
        // Without it, the target only has less patience.
        let _ = work::spawn_in(Queue::Migrations, move || {
            let has_ended = || leaving::peek(m.token, |_| ()).is_none();
            while m.ended.wait(Until::Kill, PULSE_MS, has_ended) == Woken::Timeout {
                let roots =
                    Iterator::chain([m.process.pid].into_iter(), m.companions.iter().copied());
                m.pulse
                    .tell(m.target, Notice::new(m.token, m.process.pid), roots, 0);
            }
        });
    }

    /// Removes the migration.
    pub(super) fn end(self: &Arc<Self>) {
        leaving::remove_exact(self.token, self);
        self.ended.wake();
    }

    /// Ends the pause.
    pub(super) fn set_findings(&self, findings: KBox<Findings>) {
        // Earlier ones are freed without the lock.
        let _earlier = self.findings.lock().replace(findings);
        self.changed.wake();
    }

    /// Waits for the end of the pause, unless the target fails before.
    pub(super) fn wait_for_findings(&self, timeout_ms: u32) -> Option<KBox<Findings>> {
        let is_over = || self.stage() != Stage::Sent || self.findings.lock().is_some();
        let _ = self.changed.wait(Until::Kill, timeout_ms, is_over);
        self.findings.lock().take()
    }

    /// The path with which the target has failed; empty if there is none.
    pub(super) fn take_path(&self) -> KVec<u8> {
        core::mem::replace(&mut self.reported.lock().path, KVec::new())
    }

    /// Whether the target is dead.
    pub(super) fn is_lost(&self) -> bool {
        self.stage() == Stage::Lost
    }
}

/// Handles an answer of the target, which may name the path with which it has failed.
pub(super) fn answered(peer: NodeId, kind: Kind, v: &Notice, path: &[u8]) {
    let Some(m) = leaving::get(v.token.get()).filter(|m| m.target == peer) else {
        return;
    };
    let stage = match (kind, v.errno.get()) {
        (Kind::Ready, _) => Stage::Ready,
        (Kind::Committed, 0) => {
            m.timing.took(|r, us| r.committed_us = us);
            Stage::Committed
        }
        (_, e) => Stage::Failed(e.max(1), v.step()),
    };
    let mut copy = KVec::new();
    // Without memory, the user is not told the path.
    let _ = copy.extend_from_slice(path, GFP_KERNEL);
    m.set(stage, copy);
}

/// Handles a request of the target for a part of a large file in memory.
pub(super) fn asked(peer: NodeId, head: &Contents) {
    if let Some(m) = leaving::get(head.token.get()).filter(|m| m.target == peer) {
        m.replace(
            Stage::Sent,
            Stage::Asks(head.number.get(), head.offset.get()),
        );
    }
}

/// Handles the report that a target has made headway.
pub(super) fn works(peer: NodeId, token: u64) {
    if let Some(m) = leaving::get(token).filter(|m| m.target == peer) {
        m.pulse.hear();
    }
}

/// Describes the migrations away from this node.
pub(super) fn describe(text: &mut Text<'_>) {
    for (_, m) in leaving::all() {
        text.line(format_args!(
            "process {} leaves for {}: {:?}",
            m.process.pid,
            m.target,
            m.stage()
        ));
    }
}

/// A node is dead: ends the waits for its answers.
pub(super) fn peer_dead(peer: NodeId) {
    for (_, m) in leaving::all() {
        if m.target == peer {
            m.set(Stage::Lost, KVec::new());
        }
    }
}
