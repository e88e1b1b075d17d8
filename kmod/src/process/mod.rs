// SPDX-License-Identifier: GPL-2.0-only

//! The processes that concern this node: processes of this node that run elsewhere (the tasks here are their
//! *deputies*), processes of other nodes that run here (*guests*), and processes that are moving.
//!
//! Lock order: no other lock is held when a process's `state` is taken, and it is held only briefly.

mod ancestor;
pub mod children;
pub mod detach;
pub mod devices;
mod end;
pub mod fates;
mod files;
pub mod groups;
pub mod homes;
pub mod inodes;
mod list;
pub mod lost;
mod memory;
pub mod numbers;
pub mod orphans;
mod program;
pub mod protected;
pub mod returned;
mod role;
pub mod signals;
mod start;
pub mod strangers;
pub mod untied;

pub use ancestor::{root_of, with_deputy};
pub use end::{end_as, find_missed_ends, is_ours, task_ended, was_remnant};
pub use list::list;
pub use memory::{filled, leaving_guests};
pub use program::{executed, has_come_here, started_on};
pub use role::Role;

use self::children::LeftChildren;
use self::groups::Groups;
use self::start::Start;
use self::untied::{Network, Request};
use crate::image::Machine;
use crate::link;
use crate::memory::pager::Pager;
use crate::memory::source::Source;
use crate::procfs::text::Text;
use crate::proto::id::NodeId;
use crate::proto::location::{End, Location, News};
use crate::proto::process::{Ended, Notice, Signal, Stopped};
use crate::proto::wire::{self, Kind};
use crate::puppet::{puppets, Puppet};
use crate::sys::prelude::*;
use crate::sys::probe::function::{User, Users};
use crate::sys::probe::remote;
use crate::sys::sync::table::table;
use crate::sys::sync::work::Hold;
use crate::sys::task::{self, TaskRef, Usage};
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use kernel::sync::{new_mutex, new_spinlock, Arc, Mutex, SpinLock};
use zerocopy::{Immutable, IntoBytes};

table! {
    /// Processes by PID.
    processes: Process
}

struct State {
    role: Role,
    /// Where the process is, as its hosts report it. For a guest, only how often it has moved.
    location: Location,
    /// Its threads as puppets: deputies, or remnants.
    threads: KVec<Arc<Puppet>>,
    /// Whether the process dumped core where it ended.
    core_dumped: bool,
    /// The resources that it had used when it ended elsewhere.
    used: Option<Usage>,
    /// Its end, if it ended while it was leaving. Its home must be told, unless the process has moved.
    ended: Option<Ended>,
    pager: Option<Arc<Pager>>,
    source: Option<Arc<Source>>,
    /// Size of its park area.
    area_bytes: u64,
    /// Its arguments, once its memory has left.
    arguments: KVec<u8>,
    groups: Option<Arc<Groups>>,
    /// The task that has its PID, if it does without this node, which is its home.
    keeper: Option<TaskRef>,
    /// At its home: the request to detach its family if that is untied.
    request: Request,
    /// On its host: whether it uses the network of its home.
    network: Network,
}

/// One process.
#[pin_data]
pub struct Process {
    /// Its PID.
    pub pid: u32,
    /// The node on which it was created.
    pub home: NodeId,
    /// Its name.
    pub comm: [u8; 16],
    /// The node from which it came to this one.
    from: Option<NodeId>,
    #[pin]
    state: SpinLock<State>,
    /// Held while signals are taken from its queues here and sent to its host. No other lock is held when this one is
    /// taken.
    #[pin]
    pub(crate) forwarding: Mutex<()>,
    /// Held while its deputy looks for a child that has changed. No other lock is held when this one is taken.
    #[pin]
    reaping: Mutex<()>,
    /// The children that it has left at its home.
    pub left_children: LeftChildren,
    /// At its home: the process group in which it has left members of its family while it was away, or 0.
    pub former_group: AtomicU32,
    /// At its home: the process group on its host to which it has tried to give its terminal, or 0.
    pub foreground: AtomicU32,
    forwarded: AtomicU64,
    was_open_to_its_user: AtomicBool,
    /// Whether it ends when the session with its home ends.
    needs_home: AtomicBool,
    /// Whether its host was asked to run it without its home.
    is_detaching: AtomicBool,
    /// Whether it may have locks on files that are on another node.
    locks: AtomicBool,
    /// The PID of its parent if that has left with it, and so does not look at the deputies. Otherwise 0.
    unobserved: AtomicU32,
    /// Whether it has no deputies, although it is away: they could not be restored.
    is_record: AtomicBool,
    /// Whether the terminal that its session had on this host was hung up.
    is_hung_up: AtomicBool,
    start: Start,
    _hold: Hold,
    _counted: Option<User>,
}

/// The known processes whose home is another node.
pub static GUESTS: Users = Users::none();

/// Whether the caller may be a guest, or may have been started by one. Most processes are not, and this takes no lock.
pub fn may_be_guest() -> bool {
    GUESTS.any() && link::me().is_some_and(remote::is_with_guests)
}

impl Process {
    /// A process in `role` that is not in the table yet. It has moved `hops` times, the last time `from` another node.
    /// Its program was started on the machine `started_on`.
    pub fn new(
        pid: u32,
        home: NodeId,
        comm: [u8; 16],
        role: Role,
        from: Option<NodeId>,
        hops: u32,
        started_on: Machine,
    ) -> Result<Arc<Self>> {
        let is_guest = link::me() != Some(home);
        Arc::pin_init(
            pin_init!(Self {
                pid,
                home,
                comm,
                from,
                state <- new_spinlock!(State {
                    role,
                    location: Location::new(hops),
                    threads: KVec::new(),
                    core_dumped: false,
                    used: None,
                    ended: None,
                    pager: None,
                    source: None,
                    area_bytes: 0,
                    arguments: KVec::new(),
                    groups: None,
                    keeper: None,
                    request: Request::None,
                    network: Network::Unused,
                }),
                forwarding <- new_mutex!(()),
                reaping <- new_mutex!(()),
                left_children: LeftChildren::default(),
                former_group: AtomicU32::new(0),
                foreground: AtomicU32::new(0),
                forwarded: AtomicU64::new(0),
                was_open_to_its_user: AtomicBool::new(false),
                needs_home: AtomicBool::new(true),
                is_detaching: AtomicBool::new(false),
                locks: AtomicBool::new(false),
                unobserved: AtomicU32::new(0),
                is_record: AtomicBool::new(false),
                is_hung_up: AtomicBool::new(false),
                start: Start::new(started_on),
                _hold: Hold::new()?,
                _counted: is_guest.then(|| GUESTS.join()),
            }? Error),
            GFP_KERNEL,
        )
    }

    /// Its supplementary groups, if some of them do not count here.
    pub fn groups(&self) -> Option<Arc<Groups>> {
        self.state.lock().groups.clone()
    }

    /// Sets its supplementary groups, if some of them do not count here.
    pub fn set_groups(&self, groups: Option<Arc<Groups>>) {
        let old = core::mem::replace(&mut self.state.lock().groups, groups);
        drop(old);
    }

    /// Its puppets.
    pub fn threads(&self) -> Result<KVec<Arc<Puppet>>> {
        let mut v = KVec::new();
        let n = self.state.lock().threads.len();
        v.reserve(n.saturating_add(8), GFP_KERNEL)?;
        let s = self.state.lock();
        for t in &s.threads {
            v.push(t.clone(), GFP_ATOMIC)?;
        }
        Ok(v)
    }

    /// Sets its puppets, and the size of their park area.
    pub fn set_threads(&self, t: KVec<Arc<Puppet>>, area_bytes: u64) {
        let old = {
            let mut s = self.state.lock();
            s.area_bytes = area_bytes;
            core::mem::replace(&mut s.threads, t)
        };
        drop(old);
    }

    /// The puppet of its main thread, or of the first other one if that has ended.
    pub fn leader(&self) -> Option<Arc<Puppet>> {
        puppets::get(u64::from(self.pid)).or_else(|| {
            let threads = self.threads().ok()?;
            threads.into_iter().find(|t| !t.is_gone())
        })
    }

    /// Sets the size of its park area.
    pub fn set_area_bytes(&self, bytes: u64) {
        self.state.lock().area_bytes = bytes;
    }

    /// Size of its park area.
    pub fn area_bytes(&self) -> u64 {
        self.state.lock().area_bytes
    }

    /// From now on, the user of the process cannot trace its puppets here. `was_open`: the user could trace the
    /// process.
    pub fn hide_from_its_user(&self, was_open: bool) {
        self.was_open_to_its_user.store(was_open, Ordering::Relaxed);
    }

    /// The terminal that its session has on this host is hung up, so it gets SIGHUP from this kernel.
    pub fn set_hung_up(&self) {
        self.is_hung_up.store(true, Ordering::SeqCst);
    }

    /// Whether the terminal that its session had on this host was hung up.
    pub fn is_hung_up(&self) -> bool {
        self.is_hung_up.load(Ordering::SeqCst)
    }

    /// The process does without its home, which only keeps its PID.
    pub fn set_free_of_home(&self) {
        self.needs_home.store(false, Ordering::Relaxed);
    }

    /// Whether it ends when the session with its home ends.
    pub fn needs_home(&self) -> bool {
        self.needs_home.load(Ordering::Relaxed)
    }

    /// From now on, its parent is away with it.
    pub fn set_unobserved(&self) {
        self.unobserved
            .store(self.parent_here().unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    /// Whether its parent is away with it.
    pub fn has_left_with_parent(&self) -> bool {
        self.unobserved.load(Ordering::Relaxed) != 0
    }

    fn parent_here(&self) -> Option<u32> {
        TaskRef::find(self.pid).map(|t| t.facts().real_parent)
    }

    /// Whether its deputies have to stop with it: a parent on this node waits for them, and continues them. Otherwise only its host
    /// would hear that it goes on, and they would keep all later signals.
    pub(super) fn stops_deputies(&self) -> bool {
        let parent = self.unobserved.load(Ordering::Relaxed);
        let is_back = || processes::peek(parent.into(), |_| ()).is_none();
        parent == 0 || self.parent_here() == Some(parent) && is_back()
    }

    /// Whether the user of the process could trace it, and open its memory, before it left.
    pub fn was_open_to_its_user(&self) -> bool {
        self.was_open_to_its_user.load(Ordering::Relaxed)
    }

    /// Removes it from the table, and releases its pager and its source.
    pub fn forget(self: &Arc<Self>) {
        processes::remove_exact(u64::from(self.pid), self);
        let (threads, pager, source) = {
            let mut s = self.state.lock();
            (
                core::mem::take(&mut s.threads),
                s.pager.take(),
                s.source.take(),
            )
        };
        for t in &threads {
            t.set_owner(None);
        }
        self.end_keeper();
        if let Some(p) = pager {
            p.release();
        }
        if let Some(s) = source {
            s.disown();
        }
    }

    /// Reports a fact about the process to a node, unless that is dead. Does not wait.
    pub(crate) fn send<T>(&self, to: NodeId, kind: Kind, fact: T)
    where
        T: IntoBytes + Immutable + Send + 'static,
    {
        self.sent(to, kind, link::report_soon(to, kind, fact));
    }

    /// Like [`Process::send`], but waits until the report is sent. The thread that receives frames must not call this.
    fn report(&self, to: NodeId, kind: Kind, payload: &[u8]) {
        self.sent(to, kind, link::report(to, kind, payload));
    }

    fn sent(&self, to: NodeId, kind: Kind, r: Result) {
        if let Err(e) = r {
            pr_debug!(
                "process {}: {:?} to n{} not sent: {:?}\n",
                self.pid,
                kind,
                to.get(),
                e
            );
        }
    }
}

/// Counts one more forwarded file operation of process `pid`. The node that runs the process calls this for each
/// operation, and so does the node where the file is open.
pub fn count_forwarded(pid: u32) {
    if let Some(p) = processes::get(u64::from(pid)) {
        p.forwarded.fetch_add(1, Ordering::Relaxed);
    }
}

/// Describes the processes that have a role on this node.
pub fn describe(text: &mut Text<'_>) {
    for (_, p) in processes::all() {
        let (role, threads, source, pager) = {
            let s = p.state.lock();
            (
                s.role,
                s.threads.len(),
                s.source.is_some(),
                s.pager.is_some(),
            )
        };
        text.line(format_args!(
            "process {} of {}: {role:?}, {threads} puppets, sends pages: {source}, lacks pages: {pager}",
            p.pid, p.home
        ));
    }
}

/// Handles a report from a host about a process whose home is this node.
fn learn(pid: u32, from: NodeId, news: News) -> Result {
    match processes::get(u64::from(pid)) {
        Some(p) => p.learn(from, news),
        None => Ok(()),
    }
}

/// Handles a frame about a process.
pub fn frame(peer: NodeId, kind: Kind, payload: &[u8]) -> Result {
    match kind {
        Kind::Detach | Kind::Detached => {
            let (v, _) = wire::split::<Notice>(payload).map_err(|_| EINVAL)?;
            detach::frame(peer, kind, v)
        }
        Kind::DetachUntied | Kind::DetachedUntied => untied::frame(peer, kind, payload),
        Kind::Ended => {
            let (e, counts) = wire::split::<Ended>(payload).map_err(|_| EINVAL)?;
            end::note_counts(peer, e.pid.get(), counts);
            let end = End {
                status: e.status.get() as i32,
                usage: zerocopy::transmute!(e.usage),
            };
            learn(e.pid.get(), peer, News::Ended(end))
        }
        Kind::Signal => {
            let (s, _) = wire::split::<Signal>(payload).map_err(|_| EINVAL)?;
            signals::frame(peer, s)
        }
        Kind::Stopped => {
            let (s, _) = wire::split::<Stopped>(payload).map_err(|_| EINVAL)?;
            learn(s.pid.get(), peer, News::Stopped(s.signo.get() as i32))
        }
        Kind::Moved => {
            let (v, _) = wire::split::<Notice>(payload).map_err(|_| EINVAL)?;
            let pid = v.pid.get();
            let hops = v.hops().ok_or(EINVAL)?;
            let known = processes::get(u64::from(pid)).filter(|p| p.role() != Role::Ending);
            match known {
                Some(p) => p.learn(peer, News::Moved(hops)),
                // The process has moved again since, and is home.
                None if returned::of(pid).is_some_and(|r| r.hops >= hops) => Ok(()),
                // The deputy ended while the process moved. Its former host was told, but not the new one.
                None => {
                    let v = Notice::new(0, pid).failed(ESRCH.to_errno());
                    link::report_soon(peer, Kind::Kill, v)
                }
            }
        }
        Kind::Kill => {
            let (v, _) = wire::split::<Notice>(payload).map_err(|_| EINVAL)?;
            let pid = v.pid.get();
            let Some(p) = processes::get(u64::from(pid)) else {
                // The process was killed on its last host, just before it came home.
                if returned::of(pid).is_some_and(|r| r.from == peer) {
                    task::kill(pid);
                }
                return Ok(());
            };
            match p.role() {
                // Its home does not know it any more, and it can do without.
                Role::Guest | Role::Leaving if v.errno.get() != 0 && !p.needs_home() => {}
                Role::Guest | Role::Leaving if p.accepts_from(peer) => task::kill(pid),
                // The process had moved on to a node that died before it could tell this one.
                Role::Away(host) if host == peer => p.lose(None),
                Role::Remnant(host) if p.accepts_from(peer) => p.send(host, Kind::Kill, *v),
                _ => {}
            }
            Ok(())
        }
        _ => Err(EINVAL),
    }
}

/// The session with a node has ended: ends the guests here whose home it is. The processes of this node that it ran are
/// lost. Both holds only for those that need their home.
pub fn peer_dead(peer: NodeId) {
    for (_, p) in processes::all() {
        match p.role() {
            // It may live on there, if it does without this node.
            Role::Away(host) if host == peer && p.needs_home() => {
                if p.is_detaching() || p.is_asked_of(peer) {
                    let _ = p.end_for_good();
                } else {
                    p.mark_lost(Some(peer));
                }
            }
            Role::Guest | Role::Leaving if p.home == peer && p.needs_home() => {
                protected::kill(p.pid);
                if let Some(g) = p.pager() {
                    g.release();
                }
            }
            Role::Remnant(host) if host == peer => p.died_on(),
            _ => {}
        }
    }
    lost::rings();
    crate::memory::pager::source_dead(peer);
}
