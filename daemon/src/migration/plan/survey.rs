// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a process tree uses on its source, and what follows from the answer of a target.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

use nix::sys::stat::{major, minor};
use ssi::proto::id::NodeId;
use ssi::proto::node_file::is_node_file;
use ssi::proto::uapi::{Device, FileId};
use unum_api::failure::Failure;

use super::capacity::no_room;
use super::cpus::Bindings;
use super::{forked, memory, paths};
use crate::module::forecast::SegmentRoom;
use crate::process::{proc, ties};
use crate::transport::messages::Mount;
use crate::transport::messages::plan::{Fit, MAX_PATHS, Needs, OpenFile};

/// Total length of the paths in [`Needs`]. The target tries further ones only in the move itself, which it refuses if they fail.
const MAX_NAMED_BYTES: usize = 32 * 1024;
/// What a thread, an open file or a mapping, and shared memory add to the longest pause. Only the modules see whether that makes progress.
const THREAD_MS: usize = 200;
const FILE_MS: usize = 1;
const BYTES_IN_A_MS: u64 = 10_000;

/// A process tree at one moment.
#[derive(Debug, Default)]
pub struct Survey {
    /// What the target is asked.
    pub needs: Needs,
    /// The CPUs to which its threads are bound.
    pub cpus: Bindings,
    /// The files on shared file systems that are its logs.
    pub outputs: Vec<FileId>,
    /// Its memory with names in `/dev/shm`.
    named_bytes: u64,
    /// The files of [`Needs::open`], and the sockets of [`Needs::listeners`].
    open: Vec<FileId>,
    listeners: Vec<FileId>,
    /// The indexes of the mounts on which it has a working directory, or a file open or mapped.
    used_mounts: BTreeSet<usize>,
}

fn id_of(file: &Metadata) -> FileId {
    let number = |n: u64| u32::try_from(n).unwrap_or(u32::MAX).into();
    FileId {
        major: number(major(file.dev())),
        minor: number(minor(file.dev())),
        ino: file.ino().into(),
    }
}

fn marked<'a, T>(all: &'a [T], marks: &'a [bool]) -> impl Iterator<Item = &'a T> {
    all.iter().zip(marks).filter(|one| *one.1).map(|one| one.0)
}

impl Survey {
    /// Looks at these processes, which use these shared file systems. Blocks, for long if a file server does not answer.
    pub fn of(pids: &[u32], mounts: &[(Device, Mount)], for_good: bool) -> Self {
        let repeated_bytes = forked::repeated_bytes(pids);
        let look = if for_good {
            ties::open_here
        } else {
            ties::files_here
        };
        let (open, maps) = (
            Vec::from_iter(pids.iter().copied().map(look)),
            memory::maps(pids),
        );
        let shared_bytes = memory::shared_bytes_with(pids, &open, &maps);
        let threads: usize = pids.iter().map(|pid| proc::threads(*pid).len()).sum();
        let files: usize = pids
            .iter()
            .filter_map(|pid| usize::try_from(ties::count(*pid)).ok())
            .sum();
        let mappings: usize = maps
            .iter()
            .map(|text| crate::process::maps::mappings(text).count())
            .sum();
        let needs = Needs {
            extra_ms: (threads * THREAD_MS + (files + mappings) * FILE_MS) as u64
                + shared_bytes / BYTES_IN_A_MS,
            private_bytes: memory::distinct_bytes(pids, repeated_bytes),
            repeated_bytes,
            shared_bytes,
            for_good,
            ..Needs::default()
        };
        let mut survey = Self {
            cpus: Bindings::of(pids),
            named_bytes: match needs.shared_bytes {
                0 => 0,
                _ => memory::named_bytes(pids),
            },
            needs,
            ..Self::default()
        };
        let mut listening = for_good.then(paths::listeners).unwrap_or_default();
        let (mut seen, mut named_bytes) = (BTreeSet::new(), 0);
        let mut has_room = |name: &[u8]| {
            named_bytes += name.len() + MAX_NAMED_BYTES.div_ceil(MAX_PATHS);
            named_bytes <= MAX_NAMED_BYTES
        };
        let root = pids.first().filter(|_| !mounts.is_empty());
        let table = root
            .map(|pid| crate::process::mounts::of(*pid))
            .unwrap_or_default();
        for file in open.into_iter().flatten() {
            let flags = file.flags & paths::ACCESS;
            if file.name.starts_with(b"socket:") {
                let bound = listening.remove(&file.ino);
                let name = bound.map(|name| paths::renamed(file.ino, &name).unwrap_or(name));
                if let Some(name) = name.filter(|name| has_room(name))
                    && let Ok(socket) = file.link.metadata()
                {
                    survey.listeners.push(id_of(&socket));
                    survey.needs.listeners.push(name);
                }
            } else if for_good
                && is_node_file(&file.name, file.flags.cast_unsigned())
                && let Some(found) = file.link.metadata().ok().filter(Metadata::is_file)
            {
                let (path, ino, flags) = (file.name, file.ino, file.flags & libc::O_PATH);
                if seen.insert((path.clone(), flags)) && has_room(&path) {
                    survey.open.push(id_of(&found));
                    survey.needs.open.push(OpenFile { path, ino, flags });
                }
            } else if let Some(device) = survey.uses(mounts, &file.name)
                && file.flags & libc::O_PATH == 0
                && seen.insert((file.name.clone(), flags))
                && let Some(path) = proc::name_of(&file.link)
                && table
                    .iter()
                    .any(|m| m.id == file.mount && m.device == device)
                && has_room(&path)
            {
                // Without stat(2), for which NFS would first write back all of the file.
                let (Device { major, minor }, ino) = (device, file.ino);
                survey.open.push(FileId {
                    major,
                    minor,
                    ino: ino.into(),
                });
                if file.is_log() {
                    survey.outputs.extend(survey.open.last());
                }
                survey.needs.open.push(OpenFile { path, ino, flags });
            }
        }
        for &pid in pids.iter().filter(|_| for_good && !mounts.is_empty()) {
            let mapped = proc::mapped_files(pid).unwrap_or_default().into_iter();
            let mapped = mapped.filter_map(|m| proc::name_of(&proc::mapping(pid, &m.range)));
            for path in mapped.chain(proc::working_directory(pid)) {
                survey.uses(mounts, &path);
            }
        }
        survey
    }

    /// How its CPUs and cgroups differ on `to`, for people.
    pub fn notes(&self, to: NodeId, fit: &Fit) -> Vec<String> {
        self.cpus
            .note(to, &fit.cpus)
            .into_iter()
            .chain(fit.cgroup_notes.clone())
            .collect()
    }

    /// Notes the mount to which a path leads, if it is one of these, and returns its device.
    fn uses(&mut self, mounts: &[(Device, Mount)], path: &[u8]) -> Option<Device> {
        let path = proc::path(path);
        let above = mounts
            .iter()
            .enumerate()
            .filter(|(_, m)| path.starts_with(proc::path(&m.1.path)));
        let (index, (device, _)) = above.max_by_key(|(_, m)| m.1.path.len())?;
        self.used_mounts.insert(index);
        Some(*device)
    }

    /// Checks that a tree which leaves for good finds its shared file systems on `to`. It would write to the directories below the
    /// mount points otherwise.
    ///
    /// # Errors
    /// `missing-mount`.
    pub fn must_find(
        &self,
        to: NodeId,
        mounts: &[(Device, Mount)],
        mounted: &[bool],
        fit: &Fit,
    ) -> Result<(), Failure> {
        let lacks =
            |k: &&usize| mounted.get(**k) != Some(&true) && fit.served.get(**k) != Some(&true);
        match self
            .used_mounts
            .iter()
            .find(lacks)
            .and_then(|k| mounts.get(*k))
        {
            Some((_, mount)) if self.needs.for_good => {
                let [source, path] =
                    [&mount.source, &mount.path].map(|b| String::from_utf8_lossy(b));
                let text = format!("{to} has not mounted {source} on {path}");
                Err(Failure::declined("missing-mount", text))
            }
            _ => Ok(()),
        }
    }

    /// What it takes in `/dev/shm` of `to`. Memory that first becomes one of its `segments` takes nothing there. In a move, the
    /// module of the target reserves this room.
    ///
    /// # Errors
    /// `no-room`.
    pub fn shm_bytes(&self, to: NodeId, fit: &Fit, segments: &SegmentRoom) -> Result<u64, Failure> {
        let converted = segments.needed.iter().filter(|[id, _]| *id == 0);
        let bytes = converted
            .map(|n| n[1])
            .fold(self.named_bytes, u64::saturating_sub);
        match fit.shm_room {
            Some(room) if room < bytes => Err(no_room(to, bytes, room, Some(memory::SHM))),
            _ => Ok(bytes),
        }
    }

    /// The files that stay open on the source because of this answer. If a move `could_not_listen`, these include the sockets whose
    /// names are in use, or all if that was not the reason.
    pub fn forwarded(&self, fit: &Fit, could_not_listen: bool) -> Vec<FileId> {
        let mut files = Vec::from_iter(marked(&self.open, &fit.unopened).copied());
        match (could_not_listen, fit.taken.contains(&true)) {
            (true, true) => files.extend(marked(&self.listeners, &fit.taken)),
            (true, false) => files.extend(&self.listeners),
            (false, _) => {}
        }
        files
    }

    /// The names of what stays on the source because of this answer.
    pub fn losses(&self, fit: &Fit) -> BTreeSet<String> {
        let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        let files = marked(&self.needs.open, &fit.unopened).map(|file| text(&file.path));
        let sockets = marked(&self.needs.listeners, &fit.taken);
        files
            .chain(sockets.map(|name| format!("unix socket {}", text(name))))
            .collect()
    }
}
