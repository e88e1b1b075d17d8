// SPDX-License-Identifier: GPL-2.0-only

//! Finds the files that only the processes use that move together.

use super::super::flags::{VM_MAYSHARE, VM_SHARED};
use super::super::limits::{judge_counts, Limit};
use super::super::tables::shared_tables;
use super::areas::Shared;
use super::places::Places;
use super::queued::{Queues, ROUNDS};
use super::{add, deleted, network, Found, Judged, Open, OwnFiles, Refusal};
use crate::base::index::index;
use crate::files::own::{for_each_segment, process_of};
use crate::image::{OwnKind, Session};
use crate::link;
use crate::proto::file::{flag, MAX_FDS, MAX_PATH_BYTES};
use crate::proto::local_files::CarriedFile;
use crate::proto::uapi::{Device, FileId, NewName, Reason};
use crate::proto::wire::since;
use crate::segments::alias;
use crate::sys::fs::file::{self, Held, OpenFd};
use crate::sys::fs::own::{Inode, Own};
use crate::sys::fs::terminal::terminal_of;
use crate::sys::mm::segment;
use crate::sys::mm::Memory;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use kernel::rbtree::RBTree;

/// How many references to one file are put down to system calls that are under way.
const BUSY: u32 = 512;

/// The processes that move together.
pub struct Together<'a> {
    /// Those that live, with their PIDs.
    pub processes: &'a [(u32, &'a TaskRef)],
    /// Whether a PID is one of theirs, also that of a process that has ended.
    pub has: &'a dyn Fn(u32) -> bool,
    /// Whether they all stand still. Otherwise their files may have more references for a moment.
    pub stand_still: bool,
    /// The file systems that the target has mounted in the same places.
    pub devices: &'a [Device],
    /// The names that their sockets get there, if they stand still.
    pub names: &'a [NewName],
    /// The files that the target cannot open or bind by their names.
    pub forwarded: &'a [FileId],
    /// The local files of which it has copies, if they stand still.
    pub carried: &'a [CarriedFile],
    /// Where they go. If they leave this node for good, their listening unix sockets go along.
    pub target: &'a link::Target,
    /// The memory that counts as segments already.
    pub converted: &'a [Inode],
}

/// Whether the target needs more of a mapped file than its contents.
fn has_state(file: &Held) -> bool {
    file.has_shared_name() || file.own().kind == OwnKind::Segment as u32
}

impl Together<'_> {
    /// The root, or the only process.
    pub(super) fn first(&self) -> u32 {
        self.processes.first().map_or(0, |p| p.0)
    }

    /// The descriptors of one of them. A table that several share counts for the first one.
    pub(super) fn descriptors(&self, pid: u32, t: &TaskRef) -> Result<KVVec<OpenFd>> {
        match shared_tables(self.processes, pid, t).has_no_files() {
            true => Ok(KVVec::new()),
            false => file::descriptors(Some(t), MAX_FDS),
        }
    }

    /// The user to whom they belong.
    pub(super) fn user(&self) -> u32 {
        self.processes.first().map_or(u32::MAX, |p| p.1.uid())
    }

    /// Whether they may take along a file of this owner. A stored tree of root, such as an ssh login, also has those of its members.
    pub(super) fn may_own(&self, owner: u32) -> bool {
        let is_members = || self.processes.iter().any(|p| p.1.uid() == owner);
        owner == self.user() || self.is_stored() && self.user() == 0 && is_members()
    }

    /// Whether the target is a disk. ssid sees to it then that each path leads to the right contents.
    pub(super) fn is_stored(&self) -> bool {
        self.target.stored.is_some()
    }

    fn must_forward(&self, inode: &Inode) -> bool {
        let mut all = self.forwarded.iter();
        all.any(|f| f.ino.get() == inode.ino && (f.major.get(), f.minor.get()) == inode.device())
    }

    pub(super) fn has_mounted(&self, (major, minor): (u32, u32)) -> bool {
        let is_it = |d: &Device| (d.major.get(), d.minor.get()) == (major, minor);
        self.devices.iter().any(is_it)
    }

    /// The same, or whether it is that of segments and the target has these.
    pub(super) fn is_common(&self, device: (u32, u32)) -> bool {
        self.has_mounted(device) || self.target.has_segments && segment::is_device(device)
    }
}

/// Checks whether the target can get the alias of an open segment. The user will own it there, and can remove it for all nodes.
#[inline(never)]
fn judge_alias(f: &Found, is_owner: bool) -> Judged<()> {
    match alias::path(f.file.segment())? {
        Some(_) if is_owner => Ok(()),
        Some(path) => Err(Refusal::named(Reason::Forbidden, f.fd.into(), &path)),
        None => {
            let why = b"a segment whose alias is not directly in /dev/shm, or has several names";
            Err(Refusal::named(Reason::SharedMapping, f.fd.into(), why))
        }
    }
}

/// How often the processes have opened each file in a certain way.
fn opens_among(found: &[Found], counts: fn(&Held) -> bool) -> Result<RBTree<Inode, u32>> {
    let mut opens = RBTree::new();
    for f in found.iter().filter(|f| counts(&f.file)) {
        add(&mut opens, f.file.inode(), 1)?;
    }
    Ok(opens)
}

impl OwnFiles {
    /// Finds the files that only these processes use.
    ///
    /// # Errors
    /// [`Reason::FileKind`] when an epoll file or a file that waits in a socket cannot be carried; [`Reason::TooLarge`].
    pub fn of(together: &Together<'_>) -> Judged<Self> {
        // What has grown beyond the limits of this module since ssid has asked fails later.
        if !together.stand_still {
            judge_counts(together.processes)?;
            crate::capture::aio::settle(together.processes, false)?;
        }
        // ssid has the running processes judged before it asks their target.
        if !together.stand_still && together.target.node.is_some() {
            crate::capture::unwritten::send_times(together.processes)?;
        }
        let mut queues = Queues::default();
        for _ in 0..ROUNDS {
            if let Some(mut own) = Self::attempt(together, &mut queues)? {
                own.find_read(together)?;
                own.find_openers(together)?;
                own.note_credentials(together)?;
                own.judge_namespaces(together)?;
                return Ok(own);
            }
        }
        Err(E2BIG.into())
    }

    /// `None` if a socket turns out to stay whose queued files were expected to move.
    #[inline(never)]
    fn attempt(together: &Together<'_>, queues: &mut Queues) -> Judged<Option<Self>> {
        let mut own = Self::default();
        if !together.stand_still {
            own.busy = BUSY;
        }
        let network = network::of(together.processes, together.stand_still)?;
        let found = own.find_open(together, queues)?;
        // Open files that stay here, by device and inode. All others of the same file stay, too.
        let mut staying = RBTree::<((u32, u32), u64), ()>::new();
        let writers = opens_among(&found, Held::is_written)?;
        let opens = opens_among(&found, |f| f.is_regular() && f.flags() & flag::PATH == 0)?;
        let mut watched = KVVec::new();
        for f in found {
            let look = own.look_at(&f.file, together);
            let inode = f.file.inode();
            let replaced = super::replaced::kind_of(&f.file, together.target, together.has)?;
            let replaced = replaced.or_else(|| together.locked_directory(&f.file));
            let mut state = together.task_file(&f.file, &look)?;
            let replaced = replaced.or(state.as_ref().map(|_| OwnKind::TaskFile));
            let Some(kind) = replaced.or(OwnKind::from_u32(look.kind)) else {
                staying.try_create_and_insert((inode.device(), inode.ino), (), GFP_KERNEL)?;
                continue;
            };
            let shared = match kind {
                OwnKind::Memory | OwnKind::Segment | OwnKind::Queue => {
                    Shared::Inode(inode.device(), inode.ino)
                }
                OwnKind::Process if look.process == 0 => Shared::Inode(inode.device(), inode.ino),
                // On 9P, two pipes may have the same inode number.
                OwnKind::Fifo => Shared::Inode(inode.device(), look.pair),
                _ => Shared::File(look.key),
            };
            // Others must not change a file that the target opens by its path.
            let has_all_writers = look.writers <= writers.get(&inode).copied().unwrap_or(0)
                || together.locks_keep_apart(&f.file)
                || together.is_stored() && kind == OwnKind::Path;
            let mut is_own = has_all_writers && own.is_own(&f, &look, kind, shared, together)?;
            is_own &= !queues.stays(&f.file) && !together.must_forward(&inode);
            let opens = opens.get(&inode).copied().unwrap_or(0);
            is_own = is_own && together.can_take_locks(&f, opens);
            is_own &= kind != OwnKind::Path || !deleted::stays(&f.file, opens, together.target);
            if is_own && kind == OwnKind::Path && f.file.is_written() {
                if together.stand_still {
                    f.file.write_back();
                }
                // Only this open file can tell the program that its data is lost.
                is_own = !f.file.has_write_error();
            }
            is_own &= kind != OwnKind::Listener || network::keeps_name(network.as_ref(), &f.file);
            if kind == OwnKind::Inet {
                let is_shared = !is_own;
                is_own = network.as_ref().is_some_and(|n| n.has(&f.file));
                if is_own {
                    network::judge(&f.file, f.fd, is_shared)?;
                }
                is_own |= !is_shared && together.may_take_port(&f.file);
            }
            if kind == OwnKind::Inotify {
                state = together.watches(&f, is_own, &mut watched)?;
                is_own = state.is_some();
            }
            if !is_own {
                staying.try_create_and_insert((inode.device(), inode.ino), (), GFP_KERNEL)?;
                continue;
            }
            Limit::FILES.judge(own.open.len().saturating_add(1))?;
            let one = Open {
                has_shared_name: kind == OwnKind::Memory && f.file.has_shared_name(),
                copy: together.copy_of(&f.file),
                file: f.file,
                own: look,
                shared,
                first: None,
                kind,
                number: 0,
                fd: f.fd,
                other: None,
                state: state.unwrap_or_default(),
                epoll_entries: KVVec::new(),
            };
            own.open.push(one, GFP_KERNEL)?;
        }
        own.open.retain(|o| {
            let inode = o.file.inode();
            let is_of_inode = matches!(o.kind, OwnKind::Path | OwnKind::Memory | OwnKind::Segment);
            !is_of_inode || staying.get(&(inode.device(), inode.ino)).is_none()
        });
        // A shared mapping of such a file is refused.
        for (device, ino) in staying.keys() {
            own.sharers.remove(&Shared::Inode(*device, *ino));
        }
        Self::judge_watchers(&watched, &writers, &staying)?;
        let connections = own.choose_ports(together)?;
        own.choose_named(together)?;
        own.pair_up()?;
        if !queues.settle(&own.open)? {
            return Ok(None);
        }
        own.number()?;
        own.number_peers()?;
        own.places = Places::of(&own.open)?;
        own.note_locks(together)?;
        own.judge_segments(together)?;
        own.judge_signals(together)?;
        if together.stand_still {
            own.hide_names()?;
            own.note_epoll_entries(together)?;
            own.note_sessions(together)?;
            own.network = network.map(network::stop).transpose()?;
            own.stop_ports(connections, together)?;
        }
        Ok(Some(own))
    }

    /// Whether only these processes use an open file, so that the target can create it.
    ///
    /// # Errors
    /// [`Reason::FileKind`] for a pidfd of a process that stays; `ENOMEM`.
    fn is_own(
        &self,
        f: &Found,
        look: &Own,
        kind: OwnKind,
        shared: Shared,
        together: &Together<'_>,
    ) -> Judged<bool> {
        let known = self.known.get(&look.key).copied().unwrap_or(0);
        // The list of open files has a reference, too.
        let mine = known.saturating_add(1);
        let is_alone = look.uses == mine;
        let may_be_alone = (mine..=mine.saturating_add(self.busy)).contains(&look.uses);
        let has_error = || f.file.as_socket().is_some_and(|s| s.has_error());
        // Errors of sockets came with the same version of the protocol.
        let takes_errors = together.target.has(since::DATAGRAMS);
        Ok(match kind {
            OwnKind::Memory | OwnKind::Segment => {
                let is_memory =
                    look.on_disk == 0 || known != f.descriptors || self.mapped.has(shared);
                let goes = is_memory && f.file.flags() & flag::ACCMODE != flag::WRITE_ONLY
                    || together.takes_nameless(&f.file, look);
                let has_all = self.sharers.get(&shared) == Some(&look.files);
                // Files with names are left where they are, unless others could not see what is written to them. shm_open(3)
                // has this flag, and its caller is about to map the file.
                let is_for_mapping =
                    f.file.flags() & flag::NOFOLLOW != 0 || self.areas.number_of(shared).is_some();
                let may_take = kind != OwnKind::Memory
                    || !f.file.has_shared_name()
                    || together.may_own(look.owner) && is_for_mapping;
                may_take && goes && may_be_alone && has_all
            }
            OwnKind::Pipe => is_alone,
            OwnKind::Fifo => {
                let is_common = together.has_path(&f.file);
                // A pipe with a closed end waits for other processes of this node, and so does an empty one of a single process.
                let is_in_use = together.processes.len() > 1 || look.has_data != 0;
                let is_needed = match f.file.awaits_first_writer() {
                    true => together.target.for_good && together.target.has(since::FIRST_WRITERS),
                    false => together.target.for_good || is_in_use && !f.file.has_closed_end(),
                };
                let is_own = together.may_own(look.owner);
                is_alone && (look.has_name == 0 || is_needed && is_common && is_own)
            }
            // Others that share the open file would share its offset, too. With a mapped file, that is given up.
            OwnKind::ClusterMemory => {
                let moves =
                    is_alone || f.descriptors == 0 || self.areas.number_of(shared).is_some();
                if moves && alias::exists(f.file.segment()) {
                    judge_alias(f, together.may_own(look.owner))?;
                }
                moves
            }
            OwnKind::Attachment => true,
            OwnKind::Queue => {
                let has_all = self.sharers.get(&shared) == Some(&look.files);
                together.may_own(look.owner) && has_all && (is_alone || !together.stand_still)
            }
            OwnKind::Ring => {
                super::rings::judge(f, is_alone, together.stand_still, together.processes)?
            }
            OwnKind::Socket if look.has_name != 0 && !together.target.for_good => false,
            // With an error, an end could not send again what waits in the other one.
            OwnKind::Socket if has_error() && (look.files != 1 || !takes_errors) => false,
            // It is an `OwnKind::Reset` of an earlier move, and becomes one again.
            OwnKind::Socket if has_error() && f.file.is_copy() => false,
            OwnKind::Named if has_error() => false,
            OwnKind::Listener => is_alone && together.target.for_good,
            OwnKind::Path => {
                // A thread that waits for a server in `msync` or a page fault has a reference to the mapped file.
                let is_busy = may_be_alone && self.areas.number_of(shared).is_some();
                (is_alone || is_busy || together.is_stored()) && together.has_path(&f.file)
            }
            // It has nothing that several could share.
            OwnKind::Signals | OwnKind::NodeFile | OwnKind::TaskFile | OwnKind::Deleted => true,
            OwnKind::Process => {
                let is_member = look.process == 0 || (together.has)(look.process);
                if !is_member && together.stand_still {
                    // It may be a child that is just ending.
                    let why = b"pidfd of a process that stays";
                    return Err(Refusal {
                        is_passing: true,
                        ..Refusal::named(Reason::FileKind, f.fd.into(), why).of_member(f.pid)
                    });
                }
                true
            }
            OwnKind::Proc => {
                let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
                let looked = f.file.look(None, &mut path);
                let path = looked.ok().and_then(|(_, n)| path.get(..n));
                let is_for_reading = f.file.flags() & (flag::ACCMODE | flag::PATH) == 0;
                let process = path.and_then(|path| process_of(&f.file, path, together.first()));
                is_for_reading && process.is_some_and(together.has)
            }
            // Found later.
            OwnKind::Log | OwnKind::Journal => false,
            OwnKind::Again | OwnKind::Copy | OwnKind::Equal | OwnKind::Reset => false,
            OwnKind::Event
            | OwnKind::Timer
            | OwnKind::Epoll
            | OwnKind::Inotify
            | OwnKind::Socket
            | OwnKind::Named
            | OwnKind::Inet
            | OwnKind::Terminal => is_alone || !together.stand_still,
        })
    }

    /// The open files of the processes. Also notes the mappings that they share, and all references to files.
    fn find_open(&mut self, together: &Together<'_>, queues: &mut Queues) -> Judged<KVVec<Found>> {
        let mut found = KVVec::<Found>::new();
        let mut known = RBTree::<usize, usize>::new();
        // The mapped files without names.
        let mut nameless = RBTree::<u64, Shared>::new();
        for (pid, t) in together.processes {
            if let Some(memory) = Memory::of(t) {
                for file in self.note_areas(t.tid(), &memory, together, &mut nameless)? {
                    if known.get(&file.identity()).is_some() {
                        continue;
                    }
                    // It may be closed already.
                    known.try_create_and_insert(file.identity(), found.len(), GFP_KERNEL)?;
                    let one = Found {
                        file,
                        descriptors: 0,
                        fd: 0,
                        pid: *pid,
                    };
                    found.push(one, GFP_KERNEL)?;
                }
            }
            for d in together.descriptors(*pid, t)? {
                let identity = d.file.identity();
                let place = known.get(&identity).copied();
                if let Some(f) = place.and_then(|k| found.get_mut(k)) {
                    f.descriptors = f.descriptors.saturating_add(1);
                    self.note_signals_again(&d.file, *pid, d.fd)?;
                    continue;
                }
                known.try_create_and_insert(identity, found.len(), GFP_KERNEL)?;
                self.note_signals(&d.file, *pid, d.fd)?;
                let one = Found {
                    file: d.file,
                    descriptors: 1,
                    fd: d.fd,
                    pid: *pid,
                };
                found.push(one, GFP_KERNEL)?;
            }
        }
        if together.stand_still {
            queues.find(&mut found, &mut known)?;
        }
        for f in &found {
            let look = together.look(&f.file);
            add(&mut self.known, look.key, f.descriptors)?;
            if matches!(
                OwnKind::from_u32(look.kind),
                Some(OwnKind::Memory | OwnKind::Queue)
            ) && nameless.get(&look.key).is_none()
            {
                let inode = f.file.inode();
                add(
                    &mut self.sharers,
                    Shared::Inode(inode.device(), inode.ino),
                    1,
                )?;
            }
        }
        for shared in nameless.values() {
            add(&mut self.sharers, *shared, 1)?;
        }
        Ok(found)
    }

    /// Notes the shared mappings of a process whose files only these processes use, and counts all mappings. Returns those files
    /// that have names at the target.
    fn note_areas(
        &mut self,
        tid: u32,
        memory: &Memory,
        together: &Together<'_>,
        nameless: &mut RBTree<u64, Shared>,
    ) -> Judged<KVVec<Held>> {
        let mut files = KVVec::new();
        let (mut vmas, _) = memory.vmas()?;
        for v in vmas.iter_mut().filter(|v| v.file_key != 0) {
            if together.carries_shown(v, memory) {
                v.file_refs = 0;
            }
            add(&mut self.known, v.file_key, v.file_vmas)?;
            self.large.note(v)?;
            if let Some(file) = self.mapped.note(v, memory, together)? {
                files.push(file, GFP_KERNEL)?;
            }
            let shared = Shared::of(v);
            if v.file_refs != 0 && nameless.get(&v.file_key).is_none() {
                nameless.try_create_and_insert(v.file_key, shared, GFP_KERNEL)?;
            }
            let has_path = v.file_refs == 0
                && v.special == 0
                && v.flags & VM_MAYSHARE != 0
                && (together.has_mounted((v.major, v.minor))
                    || segment::is_device((v.major, v.minor))
                    || memory
                        .file_at(v.start)
                        .is_some_and(|f| together.carries(&f)));
            let has_path = has_path || super::rings::is_mapped(v, memory);
            if !has_path && (v.flags & VM_SHARED == 0 || v.file_refs == 0) {
                continue;
            }
            if !self.areas.note(tid, v)? {
                continue;
            }
            Limit::AREAS.judge(self.areas.all.len())?;
            // Also if it was closed after it was mapped.
            match memory.file_at(v.start) {
                Some(file) if has_path || has_state(&file) => files.push(file, GFP_KERNEL)?,
                None if has_path => return Err(EAGAIN.into()),
                _ => {}
            }
        }
        Ok(files)
    }

    /// From now on, nobody else finds these files by their names.
    ///
    /// # Errors
    /// [`Reason::SharedMapping`] when somebody has found one just before; `ENOMEM`.
    fn hide_names(&mut self) -> Judged<()> {
        for o in self
            .open
            .iter()
            .filter(|o| o.has_shared_name && o.first.is_none())
        {
            let is_hidden = self.names.add(&o.file, o.own.key)?;
            if !is_hidden || o.file.own().files != o.own.files {
                let why = b"a file in /dev/shm that another process opens";
                return Err(Refusal {
                    is_passing: true,
                    ..Refusal::named(Reason::SharedMapping, o.fd.into(), why)
                });
            }
        }
        Ok(())
    }

    /// Segments of others stay here, and so do those that one of the processes has created, and none has attached.
    ///
    /// # Errors
    /// [`Reason::SysvIpc`] when the processes need one of them.
    fn judge_segments(&self, together: &Together<'_>) -> Judged<()> {
        let creates = |p: &&(u32, &TaskRef)| p.1.facts().shm_attached != 0;
        let is_sysv = |o: &Open| matches!(o.kind, OwnKind::Segment | OwnKind::Attachment);
        let has_some = self.open.iter().any(is_sysv);
        if !has_some && !together.processes.iter().any(|p| creates(&p)) {
            return Ok(());
        }
        let mut stays = None;
        for_each_segment(|s| {
            let creator = together.processes.iter().find(|p| p.0 == s.creator);
            let is_own = |o: &Open| is_sysv(o) && o.own.segment == s.id;
            let is_converted =
                together.may_own(s.uid) && together.converted.iter().any(|i| i.is_sysv(s.id));
            let can_leave = match is_converted || self.open.iter().any(is_own) {
                true => together.may_own(s.uid),
                false => creator.filter(creates).is_none(),
            };
            if !can_leave {
                stays = Some(s.id);
            }
        })?;
        match stays {
            Some(id) => Err(Refusal::about(Reason::SysvIpc, id.into())),
            None => Ok(()),
        }
    }

    /// Notes whose terminals are among these files.
    fn note_sessions(&mut self, together: &Together<'_>) -> Result {
        // The processes may have only the end open that shows it.
        let terminals = self.open.iter().filter(|o| o.kind == OwnKind::Terminal);
        let terminals = index(terminals.map(|o| (o.own.pair, o)))?;
        for (pid, t) in together.processes {
            if let Some((o, leads)) = terminal_of(t).and_then(|t| Some((terminals.get(&t.0)?, t.1)))
            {
                let one = Session {
                    number: o.first_number().saturating_add(1),
                    pid: *pid,
                    leads: leads.into(),
                    reserved: 0,
                };
                self.sessions.push(one, GFP_KERNEL)?;
            }
        }
        Ok(())
    }
}
