// SPDX-License-Identifier: GPL-2.0-only

//! Files that only the processes use that move together: anonymous memory that was mapped before a fork, files in
//! `/dev/shm`, pipes, and all other kinds of [`files::own`].
//!
//! The target creates them once, so afterwards the processes share them as before. Whether nobody else uses a file can be
//! told by its references, because all processes stand still.

mod areas;
mod attributes;
mod carried;
mod copies;
mod deleted;
mod disks;
mod epoll;
mod find;
mod large;
mod locks;
mod mapped;
mod named;
mod nameless;
mod namespaces;
mod network;
mod numbers;
mod openers;
mod places;
mod ports;
mod queued;
mod read;
mod replaced;
mod rings;
mod signals;
mod task_files;
mod watchers;

pub(super) use self::copies::{Holder, Original};
pub use self::find::Together;
pub(super) use self::rings::busy_ring;

use self::areas::{Areas, Shared};
use self::copies::Copies;
use self::large::{Large, IN_IMAGE_BYTES};
use self::mapped::Mapped;
use self::read::Read;
use super::ipc::OwnIpc;
use super::refusal::{Judged, Refusal};
use super::terminal::SessionTerminal;
use crate::files::own::{self as kinds, Ends, Object};
use crate::image::{EpollEntry, FileSignals, OpenedBy, OwnData, OwnFile, OwnKind, Session};
use crate::proto::uapi::Reason;
use crate::puppet::{Expect, Puppet, Syscall};
use crate::sys::fs::file::Held;
use crate::sys::fs::own::Own;
use crate::sys::fs::shared_name::HiddenNames;
use crate::sys::mm::{Vma, PAGE64};
use crate::sys::net::network::Stopped;
use crate::sys::net::ports::Ports;
use crate::sys::prelude::*;
use crate::sys::spare::Meter;
use kernel::rbtree::RBTree;
use kernel::sync::Arc;
use zerocopy::IntoBytes;

/// Number of entries of an epoll file in one record.
const EPOLL_ENTRIES: usize = 8192;

/// An open file of the processes.
struct Found {
    file: Held,
    /// Number of its descriptors, also of those that wait in sockets.
    descriptors: u32,
    /// One of them, or that of the socket, and its process.
    fd: u32,
    pid: u32,
}

/// An open file that only these processes use.
struct Open {
    file: Held,
    own: Own,
    shared: Shared,
    /// The number of the first open file that leads to the same inode in memory, if this is another one.
    first: Option<u32>,
    kind: OwnKind,
    number: u32,
    /// A descriptor of it, for messages.
    fd: u32,
    /// Where the other end of it is in the list.
    other: Option<usize>,
    state: KVec<u8>,
    epoll_entries: KVVec<EpollEntry>,
    /// Whether shm_open(3) or sem_open(3) finds it. Its name moves with it.
    has_shared_name: bool,
    /// The inode number of the copy that ssid has made at the target.
    copy: Option<u64>,
}

impl Open {
    /// Whether programs use it as their terminal, and not as the end that shows what they print.
    fn is_terminal(&self) -> bool {
        self.kind == OwnKind::Terminal && self.own.end != 0
    }

    /// The number of its first end.
    fn first_number(&self) -> u32 {
        self.number.saturating_sub(self.own.end)
    }

    /// Whether its contents follow the image.
    fn is_large(&self) -> bool {
        matches!(self.kind, OwnKind::Memory | OwnKind::Segment) && self.own.bytes > IN_IMAGE_BYTES
    }

    /// Why it cannot move.
    fn refusal(&self, e: Error) -> Refusal {
        // An outsider can make a socket with a name unfit at any time, by what it sends. It stays in the next attempt.
        if e != EOPNOTSUPP && (self.kind, e) != (OwnKind::Named, EINVAL) {
            return e.into();
        }
        let why: &[u8] = match self.kind {
            OwnKind::Process => b"pidfd of a thread",
            OwnKind::Socket => b"unix socket with descriptors or credentials on their way",
            OwnKind::Epoll => b"epoll with an entry whose descriptor was closed",
            OwnKind::Memory if self.has_shared_name => {
                b"file in /dev/shm that has an ACL or is only read"
            }
            kind => kind.name().as_bytes(),
        };
        Refusal {
            is_passing: matches!(self.kind, OwnKind::Socket | OwnKind::Named),
            ..Refusal::named(Reason::FileKind, self.fd.into(), why)
        }
    }
}

/// The numbers by which images name the open files that only these processes use.
pub struct Names(RBTree<usize, u32>);

impl Names {
    /// The number of such a file.
    pub fn find(&self, file: &Held) -> Option<u32> {
        self.0.get(&file.identity()).copied()
    }
}

/// The files that only the processes use that move together.
pub struct OwnFiles {
    /// The terminals of the sessions that their roots lead.
    pub terminals: KVec<SessionTerminal>,
    /// Their System V semaphores and message queues.
    pub ipc: OwnIpc,
    /// Their own address and its network, if they stand still.
    network: Option<(u32, Stopped)>,
    /// Or else the sockets that they take into the network of the target.
    ports: Option<KBox<Ports>>,
    areas: Areas,
    large: Large,
    locks: Option<KBox<locks::Locks>>,
    mapped: Mapped,
    /// The files that the target lacks.
    pub(super) copies: Copies,
    read: KVVec<Read>,
    sandboxes: Option<KBox<super::sandbox::Plan>>,
    open: KVVec<Open>,
    places: places::Places,
    /// The numbers of the files that are created as another user than the first process, and a PID of that user.
    openers: KVVec<[u32; 2]>,
    /// The credentials and groups with which files were opened, unless they are those of all members.
    opened_by: KVVec<(OpenedBy, KVec<u32>)>,
    attributes: kinds::Attributes,
    /// How many references to open files the processes have, by [`Vma::file_key`].
    known: RBTree<u64, u32>,
    /// How many open files lead to an inode without a name.
    sharers: RBTree<Shared, u32>,
    /// The processes whose terminals are among these files.
    sessions: KVVec<Session>,
    /// The signals that the open files send, also those that stay, by [`Held::identity`].
    signals: KVVec<(usize, FileSignals)>,
    /// How many further references system calls may have that are under way.
    busy: u32,
    /// Those that others could find, if the processes stand still.
    names: HiddenNames,
}

/// Adds to one of some numbers.
fn add<K: Ord>(numbers: &mut RBTree<K, u32>, key: K, more: u32) -> Result {
    match numbers.get_mut(&key) {
        Some(n) => *n = n.saturating_add(more),
        None => {
            numbers.try_create_and_insert(key, more, GFP_KERNEL)?;
        }
    }
    Ok(())
}

/// Ends the work on the files of a process that was killed.
fn must_live(puppet: &Puppet) -> Result {
    (!puppet.is_gone()).then_some(()).ok_or(ESRCH)
}

impl Default for OwnFiles {
    fn default() -> Self {
        Self {
            terminals: KVec::new(),
            ipc: OwnIpc::default(),
            network: None,
            ports: None,
            areas: Areas::default(),
            large: Large::new(),
            locks: None,
            mapped: Mapped::default(),
            copies: Copies::default(),
            read: KVVec::new(),
            sandboxes: None,
            open: KVVec::new(),
            places: places::Places::default(),
            openers: KVVec::new(),
            opened_by: KVVec::new(),
            attributes: kinds::Attributes::default(),
            known: RBTree::new(),
            sharers: RBTree::new(),
            sessions: KVVec::new(),
            signals: KVVec::new(),
            busy: 0,
            names: HiddenNames::default(),
        }
    }
}

impl OwnFiles {
    /// Whether this is a shared mapping of a file that the target opens, too. Unless that is a segment, nobody else may write
    /// to it through a mapping: the nodes would see that late or never.
    pub(super) fn is_path(&self, v: &Vma) -> bool {
        match self.with_key(v.file_key).map(|o| o.kind) {
            Some(OwnKind::Path) => self.areas.have_all_writers(v),
            kind => matches!(kind, Some(OwnKind::ClusterMemory | OwnKind::Attachment)),
        }
    }

    /// Whether other processes, too, have mappings through which they may write to the file of this shared mapping.
    pub(super) fn is_written_by_others(&self, v: &Vma) -> bool {
        let area = self.areas.find(v);
        area.is_some_and(|a| a.is_written_by_others())
    }

    /// Whether other processes have attached System V shared memory of these processes, or opened one of their named
    /// pipes, since it was written down. Nothing can keep them from that.
    ///
    /// # Errors
    /// [`Reason::SharedMapping`], [`Reason::FileKind`].
    pub fn must_be_alone(&self) -> Judged<()> {
        self.must_have_no_new_user()?;
        self.must_have_lost_no_lock()?;
        let segments = self.open.iter().filter(|o| o.kind == OwnKind::Segment);
        for o in segments {
            if o.file.own().files != o.own.files {
                let why = b"System V shared memory that another process attaches";
                return Err(Refusal::named(Reason::SharedMapping, o.fd.into(), why));
            }
        }
        for o in self.open.iter().filter(|o| o.kind == OwnKind::Fifo) {
            if o.file.own().opens != o.own.opens {
                let why = b"named pipe that another process opens";
                return Err(Refusal::named(Reason::FileKind, o.fd.into(), why));
            }
        }
        for o in self.open.iter().filter(|o| o.kind == OwnKind::Queue) {
            if o.file.own().files != o.own.files || *kinds::queue_state(&o.file)? != *o.state {
                let why = b"message queue that another process uses";
                return Err(Refusal::named(Reason::FileKind, o.fd.into(), why));
            }
        }
        Ok(())
    }

    /// Checks that their inotify files have got no event since they were written down. A stored program needs no such check: ssid
    /// tells it of all later changes by the times of the files.
    ///
    /// # Errors
    /// [`Reason::FileKind`].
    pub fn must_have_no_new_event(&self) -> Judged<()> {
        for o in self.open.iter().filter(|o| o.kind == OwnKind::Inotify) {
            if !kinds::has_same_events(&o.file, &o.state)? {
                let why = b"inotify that got an event during the move";
                return Err(Refusal {
                    is_passing: true,
                    ..Refusal::named(Reason::FileKind, o.fd.into(), why)
                });
            }
        }
        Ok(())
    }

    /// The processes have left. Returns the system calls that remove their System V objects, which still exist here.
    pub fn leave(mut self) -> KVec<Syscall> {
        self.end_locks();
        for o in self.open.iter().filter(|o| o.kind == OwnKind::Terminal) {
            o.file.forget_session();
        }
        // The deputies close them, and would pass the signals about that on.
        self.open.iter().for_each(|o| o.file.end_signals());
        for terminal in core::mem::take(&mut self.terminals) {
            terminal.leave();
        }
        self.give_up_address();
        self.names.delete();
        self.open.iter().for_each(|o| o.file.delete_queue());
        let mut left = KVec::new();
        let segments = self.open.iter().filter(|o| o.kind == OwnKind::Segment);
        let segments = segments.map(|o| Object::Segment(o.own.segment));
        for object in Iterator::chain(segments, self.ipc.ids().map(Object::from)) {
            let removal = object.removal().expecting(Expect::Anything);
            if left.push(removal, GFP_KERNEL).is_err() {
                pr_warn!("{object:?} is left over\n");
            }
        }
        left
    }

    /// The names of the open files.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn names(&self) -> Result<Arc<Names>> {
        let mut names = RBTree::new();
        for o in &self.open {
            names.try_create_and_insert(o.file.identity(), o.number, GFP_KERNEL)?;
        }
        for r in &self.read {
            names.try_create_and_insert(r.file.identity(), r.number, GFP_KERNEL)?;
        }
        Ok(Arc::new(Names(names), GFP_KERNEL)?)
    }

    /// Whether processes that still run have opened this file since the search, and a later search may find it.
    pub(super) fn may_gain(&self, file: &Held) -> bool {
        let look = file.own();
        look.kind != 0 && self.known.get(&look.key).is_none()
    }

    /// The number of references to the file of a mapping that the processes have, if they share it.
    pub(super) fn references(&self, v: &Vma) -> Option<u32> {
        let shared = self.areas.find(v)?.shared;
        // This list has one, too.
        let held = self.with_key(v.file_key).is_some();
        let others = self.sharers.get(&shared).map_or(0, |n| n.saturating_sub(1));
        let known = self.known.get(&v.file_key).copied().unwrap_or(0);
        // The name counts as a user, and a hidden one has another reference.
        let open = self.places.first(&self.open, shared);
        let named = match open {
            Some(o) if o.has_shared_name && self.names.has(v.file_key) => 2,
            Some(o) if o.has_shared_name || o.kind == OwnKind::Segment => 1,
            _ => 0,
        };
        let more = [others, held.into(), named, self.busy];
        Some(more.into_iter().fold(known, u32::saturating_add))
    }

    /// The number by which images name the file of a shared mapping.
    pub(super) fn number_of(&self, v: &Vma) -> Option<u32> {
        self.areas.number_of(Shared::of(v))
    }

    /// Whether the record of a file is that of this end.
    fn leads(&self, o: &Open) -> bool {
        let other = o.other.and_then(|k| self.open.get(k));
        other.is_none_or(|other| o.number < other.number)
    }

    /// Notes the states of the files. The puppet is the stopped main thread of the root.
    ///
    /// # Errors
    /// The reason why a file cannot move.
    pub fn note_states(&mut self, puppet: &Arc<Puppet>) -> Judged<()> {
        let mut meter = Meter::default();
        for k in 0..self.open.len() {
            must_live(puppet)?;
            // The states of these kinds were needed to decide whether they move.
            let is_due = |o: &&Open| {
                self.leads(o) && !matches!(o.kind, OwnKind::Inotify | OwnKind::TaskFile)
            };
            let Some(o) = self.open.get(k).filter(is_due) else {
                continue;
            };
            let other = o.other.and_then(|k| self.open.get(k)).map(|o| &o.file);
            let ends: Ends<'_> = match o.own.end {
                0 => [Some(&o.file), other],
                _ => [other, Some(&o.file)],
            };
            let state = kinds::of(o.kind).state(ends, puppet);
            let state = state.map_err(|e| o.refusal(e))?;
            meter.count(state.capacity())?;
            if let Some(o) = self.open.get_mut(k) {
                o.state = state;
            }
        }
        self.name_copies()?;
        self.note_attributes(puppet)
    }

    /// The processes whose terminals are among these files.
    pub(super) fn sessions(&self) -> &[Session] {
        &self.sessions
    }

    /// The signals that the open files of the processes send.
    pub(super) fn signals(&self) -> impl Iterator<Item = &FileSignals> {
        self.signals.iter().map(|s| &s.1)
    }

    /// Passes the records of all files, with their states, to `file`, and their contents to `data`. The contents of a small file
    /// that is only mapped are in the images of the processes.
    pub(super) fn write(
        &mut self,
        root: &Puppet,
        mut file: impl FnMut(&OwnFile, &[u8]) -> Result,
        mut data: impl FnMut(&OwnData, &[u8]) -> Result,
    ) -> Judged<()> {
        for (k, a) in (1..).zip(&mut self.areas.all) {
            let open = self.places.first(&self.open, a.shared);
            let record = OwnFile {
                number: k,
                kind: open.map_or(OwnKind::Memory, |o| o.kind) as u32,
                bytes: open.map_or(a.pages.saturating_mul(PAGE64), |o| o.own.bytes),
            };
            file(&record, open.map_or(&[], |o| &o.state))?;
            match open {
                // What follows the end of a segment in its last page belongs to it, too.
                Some(o) if o.kind == OwnKind::Segment => a.set_written(o.own.bytes / PAGE64)?,
                Some(_) => a.set_written(u64::MAX)?,
                None if record.bytes > IN_IMAGE_BYTES && matches!(a.shared, Shared::Inode(..)) => {
                    let file = a.file().ok_or(ESRCH)?;
                    self.large
                        .announce((k, record.bytes), a.shared, &file, &mut data)?;
                    a.set_written(u64::MAX)?;
                }
                None => {}
            }
        }
        for o in self.open.iter().filter(|o| self.leads(o)) {
            if o.first.is_none() && self.areas.number_of(o.shared).is_some() {
                continue;
            }
            let record = OwnFile {
                number: o.first_number(),
                kind: o.kind as u32,
                bytes: o.first.map_or(o.own.bytes, u64::from),
            };
            file(&record, &o.state)?;
        }
        let names = self.names()?;
        let mut terminals = RBTree::new();
        for o in &self.open {
            must_live(root)?;
            // A terminal may be open several times. Its input is there once.
            if o.is_terminal()
                && terminals
                    .try_create_and_insert(o.number, (), GFP_KERNEL)?
                    .is_some()
            {
                continue;
            }
            if o.is_large() {
                self.large
                    .announce((o.number, o.own.bytes), o.shared, &o.file, &mut data)?;
                continue;
            }
            let mut part = |offset: u64, bytes: &[u8]| {
                let head = OwnData {
                    number: o.number,
                    follows: 0,
                    offset,
                };
                data(&head, bytes)
            };
            let written = match o.kind != OwnKind::Named && o.file.has_queued_files() {
                true => queued::write_queue(&o.file, &names, &mut part),
                false => kinds::of(o.kind).contents(&o.file, o.own.bytes, &mut part),
            };
            written.map_err(|e| o.refusal(e))?;
            for some in o.epoll_entries.chunks(EPOLL_ENTRIES) {
                part(0, some.as_bytes())?;
            }
        }
        Ok(())
    }

    /// Calls `f` with the addresses of those parts of a mapping whose contents no image has yet.
    pub(super) fn write_pages(&mut self, v: &Vma, f: impl FnMut(u64, u64) -> Result) -> Result {
        self.areas.write_pages(v, f)
    }
}
