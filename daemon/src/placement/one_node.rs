// SPDX-License-Identifier: MIT OR Apache-2.0

//! Names what works only among the processes of one node: shared mappings of files on a server, and locks that no server knows.
//!
//! No file is touched, because a file server may not answer.

use std::collections::{BTreeSet, HashMap};

use ssi::proto::id::NodeId;

use crate::base::user::User;
use crate::migration::plan::{listed, named};
use crate::migration::shared_mounts::is_shared;
use crate::process::maps::mappings;
use crate::process::mounts::{self, Mounted};
use crate::process::object::Object;
use crate::process::{proc, ties};

/// The device of a file, and its inode number.
type File = ((u32, u32), u64);

fn device(mount: &Mounted) -> (u32, u32) {
    (mount.device.major.get(), mount.device.minor.get())
}

/// Whether another program can open a file by this name.
fn is_path(name: &[u8]) -> bool {
    name.starts_with(b"/") && !name.ends_with(proc::DELETED)
}

/// The files that a process maps shared, with their names, and whether it can store to them.
fn mapped(pid: u32) -> Vec<(File, String, bool)> {
    mappings(&proc::maps(pid))
        .filter(|m| m.is_shared && is_path(m.name))
        .map(|m| {
            (
                (m.device, m.ino),
                String::from_utf8_lossy(m.name).into_owned(),
                m.is_writable,
            )
        })
        .collect()
}

/// The shared mappings of all processes of this node.
#[derive(Debug)]
pub(crate) struct Mappers(Vec<(u32, File)>);

impl Mappers {
    /// Blocks.
    pub(crate) fn find() -> Self {
        let of = |pid| mapped(pid).into_iter().map(move |(file, ..)| (pid, file));
        Self(proc::all().flat_map(of).collect())
    }
}

/// The files of a program that others cannot share with it from another node.
#[derive(Debug, Default)]
pub(crate) struct OneNode {
    /// Those on a server that it changes in any way.
    written: HashMap<File, String>,
    /// Those that it changes through a mapping.
    mapped: BTreeSet<Object>,
    /// Those whose locks only its node knows.
    locked: BTreeSet<Object>,
}

impl OneNode {
    /// Looks at the processes of a program. Blocks.
    pub(crate) fn of(family: &[u32]) -> Self {
        let (mut found, mut namespaces) = (Self::default(), BTreeSet::new());
        let viewers = family.iter().chain(&[1]);
        let viewers = viewers.filter(|pid| namespaces.insert(proc::mount_namespace(**pid)));
        let shared = Vec::from_iter(viewers.flat_map(|pid| mounts::of(*pid)).filter(is_shared));
        let locks_locally = |mount: &Mounted| {
            mount.options.contains("local_lock=") && !mount.options.contains("local_lock=none")
        };
        let open = family.iter().flat_map(|pid| ties::files_here(*pid));
        for open in open.filter(|open| is_path(&open.name)) {
            let name = String::from_utf8_lossy(&open.name).into_owned();
            let mount = shared.iter().find(|mount| mount.id == open.mount);
            if open.has_lock && mount.is_none_or(locks_locally) {
                found.locked.insert(Object::File(name.clone()));
            }
            if let Some(mount) = mount.filter(|_| open.flags & libc::O_ACCMODE != libc::O_RDONLY) {
                found.written.insert((device(mount), open.ino), name);
            }
        }
        for (file, name, stores) in family.iter().flat_map(|pid| mapped(*pid)) {
            if stores && shared.iter().any(|mount| device(mount) == file.0) {
                found.mapped.insert(Object::File(name.clone()));
                found.written.insert(file, name);
            }
        }
        found
    }

    /// Whether there is nothing to note.
    pub(crate) fn is_empty(&self) -> bool {
        self.mapped.is_empty() && self.locked.is_empty()
    }

    /// Says what programs that start later have to mind, except about the files that are `staying`.
    pub(crate) fn notes(&self, to: NodeId, staying: &BTreeSet<Object>) -> Vec<String> {
        let note = |files: &BTreeSet<Object>, what| {
            Some(format!(
                "only programs on {to} {what} {}",
                named(&(files - staying))?
            ))
        };
        [
            note(&self.mapped, "can safely share its mapping of"),
            note(&self.locked, "see its lock on"),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    /// The warning that processes which do not move with the program `pid` have mapped what it writes. Only an administrator
    /// learns the PIDs of other users.
    pub(crate) fn warning(
        &self,
        pid: u32,
        to: NodeId,
        staying: &BTreeSet<Object>,
        mappers: &Mappers,
        reader: User,
        is_outsider: impl Fn(u32) -> bool,
    ) -> Option<String> {
        let stale = mappers.0.iter().filter_map(|(other, file)| {
            let name = self.written.get(file)?;
            (!staying.contains(&Object::File(name.clone())) && is_outsider(*other)).then(|| {
                match reader.is_admin || proc::belongs_to(*other, reader.uid) {
                    true => format!("{name} in process {other}"),
                    false => format!("{name} in a process of another user"),
                }
            })
        });
        let names = listed(&stale.collect())?;
        Some(format!(
            "what {pid} writes on {to} does not reach the mapping of {names}"
        ))
    }
}
