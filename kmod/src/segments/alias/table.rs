// SPDX-License-Identifier: GPL-2.0-only

//! The aliases of this node: how they begin, how they are found, and how they are removed.

use super::remote::{ask_all, hidden_name};
use crate::dsm::wire::Op;
use crate::segments::files;
use crate::sys::fs::file::Held;
use crate::sys::fs::inode::{PathRef, VfsInode};
use crate::sys::mm::alias::sysv::Shm;
use crate::sys::mm::alias::watch::{Watch, Watcher};
use crate::sys::mm::alias::{attachment, file, Operations};
use crate::sys::prelude::*;
use crate::sys::probe::syscall;
use crate::sys::sync::slot::Slot;
use crate::sys::sync::wait::{Until, WaitQueue, Woken};
use crate::sys::sync::work::{self, Hold};
use crate::sys::task;
use kernel::rbtree::{RBTree, RBTreeNodeReservation};
use kernel::sync::aref::ARef;
use kernel::sync::atomic::{Acquire, Atomic, Full, Relaxed, Release};
use kernel::sync::{new_spinlock, Arc, SetOnce, SpinLock};
use kernel::types::ScopeGuard;
use kernel::workqueue::{impl_has_work, new_work, Work, WorkItem};

/// Maximum number of aliases on a node.
const MAX_ALIASES: usize = 65_536;
/// How often to try again to remove a hidden name. Each try waits for the leader for up to 90 s.
const TRIES: u32 = 10;

/// An ID and the identity of an inode. An alias that no longer exists stays listed until its inode ends, so IDs are not unique.
type Key = (u64, u64);

#[derive(Default)]
struct Indices {
    by_inode: RBTree<u64, Arc<Alias>>,
    by_shm: RBTree<Key, Arc<Alias>>,
    by_segment: RBTree<Key, Live>,
}

#[pin_data]
struct Table {
    /// The lock is taken before those of inodes and of System V objects.
    #[pin]
    indices: SpinLock<Indices>,
    watcher: Watcher<Alias>,
}

static TABLE: Slot<Table> = Slot::new();
/// The number of listed aliases. It changes under the lock.
static COUNT: Atomic<usize> = Atomic::new(0);

/// There can be aliases until the result is dropped.
pub(in crate::segments) fn start() -> Result<ScopeGuard<(), fn(())>> {
    let watcher = Watcher::new()?;
    let table = pin_init!(Table { indices <- new_spinlock!(Indices::default()), watcher });
    TABLE.put(Arc::pin_init(table, GFP_KERNEL)?)?;
    Ok(ScopeGuard::new_with_data((), |()| drop(TABLE.take())))
}

pub(super) fn is_empty() -> bool {
    COUNT.load(Relaxed) == 0
}

/// Returns false if `f` will not run.
pub(super) fn on_return(f: impl FnOnce() + 'static) -> bool {
    let unless_exiting = || {
        if !task::exiting() {
            f();
        }
    };
    !is_empty() && syscall::on_return(unless_exiting).is_ok()
}

fn with_id<T>(index: &RBTree<Key, T>, id: u64) -> impl Iterator<Item = &T> {
    let from = move |inode| Some(*index.cursor_lower_bound(&(id, inode))?.current().0);
    core::iter::successors(from(0), move |key| from(key.1.checked_add(1)?))
        .map_while(move |key| index.get(&key).filter(|_| key.0 == id))
}

fn of_inode(inode: &VfsInode) -> Option<Arc<Alias>> {
    let key = inode.identity();
    TABLE.get()?.indices.lock().by_inode.get(&key).cloned()
}

/// The alias with this System V ID. Does not sleep.
pub(super) fn of_shm(id: i32) -> Option<Arc<Alias>> {
    with_id(&TABLE.get()?.indices.lock().by_shm, id as u64)
        .find(|alias| alias.exists())
        .cloned()
}

pub(super) fn of_segment(id: u64) -> Option<Live> {
    with_id(&TABLE.get()?.indices.lock().by_segment, id)
        .find(|live| live.alias.exists())
        .cloned()
}

/// An alias, or memory that may become one. Dropping it may sleep.
#[pin_data]
pub(super) struct Alias {
    segment: SetOnce<PathRef>,
    /// `None` for a file.
    pub(super) shm: Option<Shm>,
    pub(super) mount: PathRef,
    /// Whether the segment may have its hidden name.
    has_named: Atomic<bool>,
    /// Whoever wants the memory waits until it is decided whether this is an alias.
    is_live: SetOnce<bool>,
    is_removed: Atomic<bool>,
    is_removed_everywhere: Atomic<bool>,
    #[pin]
    changed: WaitQueue,
    #[pin]
    removal: Work<Alias>,
    _hold: Hold,
}

impl Alias {
    /// The inode of its segment, once it is prepared.
    pub(super) fn segment(&self) -> Option<&VfsInode> {
        self.segment.as_ref().map(PathRef::inode)
    }

    /// The ID of that segment; 0 before.
    pub(super) fn id(&self) -> u64 {
        self.segment().map_or(0, VfsInode::number)
    }

    fn exists(&self) -> bool {
        match self.shm {
            Some(shm) => shm.stat().is_some(),
            None => !self.is_removed.load(Relaxed),
        }
    }

    /// Conversions and removals have their own time limits, and go on if the caller is killed.
    fn wait(&self, is_over: impl FnMut() -> bool) -> Woken {
        self.changed.wait(Until::KillHoldingLock, u32::MAX, is_over)
    }

    /// Whether it has become an alias. `EINTR`: the caller is killed.
    pub(super) fn wait_until_decided(&self) -> Result<bool> {
        self.wait(|| self.is_live.copy().is_some());
        self.is_live.copy().ok_or(EINTR)
    }

    pub(super) fn wait_until_removed(&self) {
        self.wait(|| self.is_removed_everywhere.load(Acquire));
    }

    fn finish_removal(&self) {
        self.is_removed_everywhere.store(true, Release);
        self.changed.wake();
    }

    /// A program has removed it here. Has the others removed, too. Does not sleep.
    pub(super) fn remove(this: &Arc<Self>) {
        if let (false, Some(table)) = (this.is_removed.xchg(true, Full), TABLE.get()) {
            // This happens once, so it is not queued yet.
            let _ = table.watcher.queue().enqueue(this.clone());
        }
    }

    /// Returns whether the segment no longer has its hidden name. `ESTALE`: another node was first.
    fn unname(&self) -> bool {
        let result = files::rename(self.id(), Some(&hidden_name(self.id())), None, 0, false);
        result.is_ok() || result == Err(ESTALE)
    }

    fn unlist(&self, inode: &VfsInode) {
        let Some(table) = TABLE.get() else { return };
        let (mut all, key) = (table.indices.lock(), inode.identity());
        file::ungate(inode);
        COUNT.fetch_sub(1, Relaxed);
        // The caller keeps the alias, but to release an inode may sleep.
        all.by_inode.remove(&key);
        if let Some(shm) = self.shm {
            all.by_shm.remove(&(shm.id as u64, key));
        }
        let _live = all.by_segment.remove(&(self.id(), key));
        drop(all);
    }
}

impl_has_work! { impl HasWork<Self> for Alias { self.removal } }

impl WorkItem for Alias {
    type Pointer = Arc<Self>;

    /// The name goes first. So a node that gets an alias meanwhile either finds the segment without it, or is told.
    fn run(this: Arc<Self>) {
        let is_live = this.wait_until_decided() == Ok(true);
        if !this.has_named.load(Relaxed) {
            return this.finish_removal();
        }
        let (id, is_unnamed) = (this.id(), this.unname());
        if is_live && ask_all(id, Op::RemoveAlias).is_err() {
            pr_warn!("segment {id}: another node may keep an alias that was removed\n");
        }
        this.finish_removal();
        let try_again = |_| {
            work::sleep(1_000);
            this.unname()
        };
        if !is_unnamed && !(0..TRIES).any(try_again) {
            pr_warn!("segment {id} was removed, but stays until its node boots\n");
        }
    }
}

impl Operations for Alias {
    fn segment_now(inode: &VfsInode) -> Result<Option<PathRef>> {
        let alias = of_inode(inode).filter(|alias| alias.is_live.copy() == Some(true));
        let segment = alias.and_then(|alias| alias.segment.as_ref().cloned());
        segment.map(|s| Self::refresh(&s).map(|()| s)).transpose()
    }

    fn segment_when_decided(inode: &VfsInode) -> Result<Option<PathRef>> {
        Ok(match of_inode(inode) {
            Some(alias) if alias.wait_until_decided()? => alias.segment.as_ref().cloned(),
            _ => None,
        })
    }

    fn refresh(segment: &PathRef) -> Result {
        let attributes = files::lookup(&hidden_name(segment.inode().number()))?;
        segment.inode().as_segment()?.update(&attributes);
        Ok(())
    }

    fn changed(this: &Arc<Self>, inode: &VfsInode) {
        if this.shm.is_none() && !inode.has_name() && this.exists() {
            Self::remove(this);
            let this = this.clone();
            on_return(move || this.wait_until_removed());
        }
    }

    fn ended(this: &Arc<Self>, inode: &VfsInode) {
        this.unlist(inode);
        // If no probe has seen the removal, as that by a 32-bit program.
        Self::remove(this);
    }
}

/// An alias and its inode. That is dropped first, because the alias keeps the file system mounted.
#[derive(Clone)]
pub(super) struct Live {
    pub(super) inode: ARef<VfsInode>,
    pub(super) alias: Arc<Alias>,
}

impl Live {
    /// Removes it on this node only.
    pub(super) fn remove_here(&self) {
        if !self.alias.is_removed.xchg(true, Full) {
            match self.alias.shm {
                None => self.alias.mount.unlink(&self.inode),
                Some(shm) => shm.remove(),
            }
            self.alias.finish_removal();
        }
    }
}

/// Memory that may become an alias. Whoever opens or attaches it waits until this is committed or dropped.
pub(in crate::segments) struct Pending<'a> {
    memory: &'a Held,
    table: Arc<Table>,
    alias: Arc<Alias>,
    watch: Option<Watch>,
    /// For [`Pending::commit`], which takes it, and must not fail.
    node: Option<RBTreeNodeReservation<Key, Live>>,
}

impl<'a> Pending<'a> {
    /// Begins with a file that has a name, or with attached System V memory. [`Held::open_files`] counts those who were faster.
    pub(in crate::segments) fn begin(memory: &'a Held) -> Result<Self> {
        let (table, hold) = (TABLE.get().ok_or(ENODEV)?, Hold::new()?);
        let (shm, key) = (Shm::of(memory), memory.vfs_inode().identity());
        let alias = pin_init!(Alias {
            segment: SetOnce::new(),
            shm,
            mount: PathRef::of(memory).root(),
            has_named: Atomic::new(false),
            is_live: SetOnce::new(),
            is_removed: Atomic::new(false),
            is_removed_everywhere: Atomic::new(false),
            changed <- WaitQueue::new(),
            removal <- new_work!("Alias::removal"),
            _hold: hold,
        });
        let alias = Arc::pin_init(alias, GFP_KERNEL)?;
        let by_inode = RBTreeNodeReservation::new(GFP_KERNEL)?;
        let by_shm = RBTreeNodeReservation::new(GFP_KERNEL)?;
        let node = Some(RBTreeNodeReservation::new(GFP_KERNEL)?);

        let mut all = table.indices.lock();
        if COUNT.load(Relaxed) == MAX_ALIASES {
            return Err(ENOSPC);
        }
        file::gate::<Alias>(memory)?;
        all.by_inode.insert(by_inode.into_node(key, alias.clone()));
        if let Some(shm) = shm {
            all.by_shm
                .insert(by_shm.into_node((shm.id as u64, key), alias.clone()));
        }
        // The barrier lets all CPUs see the gate before the caller counts open files.
        COUNT.fetch_add(1, Full);
        drop(all);
        Ok(Self {
            memory,
            table,
            alias,
            watch: None,
            node,
        })
    }

    /// Does all that can fail. `EAGAIN`: the memory has just changed.
    pub(in crate::segments) fn prepare(&mut self, segment: &Held) -> Result {
        let inode = self.memory.vfs_inode();
        self.alias.segment.populate(PathRef::of(segment).clone());
        self.watch = Some(self.table.watcher.watch(inode, self.alias.clone())?);
        let is_removed = match self.alias.shm {
            Some(shm) => shm.stat().ok_or(EAGAIN)?.is_removed,
            None if self.memory.has_acl() || !inode.has_name() => return Err(EAGAIN),
            None => false,
        };
        // This comes last: after an error, the name belongs to the other aliases.
        self.alias.has_named.store(!is_removed, Relaxed);
        Ok(())
    }

    /// The same for a new segment, which gets its hidden name unless the memory is removed already.
    #[inline(never)]
    pub(in crate::segments) fn prepare_first(&mut self, segment: &Held) -> Result {
        self.prepare(segment)?;
        let id = self.alias.id();
        match self.alias.has_named.load(Relaxed) {
            true => files::rename(id, None, Some(&hidden_name(id)), 0, false),
            false => Ok(()),
        }
    }

    /// Makes an alias of prepared memory. Nobody may have its old pages mapped.
    pub(in crate::segments) fn commit(mut self) {
        let inode = self.memory.vfs_inode();
        file::delegate_permissions(inode);
        let (mut all, key) = (self.table.indices.lock(), inode.identity());
        // If the name was deleted meanwhile, Linux 7.2 may have ended the watch already.
        let listed = all
            .by_inode
            .get(&key)
            .filter(|a| Arc::ptr_eq(a, &self.alias));
        if let (Some(node), Some(alias)) = (self.node.take(), listed.cloned()) {
            let (key, inode) = ((alias.id(), key), inode.into());
            all.by_segment
                .insert(node.into_node(key, Live { inode, alias }));
        }
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        let is_live = self.node.is_none();
        if !is_live {
            attachment::ungate(self.memory);
        }
        match self.watch.take() {
            None => self.alias.unlist(self.memory.vfs_inode()),
            Some(watch) if !is_live => watch.cancel(),
            Some(_) => {}
        }
        self.alias.is_live.populate(is_live);
        self.alias.changed.wake();
        if is_live {
            // shmat(2) and shmdt(2) need the size.
            self.memory.free_pages(self.alias.shm.is_some());
        }
    }
}
