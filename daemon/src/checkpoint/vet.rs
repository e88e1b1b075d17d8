// SPDX-License-Identifier: MIT OR Apache-2.0

//! The module trusts an image like root, and root on an edge node can write any image. So of such an image, only records pass that
//! its user could have made here with system calls. What is not named below is refused.

use std::collections::{BTreeMap, BTreeSet};

use ssi::image::family::{MAX_MEMBERS, Member};
use ssi::image::history::Zombie;
use ssi::image::{
    Action, Attribute, AttributeKind, CopyState, FileLock, Kind, Later, Mapping, MemoryState,
    NetworkPart, OwnData, OwnFile, OwnKind, ProcessRecord, Session, SigInfo, SocketEnd,
    SocketOption, Terminal, Thread, fixed,
};
use ssi::proto::file::{Attr, File, FileKind, Files};
use unum_api::site::EDGE_NODE;
use zerocopy::IntoBytes;

use super::error::{Error, Result, declined};
use super::records::{self, Summary};
use super::rewrite::put;

const ALL_CAPABILITIES: u64 = (1 << 41) - 1;
/// Those of a signal handler that sigaction(2) does not set.
const KERNEL_FLAGS: u64 = 0x0380_0000;
const SET_IDS: u32 = 0o6000;
/// Debian's values: the group `tty`, `vm.mmap_min_addr` and `fs.pipe-max-size`.
const TTY: u32 = 5;
const LOWEST_ADDRESS: u64 = 1 << 16;
const MAX_PIPE_BYTES: u64 = 1 << 20;
const INVALID: &str = "invalid records";
const OTHERS: &str = "a file of another user or group";

/// Whose the processes are.
#[derive(Clone, Default)]
pub(super) struct Identity {
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
}

/// Records that have passed.
#[derive(Default)]
pub(super) struct Vetted {
    pub records: Vec<u8>,
    /// The PIDs that they take.
    pub ids: BTreeSet<u32>,
    /// What the program could notice afterwards.
    pub changes: BTreeSet<&'static str>,
    user: Identity,
    processes: usize,
    /// Whether the present process has had these records.
    has_groups: bool,
    has_login: bool,
    signals: usize,
    /// Without their records, they would end as root.
    zombies: BTreeSet<u64>,
    files: BTreeMap<u32, OwnKind>,
}

pub(super) fn has(what: &str) -> Error {
    declined(
        EDGE_NODE,
        format!("a program with {what} cannot move to or from an edge node"),
    )
}

pub(super) fn must(is_fine: bool, otherwise: &str) -> Result<()> {
    is_fine.then_some(()).ok_or_else(|| has(otherwise))
}

fn open_file(file: &File) -> Result<()> {
    let can_be_lost = match file.file_kind() {
        Some(FileKind::Own | FileKind::Directory | FileKind::Device) => return Ok(()),
        Some(FileKind::Fifo | FileKind::Tty) => true,
        Some(FileKind::Socket) => matches!(
            file.rdev_major.get().cast_signed(),
            libc::AF_UNIX | libc::AF_INET | libc::AF_INET6 | libc::AF_NETLINK
        ),
        _ => false,
    };
    // An ID would claim a file that a node has lent.
    must(
        can_be_lost && file.id.get() == 0,
        "an open inotify, or a file on another node",
    )
}

impl Identity {
    pub(super) fn of(summary: &Summary) -> Self {
        let creds = &summary.first.creds;
        Self {
            uid: creds.uid,
            gid: creds.gid,
            groups: summary.supplementary.iter().copied().collect(),
        }
    }

    /// The state of a copied file, which nobody may take for one that root has written. Also returns its path.
    pub(super) fn copy<'a>(&self, state: &'a [u8]) -> Result<(CopyState, &'a [u8])> {
        let (old, rest) = fixed::<CopyState>(state)?;
        let path = rest
            .get(old.acl_bytes as usize..)
            .ok_or_else(|| has(INVALID))?;
        Ok((
            CopyState {
                uid: self.uid,
                gid: self.gid,
                acl_bytes: 0,
                ..old
            },
            path,
        ))
    }

    fn must_own(&self, uid: u32, gid: u32, mode: u32, is_terminal: bool) -> Result<()> {
        must(
            uid == self.uid
                && (gid == self.gid || is_terminal && gid == TTY)
                && mode & SET_IDS == 0,
            OTHERS,
        )
    }
}

impl Vetted {
    pub(super) fn of(bytes: &[u8], user: &Identity) -> Result<Self> {
        must(user.uid != 0, "the rights of root")?;
        let mut this = Self {
            user: user.clone(),
            ..Self::default()
        };
        records::all(bytes)?
            .into_iter()
            .try_for_each(|(kind, body)| this.add(kind, body))?;
        must(this.processes > 0 && this.zombies.is_empty(), INVALID).map(|()| this)
    }

    fn add(&mut self, kind: Kind, body: &[u8]) -> Result<()> {
        let mut new = None;
        match kind {
            Kind::Family if self.records.is_empty() => self.family(body)?,
            Kind::Process => self.process(&fixed(body)?.0)?,
            // The module would open such a file as root.
            _ if self.processes == 0 => return Err(has(INVALID)),
            Kind::Groups if !std::mem::replace(&mut self.has_groups, true) => {
                if !BTreeSet::from_iter(records::list::<u32>(body))
                    .iter()
                    .eq(&self.user.groups)
                {
                    self.changes
                        .insert("each of its processes gets the groups of all");
                }
                new = Some(self.user.groups.as_bytes().to_vec());
            }
            Kind::Thread => {
                let Thread { tid, state, .. } = fixed(body)?.0;
                let policy = state.policy.cast_signed() & !libc::SCHED_RESET_ON_FORK;
                must(
                    matches!(
                        policy,
                        libc::SCHED_OTHER | libc::SCHED_BATCH | libc::SCHED_IDLE
                    ) && matches!(state.io_priority >> 13, 0 | 2 | 3),
                    "a real-time priority",
                )?;
                self.ids.insert(tid);
            }
            Kind::Later => {
                let (old, rest) = fixed::<Later>(body)?;
                must(old.has_left_children == 0, "children on another node")?;
                self.has_login = true;
                let later = Later {
                    has_locks: 0,
                    login_uid: self.user.uid.wrapping_add(1),
                    login_session: u32::MAX,
                    ..old
                };
                new = Some([later.as_bytes(), rest].concat());
            }
            Kind::Mapping => {
                let (m, _) = fixed::<Mapping>(body)?;
                must(m.start >= LOWEST_ADDRESS, INVALID)?;
                must(m.locked_bytes() == 0, "locked memory")?;
            }
            Kind::OwnFile => new = self.own_file(body)?,
            Kind::OwnData => {
                use OwnKind::{Copy, Epoll, Fifo, Memory, Named, Pipe, Socket, Terminal};
                let (head, _) = fixed::<OwnData>(body)?;
                self.must_be(
                    head.number,
                    if head.follows == 0 {
                        &[Memory, Copy, Pipe, Fifo, Socket, Named, Terminal, Epoll]
                    } else {
                        &[Memory, Copy]
                    },
                )?;
            }
            Kind::Attribute => self.attribute(body)?,
            Kind::Session => {
                self.must_be(fixed::<Session>(body)?.0.number, &[OwnKind::Terminal])?
            }
            Kind::ExeCopy => self.must_be(fixed(body)?.0, &[OwnKind::Copy, OwnKind::Memory])?,
            // The module does not check how the file was opened, which matters for the other kinds.
            Kind::Lock => {
                let (lock, _) = fixed::<FileLock>(body)?;
                must(
                    lock.owner == FileLock::OF_WHOLE_FILE && lock.is_remote == 0,
                    "a lock on a file",
                )?;
            }
            Kind::Files => Files::parse(body)?
                .files()
                .try_for_each(|(file, _)| open_file(file))?,
            // All files are opened with the rights of the user.
            Kind::OpenedBy => return Ok(()),
            // They change what stat(2) says about files that the other side does not have.
            Kind::Device | Kind::Inode => {
                self.changes
                    .insert("its files get other device and inode numbers");
                return Ok(());
            }
            Kind::Auxv
            | Kind::Exe
            | Kind::Cwd
            | Kind::Page
            | Kind::Timers
            | Kind::Policy
            | Kind::History
            | Kind::FileSignals
            | Kind::EndedMain => {}
            // It only says that they use the network of their host.
            Kind::Network => must(
                body == NetworkPart {
                    address: 0,
                    of_node: 1,
                }
                .as_bytes(),
                "a port or an address of its own",
            )?,
            Kind::End => must(self.has_login, INVALID)?,
            // A longer one would overwrite what other threads of the stub are about to do.
            Kind::Affinity => must(body.len() <= 8 + 1024, INVALID)?,
            Kind::Actions => must(
                records::list::<Action>(body).all(|action| action.flags & KERNEL_FLAGS == 0),
                INVALID,
            )?,
            Kind::Signals => {
                self.signals += body.len() / size_of::<SigInfo>();
                must(self.signals <= 4096, "more than 4096 pending signals")?;
            }
            Kind::Zombie => {
                let (z, _) = fixed::<Zombie>(body)?;
                self.zombies.remove(&z.pid);
                new = Some(
                    Zombie {
                        uids: [self.user.uid; 3],
                        gids: [self.user.gid; 3],
                        ..z
                    }
                    .as_bytes()
                    .to_vec(),
                );
            }
            Kind::Terminal | Kind::KeptTerminal => return Err(has("the terminal of a login")),
            Kind::Seccomp | Kind::Namespaces | Kind::Sandbox | Kind::Landlock => {
                return Err(has("a sandbox"));
            }
            Kind::Aio => return Err(has("an AIO context")),
            Kind::Ipc => return Err(has("System V objects")),
            other => return Err(has(&format!("state of the kind {other:?}"))),
        }
        put(&mut self.records, kind, &[new.as_deref().unwrap_or(body)]);
        Ok(())
    }

    fn must_be(&self, number: u32, kinds: &[OwnKind]) -> Result<()> {
        must(
            self.files
                .get(&number)
                .is_some_and(|kind| kinds.contains(kind)),
            INVALID,
        )
    }

    fn family(&mut self, body: &[u8]) -> Result<()> {
        let (root, rest) = fixed::<Member>(body)?;
        self.ids.insert(root.pid);
        for member in records::list::<Member>(rest) {
            must(member.parent != 0, INVALID)?;
            self.ids.insert(member.pid);
            self.zombies
                .extend((!member.is_alive()).then_some(u64::from(member.pid)));
            // The root gets a group and a session with its own number.
            self.ids
                .extend((member.group != root.group).then_some(member.group));
            self.ids
                .extend((member.session != root.session).then_some(member.session));
        }
        Ok(())
    }

    fn process(&mut self, p: &ProcessRecord) -> Result<()> {
        let c = &p.creds;
        must(
            [c.uid, c.euid, c.suid, c.fsuid] == [self.user.uid; 4]
                && [c.gid, c.egid, c.sgid, c.fsgid] == [self.user.gid; 4],
            "the rights of another user or group",
        )?;
        // A set-user-ID program may go wrong when it lacks a capability.
        must(
            c.cap_inheritable | c.cap_permitted | c.cap_effective | c.cap_ambient == 0
                && c.cap_bset & ALL_CAPABILITIES == ALL_CAPABILITIES
                && c.securebits == 0,
            "other capabilities than a login",
        )?;
        must(p.state.dumpable == 1, "memory that its user may not read")?;
        must(p.state.future_locks == 0, "locked memory")?;
        must(p.hops < 1 << 30 && self.processes < MAX_MEMBERS, INVALID)?;
        (self.processes, self.has_groups, self.has_login) = (self.processes + 1, false, false);
        self.ids.insert(p.pid);
        Ok(())
    }

    /// Returns the new body, if there is one.
    fn own_file(&mut self, body: &[u8]) -> Result<Option<Vec<u8>>> {
        let (head, state) = fixed::<OwnFile>(body)?;
        let kind = OwnKind::from_u32(head.kind).ok_or_else(|| has(INVALID))?;
        let has_two = matches!(
            kind,
            OwnKind::Pipe | OwnKind::Fifo | OwnKind::Socket | OwnKind::Terminal
        );
        for number in head.number..=head.number.saturating_add(has_two.into()) {
            must(self.files.insert(number, kind).is_none(), INVALID)?;
        }
        match kind {
            OwnKind::Copy => {
                let (new, path) = self.user.copy(state)?;
                if !state.starts_with(new.as_bytes()) {
                    self.changes
                        .insert("its copies of files become those of its user, without ACLs");
                }
                return Ok(Some([head.as_bytes(), new.as_bytes(), path].concat()));
            }
            OwnKind::Memory if !state.is_empty() => {
                let (s, _) = fixed::<MemoryState>(state)?;
                self.user.must_own(s.uid, s.gid, s.mode, false)?;
            }
            OwnKind::Terminal => {
                let (s, _) = fixed::<Terminal>(state)?;
                if s.mode != 0 {
                    self.user.must_own(s.uid, s.gid, s.mode, true)?;
                }
            }
            OwnKind::Socket => {
                let (mut ends, names) = fixed::<[SocketEnd; 2]>(state)?;
                ends.iter_mut()
                    .filter(|end| end.kind != 0)
                    .try_for_each(|end| self.peer(end))?;
                return Ok(Some([head.as_bytes(), ends.as_bytes(), names].concat()));
            }
            OwnKind::Pipe | OwnKind::Fifo => {
                must(head.bytes <= MAX_PIPE_BYTES, "a pipe of more than 1 MiB")?
            }
            OwnKind::Timer => must(
                matches!(
                    fixed(state)?.0,
                    libc::CLOCK_REALTIME | libc::CLOCK_MONOTONIC | libc::CLOCK_BOOTTIME
                ),
                "an alarm clock",
            )?,
            // The module makes these with the rights of the user, or they need none.
            OwnKind::Memory
            | OwnKind::Path
            | OwnKind::Equal
            | OwnKind::Again
            | OwnKind::Listener
            | OwnKind::Named
            | OwnKind::Reset
            | OwnKind::Journal
            | OwnKind::NodeFile
            | OwnKind::Event
            | OwnKind::Signals
            | OwnKind::Epoll => {}
            OwnKind::Inet => return Err(has("a TCP or UDP port")),
            OwnKind::Log if head.bytes == u64::from(ssi::image::SYSLOG_SOCKET) => {}
            OwnKind::Proc | OwnKind::TaskFile => return Err(has("an open file of /proc")),
            other => return Err(has(&format!("an open {}", other.name()))),
        }
        Ok(None)
    }

    /// A service that is passed this socket would take it for one of that process.
    fn peer(&mut self, end: &mut SocketEnd) -> Result<()> {
        if !self.ids.contains(&end.peer_pid) && std::mem::take(&mut end.peer_pid) != 0 {
            self.changes
                .insert("its sockets forget the PIDs of peers that do not move");
        }
        must(
            [(self.user.uid, self.user.gid), (u32::MAX, u32::MAX)]
                .contains(&(end.peer_uid, end.peer_gid)),
            OTHERS,
        )
    }

    fn attribute(&self, body: &[u8]) -> Result<()> {
        let (head, value) = fixed::<Attribute>(body)?;
        match AttributeKind::from_u32(head.kind) {
            Some(AttributeKind::Flags | AttributeKind::Lines) => Ok(()),
            Some(AttributeKind::Charge) => must(fixed::<u32>(value)?.0 < 1 << 23, INVALID),
            // These get only their times.
            Some(AttributeKind::Inode)
                if self
                    .must_be(head.number, &[OwnKind::Memory, OwnKind::Terminal])
                    .is_ok() =>
            {
                Ok(())
            }
            Some(AttributeKind::Inode) => {
                let (a, _) = fixed::<Attr>(value)?;
                self.user
                    .must_own(a.uid.get(), a.gid.get(), a.mode.get(), false)
            }
            Some(AttributeKind::SocketOption) => {
                let (option, _) = fixed::<SocketOption>(value)?;
                must(
                    option.level.cast_signed() == libc::SOL_SOCKET
                        && matches!(
                            option.name.cast_signed(),
                            libc::SO_REUSEADDR
                                | libc::SO_KEEPALIVE
                                | libc::SO_LINGER
                                | libc::SO_ERROR
                        ),
                    "unusual options of a socket",
                )
            }
            _ => Err(has("unusual attributes of a file")),
        }
    }
}

#[cfg(test)]
mod tests;
