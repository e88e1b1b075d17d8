// SPDX-License-Identifier: GPL-2.0-only

//! Adoption: turning puppets into the process of an image.
//!
//! On a host the puppet is a stub. When a process comes home, the puppets are its deputies. The steps are the same for
//! both. If there is a system call for a step, the puppet makes that call; it does all other steps in the kernel.
//! Extended registers go through a signal frame, so that the kernel checks them as it checks those of any program.
//! Nothing of the process runs before [`Adopted::release`].

mod aio;
mod awake;
mod calls;
mod check;
mod contents;
mod following;
mod fork;
mod homecoming;
mod ipc;
mod landlock;
mod locks;
mod memory;
mod names;
mod namespaces;
mod network;
mod own;
mod parse;
mod policies;
mod ports;
mod progress;
mod release;
mod rights;
mod root;
mod sandbox;
mod seccomp;
mod steps;
mod stub;
mod tables;
mod terminal;
mod tree;
mod vdso;

pub use self::awake::Awake;
pub use self::check::check_image;
pub use self::contents::Requests;
pub use self::ipc::{copying, create_ipc};
pub use self::names::Findable;
pub use self::namespaces::Sandboxes;
pub use self::own::OwnFiles;
pub use self::progress::Progress;
pub use self::root::Root;
pub use self::sandbox::build_sandboxes;
pub use self::stub::{park, Stub};
pub use self::terminal::SessionTerminal;
pub use self::tree::{settled, Tree};

use self::homecoming::Homecoming;
use self::parse::{bad, Parsed};
use self::release::LastStep;
use self::steps::{carry_out, Made, Site};
use self::tables::Sharing;
use crate::files::Leftovers;
use crate::image::{fixed, Creds, Kind, Machine, ProcessRecord, Records};
use crate::memory::pager::Pager;
use crate::process::groups::Groups;
use crate::process::Process;
use crate::proto::id::NodeId;
use crate::proto::migration::Step;
use crate::puppet::Puppet;
use crate::sys::fs::file::Held;
use crate::sys::mm::FileMark;
use crate::sys::prelude::*;
use crate::sys::task::machine;
use crate::sys::task::TaskRef;
use kernel::sync::Arc;

/// The place of an arriving process among those that arrive with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place {
    /// It arrives alone.
    Alone,
    /// It is the root of its family.
    Root,
    /// Its parent arrives with it.
    Below,
}

/// The image of one process, shared by the steps that read it.
pub struct Image {
    /// Its place in the family.
    pub place: Place,
    /// All that the source has sent: the images of a family are in one piece.
    all: Arc<KVVec<u8>>,
    start: usize,
    end: usize,
}

impl Image {
    /// The image of a process that arrives alone.
    pub fn new(all: Arc<KVVec<u8>>) -> Self {
        let end = all.len();
        Self {
            place: Place::Alone,
            all,
            start: 0,
            end,
        }
    }

    /// The image that is the `part` of `all`.
    pub fn part(all: &Arc<KVVec<u8>>, part: &[u8], place: Place) -> Self {
        let start = (part.as_ptr() as usize).saturating_sub(all.as_ptr() as usize);
        Self {
            place,
            all: all.clone(),
            start,
            end: start.saturating_add(part.len()),
        }
    }

    fn bytes(&self) -> &[u8] {
        self.all.get(self.start..self.end).unwrap_or_default()
    }
}

/// Facts that ssid has found out about a process that is about to arrive.
pub struct Expected {
    /// The node from which it comes.
    pub from: NodeId,
    /// Identifies its migration.
    pub token: u64,
    /// Its PID.
    pub pid: u32,
    /// The roots of other families that come with it.
    pub companions: KVVec<u32>,
    /// The user IDs that it may have here.
    pub uids: KVVec<u32>,
    /// The group IDs that it may have here. An ssid of an earlier release names none, and has checked those of the root.
    pub gids: Option<KVVec<u32>>,
    /// The supplementary groups that are the same on both nodes. Others do not count here. `None` at home.
    pub groups: Option<KVVec<u32>>,
    /// The files whose contents are equal to those of its own files.
    pub marks: KVVec<FileMark>,
    /// Whether its memory has to be here before the commit.
    pub memory_first: bool,
    /// The members that share pages since a fork.
    pub relatives: crate::memory::anonymous::Relatives,
    /// Its sandboxes, once they are built.
    pub sandboxes: Arc<Sandboxes>,
    /// The descriptors that it has at its source until after the commit.
    pub leftovers: Arc<Leftovers>,
}

impl Expected {
    /// Checks the credentials of all members, before a stub does anything with them. A member may have run a set-user-ID or
    /// set-group-ID program since ssid checked it.
    ///
    /// # Errors
    /// `EPERM`; `EBADMSG`.
    #[inline(never)]
    pub fn admit(&self, images: &[u8]) -> Result {
        let mut records = Records::new(images);
        let mut of_root = None;
        while let Some((kind, body)) = records.next_record().map_err(bad)? {
            if kind != Kind::Process {
                continue;
            }
            let at = core::mem::offset_of!(ProcessRecord, creds);
            let (c, _) = fixed::<Creds>(body.get(at..).ok_or(EBADMSG)?).map_err(bad)?;
            let gids = [c.gid, c.egid, c.sgid, c.fsgid];
            let of_root = of_root.get_or_insert(gids);
            let admitted = self.gids.as_deref().unwrap_or(&of_root[..]);
            // A process with capabilities counts as root.
            let acts_as = if c.cap_permitted == 0 { c.uid } else { 0 };
            let uids = [c.uid, c.euid, c.suid, c.fsuid, acts_as];
            if !uids.iter().all(|id| self.uids.contains(id))
                || !gids.iter().all(|id| admitted.contains(id))
            {
                return Err(EPERM);
            }
        }
        Ok(())
    }

    /// The process and its companions.
    pub fn roots(&self) -> impl Iterator<Item = u32> + '_ {
        Iterator::chain([self.pid].into_iter(), self.companions.iter().copied())
    }

    /// Whether a supplementary group counts on this node.
    fn counts(&self, group: u32) -> bool {
        self.groups
            .as_ref()
            .map_or(true, |all| all.contains(&group))
    }

    /// The supplementary groups of an image that count on this node.
    fn counting(&self, p: &Parsed<'_>) -> Result<KVec<u32>> {
        p.groups_where(|g| self.counts(*g))
    }

    /// Opens a file that the process has mapped, with the caller's credentials.
    ///
    /// # Errors
    /// The errors of opening it, such as `EACCES`; `ESTALE` when it is not the file whose contents were compared, or
    /// has changed since.
    fn open(&self, path: &[u8]) -> Result<Held> {
        let f = Held::open_to_map(path)?;
        let mark = f.mark()?;
        if self.marks.contains(&mark) {
            Ok(f)
        } else {
            Err(ESTALE)
        }
    }
}

/// A process that is complete, but does not run yet.
pub struct Adopted {
    /// Its PID.
    pub pid: u32,
    threads: KVec<Arc<Puppet>>,
    /// The task that has built it, if that is none of its threads: the thread with that ID has ended.
    builder: Option<Arc<Puppet>>,
    /// Its pager, if pages will follow.
    pub pager: Option<Arc<Pager>>,
    /// Name of its main thread.
    pub comm: [u8; 16],
    /// The machine on which its program was started.
    pub started_on: Machine,
    /// How often it has moved.
    pub hops: u32,
    /// Its supplementary groups, if some of them do not count on this node.
    pub groups: Option<Arc<Groups>>,
    /// Whether it may have locks on files that are on other nodes.
    pub has_locks: bool,
    /// Whether it may have children that have stayed at its home.
    pub has_left_children: bool,
    /// Whether all its threads will sleep on for long.
    pub is_idle: bool,
    last: LastStep,
    sharing: Option<Sharing>,
    home: Option<Homecoming>,
}

/// The tasks that become a process.
pub enum Tasks {
    /// A stub, on a host.
    Stub(Stub),
    /// The deputies of the process, at its home.
    Deputies(Arc<Process>),
    /// A process that a deputy has forked, at the home of the family.
    Child(Arc<Puppet>),
}

impl Tasks {
    /// The task that builds the process. It becomes the main thread, unless that has ended.
    ///
    /// # Errors
    /// `ESRCH` when the deputies have ended.
    pub fn leader(&self) -> Result<Arc<Puppet>> {
        match self {
            Self::Stub(stub) => Ok(stub.puppet.clone()),
            Self::Deputies(d) => d.leader().ok_or(ESRCH),
            Self::Child(puppet) => Ok(puppet.clone()),
        }
    }

    /// The task that creates the files which only the arriving processes use.
    ///
    /// # Errors
    /// `ESRCH` when the deputies have ended.
    pub fn creator(&self, expected: &Arc<Expected>, progress: &Arc<Progress>) -> Result<Root> {
        if !matches!(self, Self::Stub(_)) {
            landlock::leave(&*self.leader()?)?;
        }
        Ok(Root {
            puppet: self.leader()?,
            at_home: !matches!(self, Self::Stub(_)),
            expected: expected.clone(),
            progress: progress.clone(),
        })
    }
}

/// Turns the tasks into the process of the image.
///
/// A stub belongs to root, and cannot be traced, until it is complete; it gets the credentials of the process last.
/// Deputies belong to the user, who may trace them or write to their memory at any time. So they never have more rights
/// than the user. In both cases, files are opened with the credentials of the process.
///
/// Notes its `progress`.
///
/// # Errors
/// `ENOEXEC` when this machine lacks what the program could find where it was started; `EPERM` when the process may not
/// have its credentials here; `EACCES` when it may not open a file; otherwise the error of the step that failed. After
/// an error, the threads are deputies again.
pub fn adopt(
    image: Arc<Image>,
    expected: &Arc<Expected>,
    own_files: &Arc<OwnFiles>,
    tasks: Tasks,
    token: u64,
    here: NodeId,
    progress: &Arc<Progress>,
) -> Result<Adopted> {
    progress.begin(Step::Check);
    let at_home = !matches!(tasks, Tasks::Stub(_));
    let (leader, native, deputies) = match tasks {
        Tasks::Stub(s) => (s.puppet, Some(s.vdso), None),
        Tasks::Deputies(d) => (d.leader().ok_or(ESRCH)?, None, Some(d)),
        Tasks::Child(puppet) => (puppet, None, None),
    };
    let deputies = deputies.as_ref();
    let p = Parsed::new(image.bytes())?;
    let pid = p.process.pid;
    if TaskRef::find(leader.tid).ok_or(ESRCH)?.tgid() != pid {
        return Err(EBADMSG);
    }
    if pid != leader.tid && p.has_thread(pid) {
        // It has left without its main thread, and has got one by exec. Its deputies cannot get one.
        return Err(ENOEXEC);
    }
    if let Some(misfit) = p.process.started_on.misfit(&machine::machine()) {
        pr_info!("process {pid}: {here} {misfit}\n");
        return Err(ENOEXEC);
    }
    // Deputies stay in the namespaces that they have.
    if at_home && p.namespaces.is_some() {
        return Err(EPERM);
    }
    match deputies {
        None if at_home => rights::of_child(&p, &leader)?,
        None => {}
        Some(d) => rights::of_deputies(&p, d)?,
    }
    let pager = if p.needs_pager() {
        Some(Pager::new(
            token,
            pid,
            expected.from,
            crate::process::filled,
        )?)
    } else {
        None
    };
    let mut homecoming = deputies.map(|d| Homecoming::new(d.clone()));
    let site = Site {
        image: &image,
        p: &p,
        expected,
        own_files,
        leader: &leader,
        at_home,
        deputies,
        pager: &pager,
        here,
        progress,
    };
    match carry_out(&site, native, homecoming.as_mut()) {
        Ok(Made {
            threads,
            last,
            groups,
            sharing,
        }) => {
            let comm = p
                .threads
                .iter()
                .find(|t| t.0.tid == pid)
                .map_or(p.ended_main.unwrap_or_default(), |t| t.0.state.comm);
            let started_on = p.process.started_on;
            let hops = p.process.hops;
            Ok(Adopted {
                builder: (!p.has_thread(leader.tid)).then(|| leader.clone()),
                pid,
                sharing,
                threads,
                pager,
                comm,
                started_on,
                hops,
                groups,
                has_locks: p.later.has_locks != 0,
                has_left_children: p.later.has_left_children != 0,
                is_idle: p
                    .threads
                    .iter()
                    .all(|t| t.0.state.is_idle(p.process.state.monotonic_ns)),
                last,
                home: homecoming,
            })
        }
        Err(e) => {
            if let Some(g) = pager {
                g.abort();
                g.unregister();
            }
            if let Some(h) = homecoming {
                h.undo();
            }
            Err(e)
        }
    }
}
