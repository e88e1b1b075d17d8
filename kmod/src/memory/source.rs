// SPDX-License-Identifier: GPL-2.0-only

//! The source of memory that arrives after its process. It keeps the memory of the captured process, and reads it page
//! by page until the target has all of it.
//!
//! Pages that the target's [`Pager`](crate::memory::pager::Pager) requests are sent first, and are recorded. All other
//! pages with data are pushed without a request. An end marker after all pages, see
//! [`completion`](crate::proto::completion), tells the target that it has everything.

mod baseline;
mod frame;
mod huge;
mod kin;
mod pour;
mod push;
mod read;

pub use self::baseline::{baselines, Baseline};
pub use self::kin::Kin;
pub use self::pour::{born, forked, forking};

use self::frame::Buffers;
use crate::base::count::Counts;
use crate::base::events;
use crate::base::timing::Timing;
use crate::link::{self, Urgency};
use crate::memory::lull::{self, Patience};
use crate::memory::origin::{Origin, Range};
use crate::memory::sink::Sink;
use crate::memory::spans::Spans;
use crate::proto::backlog::Backlog;
use crate::proto::demand::Demand;
use crate::proto::id::{NodeId, MAX_NODE};
use crate::proto::pages::{PageRequest, MAX_ASKED};
use crate::proto::process::Notice;
use crate::proto::uapi::{Attr, Cmd};
use crate::proto::wire::{self, Class, Kind};
use crate::sys::mm::{pages_at, PAGE, PAGE64};
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::sync::work::{self, Queue};
use crate::sys::task;
use core::sync::atomic::Ordering::Relaxed;
use kernel::sync::{new_mutex, new_spinlock, Arc, Mutex, SetOnce, SpinLock};

table! {
    /// Sources by the token of their migration.
    sources: Source
}

/// Requests of each node that wait for their turn. It has one for each thread that stands still for a page.
static REQUESTS: Counts<{ MAX_NODE as usize + 1 }> = Counts::new(8192);

/// The sender of a process's memory, or of a file in memory.
#[pin_data]
pub struct Source {
    /// The token by which the target requests the pages.
    pub token: u64,
    /// The token and the root of the migration to which the process belongs.
    pub migration: (u64, u32),
    /// The process; for a file, the root.
    pub pid: u32,
    /// Its user.
    user: u32,
    sink: KBox<dyn Sink>,
    memory: Origin,
    /// What takes its place when the process goes on.
    fork: SetOnce<Origin>,
    /// The pages that the reader of its tape has already.
    baseline: SetOnce<Arc<Baseline>>,
    /// In the order of addresses.
    ranges: KVVec<Range>,
    /// Durations of the migration, for the report when the target has all pages.
    pub timing: Arc<Timing>,
    kin: Arc<Kin>,
    /// Whether that has further sources.
    has_kin: bool,
    /// For the thread of the link, which answers with single pages.
    #[pin]
    singles: Mutex<Buffers>,
    #[pin]
    state: SpinLock<SourceState>,
}

#[derive(Default)]
struct SourceState {
    over: bool,
    pushing: bool,
    is_disowned: bool,
    is_early: bool,
    /// What was sent in this round, by this source or its kin.
    sent: Spans<bool>,
    /// The huge page that is being pushed.
    pushed_huge: Option<u64>,
    patience: Patience,
    /// The address below which the target has confirmed all pages.
    confirmed: u64,
    /// How often all pages were sent.
    ends: u64,
    /// How often the sending of all pages was started. After the first time, pages that were sent before may be lost.
    round: u32,
    demand: Demand,
    backlog: Backlog,
    fetched_bytes: u64,
    pushed_bytes: u64,
}

impl Source {
    /// Serves `ranges` of `memory` from now on, and writes their pages to `sink`.
    pub fn new(
        token: u64,
        migration: (u64, u32),
        (pid, user): (u32, u32),
        sink: KBox<dyn Sink>,
        (memory, kin): (Origin, Option<Arc<Kin>>),
        ranges: KVVec<Range>,
        timing: Arc<Timing>,
    ) -> Result<Arc<Self>> {
        let (has_kin, kin) = (kin.is_some(), kin.map_or_else(Kin::new, Ok)?);
        kin.add(token)?;
        let s = Arc::pin_init(
            pin_init!(Self {
                token,
                migration,
                pid,
                user,
                sink, memory, fork: SetOnce::new(), baseline: SetOnce::new(), ranges,
                timing,
                kin,
                has_kin,
                singles <- new_mutex!(Buffers::default()),
                state <- new_spinlock!(SourceState::default()),
            }),
            GFP_KERNEL,
        )?;
        sources::insert(token, s.clone())?;
        Ok(s)
    }

    /// Whether it serves a file, and not the memory of its process.
    pub fn is_of_file(&self) -> bool {
        matches!(self.memory, Origin::File(_))
    }

    /// Whether it serves this node.
    pub fn serves(&self, peer: NodeId) -> bool {
        self.sink.node() == Some(peer)
    }

    /// Numbers of bytes sent on request, and without one.
    pub fn bytes(&self) -> (u64, u64) {
        let s = self.state.lock();
        (s.fetched_bytes, s.pushed_bytes)
    }

    /// Ends the source, because no more pages are needed. When that is so for all processes of the migration, ssid is told.
    pub fn end(self: &Arc<Self>) {
        if !self.cancel() || !self.timing.filled(self.bytes()) {
            return;
        }
        let report = self.timing.report();
        let (token, pid) = self.migration;
        let _ = events::tell(Cmd::Filled, |w| {
            w.u64(Attr::Token, token)?;
            w.u32(Attr::Pid, pid)?;
            w.bytes(Attr::Report, wire::bytes(&report))
        });
    }

    /// Ends the source, because the migration has failed or the target is dead. Returns whether it was still needed.
    pub fn cancel(self: &Arc<Self>) -> bool {
        let was_over = core::mem::replace(&mut self.state.lock().over, true);
        self.heard(u64::MAX - 1);
        sources::remove_exact(self.token, self);
        !was_over
    }

    /// Whether the source has ended.
    pub fn over(&self) -> bool {
        self.state.lock().over
    }

    /// No process of this node stands for it any more, so a drain must wait for the source itself.
    pub fn disown(&self) {
        self.state.lock().is_disowned = true;
    }

    /// The target has pagers for all its kin, so frames may name them.
    pub fn share_with_kin(&self) {
        self.kin.are_known.store(true, Relaxed);
    }

    /// Whether the target gets all pages before the commit.
    pub fn is_early(&self) -> bool {
        self.state.lock().is_early
    }

    /// Whether a process of this node stands for it.
    pub fn has_process(&self) -> bool {
        !self.is_of_file() && !self.state.lock().is_disowned
    }

    /// The [`Backlog`] of the target has changed. Shared pages add to it, so all kin pause.
    fn heard(&self, change: u64) {
        let mut s = self.state.lock();
        let was_full = s.backlog.is_full();
        s.backlog.heard(change);
        let more = i32::from(s.backlog.is_full()).saturating_sub(was_full.into());
        self.kin.paused.fetch_add(more, Relaxed);
    }

    /// Answers a request; `urgency` is that of its first frame. May sleep for the memory.
    fn answer(&self, mut addr: u64, end: u64, mut urgency: Urgency) -> Result {
        while addr < end && !self.over() {
            // Does not wait for room, because the pager limits how many pages it requests at a time.
            match self.send_some(
                addr..end,
                (addr..end).length() as usize / PAGE,
                Class::Memory,
                urgency,
            ) {
                Err(e) if e == ENOMEM => task::sleep_ms(20),
                next => (addr, urgency) = (next?, Urgency::Bulk),
            }
        }
        Ok(())
    }

    /// The process runs on the target, and has all pages below `end`. Frees them here.
    fn free_below(&self, end: u64) {
        let Origin::Process(memory) = &self.memory else {
            return;
        };
        let mut s = self.state.lock();
        let start = s.confirmed;
        s.confirmed = start.max(end);
        drop(s);
        let ranges = self
            .ranges
            .iter()
            .skip(self.ranges.partition_point(|r| r.end <= start));
        for r in ranges.take_while(|r| r.start < end) {
            let locked = memory.lock_read();
            // Afterwards the process may come back into the same memory.
            if self.over() {
                return;
            }
            locked.discard(r.start.max(start)..r.end.min(end));
        }
    }

    /// Pages cannot be read any more, most likely because the out-of-memory killer has freed them.
    fn lost(&self) {
        pr_err!("process {}: memory was lost before it was sent\n", self.pid);
        if let Err(e) = self.sink.lost() {
            pr_debug!("process {}: cannot report the loss: {:?}\n", self.pid, e);
        }
    }
}

/// Handles a request for pages.
pub fn frame(peer: NodeId, kind: Kind, payload: &[u8]) -> Result {
    match kind {
        Kind::PageRequest => {
            let (r, _) = wire::split::<PageRequest>(payload).map_err(|_| EINVAL)?;
            let (addr, count) = (r.addr.get(), r.count.get() as usize);
            if addr % PAGE64 != 0 || addr >= 1 << 56 || count == 0 || count > MAX_ASKED {
                return Err(EINVAL);
            }
            let Some(s) = sources::get(r.token.get()).filter(|s| s.serves(peer)) else {
                // Either all pages were sent and received, and nobody waits for the answer, or the memory is lost.
                let v = Notice::new(r.token.get(), 0).failed(ESTALE.to_errno());
                return link::say(peer, Class::Memory, Kind::PagesEnd, wire::bytes(&v));
            };
            let waited_ns = u64::from(r.waited_us.get()).saturating_mul(1000);
            s.state.lock().demand.requested(task::now_ns(), waited_ns);
            // The first page is the one that has caused the fault. It is sent alone, if that needs no waiting.
            let end = pages_at(addr, count)?.end;
            let (addr, first) = match s.answer_now(addr..end) {
                Ok(next) if next >= end => return Ok(()),
                Ok(next) => (next, Urgency::Bulk),
                Err(_) => (addr, Urgency::Now),
            };
            let Ok(counted) = REQUESTS.add(peer.get().into()) else {
                // Then it gets these pages with all others.
                let has_ended = s.state.lock().ends > 0;
                return if has_ended { Ok(()) } else { s.start_push() };
            };
            work::spawn_in(Queue::Requested(s.user), move || {
                let _counted = counted;
                if let Err(e) = s.answer(addr, end, first) {
                    if e == EFAULT {
                        s.lost();
                    }
                }
            })
        }
        Kind::PagesAll | Kind::PagesFirst | Kind::PagesPause | Kind::PagesBelow => {
            let (v, _) = wire::split::<Notice>(payload).map_err(|_| EINVAL)?;
            let Some(s) = sources::get(v.token.get()).filter(|s| s.serves(peer)) else {
                return Ok(());
            };
            if kind == Kind::PagesPause {
                s.heard(v.round());
                return Ok(());
            }
            if kind == Kind::PagesBelow {
                let end = v.round() & !(PAGE64 - 1);
                return work::spawn_in(Queue::Requested(s.user), move || s.free_below(end));
            }
            if kind == Kind::PagesFirst {
                s.share_with_kin();
                lull::forgo(peer);
                s.state.lock().is_early = true;
            }
            // The target takes each end marker for the end of all that it has asked for.
            if v.round() < s.state.lock().ends {
                return Ok(());
            }
            s.hurry();
            s.start_push()
        }
        _ => Err(EINVAL),
    }
}

/// Number of files in memory, and of memories of ended processes, of which another node still needs pages.
pub fn leaving_files() -> u32 {
    sources::all().filter(|(_, s)| !s.has_process()).count() as u32
}

/// A node is dead, and fetches no more pages.
pub fn target_dead(peer: NodeId) {
    for (_, s) in sources::all() {
        if s.serves(peer) {
            s.cancel();
        }
    }
}

/// All sources that are still needed.
pub fn all() -> impl Iterator<Item = Arc<Source>> {
    sources::all().map(|(_, s)| s)
}
