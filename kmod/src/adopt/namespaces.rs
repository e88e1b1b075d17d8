// SPDX-License-Identifier: GPL-2.0-only

//! The namespaces of arriving processes, and how stubs enter them.

use crate::image::{Namespaces, OwnKind};
use crate::puppet::{Puppet, Syscall, ORDER_MS};
use crate::sys::fs::file::Held;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::sync::turn::TimedLock;
use crate::sys::sync::wait::Until;
use crate::sys::task::{namespaces, pid_namespace, TaskRef};
use kernel::rbtree::RBTree;
use kernel::str::CString;
use kernel::sync::{new_mutex, Arc, Mutex};

/// The flags of clone(2) and the names in `/proc`, in the order of [`Namespaces::keys`].
const KINDS: [(u64, &str); 8] = [
    (0x1000_0000, "user"),
    (0x0400_0000, "uts"),
    (0x0800_0000, "ipc"),
    (0x4000_0000, "net"),
    (0x0200_0000, "cgroup"),
    (0x0002_0000, "mnt"),
    (0x2000_0000, "pid_for_children"),
    (0x1000_0000, "user"),
];

/// A PID in a sandbox.
#[derive(Clone, Copy)]
pub(super) struct InnerPid {
    pub(super) number: u32,
    /// The key of its namespace, and the PID which that assigns next.
    pub(super) key: u32,
    pub(super) next: u32,
}

pub(super) struct Tables {
    /// The namespaces, and the root directories of those for mounts, by their keys at the source.
    files: RBTree<u32, Held>,
    pub(super) roots: RBTree<u32, Held>,
    /// By the PIDs of the cluster.
    pub(super) pids: RBTree<u32, InnerPid>,
    /// The keys of the mounts and of the network in which files are opened, by their numbers.
    pub(super) sides: RBTree<u32, (u32, u32)>,
}

/// The sandboxes that were built for an arrival.
#[pin_data]
pub struct Sandboxes {
    /// Members are built at the same time, and their user may stop the one that has its turn.
    turn: TimedLock,
    #[pin]
    pub(super) tables: Mutex<Tables>,
}

fn flag_of(kind: usize) -> Result<u64> {
    Ok(KINDS.get(kind).ok_or(EINVAL)?.0)
}

fn namespace_of(stub: &Puppet, kind: usize) -> Result<Held> {
    if kind == Namespaces::PIDS {
        return stub.ask(|| Held::remove(pid_namespace::open()?));
    }
    let (_, name) = KINDS.get(kind).ok_or(EINVAL)?;
    let path = CString::try_from_fmt(fmt!("/proc/{}/ns/{}", stub.tid, name))?;
    Held::open_here(path.to_bytes(), 0)
}

fn join(stub: &Puppet, kind: usize, file: Held) -> Result {
    stub.lend(file, |fd| {
        stub.call(Syscall::new(nr::SETNS, &[fd.into(), flag_of(kind)?]))
    })
    .map(drop)
}

impl Sandboxes {
    /// None yet.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new() -> Result<Arc<Self>> {
        let tables = Tables {
            files: RBTree::new(),
            roots: RBTree::new(),
            pids: RBTree::new(),
            sides: RBTree::new(),
        };
        Arc::pin_init(
            pin_init!(Self { turn: TimedLock::new(), tables <- new_mutex!(tables) }),
            GFP_KERNEL,
        )
    }

    pub(super) fn file(&self, key: u32) -> Result<Held> {
        self.tables.lock().files.get(&key).cloned().ok_or(EBADMSG)
    }

    fn root(&self, key: u32) -> Result<Held> {
        self.tables.lock().roots.get(&key).cloned().ok_or(EBADMSG)
    }

    /// The root directory of a process, if it has mounts of its own.
    pub(super) fn root_of(&self, n: Option<&Namespaces>) -> Result<Option<Held>> {
        let key = n
            .map(|n| n.keys[Namespaces::MOUNTS])
            .filter(|key| *key != 0);
        key.map(|key| self.root(key)).transpose()
    }

    pub(super) fn inner(&self, pid: u32) -> Option<InnerPid> {
        self.tables.lock().pids.get(&pid).copied()
    }

    /// Has a stub create one namespace. It has only the rights of its user, so the rules of this node hold.
    #[inline(never)]
    pub(super) fn create(&self, wanted: &Namespaces, kind: usize, stub: &Puppet) -> Result {
        stub.call(Syscall::new(nr::UNSHARE, &[flag_of(kind)?]))?;
        let copy = KBox::new(*wanted, GFP_KERNEL)?;
        match kind {
            Namespaces::USERS | Namespaces::NESTED => {
                stub.ask(move || namespaces::map_ids(&copy))?
            }
            Namespaces::NAMES => stub.ask(move || namespaces::set_names(&copy))?,
            _ => {}
        }
        let file = namespace_of(stub, kind)?;
        let key = *wanted.keys.get(kind).ok_or(EINVAL)?;
        let old = self
            .tables
            .lock()
            .files
            .try_create_and_insert(key, file, GFP_KERNEL)?;
        old.is_none().then_some(()).ok_or(EBADMSG)
    }

    /// Calls `f` while a stub of root is in one namespace of a sandbox.
    pub(super) fn visit(
        &self,
        stub: &Puppet,
        kind: usize,
        key: u32,
        f: &mut dyn FnMut() -> Result,
    ) -> Result {
        let before = namespace_of(stub, kind)?;
        join(stub, kind, self.file(key)?)?;
        let done = f();
        join(stub, kind, before).and(done)
    }

    /// Calls `create` while the stub is on that side of a sandbox on which the file with this number was opened.
    #[inline(never)]
    pub(super) fn beside(
        &self,
        number: u32,
        stub: &Puppet,
        create: &mut dyn FnMut() -> Result,
    ) -> Result {
        let side = self.tables.lock().sides.get(&number).copied();
        match side {
            None => create(),
            Some((0, network)) => self.visit(stub, Namespaces::NETWORK, network, create),
            Some((mounts, _)) => {
                let root = self.root(mounts)?;
                let before = stub.ask(move || root.swap_root())?;
                let done = create();
                stub.ask(move || before.swap_root()).and(done)
            }
        }
    }

    /// Checks the file that was created for this number. A link in `/proc` may have led out of its sandbox.
    #[inline(never)]
    pub(super) fn check_side(&self, number: u32, file: &Held) -> Result {
        let key = self
            .tables
            .lock()
            .sides
            .get(&number)
            .map_or(0, |side| side.0);
        // A named pipe that was deleted arrives as an ordinary one.
        let has_no_path = || {
            let look = file.own();
            file.is_copy() || look.kind == OwnKind::Fifo as u32 && look.has_name == 0
        };
        let is_right =
            key == 0 || has_no_path() || file.mounts_key() == self.root(key)?.mounts_key();
        is_right.then_some(()).ok_or(ESTALE)
    }

    /// Has a stub enter its namespaces. It has a single thread, and the rights of its user.
    ///
    /// # Errors
    /// `EPERM` when the result differs; the errors of unshare(2) and setns(2).
    #[inline(never)]
    pub(super) fn enter(&self, wanted: &Namespaces, stub: &Puppet) -> Result {
        let _turn = self.turn.lock(Until::Kill, ORDER_MS)?;
        let task = TaskRef::find(stub.tid).ok_or(ESRCH)?;
        let cwd = task.working_directory()?;
        // A link in /proc may have led out.
        if cwd.mounts_key()
            != self
                .root_of(Some(wanted))?
                .map_or(0, |root| root.mounts_key())
        {
            return Err(EPERM);
        }
        for (kind, key) in wanted.keys.into_iter().enumerate().filter(|k| k.1 != 0) {
            match self.file(key) {
                Err(_) if kind == Namespaces::NESTED => self.create(wanted, kind, stub)?,
                file => join(stub, kind, file?)?,
            }
        }
        let copy = KBox::new(*wanted, GFP_KERNEL)?;
        stub.ask(move || {
            cwd.enter();
            namespaces::set_capabilities(&copy)
        })?;
        let mut now = task.namespaces().map_err(|_| EPERM)?;
        let has_all = now.keys.map(|key| key != 0) == wanted.keys.map(|key| key != 0);
        (now.keys, now.has_program_inside) = (wanted.keys, wanted.has_program_inside);
        (has_all && now == *wanted).then_some(()).ok_or(EPERM)
    }
}
