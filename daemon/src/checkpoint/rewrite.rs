// SPDX-License-Identifier: MIT OR Apache-2.0

//! Fits stored records to the files and the rights of today.

use std::collections::{BTreeMap, BTreeSet};

use ssi::image::{
    Head, Kind, Mapping, OwnData, OwnFile, OwnKind, PathState, ProcessRecord, Thread, Way, fixed,
};
use ssi::proto::attach::Position;
use ssi::proto::file::{self, Fd, File, FileKind, Files, file_bytes, flag};
use zerocopy::{FromZeros, IntoBytes};

use super::dead::Dead;
use super::error::Result;
use super::format::{Kept, Use};
use super::records::{self, ByPath, Summary, outputs};
use super::watches::{self, Fate, Lookup};
use crate::transport::messages::checkpoint::Bounds;

/// The number of the file that takes lost output. Those of kept files follow. The module gives out lower ones.
pub(super) const OUTPUT: u32 = 15 << 20;
pub(super) const FIRST_KEPT: u32 = OUTPUT + 1;
pub(super) const OUTPUT_FLAGS: u32 = 1 | flag::APPEND | flag::LARGE;

#[derive(Default)]
pub(super) struct Changes {
    /// The files that are not what they were.
    pub kept: Vec<Kept>,
    /// The paths among them that descriptors do not get either.
    pub replaced: BTreeSet<Vec<u8>>,
    /// The files and directories whose descriptors are left dead.
    pub dead: BTreeSet<Vec<u8>>,
    pub dead_listings: BTreeSet<Vec<u8>>,
    /// The paths that are opened in place of others.
    pub new_paths: BTreeMap<Vec<u8>, Vec<u8>>,
    /// What paths lead to now.
    pub states: BTreeMap<Vec<u8>, PathState>,
    /// The lengths of the logs that have become shorter, or to which others have written.
    pub log_ends: BTreeMap<Vec<u8>, u64>,
    /// The paths of the files that must stay as they are found.
    pub pinned: BTreeSet<Vec<u8>>,
    /// Records that say with whose rights files are opened.
    pub openers: Vec<u8>,
    pub output: Option<(Vec<u8>, PathState)>,
    /// The groups that the user has left.
    pub lost_groups: Vec<u32>,
    pub bounds: Option<Bounds>,
    /// Whether the processes start although the processor lacks features, or the kernel is older.
    pub ignores_machine: bool,
}

pub(super) fn put(out: &mut Vec<u8>, kind: Kind, parts: &[&[u8]]) {
    let len = u32::try_from(parts.iter().map(|part| part.len()).sum::<usize>()).unwrap_or(u32::MAX);
    out.extend(
        Head {
            kind: kind.with_flags(),
            len,
        }
        .as_bytes(),
    );
    parts.iter().for_each(|part| out.extend_from_slice(part));
    out.resize(out.len().next_multiple_of(8), 0);
}

impl Changes {
    fn number_of(&self, path: &[u8]) -> Option<u32> {
        (FIRST_KEPT..)
            .zip(&self.kept)
            .find(|(_, kept)| kept.path == path)
            .map(|found| found.0)
    }

    /// The kept copy that a mapping shows from now on. A mapping names its file by `path`, or by number if the file is also open.
    fn copy_for(&self, m: &Mapping, path: &[u8], summary: &Summary) -> Option<u32> {
        if !matches!(Way::from_u32(m.way), Some(Way::File | Way::FilePaged)) {
            return None;
        }
        match summary.by_path.get(&m.special) {
            Some(open) => self.number_of(self.replaced.get(&open.path)?),
            None => self.number_of(path),
        }
    }

    pub(super) fn apply(
        &self,
        bytes: &[u8],
        summary: &Summary,
        lookup: Lookup<'_>,
    ) -> Result<Vec<u8>> {
        let (mut new, mut pid, mut is_user) = (Vec::with_capacity(bytes.len()), 0, false);
        let (all, out) = (records::all(bytes)?, &mut new);
        let dead = Dead {
            paths: &self.dead,
            listings: &self.dead_listings,
            summary,
        };
        for (k, &(kind, body)) in all.iter().enumerate() {
            match kind {
                _ if dead.omits(kind, body)? => {}
                Kind::Process => {
                    let (p, rest) = fixed::<ProcessRecord>(body)?;
                    put(out, kind, &[self.process(&p).as_bytes(), rest]);
                    if std::mem::replace(&mut pid, p.pid) == 0 {
                        self.add_files(out);
                    }
                    is_user = p.creds.euid == summary.user;
                }
                Kind::Groups if is_user => {
                    let left = body
                        .as_chunks()
                        .0
                        .iter()
                        .filter(|id| !self.lost_groups.contains(&u32::from_le_bytes(**id)));
                    put(
                        out,
                        kind,
                        &[left.copied().collect::<Vec<_>>().as_flattened()],
                    );
                }
                // After the stored records about openers, which they override.
                Kind::End if pid == summary.first.pid => {
                    out.extend(&self.openers);
                    put(out, kind, &[body]);
                }
                Kind::Thread => {
                    let (mut thread, rest) = fixed::<Thread>(body)?;
                    thread.state.nice = thread
                        .state
                        .nice
                        .max(self.bounds.as_ref().map_or(i32::MIN, |b| b.nice));
                    put(out, kind, &[thread.as_bytes(), rest]);
                }
                Kind::Terminal
                    if all
                        .get(k + 1)
                        .is_none_or(|next| next.0 != Kind::KeptTerminal) =>
                {
                    put(out, kind, &[body]);
                    put(out, Kind::KeptTerminal, &[Position::default().as_bytes()]);
                }
                Kind::Exe if let Some(number) = self.number_of(body) => {
                    put(out, Kind::ExeCopy, &[u64::from(number).as_bytes()])
                }
                Kind::Mapping => {
                    let (m, path) = fixed::<Mapping>(body)?;
                    match self.copy_for(&m, path, summary) {
                        Some(special) => put(out, kind, &[Mapping { special, ..m }.as_bytes()]),
                        None => put(out, kind, &[body]),
                    }
                }
                Kind::OwnFile => put(out, kind, &[&self.own_file(body, summary, lookup)?]),
                Kind::OwnData => match fixed::<OwnData>(body)?.0 {
                    OwnData {
                        number,
                        follows: OwnData::AFTER_COMMIT,
                        ..
                    } => put(out, kind, &[asked(number).as_bytes()]),
                    _ => put(out, kind, &[body]),
                },
                Kind::Files => {
                    let mut table = dead.replace(&self.rewind(body, summary)?)?;
                    if self.output.is_some() {
                        table = redirect(&table, pid, summary)?;
                    }
                    put(out, kind, &[&table]);
                }
                _ => put(out, kind, &[body]),
            }
        }
        Ok(new)
    }

    /// Moves the position in such a log to its end. The next write would leave zeros before it otherwise, or overwrite lines.
    fn rewind(&self, body: &[u8], summary: &Summary) -> Result<Vec<u8>> {
        let mut new = body.to_vec();
        let mut at = size_of::<file::Head>();
        for (old, name) in Files::parse(body)?.files() {
            if old.file_kind() == Some(FileKind::Own)
                && let Ok(number) = u32::try_from(old.id.get())
                && let Some(open) = summary.by_path.get(&number)
                && let Some(end) = self.log_ends.get(&open.path)
            {
                let pos = match open.used {
                    Use::Extended => (*end).into(),
                    _ => old.pos.get().min(*end).into(),
                };
                new[at..][..size_of::<File>()].copy_from_slice(File { pos, ..*old }.as_bytes());
            }
            at += file_bytes(name.len());
        }
        Ok(new)
    }

    fn process(&self, stored: &ProcessRecord) -> ProcessRecord {
        let mut p = *stored;
        if let Some(bounds) = &self.bounds {
            for (limit, most) in p.state.rlim.iter_mut().zip(&bounds.limits) {
                *limit = limit.map(|value| value.min(*most));
            }
            p.state.oom_score_adj = p.state.oom_score_adj.max(bounds.oom.min(0));
        }
        if self.ignores_machine {
            p.started_on.series.zero();
            p.started_on.cpuid.zero();
        }
        p
    }

    fn add_files(&self, out: &mut Vec<u8>) {
        for (number, kept) in (FIRST_KEPT..).zip(&self.kept) {
            let head = OwnFile {
                number,
                kind: OwnKind::Copy as u32,
                bytes: kept.bytes,
            };
            put(
                out,
                Kind::OwnFile,
                &[head.as_bytes(), &kept.state, &kept.path],
            );
            put(out, Kind::OwnData, &[asked(number).as_bytes()]);
        }
        if let Some((path, state)) = &self.output {
            let head = OwnFile {
                number: OUTPUT,
                kind: OwnKind::Path as u32,
                bytes: 0,
            };
            put(
                out,
                Kind::OwnFile,
                &[
                    head.as_bytes(),
                    PathState {
                        flags: OUTPUT_FLAGS,
                        ..*state
                    }
                    .as_bytes(),
                    path,
                ],
            );
        }
    }

    fn fate_of(&self, watched: &[u8], summary: &Summary) -> Fate<'_> {
        let is_read = |file: &ByPath| {
            file.path == watched && file.used == Use::Read && file.state.bytes != u64::MAX
        };
        match self.new_paths.get(watched) {
            Some(name) => Fate::Renamed(name),
            None if self.replaced.contains(watched) => Fate::Replaced,
            None if summary.by_path.values().any(is_read) => Fate::Open,
            None => Fate::Closed,
        }
    }

    fn own_file(&self, body: &[u8], summary: &Summary, lookup: Lookup<'_>) -> Result<Vec<u8>> {
        let (head, state) = fixed::<OwnFile>(body)?;
        let again = |copy: u32, flags: u64| {
            [
                OwnFile {
                    kind: OwnKind::Again as u32,
                    bytes: copy.into(),
                    ..head
                }
                .as_bytes(),
                flags.as_bytes(),
            ]
            .concat()
        };
        Ok(match OwnKind::from_u32(head.kind) {
            Some(OwnKind::Path | OwnKind::Fifo) => {
                let (old, path) = fixed::<PathState>(state)?;
                // With its handle, the module would take a file on NFS that has changed.
                let new = PathState {
                    flags: old.flags,
                    handle: 0,
                    ..*self.states.get(path).unwrap_or(&old)
                };
                match self
                    .number_of(path)
                    .filter(|_| self.replaced.contains(path))
                {
                    Some(copy) => again(copy, old.flags.into()),
                    None => {
                        let path = self.new_paths.get(path).map_or(path, Vec::as_slice);
                        [head.as_bytes(), new.as_bytes(), path].concat()
                    }
                }
            }
            Some(OwnKind::Equal) => {
                let (flags, path) = fixed::<u64>(state)?;
                self.number_of(path)
                    .map_or_else(|| body.to_vec(), |copy| again(copy, flags))
            }
            Some(OwnKind::Inotify) => {
                let state = watches::renew(state, lookup, |path| self.fate_of(path, summary))?;
                [head.as_bytes(), &state].concat()
            }
            _ => body.to_vec(),
        })
    }
}

fn asked(number: u32) -> OwnData {
    OwnData {
        number,
        follows: OwnData::IN_PAUSE,
        offset: 0,
    }
}

fn redirect(body: &[u8], pid: u32, summary: &Summary) -> Result<Vec<u8>> {
    let (files, mut new, mut at) = (Files::parse(body)?, body.to_vec(), size_of::<file::Head>());
    let (outputs, mut input) = (outputs(&files), None);
    let first = files.fds().first().filter(|d| d.fd.get() == 0);
    for (k, (old, name)) in files.files().enumerate() {
        if outputs.contains(&k) && summary.is_redirected(pid, old) {
            if let Some(fd) = first.filter(|d| d.index() == k) {
                input = Some((fd, &body[at..][..file_bytes(name.len())]));
            }
            let file = File {
                id: u64::from(OUTPUT).into(),
                kind: (FileKind::Own as u16).into(),
                flags: OUTPUT_FLAGS.into(),
                home: old.home,
                path_bytes: old.path_bytes,
                ..File::new_zeroed()
            };
            new[at..][..size_of::<File>()].copy_from_slice(file.as_bytes());
        }
        at += file_bytes(name.len());
    }
    // The standard input keeps the terminal, which has hung up.
    if let Some((fd, file)) = input {
        let count = files.files().count();
        let fd = Fd::new(0, count, fd.flags.get() & Fd::CLOEXEC != 0);
        new.splice(at..at + size_of::<Fd>(), [file, fd.as_bytes()].concat());
        new[..4].copy_from_slice(&u32::try_from(count + 1).unwrap_or(0).to_le_bytes());
    }
    Ok(new)
}
