// SPDX-License-Identifier: GPL-2.0-only

//! Sharers: the processes that use memory which a move would tear apart, and whether it can become segments.

use super::judge::{judge, look_ahead, settled, Children, Move};
use super::refusal::{Judged, Refusal};
use crate::base::bytes::joined;
use crate::link::Target;
use crate::process::processes;
use crate::proto::file::{flag, MAX_PATH_BYTES};
use crate::proto::id::NodeId;
use crate::proto::uapi::Reason;
use crate::segments::alias;
use crate::segments::convert::Search;
use crate::sys::fs::file::Held;
use crate::sys::mm::{segment, PAGE64};
use crate::sys::prelude::*;
use crate::sys::probe::pids;
use crate::sys::task::family::convoy;
use crate::sys::task::tables::Table;
use crate::sys::task::{now_ns, TaskRef};
use kernel::fmt::Arguments;
use kernel::rbtree::RBTree;
use kernel::str::CString;

/// Maximum number of processes in a conversion, and of their open files of the memory.
const MAX_SHARERS: usize = 1024;
const MAX_FILES: usize = 8192;
/// Number of bytes of a path that a refusal shows.
const SHOWN_BYTES: usize = 60;
const BLOCK_BYTES: u64 = 512;

impl Move<'_> {
    /// The processes that leave. They may run, so some may be missed.
    pub(super) fn movers(&self) -> Result<KVVec<u32>> {
        let mut pids = KVVec::new();
        pids.push(self.pid, GFP_KERNEL)?;
        if self.children == Children::Move {
            let members = convoy(self.pid, self.companions)?;
            for member in members.iter().filter(|m| m.pid != self.pid) {
                pids.push(member.pid, GFP_KERNEL)?;
            }
        }
        Ok(pids)
    }

    /// Whether segments may be a way around this refusal. A memfd is refused as an open file, and the creator of System V
    /// memory as such, before their mappings are judged.
    pub(super) fn may_overcome(&self, refusal: &Refusal) -> bool {
        matches!(
            refusal.reason,
            Reason::SharedMapping | Reason::FileKind | Reason::SysvIpc
        )
    }
}

/// A file in memory that a process which leaves has mapped shared.
struct Object {
    /// The [`Held::identity`] of that open file, and where it is mapped.
    file: usize,
    address: u64,
    /// A process that uses it and stays; 0 if there is none.
    stayer: u32,
}

/// A process that uses such a file.
pub(super) struct Sharer {
    pub(super) pid: u32,
    pub(super) task: TaskRef,
    stays: bool,
    /// One of its objects.
    object: u64,
}

/// The memory that processes which leave share with others which stay, and all its users.
#[derive(Default)]
pub(super) struct Sharers {
    /// By the identities of their inodes.
    objects: RBTree<u64, Object>,
    /// One reference to each open file, by its [`Held::identity`].
    pub(super) files: RBTree<usize, Held>,
    file_count: usize,
    /// Those that leave come first.
    pub(super) all: KVVec<Sharer>,
}

impl Sharers {
    /// Searches all processes of this node. What this misses shows in the counts of references when the memory is converted.
    ///
    /// # Errors
    /// `E2BIG` when there are too many processes or files; `ENOMEM`.
    #[inline(never)]
    pub(super) fn find(of: &Move<'_>) -> Result<Self> {
        let mut found = Self::default();
        let (movers, mut search) = (of.movers()?, Search::new()?);
        for task in movers.iter().filter_map(|pid| TaskRef::first_of(*pid)) {
            for one in search.shared_memory(&task) {
                found.add_object(one.file, one.address)?;
            }
        }
        if found.is_empty() {
            return Ok(found);
        }
        let next = |after: u32| pids::next_used(after.checked_add(1)?).map(|used| used.0);
        let everybody = core::iter::successors(next(0), |pid| next(*pid));
        for pid in everybody.filter(|pid| !movers.contains(pid)) {
            found.look_into(pid, true, &mut search)?;
        }
        let stayers = core::mem::take(&mut found.all);
        // What only those use who leave needs no conversion.
        retain(&mut found.objects, |object| object.stayer != 0);
        let is_shared = |file: &Held| found.objects.get(&file.vfs_inode().identity()).is_some();
        retain(&mut found.files, is_shared);
        for pid in &movers {
            found.look_into(*pid, false, &mut search)?;
        }
        for one in stayers {
            found.all.push(one, GFP_KERNEL)?;
        }
        match found.all.len() > MAX_SHARERS {
            true => Err(E2BIG),
            false => Ok(found),
        }
    }

    fn add_object(&mut self, file: Held, address: u64) -> Result {
        let key = file.vfs_inode().identity();
        let object = Object {
            file: file.identity(),
            address,
            stayer: 0,
        };
        self.add_file(file)?;
        self.objects
            .try_create_and_insert(key, object, GFP_KERNEL)
            .map(drop)
    }

    fn add_file(&mut self, file: Held) -> Result {
        let identity = file.identity();
        if self.files.get(&identity).is_some() {
            return Ok(());
        }
        if self.file_count == MAX_FILES {
            return Err(E2BIG);
        }
        self.file_count = self.file_count.saturating_add(1);
        self.files
            .try_create_and_insert(identity, file, GFP_KERNEL)
            .map(drop)
    }

    /// Adds a process and its files if it uses one of the objects.
    fn look_into(&mut self, pid: u32, stays: bool, search: &mut Search) -> Result {
        let Some(task) = TaskRef::first_of(pid) else {
            return Ok(());
        };
        let mut uses = search.uses(&task, &self.objects).peekable();
        let Some(object) = uses.peek().map(|one| one.file.vfs_inode().identity()) else {
            return Ok(());
        };
        for one in uses {
            let key = one.file.vfs_inode().identity();
            if let Some(object) = self.objects.get_mut(&key).filter(|_| stays) {
                object.stayer = pid;
            }
            self.add_file(one.file)?;
        }
        let sharer = Sharer {
            pid,
            task,
            stays,
            object,
        };
        Ok(self.all.push(sharer, GFP_KERNEL)?)
    }

    /// Whether nothing is shared with a process that stays.
    pub(super) fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    /// Releases the files. Those that nobody else has are freed before this returns.
    pub(super) fn release(mut self) {
        while let Some(first) = self.files.cursor_front_mut() {
            let (_, file) = first.remove_current().1.to_key_value();
            file.put_now();
        }
    }

    /// Refuses after `end_ns`. Each sharer can delay a conversion for seconds.
    pub(super) fn check_time(&self, end_ns: u64) -> Judged<()> {
        match now_ns() > end_ns {
            true => Err(self.because_of_file(0, "has users that do not stop in time")),
            false => Ok(()),
        }
    }

    /// Checks whether the memory can become segments, and gives up after `end_ns`. Returns its bytes.
    ///
    /// # Errors
    /// [`Reason::SharedMapping`], with a process that stays. [`Reason::Ending`].
    pub(super) fn judge(&self, of: &Move<'_>, end_ns: u64) -> Judged<u64> {
        let mover = TaskRef::first_of(of.pid).ok_or(ESRCH)?;
        for one in &self.all {
            self.check_time(end_ns)?;
            if one.stays && !one.task.has_user_of(&mover) {
                return Err(self.because_of(one, fmt!("belongs to another user")));
            }
            match judge_sharer(one, of.here) {
                Err(r) if r.reason != Reason::Ending => return Err(self.cannot_stop(one, &r)),
                _ => {}
            }
        }
        let (room_bytes, mut all_bytes) = (segment::free_pages().saturating_mul(PAGE64), 0);
        for object in self.objects.values() {
            let file = self.files.get(&object.file).ok_or(ENOENT)?;
            let (attributes, is_shmem) = (file.getattr()?, file.is_shmem());
            let bytes = attributes.blocks.get().saturating_mul(BLOCK_BYTES);
            let why = if attributes.nlink.get() != 0 && !is_in_dev_shm(file) {
                "has a name that is not directly in /dev/shm, or several"
            } else if alias::owner(file).is_some_and(|uid| uid != mover.uid()) {
                "is not owned by the user"
            } else if is_shmem && file.has_acl() {
                "has an ACL"
            } else if is_shmem && file.is_linkable() {
                "can still get a name"
            } else if file.is_sealed_for_future() {
                "is sealed with F_SEAL_FUTURE_WRITE"
            } else if is_shmem && file.is_observed() {
                "is locked or watched"
            } else if bytes > room_bytes.saturating_sub(all_bytes) {
                "is larger than the room for segments"
            } else {
                all_bytes = bytes.saturating_add(all_bytes);
                continue;
            };
            return Err(self.because_of_file(object.file, why));
        }
        Ok(all_bytes)
    }

    /// Checks whether nothing else would prevent the move if the memory were segments.
    ///
    /// # Errors
    /// The other reason.
    pub(super) fn look_beyond(&self, of: &Move<'_>) -> Judged<()> {
        let mut inodes = KVec::new();
        for object in self.objects.values() {
            let file = self.files.get(&object.file).ok_or(ENOENT)?;
            inodes.push(file.inode(), GFP_KERNEL)?;
        }
        look_ahead(of, &inodes)
    }

    /// The refusal for a sharer that has this reason against being stopped and changed.
    pub(super) fn cannot_stop(&self, one: &Sharer, reason: &Refusal) -> Refusal {
        let code = reason.reason.code();
        Refusal {
            is_passing: reason.is_passing,
            ..self.because_of(one, fmt!("could not move itself: {code}"))
        }
    }

    fn because_of(&self, one: &Sharer, why: Arguments<'_>) -> Refusal {
        let pid = one.pid;
        let object = self.objects.get(&one.object);
        self.refusal(object, fmt!("is shared with process {pid}, which {why}"))
    }

    /// The refusal because of the open file with this identity, or of any file if there is no such one.
    pub(super) fn because_of_file(&self, identity: usize, why: &str) -> Refusal {
        let file = self.files.get(&identity);
        let object = file.and_then(|file| self.objects.get(&file.vfs_inode().identity()));
        let object = object.or_else(|| self.objects.values().next());
        let pid = object.map_or(0, |o| o.stayer);
        self.refusal(object, fmt!("is shared with process {pid}, and {why}"))
    }

    /// The refusal whose text is the path of an object and these words.
    fn refusal(&self, object: Option<&Object>, words: Arguments<'_>) -> Refusal {
        let text = || -> Result<KVec<u8>> {
            let file = object.and_then(|o| self.files.get(&o.file));
            let mut text = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
            let (_, length) = file.ok_or(ENOENT)?.look(None, &mut text)?;
            text.truncate(length.min(SHOWN_BYTES));
            let words = CString::try_from_fmt(words)?;
            joined(&[text.as_slice(), b" ", words.to_bytes()])
        };
        let address = object.map_or(0, |o| o.address);
        Refusal::named(Reason::SharedMapping, address, &text().unwrap_or_default())
    }
}

fn retain<K, V>(tree: &mut RBTree<K, V>, keeps: impl Fn(&V) -> bool) {
    let mut cursor = tree.cursor_front_mut();
    while let Some(at) = cursor {
        cursor = match keeps(at.current().1) {
            true => at.move_next(),
            false => at.remove_current().0,
        };
    }
}

/// Adds to a refusal that segments would help if `node` had them, unless no memory is shared with a process that stays.
pub(super) fn without_segments(of: &Move<'_>, mut refusal: Refusal, node: NodeId) -> Refusal {
    let mut add = || -> Result {
        let sharers = Sharers::find(of)?;
        let pid = sharers.objects.values().next().ok_or(ENOENT)?.stayer;
        let more = CString::try_from_fmt(fmt!(
            "; process {pid} shares its memory, and common_shm is off on {node}"
        ))?;
        Ok(refusal
            .text
            .extend_from_slice(more.to_bytes(), GFP_KERNEL)?)
    };
    let _ = add();
    refusal
}

/// Whether the only name of a file is directly in the `/dev/shm` of the machine. A user can have a tmpfs of his own with that path.
fn is_in_dev_shm(file: &Held) -> bool {
    let directory = Held::open_here(b"/dev/shm", flag::PATH);
    file.has_shared_name() && directory.is_ok_and(|d| d.inode().device() == file.inode().device())
}

/// A sharer is stopped as for a move, and its page faults wait for other nodes from then on. So the same rules hold for it.
fn judge_sharer(one: &Sharer, here: NodeId) -> Judged<()> {
    let facts = settled(&one.task, one.pid);
    judge(&facts, Children::Stay, &Target::new(None))?;
    super::rights::judge_filters(&one.task, false)?;
    if super::landlock::any_thread(&one.task, |domain| domain.is_some())? {
        return Err(Refusal::named(Reason::Confined, 0, b"a Landlock domain"));
    }
    // Nothing judges its rings, whose requests would go on while it is stopped.
    if facts.io_uring != 0 {
        return Err(Refusal::new(Reason::AsyncIo));
    }
    if one.task.tables().is_shared(Table::Files) {
        return Err(Refusal::new(Reason::SharedFiles));
    }
    if processes::get(one.pid.into()).is_none() && !here.allocates(one.pid) {
        return Err(Refusal::new(Reason::TooOld));
    }
    Ok(())
}
