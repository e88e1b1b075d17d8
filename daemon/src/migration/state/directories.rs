// SPDX-License-Identifier: MIT OR Apache-2.0

//! The working and open directories of the processes. The target must have them under the same paths.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2};
use unum_api::failure::Failure;

use super::{State, Target, Tree};
use crate::migration::carry::outgoing::Delivered;
use crate::migration::intent::Medium;
use crate::migration::plan::{Fate, Plan};
use crate::migration::{directories, other_users, sandbox, shared_mounts};
use crate::process::object::Object;
use crate::process::{mounts, proc, programs};
use crate::transport::messages::Prepare;
use crate::transport::messages::plan::Needs;

/// Whether a path is on a shared file system, by the table of mounts.
pub(crate) fn is_shared(path: &Path, all: &[mounts::Mounted]) -> bool {
    let above = all.iter().filter(|m| path.starts_with(proc::path(&m.path)));
    above
        .max_by_key(|m| m.path.len())
        .is_some_and(shared_mounts::is_shared)
}

/// The working directories of a process tree that are on no shared file system.
pub(crate) fn unshared_directories(pids: &[u32]) -> Vec<Vec<u8>> {
    let all = pids
        .first()
        .map(|root| mounts::of(*root))
        .unwrap_or_default();
    let paths = BTreeSet::from_iter(
        pids.iter()
            .filter_map(|pid| sandbox::directory_outside(*pid)),
    );
    paths
        .into_iter()
        .filter(|path| !is_shared(&proc::path(path), &all))
        .collect()
}

/// Those of these directories that belong to a person and are on a disk of this machine, for the mounts of the
/// process `seen_by`. A directory of the same name on another node has other files.
pub(crate) fn lost_directories(paths: &[Vec<u8>], seen_by: u32) -> Vec<PathBuf> {
    let all = mounts::of(seen_by);
    let is_lost = |path: &PathBuf| {
        let above = || all.iter().filter(|m| path.starts_with(proc::path(&m.path)));
        // The server of a mount might never answer, and a symbolic link may lead to one.
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_NO_SYMLINKS);
        let is_personal = || {
            openat2(AT_FDCWD, path, how)
                .ok()
                .and_then(|found| fs::File::from(found).metadata().ok())
                .is_some_and(|s| {
                    programs::is_person(s.uid()) && !Delivered::default().has(path, &s)
                })
        };
        let is_far = |m: &mounts::Mounted| shared_mounts::is_shared(m) || m.fs_type == "autofs";
        !above().max_by_key(|m| m.path.len()).is_some_and(is_far)
            && (above().any(|m| m.fs_type.starts_with("fuse")) || is_personal())
    };
    let lost = paths.iter().map(|path| proc::path(path)).filter(is_lost);
    lost.collect()
}

#[derive(Default)]
pub(crate) struct Directories {
    working: Vec<Vec<u8>>,
    open: Vec<Vec<u8>>,
    /// Whether the target creates the directories above the unix listeners.
    has_listeners_created: bool,
    /// In a dry run: the [`lost_directories`], each with the first process of its program.
    local: Vec<(u32, Object)>,
}

impl State for Directories {
    fn survey(tree: &Tree) -> Result<Self, Failure> {
        let own = other_users::without(&tree.pids);
        let is_live = tree.intent().to == Medium::Node;
        let mut found = Self {
            working: directories::working(&own),
            has_listeners_created: is_live,
            ..Self::default()
        };
        // A live move leaves the open ones to the module, because they may be closed until the processes stand still.
        if tree.selection.is_dry || !is_live {
            found.open = directories::open(&own);
        }
        for paths in [&mut found.working, &mut found.open] {
            paths.retain(|path| !tree.carried.contains(&proc::path(path)));
        }
        for root in tree.roots().into_iter().filter(|_| tree.selection.is_dry) {
            let pids = proc::moving(root, tree.selection.leave_children);
            let working = unshared_directories(&pids);
            let mut open = directories::open(&pids);
            open.retain(|path| !working.contains(path));
            let lost = |paths| {
                lost_directories(paths, root)
                    .into_iter()
                    .filter(|path| !tree.carried.contains(path))
            };
            let objects = lost(&working)
                .map(Object::WorkingDirectory)
                .chain(lost(&open).map(Object::OpenDirectory));
            found.local.extend(objects.map(|object| (root, object)));
        }
        Ok(found)
    }

    fn request(&self, request: &mut Prepare, needs: &mut Needs) {
        // The listeners come earlier among the kinds.
        let is_created = |path: &[u8]| {
            self.has_listeners_created
                && needs
                    .listeners
                    .iter()
                    .any(|name| proc::path(name).starts_with(proc::path(path)))
        };
        let open = self
            .open
            .iter()
            .filter(|path| !self.working.contains(path) && !is_created(path));
        request.dirs = self
            .working
            .iter()
            .chain(open)
            .take(crate::transport::messages::MAX_DIRS)
            .cloned()
            .collect();
    }

    fn plan(&self, _: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        let fate = if plan.intent.forwards {
            Fate::Left
        } else {
            Fate::Lost
        };
        for (root, directory) in &self.local {
            plan.add(fate, directory.clone()).program = Some(*root);
        }
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        let local = (5, Object::WorkingDirectory("/scratch/anna".into()));
        table.row(
            "a working or open directory on a local disk",
            |intent, _| Self {
                local: Vec::from_iter(
                    (intent.to == Medium::Node && !intent.is_automatic()).then(|| local.clone()),
                ),
                ..Self::default()
            },
        );
    }
}
