// SPDX-License-Identifier: MIT OR Apache-2.0

//! Which local files processes are using.

use std::cell::LazyCell;
use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ssi::proto::local_files::is_local;

use super::places::Id;
use crate::process::maps::{Mapping, mappings, shared_mappings};
use crate::process::{proc, ties};
use crate::worker::marshal;

const INOTIFY: &str = "anon_inode:inotify";

#[derive(Clone, Debug, Default)]
pub(super) struct Usage {
    /// Open files and working directories.
    pub(super) open: HashSet<PathBuf>,
    pub(super) written: HashSet<PathBuf>,
    pub(super) mapped: HashSet<Id>,
    /// Mapped so that a store changes the file, at least after mprotect(2).
    pub(super) shared: HashSet<Id>,
    /// The inode numbers of these, and of the open files that can be mapped so.
    pub(super) storable: HashSet<u64>,
    pub(super) watched: HashSet<Id>,
}

marshal!(Usage {
    open,
    written,
    mapped,
    shared,
    storable,
    watched
});

pub(super) type LazyUsage = LazyCell<Usage, Box<dyn FnOnce() -> Usage + Send>>;

/// Whether the file of a mapping was opened for writing.
fn may_write(pid: u32, mapping: &Mapping<'_>) -> bool {
    !proc::mapping(pid, &mapping.link_name())
        .symlink_metadata()
        .is_ok_and(|link| link.mode() & libc::S_IWUSR == 0)
}

fn processes_of(uid: u32, except: &[u32]) -> impl Iterator<Item = u32> {
    proc::all().filter(move |pid| !except.contains(pid) && proc::uids(*pid).contains(&uid))
}

/// The file in a line of the `fdinfo` of an inotify file.
fn watch(line: &str) -> Option<Id> {
    let field = |name| line.split(' ').find_map(|word| word.strip_prefix(name));
    let device = u32::from_str_radix(field("sdev:")?, 16).ok()?;
    let ino = u64::from_str_radix(field("ino:")?, 16).ok()?;
    Some((device >> 20, device & 0xf_ffff, ino))
}

impl Usage {
    /// Blocks, but does not touch the files.
    pub(super) fn of(pids: impl IntoIterator<Item = u32>) -> Self {
        let mut all = Self::default();
        for pid in pids {
            let read = |name: &str| {
                let text = fs::read(proc::living(pid).join(name)).unwrap_or_default();
                String::from_utf8_lossy(&text).into_owned()
            };
            for m in mappings(&proc::maps(pid)) {
                all.add_mapping(pid, &m);
            }
            all.open
                .extend(fs::read_link(proc::living(pid).join("cwd")));
            for file in ties::open_here(pid) {
                if file.name == INOTIFY.as_bytes() {
                    all.watched.extend(
                        read(&format!("fdinfo/{}", file.fd))
                            .lines()
                            .filter_map(watch),
                    );
                } else if is_local(&file.name) {
                    all.add_file(&file);
                }
            }
        }
        all
    }

    fn add_mapping(&mut self, pid: u32, m: &Mapping<'_>) {
        let id = (m.device.0, m.device.1, m.ino);
        self.mapped.insert(id);
        if m.is_shared && may_write(pid, m) {
            self.storable.insert(id.2);
            self.shared.insert(id);
        }
    }

    fn add_file(&mut self, file: &ties::Open) {
        self.open.insert(proc::path(&file.name));
        if file.flags & libc::O_ACCMODE == libc::O_RDWR {
            self.storable.insert(file.ino);
        }
        if file.flags & libc::O_ACCMODE != libc::O_RDONLY {
            self.written.insert(proc::path(&file.name));
        }
    }

    /// Whether one of these processes has an inotify file. Blocks, for much less time than [`Self::of`].
    pub(super) fn may_watch(pids: &[u32]) -> bool {
        let tables = pids
            .iter()
            .filter_map(|pid| fs::read_dir(proc::living(*pid).join("fd")).ok());
        let mut links = tables.flatten().flatten();
        links.any(|link| fs::read_link(link.path()).is_ok_and(|name| name == Path::new(INOTIFY)))
    }

    /// That of all processes of a user, `except` these.
    pub(super) fn of_user(uid: u32, except: &[u32]) -> Self {
        Self::of(processes_of(uid, except))
    }

    /// The same, but complete only in what they can change. A drain asks this in the pause of each of their programs.
    pub(super) fn writes_of_user(uid: u32, except: &[u32]) -> Self {
        let mut all = Self::default();
        for pid in processes_of(uid, except) {
            shared_mappings(&proc::maps(pid)).for_each(|m| all.add_mapping(pid, &m));
            for file in ties::open_named(pid, is_local) {
                all.add_file(&file);
            }
        }
        all
    }

    pub(super) fn uses(&self, path: &Path, id: Id) -> bool {
        self.open.contains(path) || self.mapped.contains(&id) || self.watched.contains(&id)
    }

    pub(super) fn writes(&self, path: &Path, id: Id) -> bool {
        self.written.contains(path) || self.shared.contains(&id)
    }
}
