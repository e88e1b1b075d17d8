// SPDX-License-Identifier: MIT OR Apache-2.0

//! The processes of a move, and the parts of `/proc` that several kinds of state read. Everything here blocks.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;
use std::path::PathBuf;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{Attr, Device, FileId};

use crate::migration::carry::Scope;
use crate::migration::carry::loaders::Loaders;
use crate::migration::companions::Companions;
use crate::migration::intent::Intent;
use crate::migration::shared_mounts;
use crate::process::proc;
use crate::process::ties::{self, Open};
use crate::transport::messages::plan::MAX_PATHS;
use crate::transport::messages::{File, Mount};

/// Total length of the paths of open files in a request. The target tries further ones only in the move, and may refuse it then.
const MAX_NAMED_BYTES: usize = 32 * 1024;

/// Which processes move, and how.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Selection {
    /// The first process.
    pub pid: u32,
    pub companions: Companions,
    /// Whether the process leaves its home without its children.
    pub leave_children: bool,
    pub intent: Intent,
    /// This node.
    pub from: NodeId,
    /// Whether the target of a live move is the home of the processes.
    pub goes_home: bool,
    /// Which temporary files a live move copies.
    pub files: Option<Scope>,
    /// Whether the process is a job that is held before its first instruction.
    pub is_unstarted: bool,
    /// Whether this is the dry run of a live move.
    pub is_dry: bool,
}

impl Selection {
    pub(crate) fn new(pid: u32, companions: Companions, intent: Intent, from: NodeId) -> Self {
        Self {
            pid,
            companions,
            leave_children: false,
            intent,
            from,
            goes_home: false,
            files: None,
            is_unstarted: false,
            is_dry: false,
        }
    }

    /// Whether a guest has bound one of the [`Loaders`] on its host. From another node, its members would look for that at their home.
    pub(crate) fn must_follow_listener(self) -> bool {
        let is_asked = self.intent.forwards && !self.intent.is_automatic();
        let is_guest = !self.leave_children && !self.from.allocates(self.pid);
        is_asked && is_guest && !Loaders::of(&self.processes()).is_empty()
    }

    /// The processes that are selected now, beginning with the first.
    pub(crate) fn processes(self) -> Vec<u32> {
        self.companions.moving(self.pid, self.leave_children)
    }

    /// How the module is to move the processes.
    pub(crate) fn manner(self) -> Vec<Attr> {
        let flags = [
            self.leave_children.then_some(Attr::LeaveChildren),
            (!self.intent.forwards).then_some(Attr::ForGood),
            self.files.map(|_| Attr::TakesFiles),
            self.is_unstarted.then_some(Attr::Unstarted),
        ];
        flags.into_iter().flatten().collect()
    }
}

/// The selected processes at one moment. They run on meanwhile.
pub(crate) struct Tree {
    pub selection: Selection,
    pub pids: Vec<u32>,
    /// In the last stage of a survey: the mapped files with their hashes.
    pub mapped: Vec<(FileId, File)>,
    /// In the last stage of a survey: the temporary files and directories in use of which the target gets copies.
    pub carried: BTreeSet<PathBuf>,
    open: OnceCell<Vec<Vec<Open>>>,
    mounts: OnceCell<Vec<(Device, Mount)>>,
    named_bytes: Cell<usize>,
}

impl Tree {
    pub(crate) fn of(selection: Selection) -> Self {
        Self {
            selection,
            pids: selection.processes(),
            mapped: Vec::new(),
            carried: BTreeSet::new(),
            open: OnceCell::new(),
            mounts: OnceCell::new(),
            named_bytes: Cell::new(0),
        }
    }

    pub(super) fn intent(&self) -> Intent {
        self.selection.intent
    }

    /// The first process of each program.
    pub(super) fn roots(&self) -> Vec<u32> {
        self.selection.companions.roots(self.selection.pid)
    }

    /// For each of `pids`, its files that are open on this node. If the source forwards, sockets and devices may be missing.
    pub(super) fn open(&self) -> &[Vec<Open>] {
        let list = if self.intent().forwards {
            ties::files_here
        } else {
            ties::open_here
        };
        self.open
            .get_or_init(|| self.pids.iter().copied().map(list).collect())
    }

    /// The shared file systems that the processes use. This asks their servers.
    pub(super) fn shared_mounts(&self) -> &[(Device, Mount)] {
        self.mounts
            .get_or_init(|| shared_mounts::used_by(&self.pids))
    }

    /// The index of the shared mount to which a path leads.
    pub(super) fn shared_mount_of(&self, path: &[u8]) -> Option<usize> {
        let path = proc::path(path);
        let places = self
            .shared_mounts()
            .iter()
            .map(|mount| &mount.1.path)
            .enumerate();
        let above = places.filter(|place| path.starts_with(proc::path(place.1)));
        above.max_by_key(|place| place.1.len()).map(|place| place.0)
    }

    /// Takes room for a path in the request. Returns false if none is left.
    pub(super) fn reserve(&self, path: &[u8]) -> bool {
        self.named_bytes
            .update(|bytes| bytes + path.len() + MAX_NAMED_BYTES.div_ceil(MAX_PATHS));
        self.named_bytes.get() <= MAX_NAMED_BYTES
    }
}
