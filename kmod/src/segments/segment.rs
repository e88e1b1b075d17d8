// SPDX-License-Identifier: GPL-2.0-only

//! What this node knows of a segment, and the tables of all segments.

use super::calls::{self, Data};
use super::names::Names;
use super::parting::Parting;
use super::payers::Payers;
use crate::base::bytes::joined;
use crate::dsm::batch::Batch;
use crate::dsm::habits::Habit;
use crate::dsm::nodes::Nodes;
use crate::dsm::page::Page;
use crate::dsm::straddles::Straddles;
use crate::dsm::streams::Streams;
use crate::dsm::wire::{
    Attributes, Description, Figures, Listed, Name, Op, ID_BITS, MAX_NAMES, ROOT,
};
use crate::proto::id::NodeId;
use crate::proto::wire;
use crate::sys::mm::segment::{Inode, Mounted};
use crate::sys::prelude::*;
use crate::sys::sync::lock::{new_inheriting_mutex, InheritingMutex};
use crate::sys::sync::slot::Slot;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::{Until, WaitQueue, Woken};
use crate::sys::task::now_ns;
use kernel::rbtree::RBTree;
use kernel::sync::atomic::{Acquire, Atomic, Full, Relaxed, Release};
use kernel::sync::{new_mutex, Arc, Mutex};
use zerocopy::{FromBytes, IntoBytes};

/// Maximum number of segments of which a node is a member.
const MAX_SEGMENTS: u32 = 65_536;
/// One millisecond.
pub(super) const MS: u64 = 1_000_000;

table! {
    /// The segments of which this node is a member or is about to become one, by their IDs.
    segments: Segment
}

table! {
    /// Those of them that need the thread of upkeep.
    due: Segment
}

pub(super) static MOUNT: Slot<Mount> = Slot::new();

/// What exists while the file system is mounted on this node.
#[pin_data]
pub struct Mount {
    pub(super) me: NodeId,
    pub(super) mounted: Mounted,
    count: Atomic<u32>,
    /// Number of segments for which [`State::is_leaving`] holds.
    leaving: Atomic<i32>,
    #[pin]
    pub(super) names: Mutex<Names>,
    /// The pages for which other nodes wait until programs of this node have had their turn.
    #[pin]
    pub(super) turns: InheritingMutex<KVVec<(Arc<Segment>, u64)>>,
    #[pin]
    pub(super) new_turns: Bell,
    #[pin]
    pub(super) upkeep: Bell,
    /// Whether segments need upkeep that are not in [`due`], for lack of memory.
    pub(super) has_missed: Atomic<bool>,
    /// Whether a wake-up for a futex was not sent, for lack of memory.
    pub(super) has_missed_wake: Atomic<bool>,
}

impl Mount {
    pub(super) fn new(me: NodeId, mounted: Mounted) -> Result<Arc<Self>> {
        Arc::pin_init(
            pin_init!(Self {
                           me,
                           mounted,
                           count: Atomic::new(0),
            leaving: Atomic::new(0),
                           names <- new_mutex!(Names::new()),
                           turns <- new_inheriting_mutex!(KVVec::new()),
                           new_turns <- Bell::new(),
                           upkeep <- Bell::new(),
                           has_missed: Atomic::new(false),
                           has_missed_wake: Atomic::new(false),
                       }),
            GFP_KERNEL,
        )
    }

    /// The mount, for an operation of the file system.
    pub(super) fn get() -> Result<Arc<Self>> {
        MOUNT.get().ok_or(ENODEV)
    }

    /// Number of segments that have other members, and no user on this node.
    pub(super) fn leaving(&self) -> u32 {
        self.leaving.load(Relaxed).unsigned_abs()
    }

    /// Drops the segments that it keeps, each of which keeps it. All of them must be gone.
    pub(super) fn close(&self) {
        let turns = core::mem::take(&mut *self.turns.lock());
        drop(turns);
    }
}

/// Tells sleeping tasks that something has changed.
#[pin_data]
pub(super) struct Bell {
    rings: Atomic<u64>,
    #[pin]
    queue: WaitQueue,
}

impl Bell {
    fn new() -> impl PinInit<Self> {
        pin_init!(Self {
            rings: Atomic::new(0),
            queue <- WaitQueue::new(),
        })
    }

    /// Does not sleep.
    pub(super) fn ring(&self) {
        self.rings.fetch_add(1, Full);
        self.queue.wake();
    }

    /// How often it has rung. A task reads this before it looks at what it waits for.
    pub(super) fn rings(&self) -> u64 {
        self.rings.load(Acquire)
    }

    /// Waits until it has rung more often than `seen`, or a thread of the module is stopped.
    pub(super) fn wait(&self, seen: u64, until: Until, timeout_ms: u32) -> Woken {
        let is_over = || self.rings() != seen || crate::sys::sync::work::Thread::should_stop();
        self.queue.wait(until, timeout_ms, is_over)
    }
}

/// What a segment is doing on this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// Programs use it.
    Running,
    /// Messages may have been lost, or this node is no member yet. It needs a round.
    Doubtful,
    /// A round has stopped it.
    Frozen,
    /// A short round has begun. It serves other nodes, but asks for nothing.
    Paused,
    /// It has the result of a round, and serves other nodes. Programs wait until all members have that result.
    Installed,
    /// This node has dropped it. Programs that still have it open get errors.
    Gone,
}

/// What all members know of a segment.
#[derive(Default)]
pub(super) struct Meta {
    pub(super) description: Description,
    pub(super) names: KVec<Name>,
}

impl Meta {
    pub(super) fn new(description: Description, names: &[Name]) -> Result<Self> {
        let mut all = KVec::new();
        all.extend_from_slice(names, GFP_KERNEL_ACCOUNT)?;
        Ok(Self {
            description,
            names: all,
        })
    }

    /// Reads what another node has sent about the segment `id`.
    pub(super) fn read(id: u64, bytes: &[u8]) -> Result<Self> {
        let (description, names) = wire::split::<Description>(bytes)?;
        let names = <[Name]>::ref_from_bytes(names).map_err(|_| EPROTO)?;
        if description.attributes.id.get() != id || names.len() > MAX_NAMES {
            return Err(EPROTO);
        }
        Self::new(*description, names)
    }

    /// Its bytes for a frame, behind `head`.
    pub(super) fn write(&self, head: &[u8]) -> Result<Data> {
        joined(&[
            head,
            self.description.as_bytes(),
            self.names.as_slice().as_bytes(),
        ])
    }

    fn entries(&self) -> impl Iterator<Item = Listed> + '_ {
        let a = &self.description.attributes;
        self.names.iter().map(|name| Listed {
            name: *name,
            id: a.id,
            kind: u64::from(a.mode.get() & Attributes::KIND).into(),
        })
    }
}

/// What this node knows of a page.
#[derive(Default)]
pub(super) struct Entry {
    pub(super) page: Page,
    pub(super) habit: Habit,
    /// Since when it cannot be taken from programs because it is in use; 0 if it could.
    pub(super) busy_since_ns: u64,
    /// How often programs have waited for it.
    pub(super) waits: u32,
    /// Whether it is in [`Mount::turns`].
    pub(super) is_in_turns: bool,
    /// Whether the batch has stopped waiting for its pins. Then it may still be written to after it was saved.
    pub(super) is_pinned: bool,
}

/// What this node has to save of a segment with two copies.
#[derive(Default)]
pub(super) struct Saving {
    pub(super) batch: Batch,
    /// When the batch was sent, or the last one was confirmed.
    pub(super) since_ns: u64,
    /// From where on to look for pages that the last round has left without a second copy.
    pub(super) next_single: Option<u64>,
    /// The lowest page that was saved while it was pinned, and has to be saved again.
    pub(super) first_pinned: Option<u64>,
    /// Whether it is in [`Mount::turns`].
    pub(super) is_in_turns: bool,
    /// Whether a keeper had no room for a page since the last round.
    pub(super) has_refused: bool,
}

/// Numbers of the pages that rounds have stopped.
#[derive(Default)]
pub(super) struct Recovered {
    pub(super) all: u64,
    /// The most between two times at which programs ran.
    pub(super) most: u64,
    /// All, when they last began to run.
    before: u64,
}

pub(super) struct State {
    me: NodeId,
    pub(super) phase: Phase,
    /// The last round that this node has heard of.
    pub(super) ballot: u64,
    pub(super) meta: Meta,
    pub(super) pages: RBTree<u64, Entry>,
    /// Number of these that it has asked for, and not got yet.
    pub(super) requested: u64,
    pub(super) recovered: KBox<Recovered>,
    /// Whether a full round has begun since it last ran.
    pub(super) was_frozen: bool,
    /// The highest page at which a part began while this node was leaving.
    pub(super) left_up_to: u64,
    /// The pages of which the leader has last said that they are no holes.
    pub(super) no_holes: core::ops::Range<u64>,
    /// Number of open files. For a directory, also of the segments of this node that have a name in it.
    pub(super) users: u32,
    /// The directories of which it counts as a user.
    pub(super) directories: KVec<Arc<Segment>>,
    pub(super) payers: Payers,
    pub(super) straddles: KBox<Straddles>,
    pub(super) streams: KBox<Streams>,
    pub(super) saving: KBox<Saving>,
    /// Number of pages that were sent since the thread of upkeep has looked at it.
    pub(super) lately_sent: u64,
    /// When it stopped running; 0 while it runs.
    pub(super) stopped_ns: u64,
    /// When the thread of upkeep may look at it next.
    pub(super) due_ns: u64,
    /// Since when no program of this node uses it.
    pub(super) unused_ns: u64,
    /// Whether the pages that a round has removed are still being freed. No other round may begin meanwhile.
    pub(super) is_cutting: bool,
    /// At the leader: the members that wait to leave until it has their pages, and the next page to look at.
    pub(super) leavers: (Nodes, u64),
    /// Whether a task is getting memory for such pages.
    pub(super) is_collecting: bool,
    /// When there last was none.
    pub(super) lacked_room_ns: u64,
    pub(super) parting: Option<KBox<Parting>>,
    /// Only the counts of faults and of received and sent pages are kept.
    pub(super) figures: KBox<Figures>,
}

impl State {
    pub(super) fn members(&self) -> Nodes {
        self.meta.description.members()
    }

    /// The members but this node.
    pub(super) fn others(&self) -> Nodes {
        self.members().without(self.me)
    }

    pub(super) fn is_member(&self) -> bool {
        self.members().has(self.me)
    }

    pub(super) fn is_leader(&self) -> bool {
        self.meta.description.leader() == Some(self.me)
    }

    pub(super) fn has_two_copies(&self) -> bool {
        self.meta.description.copies() > 1
    }

    /// The member on which this node saves what its programs write, if any.
    pub(super) fn keeper(&self) -> Option<NodeId> {
        self.others()
            .next_after(self.me)
            .filter(|_| self.has_two_copies())
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.users == 0 && !self.others().is_empty()
    }

    /// Whether programs keep it on this node, and other members depend on pages that this node owns. The leader owns those that no
    /// node has touched.
    pub(super) fn is_kept_open(&self) -> bool {
        let is_own = |entry: &Entry| entry.page.owner() == Some(self.me);
        self.users != 0
            && !self.others().is_empty()
            && !self.has_two_copies()
            && !self.meta.description.attributes.is_directory()
            && (self.is_leader() || self.pages.values().any(is_own))
    }

    /// The first page from `index` on that this node knows anything of.
    pub(super) fn page_from(&self, index: u64) -> Option<(u64, Page)> {
        let cursor = self.pages.cursor_lower_bound(&index)?;
        let (index, entry) = cursor.current();
        Some((*index, entry.page))
    }

    /// Forgets the pages from `first` up to `end`.
    pub(super) fn forget_pages(&mut self, first: u64, end: u64) {
        self.no_holes = 0..0;
        while let Some((index, _)) = self.page_from(first).filter(|found| found.0 < end) {
            self.pages.remove(&index);
        }
    }

    /// Sets the phase, unless it is gone.
    pub(super) fn enter(&mut self, phase: Phase) {
        if self.phase == Phase::Gone {
            return;
        }
        self.phase = phase;
        if phase == Phase::Running {
            self.stopped_ns = 0;
            let r = &mut *self.recovered;
            (r.most, r.before) = (r.most.max(r.all.saturating_sub(r.before)), r.all);
        } else if self.stopped_ns == 0 {
            self.stopped_ns = now_ns();
        }
    }
}

/// Not inlined, so that large values do not add up on the stack.
#[inline(never)]
fn boxed_default<T: Default>() -> Result<KBox<T>> {
    Ok(KBox::new(T::default(), GFP_KERNEL_ACCOUNT)?)
}

/// A segment on this node.
#[pin_data]
pub struct Segment {
    pub(super) id: u64,
    /// The user towards whose limit it counts: its owner when it came to this node.
    pub(super) user: u32,
    pub(super) inode: Inode,
    pub(super) mount: Arc<Mount>,
    /// Held during a round that this node has begun, and during a change at the leader.
    #[pin]
    pub(super) leading: Mutex<()>,
    #[pin]
    pub(super) state: InheritingMutex<State>,
    /// Rings when a page has arrived, and when the phase has changed.
    #[pin]
    pub(super) changed: Bell,
}

impl Segment {
    /// Adds a segment to the table of this node, which is no member of it yet.
    ///
    /// # Errors
    /// `EEXIST` when it is there already; `ENOSPC` when there are too many; `ENOMEM`.
    pub(super) fn add(mount: &Arc<Mount>, attributes: &Attributes) -> Result<Arc<Self>> {
        let (id, now_ns) = (attributes.id.get(), now_ns());
        if id <= ROOT || id > ID_BITS {
            return Err(EPROTO);
        }
        if mount.count.load(Relaxed) >= MAX_SEGMENTS {
            return Err(ENOSPC);
        }
        let mut meta = Meta::default();
        meta.description.attributes = *attributes;
        let state = State {
            me: mount.me,
            phase: Phase::Doubtful,
            ballot: 0,
            meta,
            pages: RBTree::new(),
            requested: 0,
            recovered: boxed_default()?,
            was_frozen: false,
            left_up_to: 0,
            no_holes: 0..0,
            users: 0,
            directories: KVec::new(),
            payers: Payers::default(),
            straddles: boxed_default()?,
            streams: boxed_default()?,
            saving: boxed_default()?,
            lately_sent: 0,
            stopped_ns: now_ns,
            // Until then, a program has opened it.
            due_ns: now_ns.saturating_add(10_000 * MS),
            unused_ns: now_ns,
            is_cutting: false,
            leavers: (Nodes::NONE, 0),
            is_collecting: false,
            lacked_room_ns: 0,
            parting: None,
            figures: boxed_default()?,
        };
        let (inode, of_segment) = (Inode::get(&mount.mounted, attributes)?, mount.clone());
        let segment = Arc::pin_init(
            pin_init!(Self {
                id,
                user: attributes.uid.get(),
                inode,
                mount: of_segment,
                leading <- new_mutex!(()),
                state <- new_inheriting_mutex!(state),
                changed <- Bell::new(),
            }),
            GFP_KERNEL_ACCOUNT,
        )?;
        mount.names.lock().add_segment(segment.user)?;
        segments::insert(id, segment.clone())
            .inspect_err(|_| mount.names.lock().recount(segment.user, 1, 0))?;
        mount.count.fetch_add(1, Relaxed);
        segment.needs_upkeep();
        Ok(segment)
    }

    /// This segment, as the table has it.
    pub(super) fn shared(&self) -> Option<Arc<Self>> {
        segments::get(self.id).filter(|s| core::ptr::eq(&**s, self))
    }

    /// Takes over a description and names.
    pub(super) fn set_meta(&self, state: &mut State, meta: Meta) -> Result {
        if meta.names.as_slice() != state.meta.names.as_slice() {
            let mut names = self.mount.names.lock();
            let is_new = |entry: &Listed| !state.meta.names.contains(&entry.name);
            if let Err(e) = meta
                .entries()
                .filter(is_new)
                .try_for_each(|entry| names.add(&entry))
            {
                meta.entries()
                    .filter(is_new)
                    .for_each(|entry| names.remove(&entry));
                return Err(e);
            }
            let gone = state
                .meta
                .entries()
                .filter(|entry| !meta.names.contains(&entry.name));
            gone.for_each(|entry| names.remove(&entry));
            names.recount(
                self.user,
                state.meta.names.len().max(1),
                meta.names.len().max(1),
            );
            // Its directories may be others now. The end of a round makes it due anyway.
            if state.phase == Phase::Running {
                state.due_ns = 0;
                self.needs_upkeep();
            }
        }
        self.inode.update(&meta.description.attributes);
        self.recount(state, |state| state.meta = meta);
        Ok(())
    }

    /// Lets `f` change the users or the members, and keeps [`Mount::leaving`] right.
    pub(super) fn recount(&self, state: &mut State, f: impl FnOnce(&mut State)) {
        let before = i32::from(state.is_leaving());
        f(state);
        let more = i32::from(state.is_leaving()).saturating_sub(before);
        self.mount.leaving.add(more, Relaxed);
    }

    /// Counts one user less. Returns whether that was the last one: then it needs upkeep.
    pub(super) fn drop_user(&self) -> bool {
        let mut state = self.state.lock();
        self.recount(&mut state, |state| {
            state.users = state.users.saturating_sub(1)
        });
        if state.users == 0 {
            self.inode.unreserve(0);
            (state.unused_ns, state.due_ns) = (now_ns(), 0);
        }
        state.users == 0
    }

    /// Has the thread of upkeep look at it, as soon as it is due.
    pub(super) fn needs_upkeep(&self) {
        match self.shared().map(|me| due::insert(self.id, me)) {
            Some(Ok(())) => {}
            Some(Err(e)) if e == ENOMEM => self.mount.has_missed.store(true, Release),
            _ => return,
        }
        self.mount.upkeep.ring();
    }

    /// Stops it until there was another round.
    pub(super) fn doubt(&self, state: &mut State) {
        if !matches!(state.phase, Phase::Gone | Phase::Doubtful) {
            state.enter(Phase::Doubtful);
            state.due_ns = 0;
            self.needs_upkeep();
        }
    }

    /// Drops it from this node, with all its pages.
    pub(super) fn forget(&self) {
        let Some(me) = self.shared() else { return };
        {
            let mut state = self.state.lock();
            if state.phase == Phase::Gone {
                return;
            }
            state.enter(Phase::Gone);
            state.pages = RBTree::new();
            let mut meta = Meta::default();
            meta.description.attributes = state.meta.description.attributes;
            meta.description.has_two_copies = state.meta.description.has_two_copies;
            // No name is added, so this needs no memory.
            let _ = self.set_meta(&mut state, meta);
        }
        let directories = core::mem::take(&mut self.state.lock().directories);
        for directory in directories {
            if directory.drop_user() {
                directory.needs_upkeep();
            }
        }
        // Before it leaves the table: a later segment with this ID has the same inode.
        self.inode.cut(0, u64::MAX);
        segments::remove_exact(self.id, &me);
        due::remove_exact(self.id, &me);
        self.mount.count.fetch_add(u32::MAX, Relaxed);
        self.mount.names.lock().recount(self.user, 1, 0);
        self.changed.ring();
        super::waiters::recheck(self.id);
    }

    /// Drops it without a round, and tells the other members.
    pub(super) fn abandon(&self) {
        let others = self.state.lock().others();
        self.forget();
        calls::tell(others, &calls::call(Op::Dropped, self.id));
    }
}
