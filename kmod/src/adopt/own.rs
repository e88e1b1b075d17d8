// SPDX-License-Identifier: GPL-2.0-only

//! Files that only the arriving processes use. They are created before the first process needs them, and all get the same.

mod attributes;
mod openers;
mod queued;
mod task_files;

use self::openers::Openers;
use super::contents::Requests;
use super::ipc::blame_file;
use super::names::Findable;
use super::network::Described;
use super::parse::bad;
use super::progress::Progress;
use super::root::Root;
use super::terminal::SessionTerminal;
use crate::base::bytes::joined;
use crate::files::own::{self as kinds, Creator};
use crate::files::{Common, Leftovers};
use crate::image::family::MAX_MEMBERS;
use crate::image::{
    fixed, EpollEntry, FileSignals, Kind, MemoryState, OwnData, OwnFile, OwnKind, ProcessRecord,
    QueuedFile, Records, Session, SocketEnd, Terminal, MAX_EPOLL_ENTRIES,
};
use crate::proto::file::File;
use crate::puppet::{Next, Puppet, Syscall};
use crate::sys::fs::file::Held;
use crate::sys::fs::nfs;
use crate::sys::fs::own::{silence, Socket};
use crate::sys::fs::terminal::Tty;
use crate::sys::mm::caller::Caller;
use crate::sys::mm::charge::Payer;
use crate::sys::mm::Memory;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::spare::Meter;
use crate::sys::task;
use kernel::rbtree::RBTree;
use kernel::sync::Arc;
use zerocopy::FromBytes;

/// Maximum number of such files.
const MAX_FILES: usize = 2 * crate::proto::file::MAX_FILES;
/// Number of entries for which the system calls are in one order.
const CALLS: usize = 256;
/// About what the kernel takes for a file (a terminal), and for a message or an entry of an epoll file, besides their contents.
const FILE_BYTES: usize = 32 << 10;
const ENTRY_BYTES: usize = 1024;
const EPOLL_CTL_ADD: u64 = 1;
const O_CLOEXEC: u64 = 0o2_000_000;
/// `F_SEAL_FUTURE_WRITE`.
const FUTURE_WRITE: u32 = 0x10;

/// One end of a file.
struct End {
    file: Held,
    kind: OwnKind,
    /// The number of the other end.
    other: Option<u32>,
}

/// The files that only the arriving processes use, by the numbers in their images.
pub struct OwnFiles {
    of_roots: KVec<Arc<SessionTerminal>>,
    ends: RBTree<u32, End>,
    attributes: kinds::Attributes,
    epoll_entries: KVVec<EpollEntry>,
    sessions: KVVec<Session>,
    signals: KVVec<FileSignals>,
    /// The states of the terminals, by their numbers.
    terminals: KVVec<(u32, Terminal)>,
    /// The states of sockets, by their numbers.
    sockets: KVVec<(u32, SocketEnd)>,
    /// What is forbidden for those files in memory to which only present mappings may write, by their numbers.
    seals: KVVec<(u32, u32)>,
    /// The numbers of the files in memory that are open for reading only.
    readers: KVVec<u32>,
    /// The files that wait in sockets.
    queued: KVVec<QueuedFile>,
    /// The states of the inotify files, by their numbers.
    watchers: KVVec<(u32, KVVec<u8>)>,
    task_files: task_files::TaskFiles,
    /// The root of the family, or the only process.
    first: u32,
    openers: KBox<Openers>,
    progress: Arc<Progress>,
    leftovers: Arc<Leftovers>,
}

impl OwnFiles {
    /// Creates the files that these images describe, with their contents. `terminals` are those of their roots. Others can
    /// find some of them, which are deleted unless they are kept.
    ///
    /// # Errors
    /// `EBADMSG` when the image is invalid; `EPERM` when the user may not have a pipe of that size; `ENOMEM`; the errors of
    /// `requests`, by which large contents are fetched.
    #[inline(never)]
    pub fn create(
        images: &[u8],
        root: &Root,
        requests: &Requests,
        terminals: &[Arc<SessionTerminal>],
    ) -> Result<(Arc<Self>, Findable)> {
        let mut own = Self {
            of_roots: KVec::new(),
            ends: RBTree::new(),
            attributes: kinds::Attributes::default(),
            epoll_entries: KVVec::new(),
            sessions: KVVec::new(),
            signals: KVVec::new(),
            terminals: KVVec::new(),
            sockets: KVVec::new(),
            seals: KVVec::new(),
            readers: KVVec::new(),
            queued: KVVec::new(),
            watchers: KVVec::new(),
            task_files: task_files::TaskFiles::default(),
            first: root.expected.pid,
            openers: Openers::of(images, root)?,
            progress: root.progress.clone(),
            leftovers: root.expected.leftovers.clone(),
        };
        own.of_roots.extend_from_slice(terminals, GFP_KERNEL)?;
        expire_caches(images)?;
        let mut states = KVVec::<(u32, &[u8])>::new();
        let mut names = Findable::default();
        let mut network = Described::default();
        let groups = root.groups(images)?;
        let memory = task::TaskRef::find(root.puppet.tid).and_then(|t| Memory::of(&t));
        let payer = Payer::of(&memory.ok_or(ESRCH)?);
        let mut by = Creator {
            puppet: &root.puppet,
            creds: None,
            is_for_other: false,
            follows_links: true,
            groups: &groups,
            marks: &root.expected.marks,
            earlier: &|_| None,
        };
        let mut meter = Meter::default();
        let mut records = Records::new(images);
        while let Some((kind, body)) = records.next_record().map_err(bad)? {
            match kind {
                Kind::Process => {
                    let (p, _) = fixed::<ProcessRecord>(body).map_err(bad)?;
                    own.task_files.members.push(p.pid, GFP_KERNEL)?;
                    if by.creds.is_none() && !root.at_home {
                        by.creds = Some(p.creds);
                    }
                }
                Kind::OwnFile => {
                    let (f, state) = fixed::<OwnFile>(body).map_err(bad)?;
                    meter.count(FILE_BYTES.saturating_add(state.len()))?;
                    if states.len() >= MAX_FILES {
                        return Err(EBADMSG);
                    }
                    if f.kind == OwnKind::Attachment as u32 {
                        names.add_attaching(&by, state)?;
                    }
                    root.expected
                        .sandboxes
                        .beside(f.number, &root.puppet, &mut || own.add(&f, state, &by))
                        .inspect_err(|e| blame_file(root, f.kind, state, *e))?;
                    let end = own.ends.get(&f.number).ok_or(EBADMSG)?;
                    names.add(end.kind, &end.file, state, root)?;
                    root.expected
                        .sandboxes
                        .check_side(f.number, &end.file)
                        .inspect_err(|e| blame_file(root, f.kind, state, *e))?;
                    if end.kind == OwnKind::Inet {
                        network.sockets.push(end.file.clone(), GFP_KERNEL)?;
                    }
                    states.push((f.number, state), GFP_KERNEL)?;
                }
                Kind::Attribute => own.add_attribute(body, &root.puppet)?,
                Kind::Lock => names.locks()?.add(body, &own)?,
                Kind::Deleted => names.locks()?.add_deleted(body, &own)?,
                Kind::Network => network.add(body)?,
                Kind::OwnData => {
                    let (head, data) = fixed::<OwnData>(body).map_err(bad)?;
                    meter.count(ENTRY_BYTES.saturating_add(data.len()))?;
                    match head.follows {
                        0 if own.has_files(&head) => own.queue(&head, data, &by)?,
                        0 => payer.pay_for(|| own.fill(&head, data))?,
                        OwnData::BEHIND_END => own
                            .ends
                            .get(&head.number)
                            .ok_or(EBADMSG)?
                            .file
                            .write_tail(data)?,
                        OwnData::AFTER_COMMIT
                            if own.await_pages(&head, data, root, &mut names)? => {}
                        _ => own.fetch(head.number, root, requests)?,
                    }
                }
                Kind::Session if own.sessions.len() < MAX_MEMBERS => {
                    let (s, _) = fixed::<Session>(body).map_err(bad)?;
                    own.sessions.push(s, GFP_KERNEL)?;
                }
                Kind::FileSignals => {
                    let (s, _) = fixed::<FileSignals>(body).map_err(bad)?;
                    own.signals.push(s, GFP_KERNEL)?;
                }
                _ => {}
            }
        }
        for (number, state) in &states {
            own.complete(*number, state)?;
        }
        names.network = network.restore(root, by.creds.as_ref())?;
        Ok((Arc::new(own, GFP_KERNEL)?, names))
    }

    fn add(&mut self, f: &OwnFile, state: &[u8], by: &Creator<'_>) -> Result {
        let kind = OwnKind::from_u32(f.kind).ok_or(EBADMSG)?;
        let next = f.number.checked_add(1).ok_or(EBADMSG)?;
        let is_taken = |n: &u32| self.ends.get(n).is_some();
        if f.number == 0 || is_taken(&f.number) {
            return Err(EBADMSG);
        }
        let earlier = |n: u64| {
            let end = self.ends.get(&u32::try_from(n).ok()?)?;
            let can = matches!(
                end.kind,
                OwnKind::Memory
                    | OwnKind::Process
                    | OwnKind::Terminal
                    | OwnKind::Fifo
                    | OwnKind::Copy
                    | OwnKind::Queue
            );
            can.then(|| end.file.clone())
        };
        let mut by = Creator {
            earlier: &earlier,
            ..*by
        };
        self.openers.choose(f.number, kind, &mut by)?;
        let files = kinds::of(kind).create(&by, f.bytes, state)?;
        self.openers
            .check_owner(f.number, files.first().ok_or(EIO)?)?;
        let has_two = files.len() == 2;
        if has_two && is_taken(&next) {
            return Err(EBADMSG);
        }
        let peer = u32::try_from(f.bytes)
            .ok()
            .filter(|_| kind == OwnKind::Named);
        let numbers = [(f.number, next), (next, f.number)];
        for (file, (number, other)) in files.into_iter().zip(numbers) {
            let end = End {
                file,
                kind,
                other: has_two.then_some(other).or(peer),
            };
            self.ends.try_create_and_insert(number, end, GFP_KERNEL)?;
        }
        Ok(())
    }

    fn fill(&mut self, head: &OwnData, data: &[u8]) -> Result {
        let end = self.ends.get(&head.number).ok_or(EBADMSG)?;
        if end.kind == OwnKind::Epoll {
            let some = <[EpollEntry]>::ref_from_bytes(data).map_err(bad)?;
            if self.epoll_entries.len().saturating_add(some.len()) > MAX_EPOLL_ENTRIES {
                return Err(EBADMSG);
            }
            return Ok(self.epoll_entries.extend_from_slice(some, GFP_KERNEL)?);
        }
        let other = end.other.and_then(|n| self.ends.get(&n));
        let other = other.map(|other| &other.file);
        kinds::of(end.kind).fill(&end.file, other, head.offset, data)
    }

    /// Has the pages of a file in memory follow after the commit. Returns false if they cannot.
    #[inline(never)]
    fn await_pages(
        &self,
        head: &OwnData,
        data: &[u8],
        root: &Root,
        names: &mut Findable,
    ) -> Result<bool> {
        let (pages, _) = fixed::<u64>(data).map_err(bad)?;
        let can = |e: &&End| matches!(e.kind, OwnKind::Memory | OwnKind::Segment);
        let first = self.ends.get(&head.number).filter(can).ok_or(EBADMSG)?;
        let inode = first.file.inode();
        let is_again = |e: &&End| e.kind == OwnKind::Again && e.file.inode() == inode;
        let mut files = KVVec::new();
        for end in Iterator::chain([first].into_iter(), self.ends.values().filter(is_again)) {
            files.push(end.file.clone(), GFP_KERNEL)?;
        }
        names.following.add(&files, head.offset, pages, root)
    }

    /// Fills a file in memory whose contents are not in the image.
    fn fetch(&self, number: u32, root: &Root, requests: &Requests) -> Result {
        let can = |e: &&End| matches!(e.kind, OwnKind::Memory | OwnKind::Segment | OwnKind::Copy);
        let end = self.ends.get(&number).filter(can).ok_or(EBADMSG)?;
        requests.fetch(number, end.file.cached_size(), |offset, data| {
            let (kind, file) = (kinds::of(end.kind), end.file.clone());
            // The pages count against the limits of the task that writes them.
            let fill = move || kind.fill(&file, None, offset, &data);
            root.puppet.ask(move || of_any_size(fill))
        })
    }

    fn complete(&mut self, number: u32, state: &[u8]) -> Result {
        let first = self.ends.get(&number).ok_or(EBADMSG)?;
        let mut files = KVec::with_capacity(2, GFP_KERNEL)?;
        files.push(first.file.clone(), GFP_KERNEL)?;
        if let Some(other) = first.other.and_then(|n| self.ends.get(&n)) {
            files.push(other.file.clone(), GFP_KERNEL)?;
        }
        if first.kind == OwnKind::Terminal {
            let (state, _) = fixed::<Terminal>(state).map_err(bad)?;
            self.terminals.push((number, state), GFP_KERNEL)?;
        }
        if first.kind == OwnKind::Socket {
            for (number, end) in (number..=u32::MAX).zip(kinds::sockets_in(state)?) {
                self.sockets.push((number, end), GFP_KERNEL)?;
            }
        }
        if first.kind == OwnKind::Inotify {
            self.watchers
                .push((number, joined(&[state])?), GFP_KERNEL)?;
        }
        if first.kind == OwnKind::TaskFile {
            self.task_files.add(&first.file, state)?;
        }
        if first.kind == OwnKind::Listener {
            let (options, _) = fixed::<SocketEnd>(state).map_err(bad)?;
            self.sockets.push((number, options), GFP_KERNEL)?;
        }
        if first.kind == OwnKind::Memory && !state.is_empty() {
            let (state, _) = fixed::<MemoryState>(state).map_err(bad)?;
            if state.mode & MemoryState::ONLY_READ != 0 {
                self.readers.push(number, GFP_KERNEL)?;
            }
            if state.seals & FUTURE_WRITE == 0 {
                first.file.seal(state.seals);
            } else {
                self.seals.push((number, state.seals), GFP_KERNEL)?;
            }
        }
        kinds::of(first.kind).complete(&files, state)
    }

    /// Writes to the memory that a mapping shows. The process itself may be allowed only to read it.
    ///
    /// # Errors
    /// `EBADMSG` when the images do not describe it; `ENOMEM`.
    pub(super) fn write(&self, number: u32, offset: u64, data: &[u8]) -> Result {
        let can = |e: &&End| matches!(e.kind, OwnKind::Memory | OwnKind::Segment);
        let end = self.ends.get(&number).filter(can).ok_or(EBADMSG)?;
        kinds::of(end.kind).fill(&end.file, None, offset, data)
    }

    /// The file with this number, for a mapping.
    ///
    /// # Errors
    /// `EBADMSG` when the images do not describe it.
    pub(super) fn map(&self, number: u32) -> Result<Held> {
        let can = |e: &&End| {
            matches!(
                e.kind,
                OwnKind::Memory
                    | OwnKind::Path
                    | OwnKind::Copy
                    | OwnKind::Segment
                    | OwnKind::ClusterMemory
                    | OwnKind::Ring
                    | OwnKind::Attachment
            )
        };
        // The pager would take the private data of a device's mapping for its own.
        let end = self
            .ends
            .get(&number)
            .filter(can)
            .filter(|e| e.kind != OwnKind::Path || e.file.is_regular());
        Ok(end.ok_or(EBADMSG)?.file.clone())
    }

    /// Connects the processes with the files, which all of them have now: they get their terminals, and watch again what they
    /// have watched with epoll and inotify.
    ///
    /// # Errors
    /// `EBADMSG` when a record is invalid; the errors of epoll_ctl(2) and inotify_add_watch(2).
    pub fn connect(&self, puppet_of: impl Fn(u32) -> Option<Arc<Puppet>>) -> Result {
        for terminal in &self.of_roots {
            terminal.connect(&puppet_of)?;
        }
        for s in &self.sessions {
            let end = self.ends.get(&s.number).ok_or(EBADMSG)?;
            let (file, leads) = (end.file.clone(), s.leads != 0);
            puppet_of(s.pid).ok_or(EBADMSG)?.act(move |_| {
                let joined = file.join_terminal(leads);
                file.put_now();
                joined.map(|()| Next::Stay)
            })?;
        }
        // Now the terminals know their sessions, and can have a foreground process group.
        for (number, state) in &self.terminals {
            let slave = number.checked_add(1).and_then(|n| self.ends.get(&n));
            let tty = slave.and_then(|slave| Tty::of_file(&slave.file));
            tty.ok_or(EBADMSG)?.set(state);
        }
        for (number, state) in &self.sockets {
            let end = self.ends.get(number).ok_or(EBADMSG)?;
            // An end that was closed has no state.
            if let Ok(socket) = Socket::of(&end.file) {
                socket.set_peer(state);
            }
        }
        self.task_files.replace(&puppet_of)?;
        self.set_queued()?;
        self.set_attributes()?;
        // The mappings are there.
        for number in &self.readers {
            self.ends.get(number).ok_or(EBADMSG)?.file.only_read();
        }
        for (number, seals) in &self.seals {
            self.ends.get(number).ok_or(EBADMSG)?.file.seal(*seals);
        }
        for (number, state) in &self.watchers {
            let file = &self.ends.get(number).ok_or(EBADMSG)?.file;
            let puppet =
                puppet_of(self.openers.pid(*number).unwrap_or(self.first)).ok_or(EBADMSG)?;
            kinds::watch_again(&puppet, file, state, &|path| self.progress.blame(path))?;
        }
        for s in &self.signals {
            send_signals(&*puppet_of(s.pid).ok_or(EBADMSG)?, s)?;
        }
        self.enter_watched(puppet_of)
    }

    /// Enters the files that the processes watch with epoll.
    fn enter_watched(&self, puppet_of: impl Fn(u32) -> Option<Arc<Puppet>>) -> Result {
        let mut meter = Meter::default();
        let mut rest: &[EpollEntry] = &self.epoll_entries;
        while let Some(first) = rest.first() {
            let is_other = |w: &EpollEntry| w.pid != first.pid;
            let n = rest.iter().take(CALLS).position(is_other);
            let (same, others) = rest.split_at(n.unwrap_or(rest.len().min(CALLS)));
            rest = others;
            meter.count(same.len().saturating_mul(ENTRY_BYTES))?;
            let puppet = puppet_of(first.pid).ok_or(EBADMSG)?;
            let s = puppet.scratch();
            let mut calls = KVec::with_capacity(same.len(), GFP_KERNEL)?;
            for w in same {
                // struct epoll_event has no padding.
                let event = joined(&[&w.events.to_le_bytes(), &w.data.to_le_bytes()])?;
                let args = [w.epoll.into(), EPOLL_CTL_ADD, w.fd.into(), s];
                let add = Syscall::new(nr::EPOLL_CTL, &args).with(s, event);
                if w.file == w.fd {
                    calls.push(add, GFP_KERNEL)?;
                } else {
                    enter_closed(&puppet, w, add)?;
                }
            }
            puppet.calls(calls)?;
            silence_all(&puppet, same)?;
        }
        Ok(())
    }
}

/// Keeps this node from answering the processes with what it knew of their files on NFS before they changed them.
#[inline(never)]
fn expire_caches(images: &[u8]) -> Result {
    if !nfs::is_loaded() {
        return Ok(());
    }
    nfs::watch_stat::<crate::process::devices::Table>()?;
    let mut records = Records::new(images);
    while let Some((kind, body)) = records.next_record().map_err(bad)? {
        if kind == Kind::Process {
            nfs::expire(fixed::<ProcessRecord>(body).map_err(bad)?.0.creds.fsuid);
        }
    }
    Ok(())
}

/// Keeps new entries of epoll files from repeating what they have reported before the move.
fn silence_all(puppet: &Puppet, entries: &[EpollEntry]) -> Result {
    let mut silent = KVec::new();
    for w in entries.iter().filter(|w| w.is_spent() || w.reported != 0) {
        silent.push(*w, GFP_KERNEL)?;
    }
    if silent.is_empty() {
        return Ok(());
    }
    puppet.act(move |_| {
        silent.iter().for_each(silence);
        Ok(Next::Stay)
    })
}

/// Runs `write` without the caller's limit for the size of files. A deputy has that of its process, whose memory it does not limit.
fn of_any_size(write: impl FnOnce() -> Result) -> Result {
    const RLIMIT_FSIZE: usize = 1;
    let limit = Caller::new()?.process_state().rlim[RLIMIT_FSIZE];
    task::set_rlimit(RLIMIT_FSIZE as u32, [u64::MAX; 2]);
    let written = write();
    task::set_rlimit(RLIMIT_FSIZE as u32, limit);
    written
}

/// Has an open file of the puppet send signals. The kernel sends them with the rights that the puppet has now.
fn send_signals(puppet: &Puppet, wanted: &FileSignals) -> Result {
    const SET_SIGNAL: u64 = 10;
    const SET_OWNER: u64 = 15;
    const FIOASYNC: u64 = 0x5452;
    let (fd, s) = (u64::from(wanted.fd), puppet.scratch());
    let mut calls = KVec::with_capacity(3, GFP_KERNEL)?;
    let signal = Syscall::new(nr::FCNTL, &[fd, SET_SIGNAL, wanted.signal.into()]);
    calls.push(signal, GFP_KERNEL)?;
    if wanted.owner != 0 {
        let owner = joined(&[
            &wanted.owner_type.to_le_bytes(),
            &task::inner_pids::seen_by(puppet.tid, wanted.owner)?.to_le_bytes(),
        ])?;
        calls.push(
            Syscall::new(nr::FCNTL, &[fd, SET_OWNER, s]).with(s, owner),
            GFP_KERNEL,
        )?;
    }
    if wanted.is_async != 0 {
        let on = joined(&[&1u32.to_le_bytes()])?;
        calls.push(
            Syscall::new(nr::IOCTL, &[fd, FIOASYNC, s]).with(s, on),
            GFP_KERNEL,
        )?;
    }
    puppet.calls(calls).map(drop)
}

/// Carries out `add` for a file that was entered with a descriptor that the process has closed. The descriptor may have another
/// file now, which it gets back.
fn enter_closed(puppet: &Arc<Puppet>, w: &EpollEntry, add: Syscall) -> Result {
    let (fd, file) = (w.fd, u64::from(w.file));
    let other = puppet.ask(move || Ok(Held::take(fd)))?;
    puppet.call(Syscall::new(nr::DUP3, &[file, fd.into(), 0]))?;
    let added = puppet.call(add);
    let Some((other, cloexec)) = other else {
        puppet.ask(move || Held::remove(fd))?;
        return added.map(|_| ());
    };
    let place = puppet.ask(move || other.install(false))?;
    let flags = if cloexec { O_CLOEXEC } else { 0 };
    puppet.call(Syscall::new(nr::DUP3, &[place.into(), fd.into(), flags]))?;
    puppet.ask(move || Held::remove(place))?;
    added.map(|_| ())
}

impl Common for OwnFiles {
    fn own(&self, number: u64) -> Result<Held> {
        let number = u32::try_from(number).map_err(bad)?;
        Ok(self.ends.get(&number).ok_or(EBADMSG)?.file.clone())
    }

    fn terminal(&self, record: &File, path: &[u8], home: Held) -> Result<Held> {
        self.of_roots
            .iter()
            .try_fold(home, |file, t| t.replace(record, path, file))
    }

    fn leftovers(&self) -> Option<Arc<Leftovers>> {
        Some(self.leftovers.clone())
    }
}

impl Drop for OwnFiles {
    /// An end that no process has must be closed before the processes run. Otherwise they would wait for it.
    fn drop(&mut self) {
        loop {
            let first = self.ends.keys().next().copied();
            let Some(end) = first.and_then(|n| self.ends.remove(&n)) else {
                return;
            };
            end.file.put_now();
        }
    }
}
