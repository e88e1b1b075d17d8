// SPDX-License-Identifier: GPL-2.0-only

//! Saving: the open files of a process are written to its image.

use super::forward::claim::{Claim, Claims, Owner};
use super::forward::{entry, guest};
use super::kinds::{self, Kind, Saved};
use super::relay;
use crate::base::line::Line;
use crate::base::params::{drops, Carried};
use crate::link::{self, Target};
use crate::process::{devices, processes};
use crate::proto::file::{
    self as wire_file, can, flag, terminal_number, Fd, File, FileKind, Head, Look, MAX_FD, MAX_FDS,
    MAX_GRANTED, MAX_PATH_BYTES,
};
use crate::proto::id::NodeId;
use crate::proto::uapi::Reason;
use crate::proto::wire::{self};
use crate::sys::fs::file::{self, Facts, Held, OpenFd};
use crate::sys::fs::file_lock::{ASYNC, BY_FILE, BY_PROCESS, LEASE};
use crate::sys::fs::terminal::Tty;
use crate::sys::prelude::*;
use crate::sys::spare::Meter;
use crate::sys::task::TaskRef;
use kernel::rbtree::RBTree;
use kernel::sync::Arc;
use zerocopy::little_endian::{U16, U32, U64};

/// About what the module and the kernel take for an open file that moves.
pub(super) const FILE_BYTES: usize = 512;
/// The device `/dev/tty`.
const DEV_TTY: (u32, u32) = (5, 0);

/// Why an open file prevents its process from moving.
#[derive(Debug)]
pub struct FileRefusal {
    /// The reason.
    pub reason: Reason,
    /// The descriptor.
    pub fd: u64,
    /// The kind of the file, and its path or name.
    pub text: KVec<u8>,
    /// The error from which the reason was concluded, and the line that got it.
    pub error: Option<(Error, Line)>,
}

impl FileRefusal {
    fn new(reason: Reason, fd: u32, what: &[u8], path: &[u8]) -> Self {
        let mut text = KVec::new();
        let parts = [
            what,
            if what.is_empty() { &b""[..] } else { b" " },
            path.get(..path.len().min(160)).unwrap_or(&[]),
        ];
        for p in parts {
            let _ = text.extend_from_slice(p, GFP_KERNEL);
        }
        Self {
            reason,
            fd: fd.into(),
            text,
            error: None,
        }
    }
}

impl From<Error> for FileRefusal {
    #[track_caller]
    fn from(e: Error) -> Self {
        let (reason, why): (_, &[u8]) = match e {
            e if e == E2BIG || e == ENOMEM => (Reason::TooLarge, b""),
            e if e == EIO || e == ENOTCONN => (Reason::NoLink, b""),
            e if e == ETIMEDOUT || e == ENOBUFS => {
                let why = b"a node on which it has files open does not answer";
                (Reason::NoLink, why)
            }
            _ => (Reason::FileKind, b""),
        };
        Self {
            error: Some((e, Line::of_caller())),
            ..Self::new(reason, 0, why, b"")
        }
    }
}

impl From<kernel::alloc::AllocError> for FileRefusal {
    #[track_caller]
    fn from(e: kernel::alloc::AllocError) -> Self {
        Error::from(e).into()
    }
}

type Judged<T> = core::result::Result<T, FileRefusal>;

/// A file as it will be written to the image.
struct Noted {
    file: File,
    path: KVec<u8>,
}

/// The open files of a process, ready to move.
#[derive(Default)]
pub struct Captured {
    /// Whether there may be locks on them, which stay where the files are open.
    pub has_locks: bool,
    /// Whether they go with a message, and not with a process.
    is_passed: bool,
    /// Whether the process needs an owner for its locks on the regular files that it leaves here, and that owner.
    needs_owner: bool,
    owner: Option<Arc<Owner>>,
    /// The locks must outlast the IDs, which the target closes if the move fails.
    claims: KVVec<Arc<Claim>>,
    files: KVVec<Noted>,
    fds: KVVec<Fd>,
    /// IDs that this node has assigned to its own files.
    made: KVVec<u64>,
    /// IDs that other nodes have assigned to theirs.
    granted: KVVec<(NodeId, KVVec<u64>)>,
}

/// Finds the number of a file that only the family of the process uses.
pub type Find<'a> = &'a dyn Fn(&Held) -> Option<u32>;

/// If the file stands for one on another node: the proxy of that.
fn proxy_of(file: &Held) -> Option<Arc<guest::Proxy>> {
    let proxy = file.forwarded::<guest::Proxy>();
    proxy.or_else(|| relay::of_file(file).map(|r| r.at_home().0.clone()))
}

/// The properties and the kind of the file of one descriptor, if it can move.
fn judge(
    task: Option<&TaskRef>,
    d: &OpenFd,
    path: &mut [u8],
    own: Find<'_>,
    leaves: u32,
    takes_locks: bool,
    is_passed: bool,
) -> Judged<(Facts, usize, &'static dyn Kind)> {
    let (mut f, n) = match d.file.look(task, path) {
        Ok(v) => v,
        Err(_) => {
            return Err(FileRefusal::new(
                Reason::FileKind,
                d.fd,
                b"without a path",
                b"",
            ))
        }
    };
    let name = path.get(..n).unwrap_or(&[]);
    if d.fd > MAX_FD || n > MAX_PATH_BYTES {
        return Err(FileRefusal::new(
            Reason::TooLarge,
            d.fd,
            b"descriptor",
            name,
        ));
    }
    if let Some(p) = proxy_of(&d.file) {
        return Ok((f, n, p.kind));
    }
    if own(&d.file).is_some() {
        let kind = kinds::of(FileKind::Own);
        // The target sets it again.
        f.locked &= !ASYNC;
        if takes_locks && d.file.is_lockable() {
            f.locked &= !(BY_FILE | BY_PROCESS);
        }
        return match kind.look(&f) {
            Ok(()) => Ok((f, n, kind)),
            Err(reason) => Err(FileRefusal::new(reason, d.fd, b"", name)),
        };
    }
    // A move with shared memory that others use can be refused. A message that has some would only be lost.
    let is_lent_memory =
        is_passed && (name.starts_with(b"/memfd:") || f.path_only == 0 && d.file.is_in_memory());
    let look = Look {
        mode: f.mode,
        rdev: (f.rdev_major, f.rdev_minor),
        anonymous: f.anonymous != 0,
        watches: f.watches != 0,
        internal: f.internal != 0 && !d.file.is_copy() && !is_lent_memory,
        unlinked: f.unlinked != 0,
        path_only: f.path_only != 0,
        plain_io: f.plain_io != 0,
    };
    let kind = look
        .kind()
        .map(kinds::of)
        .map_err(|what| FileRefusal::new(Reason::FileKind, d.fd, what.as_bytes(), name))?;
    // Only at the home of the process is there a deputy that can read it.
    let keeps_deputy = leaves & BY_PROCESS != 0;
    if kind.number() == FileKind::Watches && !keeps_deputy {
        let why = b"inotify of another node than its home";
        return Err(FileRefusal::new(Reason::FileKind, d.fd, why, name));
    }
    if keeps_deputy && kind.keeps_locks() {
        // The deputy gets the signal when another process wants the file.
        f.locked &= !LEASE;
    }
    let mut judged = f;
    if kind.keeps_locks() {
        // Where no deputy keeps the locks of the process, an `Owner` does.
        judged.locked &= !(leaves | BY_PROCESS);
    }
    kind.look(&judged)
        .map_err(|reason| FileRefusal::new(reason, d.fd, b"", name))?;
    Ok((f, n, kind))
}

/// Checks the files that would be forwarded.
fn judge_forwarded(open: &[OpenFd], own: Find<'_>) -> Judged<()> {
    // `O_ASYNC` on a file of another node is known only here, and would be lost in a move.
    let is_lost = |f: &Held| f.signals().is_async != 0 && proxy_of(f).is_some() && own(f).is_none();
    match open.iter().find(|d| is_lost(&d.file)) {
        Some(d) => {
            let why = b"O_ASYNC on a file of another node";
            Err(FileRefusal::new(Reason::FileLock, d.fd, why, b""))
        }
        None => Ok(()),
    }
}

/// The locks on files of this node that stay here by themselves when a process moves. Those of the process need its tasks, and
/// only at its home there are some until it ends.
fn staying_locks(pid: u32) -> u32 {
    let is_home = processes::get(pid.into()).is_none_or(|p| link::me() == Some(p.home));
    if is_home {
        BY_FILE | BY_PROCESS
    } else {
        BY_FILE
    }
}

/// Checks whether the open files of `task` could move. Nothing is changed.
///
/// # Errors
/// The reason why a file cannot move.
pub fn check(task: &TaskRef, target: &Target, own: Find<'_>) -> Judged<()> {
    let (leaves, locks) = (staying_locks(task.tgid()), target.takes_locks());
    let fds = file::descriptors(Some(task), MAX_FDS)?;
    let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
    for d in &fds {
        judge(Some(task), d, &mut path, own, leaves, locks, false)?;
    }
    judge_forwarded(&fds, own)
}

/// Records the open files of the caller, on the node `here`, and lets `target` use them. The caller's other threads must be
/// stopped. If `is_shared`, other processes use its table of files, too, and it cannot keep POSIX locks.
///
/// # Errors
/// The reason why a file cannot move; nothing is changed then.
pub fn capture(here: NodeId, target: &Target, own: Find<'_>, is_shared: bool) -> Judged<Captured> {
    let is_guest = processes::get(file::tgid().into()).is_some_and(|p| p.home != here);
    let open = file::descriptors(None, MAX_FDS)?;
    judge_forwarded(&open, own)?;
    let empty = Captured {
        needs_owner: is_guest && !is_shared,
        ..Captured::default()
    };
    empty.with(open, here, target, own)
}

/// Lets the node `to` use files that a process of this node passes to one of that node.
///
/// # Errors
/// The reason why a file cannot be used there; nothing is changed then.
pub fn pass(files: KVVec<Held>, here: NodeId, to: NodeId) -> Judged<Captured> {
    let mut open = KVVec::with_capacity(files.len(), GFP_KERNEL)?;
    for (fd, file) in (0..).zip(files) {
        // It would arrive with all rights.
        if file.is_restricted() {
            return Err(EPERM.into());
        }
        let one = OpenFd {
            fd,
            cloexec: false,
            file,
        };
        open.push(one, GFP_KERNEL)?;
    }
    let empty = Captured {
        is_passed: true,
        ..Captured::default()
    };
    empty.with(open, here, &Target::new(Some(to)), &|_| None)
}

/// Whether the process `pid`, once it has left, can receive this file from a socket that stays here.
///
/// # Errors
/// `ENOMEM`.
pub fn can_be_received(file: Held, pid: u32) -> Result<bool> {
    // Only a deputy can take descriptors out of a socket.
    let is_home = processes::get(pid.into()).is_none_or(|p| link::me() == Some(p.home));
    let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
    let d = OpenFd {
        fd: 0,
        cloexec: false,
        file,
    };
    let leaves = BY_FILE | BY_PROCESS;
    Ok(is_home && judge(None, &d, &mut path, &|_| None, leaves, false, false).is_ok())
}

impl Captured {
    fn with(
        mut self,
        open: KVVec<OpenFd>,
        here: NodeId,
        target: &Target,
        own: Find<'_>,
    ) -> Judged<Self> {
        match self.collect(&open, here, target, own) {
            Ok(()) => Ok(self),
            Err(r) => {
                self.release();
                Err(r)
            }
        }
    }

    fn collect(
        &mut self,
        open: &[OpenFd],
        here: NodeId,
        target: &Target,
        own: Find<'_>,
    ) -> Judged<()> {
        // Files can only be lent to a node.
        let to = target.node.ok_or(EINVAL)?;
        let (leaves, locks) = (staying_locks(file::tgid()), target.takes_locks());
        let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
        // Duplicates of a descriptor refer to the same file.
        let mut known = RBTree::<usize, usize>::new();
        let mut meter = Meter::default();
        let mut ours = KVVec::<(usize, NodeId, u64)>::new();
        for d in open {
            let known_as = known.get(&d.file.identity()).copied();
            let file = match known_as {
                Some(n) => n,
                None => {
                    let n = self.files.len();
                    meter.count(FILE_BYTES)?;
                    let (f, len, kind) =
                        judge(None, d, &mut path, own, leaves, locks, self.is_passed)?;
                    self.has_locks |= f.locked != 0;
                    let proxy = proxy_of(&d.file).filter(|p| !p.is_lost() && to != here);
                    if let Some(p) = proxy {
                        self.has_locks |= kind.keeps_locks() && p.may_be_locked();
                        // The flags of a `/dev/tty` of this node are not those of the terminal at home, on which a relay must block.
                        if (f.rdev_major, f.rdev_minor) != DEV_TTY
                            || d.file.terminal_key().is_none()
                        {
                            guest::settle(&p, &d.file)?;
                        }
                        if !d.file.return_socket_error() {
                            let what = b"a socket with an unread error";
                            return Err(FileRefusal::new(Reason::OlderModule, d.fd, b"", what));
                        }
                        ours.push((self.files.len(), p.home, p.id), GFP_KERNEL)?;
                    }
                    let name = path.get(..len).unwrap_or(&[]);
                    let own = own(&d.file);
                    let mut noted = self.note(&d.file, &f, kind, name, here, to, own)?;
                    let is_being_read = kind.number() == FileKind::Directory && f.pos != 0;
                    if is_being_read {
                        noted.file.id =
                            U64::new(d.file.next_names().map_or(0, |hash| hash.saturating_add(1)));
                    }
                    self.files.push(noted, GFP_KERNEL)?;
                    known.try_create_and_insert(d.file.identity(), n, GFP_KERNEL)?;
                    n
                }
            };
            self.fds.push(Fd::new(d.fd, file, d.cloexec), GFP_KERNEL)?;
        }

        self.grant_all(&ours, to)
    }

    fn note(
        &mut self,
        held: &Held,
        f: &Facts,
        kind: &'static dyn Kind,
        name: &[u8],
        here: NodeId,
        to: NodeId,
        own: Option<u32>,
    ) -> Judged<Noted> {
        let relay = relay::of_file(held);
        let proxy = proxy_of(held);
        let saved = match proxy {
            _ if own.is_some() => Saved {
                id: own.unwrap_or(0).into(),
                pos: f.pos,
            },
            // Its home assigns an ID later, see `grant_all`. If the home is dead, there is none.
            Some(_) => Saved::default(),
            // No ID outlives a boot.
            None if to == here => kind.save(f, &mut || Ok(0))?,
            None => kind.save(f, &mut || self.lend(held, kind, here, to))?,
        };
        let is_locked = f.locked != 0 || proxy.as_ref().is_some_and(|p| p.may_be_locked());
        let mut path = KVec::new();
        path.extend_from_slice(name, GFP_KERNEL)?;
        let mut file = File {
            id: U64::new(saved.id),
            pos: U64::new(saved.pos),
            home: U16::new(proxy.map_or(here, |p| p.home).get()),
            kind: U16::new(kind.number() as u16),
            can: U16::new((f.can | if is_locked { can::LOCKED } else { 0 }) as u16),
            path_bytes: U16::new(name.len() as u16),
            flags: U32::new(f.flags & flag::CARRIED),
            mode: U32::new(f.mode),
            rdev_major: U32::new(f.rdev_major),
            rdev_minor: U32::new(f.rdev_minor),
            uid: U32::new(f.uid),
            gid: U32::new(f.gid),
        };
        let is_dev_tty = own.is_none() && (f.rdev_major, f.rdev_minor) == DEV_TTY;
        if let Some(r) = relay {
            // The terminal here has other numbers than that at home.
            let (_, record, name) = r.at_home();
            path.clear();
            path.extend_from_slice(name, GFP_KERNEL)?;
            let number = terminal_number(record.rdev_major.get(), record.rdev_minor.get());
            // These may have been changed here. Those of `/dev/tty` would open the terminal to everybody.
            let device = r.device();
            file = File {
                id: file.id,
                pos: U64::new(if is_dev_tty { number } else { 0 }),
                flags: file.flags,
                mode: U32::new(device.mode),
                uid: U32::new(device.uid),
                gid: U32::new(device.gid),
                ..record
            };
        } else if let Some(tty) = Tty::of_file(held).filter(|_| is_dev_tty) {
            let state = tty.state();
            file.pos.set(terminal_number(state.major, state.minor));
        }
        Ok(Noted { file, path })
    }

    /// Lets `to` use a file of this node, and returns the ID for that.
    fn lend(
        &mut self,
        held: &Held,
        kind: &'static dyn Kind,
        here: NodeId,
        to: NodeId,
    ) -> Result<u64> {
        self.made.reserve(1, GFP_KERNEL)?;
        // Also without locks: the process may set some later.
        let claim = match self.needs_owner && kind.keeps_locks() {
            true => Some(self.claim(held)?),
            false => None,
        };
        let (claims, device) = (Claims::new(claim)?, devices::shown_for(held));
        let id = entry::add_claimed(held.clone(), claims, device, kind, to, here, here)?;
        if drops(Carried::Offset) {
            let _ = held.seek(0, 0);
        }
        self.made.push(id, GFP_KERNEL)?;
        Ok(id)
    }

    /// A claim of the caller on a file that it leaves here.
    #[inline(never)]
    fn claim(&mut self, held: &Held) -> Result<Arc<Claim>> {
        let owner = self.owner.clone().map_or_else(Owner::of_caller, Ok)?;
        // Before, because a claim that is dropped ends its locks.
        self.claims.reserve(1, GFP_KERNEL)?;
        let claim = Claim::new(held, self.owner.insert(owner))?;
        self.claims.push(claim.clone(), GFP_KERNEL)?;
        Ok(claim)
    }

    /// Whether the locks of the process on files of this node outlast its tasks here.
    pub fn keeps_locks(&self) -> bool {
        self.owner.is_some()
    }

    /// Asks the homes of files that are on other nodes for IDs that `to` may use.
    fn grant_all(&mut self, ours: &[(usize, NodeId, u64)], to: NodeId) -> Judged<()> {
        for n in 1..=crate::proto::id::MAX_NODE {
            let Some(home) = NodeId::new(n) else { continue };
            let mut places = KVVec::<usize>::new();
            let mut ids = KVVec::<u64>::new();
            for (k, _, id) in ours.iter().filter(|o| o.1 == home) {
                places.push(*k, GFP_KERNEL)?;
                ids.push(*id, GFP_KERNEL)?;
            }
            for (places, ids) in places.chunks(MAX_GRANTED).zip(ids.chunks(MAX_GRANTED)) {
                self.granted.reserve(1, GFP_KERNEL)?;
                let new = guest::grant(home, ids, to)?;
                for (k, id) in places.iter().zip(new.iter()) {
                    if let Some(f) = self.files.get_mut(*k) {
                        f.file.id = U64::new(*id);
                    }
                }
                self.granted.push((home, new), GFP_KERNEL)?;
            }
        }
        Ok(())
    }

    fn bytes(&self) -> usize {
        let files = self
            .files
            .iter()
            .map(|f| wire_file::file_bytes(f.path.len()));
        let rest = size_of::<Head>().saturating_add(size_of_val(self.fds.as_slice()));
        files.fold(rest, usize::saturating_add)
    }

    /// The body of the image's record of files.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn encode(&self) -> Result<KVVec<u8>> {
        let mut v = KVVec::with_capacity(self.bytes(), GFP_KERNEL)?;
        let head = Head {
            files: U32::new(self.files.len() as u32),
            fds: U32::new(self.fds.len() as u32),
        };
        v.extend_from_slice(wire::bytes(&head), GFP_KERNEL)?;
        for f in &self.files {
            let end = v.len().saturating_add(wire_file::file_bytes(f.path.len()));
            v.extend_from_slice(wire::bytes(&f.file), GFP_KERNEL)?;
            v.extend_from_slice(&f.path, GFP_KERNEL)?;
            v.resize(end, 0, GFP_KERNEL)?;
        }
        for d in &self.fds {
            v.extend_from_slice(wire::bytes(d), GFP_KERNEL)?;
        }
        Ok(v)
    }

    /// The process stays here: `to` may not use its files any more.
    pub fn release(&self) {
        // First, because its locks would end with the claims.
        drop(self.owner.as_ref().and_then(|owner| owner.resign()));
        entry::drop_all(&self.made);
        for (home, ids) in &self.granted {
            if guest::revoke(*home, ids).is_err() {
                pr_warn!(
                    "files: {} IDs of n{} cannot be released\n",
                    ids.len(),
                    home.get()
                );
            }
        }
    }
}
