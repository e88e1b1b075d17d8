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
//! Lock order: a pager's `receiving` comes before the locks of the memory. Its `inner` is taken under those, and held
//! only briefly.

mod books;
mod installer;
mod place;
mod requests;

pub use self::place::Place;

use crate::base::stat::{self, Counter};
use crate::proto::backlog::Backlog;
use crate::proto::completion::Completion;
use crate::proto::id::NodeId;
use crate::proto::pages::{PageKind, PageRun, PageRuns};
use crate::proto::process::Notice;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::mm::{DataPage, PAGE};
use crate::sys::prelude::*;
use crate::sys::probe::calls;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::{Until, WaitQueue, Woken};
use crate::sys::sync::work::Hold;
use crate::sys::task;
use kernel::rbtree::{RBTree, RBTreeNodeReservation};
use kernel::sync::{new_mutex, new_spinlock, Arc, Mutex, SpinLock};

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
    /// Zeros.
    Zero,
    /// Data.
    Data(DataPage),
    /// The contents of the mapped file.
    File,
    /// Not on this node yet.
    Absent,
    /// What the mapping itself defines: zeros, or the contents of the file.
    Rest,
    /// It will never arrive.
    Lost,
}

enum Slot {
    Asked,
    Zero,
    File,
    Data(DataPage),
    Done,
}

struct Inner {
    slots: RBTree<u64, Slot>,
    /// A bit for each page that is done, and has no slot any more.
    installed: RBTree<u64, u64>,
    /// Addresses of pages that must be installed in the process's memory.
    install: KVVec<u64>,
    backlog: Backlog,
    /// Number of slots with data.
    data: usize,
    /// Received pages were lost because there was no memory for them: the source must send all pages again.
    short: bool,
    /// Pages that were installed, kept as buffers for the next ones.
    spare: KVVec<DataPage>,
    installing: bool,
    completion: Completion,
    /// Whether all pages have arrived.
    complete: bool,
    /// Whether the source is dead.
    orphan: bool,
    /// Whether the source or the process is dead, so that no page is waited for.
    dead: bool,
    asked_all: bool,
    /// The address at which the next fault of a sequence is expected, and how many pages to request then.
    expected: u64,
    window: u32,
    /// How long threads have waited for pages since the last request.
    waited_ns: u64,
}

impl Inner {
    /// The next run of pages to install: first address and number.
    fn next_run(&mut self) -> Option<(u64, usize)> {
        if self.install.is_empty() && self.complete && self.data > 0 {
            // There was no memory for the list of these pages, so they must be searched for.
            let (a, _) = self.slots.iter().find(|s| matches!(s.1, Slot::Data(_)))?;
            return Some((*a, 1));
        }
        let mut first = self.install.pop()?;
        let mut n = 1;
        while n < INSTALLED && self.install.last() == Some(&(first.wrapping_sub(PAGE as u64))) {
            first -= PAGE as u64;
            self.install.pop();
            n += 1;
        }
        Some((first, n))
    }

    /// Marks a page as finished, and returns its old state.
    fn done(&mut self, addr: u64) -> Option<Slot> {
        let old = core::mem::replace(self.slots.get_mut(&addr)?, Slot::Done);
        if matches!(old, Slot::Data(_)) {
            self.data = self.data.saturating_sub(1);
        }
        Some(old)
    }
}

/// Number of pages that the installer installs at a time. Pages that arrive one by one wait until there are so many. A
/// thread that needs such a page earlier maps it itself.
const INSTALLED: usize = 64;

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
    /// Held while received pages are installed, because the same page may arrive over both sockets at once.
    #[pin]
    receiving: Mutex<()>,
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
                inner <- new_spinlock!(Inner {
                    slots: RBTree::new(),
                    installed: RBTree::new(),
                    install: KVVec::new(),
                    backlog: Backlog::default(),
                    data: 0,
                    short: false,
                    spare: KVVec::new(),
                    installing: false,
                    completion: Completion::default(),
                    complete: false,
                    orphan: false,
                    dead: false,
                    asked_all: false,
                    expected: 0,
                    window: 1,
                    waited_ns: 0,
                }),
                receiving <- new_mutex!(()),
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
        // In this order, so that the process ends by this signal and not by a fault on a missing page. The users of a file are
        // killed by the thread that watches it.
        if self.filled.is_some() {
            task::kill(self.pid);
        }
        self.abort();
    }

    /// Stores a page that came with the image.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn preload(&self, addr: u64, data: &[u8]) -> Result {
        self.store(addr, Slot::Data(DataPage::new(None, data)?))
            .map(|_| ())
    }

    /// Whether the process runs while pages of it are missing.
    pub fn is_filling(&self) -> bool {
        self.memory.lock().is_some() && !self.inner.lock().dead
    }

    /// Asks the source to send all pages, even if it does not push pages otherwise.
    pub fn ask_all(&self) {
        if core::mem::replace(&mut self.inner.lock().asked_all, true) {
            return;
        }
        let v = Notice::new(self.token, self.pid);
        if crate::link::say(self.source, Class::Memory, Kind::PagesAll, wire::bytes(&v)).is_err() {
            self.inner.lock().asked_all = false;
        }
    }

    /// Handles pages that have arrived.
    ///
    /// # Errors
    /// `ENOMEM`: some pages are lost, and will be sent again.
    pub fn receive(self: &Arc<Self>, pages: PageRuns<'_>) -> Result {
        let _receiving = self.receiving.lock();
        let (mut news, mut kept) = (0, 0);
        let r = self.try_receive(pages, &mut news, &mut kept);
        if r.is_err() {
            self.inner.lock().short = true;
        }
        stat::add(Counter::PagesReceived, news);
        // Needed after an error too, because pages may have arrived before the lost one.
        self.wait.wake();
        if r.is_err() || kept > 1 || self.inner.lock().install.len() >= INSTALLED {
            self.pace_source();
            self.start_installer();
        }
        r
    }

    fn try_receive(&self, pages: PageRuns<'_>, news: &mut i64, kept: &mut usize) -> Result {
        let memory = self.memory.lock().clone();
        let mut payer = None;
        for run in pages {
            let given = match &memory {
                Some(m) if run.kind == PageKind::Data => self.install_now(&**m, &run)?,
                _ => 0,
            };
            for k in given..run.count {
                let slot = match run.kind {
                    PageKind::Zero => Slot::Zero,
                    PageKind::File => Slot::File,
                    PageKind::Data => {
                        *kept += 1;
                        let page = run.data.get(k * PAGE..(k + 1) * PAGE).ok_or(EINVAL)?;
                        let find = || memory.as_deref().and_then(books::payer_of);
                        Slot::Data(match payer.get_or_insert_with(find) {
                            Some(payer) => payer.page(self.spare(), page)?,
                            None => DataPage::new(self.spare(), page)?,
                        })
                    }
                };
                *news += i64::from(self.store(run.addr + (k * PAGE) as u64, slot)?);
            }
            *news += given as i64;
        }
        Ok(())
    }

    /// Installs the first pages of a run directly in the process's memory, as long as they are new and this needs no
    /// waiting. Returns their number.
    fn install_now(&self, memory: &dyn Place, run: &PageRun<'_>) -> Result<usize> {
        let at = |k: usize| run.addr + (k * PAGE) as u64;
        let news = {
            let i = self.inner.lock();
            let is_new = |k: &usize| matches!(i.slot(at(*k)), None | Some(Slot::Asked));
            (0..run.count).take_while(is_new).count()
        };
        let data = run.data.get(..news * PAGE).ok_or(EINVAL)?;
        let given = memory.give(run.addr, data, self);
        for k in 0..given {
            self.note_installed(at(k))?;
        }
        Ok(given)
    }

    fn spare(&self) -> Option<DataPage> {
        self.inner.lock().spare.pop()
    }

    /// Stores the contents of a page, unless they are known. Returns whether they were new.
    fn store(&self, addr: u64, slot: Slot) -> Result<bool> {
        let has_data = matches!(slot, Slot::Data(_));
        let mut room = None;
        loop {
            let mut i = self.inner.lock();
            if i.is_installed(addr) {
                return Ok(false);
            }
            if has_data {
                i.install.reserve(1, GFP_ATOMIC)?;
            }
            match (i.slots.get_mut(&addr), room.take()) {
                // The page may have been requested while the lock was not held.
                (Some(old @ Slot::Asked), _) => *old = slot,
                (Some(_), _) => return Ok(false),
                (None, Some(room)) => {
                    let room: RBTreeNodeReservation<u64, Slot> = room;
                    i.slots.insert(room.into_node(addr, slot));
                }
                (None, None) => {
                    drop(i);
                    room = Some(RBTreeNodeReservation::new(GFP_KERNEL)?);
                    continue;
                }
            }
            if has_data {
                i.data += 1;
                i.install.push(addr, GFP_ATOMIC)?;
            }
            return Ok(true);
        }
    }

    /// The source has sent all pages for the `n`th time, as far as they use this class.
    pub fn sent_all(self: &Arc<Self>, class: Class, n: u64) {
        {
            let mut i = self.inner.lock();
            if !i.completion.end_arrived(class, n) {
                return;
            }
            if core::mem::replace(&mut i.short, false) {
                i.asked_all = false;
                drop(i);
                return self.ask_all();
            }
            i.complete = true;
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

    /// All pages are installed, or none is needed any more. In the second case the mappings keep the pager as long as
    /// the memory exists, because another user of that memory must not find zeros.
    fn finish(self: &Arc<Self>) {
        let memory = self.memory.lock().take();
        drop(memory);
        if !self.unregister() {
            return;
        }
        let v = Notice::new(self.token, self.pid);
        let _ = crate::link::report_soon(self.source, Kind::PagesTaken, v);
        if let Some(filled) = self.filled {
            filled(self.pid, self);
        }
        self.wait.wake();
    }

    /// What is known of the page at `addr`. Does not sleep.
    pub(super) fn lookup(&self, addr: u64) -> Found {
        let i = self.inner.lock();
        match i.slot(addr) {
            Some(Slot::Data(p)) => Found::Data(p.clone()),
            Some(Slot::Zero) => Found::Zero,
            Some(Slot::File) => Found::File,
            Some(Slot::Done) => Found::Rest,
            Some(Slot::Asked) | None if i.complete => Found::Rest,
            Some(Slot::Asked) | None if i.dead => Found::Lost,
            Some(Slot::Asked) | None => Found::Absent,
        }
    }

    /// The pages of a range are not needed any more: they were unmapped, or are in their file.
    pub(super) fn forget(&self, start: u64, end: u64) {
        let mut from = start;
        loop {
            // One page at a time, because pages are freed outside the lock.
            let mut i = self.inner.lock();
            let next = i
                .slots
                .cursor_lower_bound(&from)
                .map(|c| *c.current().0)
                .filter(|a| *a < end);
            let Some(a) = next else { break };
            let old = i.done(a);
            drop(i);
            drop(old);
            from = a + 1;
        }
    }
}

/// Handles received pages and end markers.
pub fn frame(peer: NodeId, class: Class, kind: Kind, payload: &[u8]) -> Result {
    match kind {
        Kind::Pages => {
            let (p, pages) = crate::proto::pages::pages(payload).map_err(|_| EINVAL)?;
            match pagers::get(p.token.get()).filter(|g| g.source == peer) {
                Some(g) => g.receive(pages),
                None => Ok(()),
            }
        }
        Kind::PagesEnd => {
            let (v, _) = wire::split::<Notice>(payload).map_err(|_| EINVAL)?;
            if let Some(g) = pagers::get(v.token.get()).filter(|g| g.source == peer) {
                if v.errno.get() == 0 {
                    g.sent_all(class, v.round());
                } else {
                    pr_err!("process {}: its memory on n{} is gone\n", g.pid, peer.get());
                    g.cut_off();
                }
            }
            Ok(())
        }
        _ => Err(EINVAL),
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

/// The process has ended, or runs another program: the rest of the old memory is not needed any more.
pub fn program_ended(pid: u32) {
    if let Some(g) = of_process(pid) {
        g.abort();
    }
}

/// The pager of a process whose memory is still arriving here.
pub fn of_process(pid: u32) -> Option<Arc<Pager>> {
    by_pid::get(pid.into())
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
