// SPDX-License-Identifier: GPL-2.0-only

//! Memory that arrives after its process: pages on demand, pages before they are needed, and the end of the transfer,
//! when all mappings are ordinary ones again.
//!
//! A [`Pager`] belongs to one migration, on the node that received the process. For each page it knows whether the page
//! is on this node, or already in the process's own memory. A page of which it knows nothing is absent until the source
//! has reported that it sent all pages. After that, such a page has the mapping's own contents: zeros, or the page of
//! the file.
//!
//! A page that arrives is installed in the process's memory at once. Where that would have to wait, the page is kept
//! until the *installer* does it.
//!
//! A large file in memory has a pager of its own, see [`shared`](super::shared). Its offsets serve as addresses.
//!
//! The sending side is a [`Source`](crate::memory::source::Source). Answers to requests and pushed pages use different
//! sockets, so that answers do not wait behind pushed pages. [`Completion`] tells when all pages have arrived.
//!
//! Lock order: a memory, then the `copies` of a [`Parcel`]. A pager's `inner` is taken under those, and held only briefly.

mod collapse;
mod early;
mod installer;
mod lazy;
mod parcel;
mod place;
mod receive;
mod requests;
pub mod spaces;

pub use self::parcel::{Copies, Load, Parcel};
pub use self::place::Place;
pub use self::receive::{assemblies, deliver, frame, pager_of};

use self::spaces::{by_memory, Spaces};
use super::spans::Spans;
use crate::proto::backlog::Backlog;
use crate::proto::completion::Completion;
use crate::proto::id::NodeId;
use crate::proto::prefetch::Prefetch;
use crate::proto::process::Notice;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::probe::calls;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::{Until, WaitQueue, Woken};
use crate::sys::sync::work::Hold;
use crate::sys::task::{self, TaskRef};
use core::ops::Range;
use kernel::sync::{new_spinlock, Arc, SpinLock};

table! {
    /// Pagers by the token of their migration.
    pagers: Pager
}
table! {
    /// The same by PID, because each exec and each end of a process asks for them. Of two pagers of a process, the
    /// earlier one is about to end.
    by_pid: Pager
}

/// The state of a page, as its pager knows it.
pub(super) enum Found {
    /// It waits for the installer.
    Data(Arc<Parcel>),
    /// Not on this node yet.
    Absent,
    /// What the mapping itself defines: zeros, or the contents of the file.
    Rest,
    /// It will never arrive.
    Lost,
}

#[derive(Default)]
struct Inner {
    /// What has arrived. A range is finished, or *settled*, when its pages are installed.
    arrived: Spans<bool>,
    /// Those that wait for the installer, and their size.
    kept: Spans<Arc<Parcel>>,
    kept_bytes: u64,
    /// The huge pages that have arrived in parts, each with the address of a page that has data.
    split: Spans<u64>,
    /// How much was installed since the source has last heard of that.
    unconfirmed_bytes: u64,
    backlog: Backlog,
    /// Received pages were lost because there was no memory for them: the source must send all pages again.
    short: bool,
    installing: bool,
    is_prepared: bool,
    completion: Completion,
    /// The number of the last end markers, and whether they still wait for claims.
    round: u64,
    is_ending: bool,
    /// How many ranges are claimed, and neither installed nor kept yet.
    claims: usize,
    /// Whether all pages have arrived.
    complete: bool,
    /// Whether the source is dead.
    orphan: bool,
    /// Whether the source or the process is dead, so that no page is waited for.
    dead: bool,
    asked_all: bool,
    /// Whether its pages come before the commit, which has not come yet.
    is_early: bool,
    /// Whether its process may run before a tape has brought all pages.
    is_lazy: bool,
    /// Whether the process has ended or runs another program. Its children may still need pages.
    is_released: bool,
    prefetch: Prefetch,
    /// The numbers of the pages that a system call has requested last, and when the answer is overdue.
    fetching: (Range<u64>, u64),
    /// How long threads have waited for pages since the last request.
    waited_ns: u64,
}

/// The receiver of a process's memory, or of a file in memory.
#[pin_data]
pub struct Pager {
    /// The token of the migration.
    pub token: u64,
    /// The process; for a file, the first one that has arrived with it.
    pub pid: u32,
    /// The node that has the pages.
    pub source: NodeId,
    #[pin]
    inner: SpinLock<Inner>,
    #[pin]
    pub(super) spaces: SpinLock<Spaces>,
    #[pin]
    wait: WaitQueue,
    #[pin]
    memory: SpinLock<Option<Arc<dyn Place>>>,
    #[pin]
    keeper: SpinLock<Option<calls::WaitProbe>>,
    /// Called when the pager of a process has done its work. That of a file has none.
    filled: Option<fn(u32, &Arc<Self>)>,
    /// Keeps the module loaded: page faults run its code, but the mappings hold no reference to it.
    _hold: Hold,
}

impl Pager {
    /// A pager that knows of no pages yet. `filled` is called when it has done its work for the process.
    pub fn new(
        token: u64,
        pid: u32,
        source: NodeId,
        filled: fn(u32, &Arc<Self>),
    ) -> Result<Arc<Self>> {
        let p = Self::registered(token, pid, source, Some(filled))?;
        by_pid::replace(pid.into(), p.clone()).inspect_err(|_| {
            p.unregister();
        })?;
        Ok(p)
    }

    /// The same for a file in memory that arrives with the process `pid`.
    pub(super) fn of_file(token: u64, pid: u32, source: NodeId) -> Result<Arc<Self>> {
        Self::registered(token, pid, source, None)
    }

    #[inline(never)]
    fn registered(
        token: u64,
        pid: u32,
        source: NodeId,
        filled: Option<fn(u32, &Arc<Self>)>,
    ) -> Result<Arc<Self>> {
        let keeper = Some(calls::WaitProbe::new()?);
        let p = Arc::pin_init(
            pin_init!(Self {
                token,
                pid,
                source,
                inner <- new_spinlock!(Inner::default()),
                spaces <- new_spinlock!(Spaces::default()),
                wait <- WaitQueue::new(),
                memory <- new_spinlock!(None),
                keeper <- new_spinlock!(keeper),
                filled,
                _hold: Hold::new()?,
            }? Error),
            GFP_KERNEL,
        )?;
        pagers::insert(token, p.clone())?;
        Ok(p)
    }

    /// Sets the memory that the pages are for. If the source has died meanwhile, the process is killed before it runs.
    pub fn set_place(self: &Arc<Self>, m: Arc<dyn Place>) {
        *self.memory.lock() = Some(m);
        if self.inner.lock().orphan {
            self.cut_off();
        }
    }

    /// The source is dead. Kills the process; if it does not run yet, [`Self::set_place`] does that later.
    fn orphaned(self: &Arc<Self>) {
        self.inner.lock().orphan = true;
        if self.is_filling() {
            self.cut_off();
        }
    }

    fn cut_off(self: &Arc<Self>) {
        let mut i = self.inner.lock();
        if i.is_early {
            // Only the move fails. At home, that PID is still the deputy of a process that may go on.
            i.orphan = true;
            drop(i);
            return self.abort();
        }
        drop(i);
        // In this order, so that the process ends by this signal and not by a fault on a missing page. The users of a file are
        // killed by the thread that watches it.
        if self.filled.is_some() && !self.inner.lock().is_released {
            task::kill(self.pid);
        }
        self.spaces(0).for_each(|space| space.memory.kill());
        self.abort();
    }

    /// The process has ended, or runs another program. The pager goes on for children that it has forked here, or that share its memory.
    pub fn release(self: &Arc<Self>) {
        self.inner.lock().is_released = true;
        self.end_if_unused();
        if self.is_filling() {
            // Nobody reports their ends.
            self.ask_all();
        }
    }

    fn end_if_unused(self: &Arc<Self>) {
        let is_released = self.inner.lock().is_released;
        if is_released && self.spaces(0).next().is_none() {
            self.abort();
        }
    }

    /// Whether the process runs while pages of it are missing.
    pub fn is_filling(&self) -> bool {
        self.memory.lock().is_some() && !self.inner.lock().dead
    }

    /// Whether it has ended with all pages installed.
    pub fn is_whole(&self) -> bool {
        let has_ended = pagers::peek(self.token, |_| ()).is_none();
        let i = self.inner.lock();
        has_ended && i.complete && !i.dead
    }

    /// Asks the source to send all pages, even if it does not push pages otherwise.
    pub fn ask_all(&self) {
        if core::mem::replace(&mut self.inner.lock().asked_all, true) {
            return;
        }
        let v = Notice::new(self.token, self.pid).with_round(self.inner.lock().round);
        if crate::link::say(self.source, Class::Memory, Kind::PagesAll, wire::bytes(&v)).is_err() {
            self.inner.lock().asked_all = false;
        }
    }

    /// The source has sent all pages for the `n`th time, as far as they use this class.
    pub fn sent_all(self: &Arc<Self>, class: Class, n: u64) {
        let mut i = self.inner.lock();
        if i.completion.end_arrived(class, n) {
            (i.round, i.is_ending) = (n, true);
        }
        drop(i);
        self.end_round();
    }

    /// Acts on the end markers once nothing is claimed. Their threads have skipped pages that another one has got a second time.
    fn end_round(self: &Arc<Self>) {
        {
            let mut i = self.inner.lock();
            if i.claims > 0 || !core::mem::take(&mut i.is_ending) {
                return;
            }
            if core::mem::replace(&mut i.short, false) {
                i.asked_all = false;
                drop(i);
                return self.ask_all();
            }
            (i.complete, i.is_ending) = (!i.is_early, i.is_early);
        }
        self.wait.wake();
        self.start_installer();
    }

    /// The source or the process is dead: ends all waits for pages.
    pub fn abort(self: &Arc<Self>) {
        self.inner.lock().dead = true;
        self.wait.wake();
        // The installer releases the memory.
        self.start_installer();
    }

    /// Removes the pager from the tables: the memory is complete, or never will be. Returns false if this happened
    /// before.
    pub fn unregister(self: &Arc<Self>) -> bool {
        by_pid::remove_exact(self.pid.into(), self);
        let left = pagers::remove_exact(self.token, self);
        self.close_spaces();
        receive::drop_assemblies();
        let keeper = self.keeper.lock().take();
        drop(keeper);
        left
    }

    /// Requests all missing pages, and waits until the memory is complete.
    ///
    /// # Errors
    /// `EINTR`, `ETIMEDOUT`.
    pub fn wait_filled(&self, until: Until, timeout_ms: u32) -> Result {
        self.ask_all();
        let whole = || pagers::get(self.token).is_none();
        match self.wait.wait(until, timeout_ms, whole) {
            Woken::Ready => Ok(()),
            Woken::Signal => Err(EINTR),
            Woken::Timeout => Err(ETIMEDOUT),
        }
    }

    /// Waits until the memory is complete, or never will be. Returns false if the time is over before.
    pub(super) fn wait_over(&self, timeout_ms: u32) -> bool {
        let is_over = || self.inner.lock().dead || pagers::peek(self.token, |_| ()).is_none();
        self.wait.wait(Until::Kill, timeout_ms, is_over) == Woken::Ready
    }

    /// Ends the pager of a process that has ended before it had memory for the pages.
    pub fn give_up(self: &Arc<Self>) {
        self.abort();
        self.finish();
    }

    /// All pages are installed, or none is needed any more. In the second case the mappings stay as they are,
    /// because another user of that memory must not find zeros.
    fn finish(self: &Arc<Self>) {
        let memory = self.memory.lock().take();
        drop(memory);
        let own = self.spaces(0).next().filter(|_| {
            let i = self.inner.lock();
            !i.is_released && !i.dead
        });
        if !self.unregister() || self.inner.lock().is_early {
            return;
        }
        if let Some(filled) = self.filled {
            filled(self.pid, self);
        }
        self.wait.wake();
        if let Some(space) = own {
            self.collapse(&space);
        }
        let v = Notice::new(self.token, self.pid);
        let _ = crate::link::report_soon(self.source, Kind::PagesTaken, v);
    }

    /// What is known of the page at `addr`. Does not sleep.
    pub(super) fn lookup(&self, addr: u64) -> Found {
        let i = self.inner.lock();
        match (i.kept.at(addr), i.arrived.at(addr)) {
            (Some((_, parcel)), _) => Found::Data(parcel),
            (_, Some((_, true))) => Found::Rest,
            (_, None) if i.complete => Found::Rest,
            _ if i.dead => Found::Lost,
            _ => Found::Absent,
        }
    }

    /// The range around `addr` that waits for the installer.
    pub(super) fn kept_at(&self, addr: u64) -> Option<Range<u64>> {
        self.inner.lock().kept.at(addr).map(|(range, _)| range)
    }
}

/// A node is dead: kills the processes here whose memory was still on that node, even those whose home is here.
pub fn source_dead(peer: NodeId) {
    for (_, p) in pagers::all() {
        if p.source == peer {
            p.orphaned();
        }
    }
}

/// The process has ended, or runs another program: see [`Pager::release`].
pub fn program_ended(pid: u32) {
    if let Some(g) = by_pid::get(pid.into()) {
        g.release();
    }
}

/// The pager of a process whose memory is still arriving here, or that such a one has forked.
pub fn of_process(pid: u32) -> Option<Arc<Pager>> {
    by_pid::get(pid.into()).or_else(|| {
        by_memory::keys().next()?;
        Some(
            by_memory::get(TaskRef::first_of(pid)?.memory_key())?
                .pager
                .clone(),
        )
    })
}

/// The first process with a PID above `after` that runs while its memory is still arriving.
pub fn next_program(after: Option<u32>) -> Option<u32> {
    let mut after = after.map(u64::from);
    loop {
        let (pid, pager) = by_pid::next(after)?;
        if pager.is_filling() {
            return Some(pid as u32);
        }
        after = Some(pid);
    }
}

/// Whether memory of this process is still arriving here. Does not sleep.
pub fn has_one(pid: u32) -> bool {
    by_pid::peek(pid.into(), |_| ()).is_some()
}
