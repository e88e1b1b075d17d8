// SPDX-License-Identifier: MIT OR Apache-2.0

//! What this daemon needs to know of the module's records.

use std::collections::{BTreeMap, BTreeSet};

use ssi::image::family::Member;
use ssi::image::{
    EpollEntry, FileLock, Kind, Machine, Mapping, MemoryState, OwnData, OwnFile, OwnKind,
    PathState, ProcessRecord, Records, Terminal, Thread, fixed,
};
use ssi::proto::file::{File, FileKind, Files, Way, flag, terminal_number};
use zerocopy::FromBytes;

use super::error::{Result, about_file, declined, shown};
use super::format::Use;
use super::openers::Openers;
use crate::migration::logins::SESSIONS;
use crate::migration::plan::{Fate, Plan};

/// How many losses are named.
const MAX_NAMED: usize = 16;
/// The mode of a descriptor that a restart has left dead. It does not keep its program from being stored again.
pub(super) const DEAD_MODE: u32 = libc::S_IFREG | libc::S_ISVTX;

/// An open file that the module opens by its path.
pub(super) struct ByPath {
    pub path: Vec<u8>,
    pub state: PathState,
    pub used: Use,
    pub is_locked: bool,
    pub is_mapped: bool,
    pub position: u64,
}

#[derive(Default)]
pub(super) struct Summary {
    pub first: ProcessRecord,
    /// The working directory of the first process, and those of all.
    pub cwd: Vec<u8>,
    pub cwds: BTreeSet<Vec<u8>>,
    /// The machines on which the processes were started.
    pub started_on: Vec<Machine>,
    pub pids: BTreeSet<u32>,
    /// Of processes and threads.
    pub ids: BTreeSet<u32>,
    /// Of process groups and sessions.
    pub groups: BTreeSet<u32>,
    pub tokens: Vec<u64>,
    /// The same by their PIDs. A process that is alone has that of the request.
    pub token_of: BTreeMap<u32, u64>,
    pub is_plain: bool,
    /// The processes whose memory the user of the tree can write anyway.
    pub plain: BTreeSet<u32>,
    /// All IDs of the processes. One with capabilities counts as root.
    pub uids: BTreeSet<u32>,
    pub gids: BTreeSet<u32>,
    /// The real and the supplementary groups of those that belong to the user of the tree.
    pub real_gids: BTreeSet<u32>,
    pub supplementary: BTreeSet<u32>,
    /// The user of the tree: that of its first process, unless this is a wrapper.
    pub user: u32,
    is_of_user: bool,
    pub openers: Openers,
    /// The files whose contents are not in the records.
    pub asked: Vec<u32>,
    pub by_path: BTreeMap<u32, ByPath>,
    /// The open directories, each with whether it is being listed.
    pub directories: BTreeMap<Vec<u8>, bool>,
    /// Those of them that have been listed only in part.
    pub half_listed: BTreeSet<Vec<u8>>,
    /// The paths that inotify watches.
    pub watched: BTreeSet<Vec<u8>>,
    /// The paths that open files without names have had.
    pub nameless: Vec<Vec<u8>>,
    /// The files in `/dev/shm` that the module creates.
    pub shared_names: Vec<Vec<u8>>,
    /// Whether the standard output or error of a process leads to something that stays behind, and a file can take its place.
    pub loses_output: bool,
    /// The terminals of the sessions that the roots lead.
    terminals: BTreeSet<u64>,
    /// The processes that watch their standard streams with epoll, which takes no regular file.
    polling: BTreeSet<u32>,
    /// The processes that lose sockets.
    disconnected: BTreeSet<u32>,
    losses: BTreeSet<String>,
}

pub(super) fn all(bytes: &[u8]) -> Result<Vec<(Kind, &[u8])>> {
    let mut records = Records::new(bytes);
    Ok(std::iter::from_fn(|| records.next_record().transpose())
        .collect::<std::result::Result<_, _>>()?)
}

pub(super) fn list<T: FromBytes>(bytes: &[u8]) -> impl Iterator<Item = T> {
    bytes
        .chunks(size_of::<T>())
        .filter_map(|one| T::read_from_bytes(one).ok())
}

/// The places of the files that are open as standard output and error.
pub(super) fn outputs(files: &Files<'_>) -> Vec<usize> {
    files
        .fds()
        .iter()
        .filter(|d| matches!(d.fd.get(), 1 | 2))
        .map(ssi::proto::file::Fd::index)
        .collect()
}

impl Summary {
    /// Refuses what no restart could make right.
    pub(super) fn of(bytes: &[u8]) -> Result<Self> {
        Self::of_user(bytes, 0)
    }

    /// The same for the image of this user, whose first process may be a wrapper.
    pub(super) fn of_user(bytes: &[u8], user: u32) -> Result<Self> {
        let mut this = Self {
            user,
            is_plain: true,
            ..Self::default()
        };
        let (mut pid, mut epolls) = (0, BTreeSet::new());
        for (kind, body) in all(bytes)? {
            this.openers.note(kind, body)?;
            match kind {
                Kind::Family => list(body).for_each(|m: Member| {
                    this.ids.insert(m.pid);
                    this.groups.extend([m.group, m.session]);
                    this.tokens.push(m.token);
                    this.token_of.insert(m.pid, m.token);
                }),
                Kind::Process => pid = this.note_process(&fixed(body)?.0),
                Kind::Thread => drop(this.ids.insert(fixed::<Thread>(body)?.0.tid)),
                Kind::Groups if this.is_of_user => this.supplementary.extend(list::<u32>(body)),
                Kind::Cwd => {
                    if this.cwds.is_empty() {
                        this.cwd = body.to_vec();
                    }
                    this.cwds.insert(body.to_vec());
                }
                Kind::Terminal => {
                    let (terminal, _) = fixed::<Terminal>(body)?;
                    this.terminals
                        .insert(terminal_number(terminal.major, terminal.minor));
                }
                Kind::OwnFile => {
                    let (file, state) = fixed::<OwnFile>(body)?;
                    epolls.extend((file.kind == OwnKind::Epoll as u32).then_some(file.number));
                    this.note_own(&file, state)?;
                }
                Kind::OwnData => match fixed::<OwnData>(body)? {
                    (
                        OwnData {
                            number,
                            follows: OwnData::IN_PAUSE | OwnData::AFTER_COMMIT,
                            ..
                        },
                        _,
                    ) => this.asked.push(number),
                    (head, data) if epolls.contains(&head.number) => {
                        this.polling.extend(
                            list::<EpollEntry>(data)
                                .filter(|entry| entry.file <= 2)
                                .map(|entry| entry.pid),
                        );
                    }
                    _ => {}
                },
                Kind::Lock => drop(
                    this.by_path
                        .entry(fixed::<FileLock>(body)?.0.number)
                        .and_modify(|file| file.is_locked = true),
                ),
                Kind::Mapping => {
                    let (m, _) = fixed::<Mapping>(body)?;
                    if m.way != ssi::image::Way::Kernel as u32
                        && let Some(file) = this.by_path.get_mut(&m.special)
                    {
                        file.is_mapped = true;
                        if m.flags & Mapping::SHARED != 0 && file.used != Use::Read {
                            file.used = Use::Rewritten;
                        }
                    }
                }
                Kind::Files => this.note_files(pid, &Files::parse(body)?)?,
                _ => {}
            }
        }
        this.tokens.retain(|token| *token != 0);
        Ok(this)
    }

    /// Whether the processes have more than one user or group ID.
    pub(super) fn is_mixed(&self) -> bool {
        self.uids.len() > 1 || self.gids.len() > 1
    }

    fn note_process(&mut self, p: &ProcessRecord) -> u32 {
        if self.pids.is_empty() {
            self.first = *p;
            if p.creds.uid != 0 {
                self.user = p.creds.uid;
            }
        }
        let c = &p.creds;
        self.uids.extend([
            c.uid,
            c.euid,
            c.suid,
            c.fsuid,
            if c.cap_permitted == 0 { c.uid } else { 0 },
        ]);
        self.gids.extend([c.gid, c.egid, c.sgid, c.fsgid]);
        self.is_of_user = c.euid == self.user;
        self.real_gids.extend(self.is_of_user.then_some(c.gid));
        self.is_plain &= !self.is_mixed() && (c.uid == 0 || p.state.dumpable == 1);
        let is_own = [c.uid, c.euid, c.suid, c.fsuid] == [self.user; 4]
            && [c.egid, c.sgid, c.fsgid] == [c.gid; 3];
        let is_open = c.uid == 0 || p.state.dumpable == 1 && c.cap_permitted == 0;
        self.plain.extend((is_own && is_open).then_some(p.pid));
        self.started_on.push(p.started_on);
        self.pids.insert(p.pid);
        self.ids.insert(p.pid);
        p.pid
    }

    fn note_own(&mut self, file: &OwnFile, state: &[u8]) -> Result<()> {
        match OwnKind::from_u32(file.kind) {
            Some(OwnKind::Path | OwnKind::Fifo) => {
                let (state, path) = fixed::<PathState>(state)?;
                let used = match state.flags & flag::ACCMODE {
                    0 => Use::Read,
                    _ if state.flags & flag::APPEND != 0 => Use::Appended,
                    flag::READ_WRITE => Use::Rewritten,
                    _ => Use::Extended,
                };
                self.by_path.extend((!path.is_empty()).then(|| {
                    (
                        file.number,
                        ByPath {
                            path: path.to_vec(),
                            state,
                            used,
                            is_locked: false,
                            is_mapped: false,
                            position: 0,
                        },
                    )
                }));
            }
            Some(OwnKind::Memory) => match fixed::<MemoryState>(state) {
                Ok((state, path)) if state.mode & MemoryState::NAMED != 0 => {
                    self.shared_names.push(path.to_vec());
                }
                Ok((state, path)) if state.mode & MemoryState::IN_PLACE != 0 => {
                    self.nameless.push(path.to_vec());
                }
                _ => {}
            },
            Some(OwnKind::Inotify) => {
                let (_, watches, _) = super::watches::parse(state)?;
                self.watched
                    .extend(watches.iter().map(|one| one.1.to_vec()));
            }
            Some(OwnKind::ClusterMemory | OwnKind::Attachment) => {
                return Err(declined(
                    "file-unfit",
                    "it uses memory that nodes share, which no image can contain",
                ));
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether a wrapper does without the file of this name: the FIFO of a session that is made anew, or what it has inherited from
    /// cron or atd.
    pub(super) fn is_needless(&self, name: &[u8]) -> bool {
        const INHERITED: [&[u8]; 3] = [
            b"/run/atd.pid",
            b"/run/crond.pid",
            b"/var/spool/cron/atjobs",
        ];
        name.starts_with(SESSIONS.as_bytes())
            || self.user != self.first.creds.uid && INHERITED.contains(&name)
    }

    fn is_lost(&self, file: &File) -> bool {
        let numbers = [
            terminal_number(file.rdev_major.get(), file.rdev_minor.get()),
            file.pos.get(),
        ];
        let is_kept = file.file_kind() == Some(FileKind::Tty)
            && numbers.iter().any(|number| self.terminals.contains(number));
        file.file_kind()
            .is_some_and(|kind| kind.way() == Way::Forward)
            && !is_kept
    }

    /// Whether a file takes the place of this standard output or error of a process.
    pub(super) fn is_redirected(&self, pid: u32, file: &File) -> bool {
        self.is_lost(file)
            && !self.polling.contains(&pid)
            && file.file_kind() != Some(FileKind::Regular)
    }

    fn note_files(&mut self, pid: u32, files: &Files<'_>) -> Result<()> {
        let outputs = outputs(files);
        for (k, (file, name)) in files.files().enumerate() {
            match file.file_kind() {
                Some(FileKind::Own) => {
                    let open = u32::try_from(file.id.get())
                        .ok()
                        .and_then(|number| self.by_path.get_mut(&number));
                    if let Some(open) = open {
                        open.position = file.pos.get();
                        if open.used == Use::Extended && open.position < open.state.bytes {
                            open.used = Use::Rewritten;
                        }
                    }
                }
                _ if self.is_needless(name) => {}
                Some(FileKind::Directory) => {
                    *self.directories.entry(name.to_vec()).or_default() |= file.pos.get() != 0;
                    // The ID is 1 more than a hash of the next names, which is 0 at the end.
                    self.half_listed
                        .extend((file.id.get() > 1).then(|| name.to_vec()));
                }
                Some(FileKind::Regular) if file.mode.get() != DEAD_MODE => {
                    return Err(about_file(
                        name,
                        "it could not be opened again: it is open on another node, has a lease, its mode forbids it, or it is deleted and has another user or name",
                    ));
                }
                _ if outputs.contains(&k) && self.is_redirected(pid, file) => {
                    self.loses_output = true
                }
                Some(FileKind::Socket) => drop(self.disconnected.insert(pid)),
                Some(FileKind::Fifo) => self
                    .losses
                    .extend(["its pipes to other programs".to_owned()]),
                _ if self.is_lost(file) && self.losses.len() < MAX_NAMED => {
                    self.losses.extend([shown(name)])
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn output_name(&self) -> String {
        format!("unum-{}.out", self.first.pid)
    }

    /// Does not count the sockets of this process as lost.
    pub(super) fn overlook_sockets_of(&mut self, pid: u32) {
        self.disconnected.remove(&pid);
    }

    /// Adds the open files that the image lacks to its plan.
    pub(super) fn plan(&self, plan: &mut Plan) {
        plan.about("descriptors");
        if !self.disconnected.is_empty() {
            plan.leave_open("its connections to other programs".into());
        }
        for what in &self.losses {
            plan.leave_open(what.as_str().into());
        }
        let note = || {
            format!(
                "it loses its terminal or pipe, and will write to {}",
                self.output_name()
            )
        };
        plan.tell(
            Fate::Lost,
            "its standard output",
            self.loses_output.then(note),
        );
    }
}
