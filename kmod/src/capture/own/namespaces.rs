// SPDX-License-Identifier: GPL-2.0-only

//! Whether the target can create the sandboxes of the processes again, and which of their files it must open inside.

use super::super::ipc::OwnIpc;
use super::super::sandbox::{describe_mounts, describe_network, describe_pids, no, Plan};
use super::copies::Record;
use super::{Judged, OwnFiles, Refusal, Together};
use crate::image::{Kind, Namespaces as Ns, OwnKind, SandboxPart};
use crate::linux::S_IFDIR;
use crate::proto::uapi::Reason;
use crate::sys::fs::file::Held;
use crate::sys::net::namespace::sandbox_key;
use crate::sys::prelude::*;
use crate::sys::task::{namespaces, TaskRef};

/// A process in a sandbox.
struct Inside<'a> {
    pid: u32,
    task: &'a TaskRef,
    keys: [u32; 8],
    /// Whether it is process 1 there.
    is_first: bool,
    can_configure_network: bool,
}

#[inline(never)]
fn look_at(pid: u32, task: &TaskRef) -> Judged<Inside<'_>> {
    const NET_ADMIN: u64 = 1 << 12;
    let n = task.namespaces().map_err(|why| no(why, b""))?;
    for thread in task.threads()?.into_iter().filter_map(TaskRef::find) {
        let is_same =
            thread.namespaces().is_ok_and(|its| its.keys == n.keys) && thread.facts().ns_other == 2;
        if !is_same && thread.facts().exiting == 0 {
            return Err(no(b"its threads have different namespaces", b""));
        }
    }
    let can_configure_network = n.keys[Ns::NESTED] == 0 && n.capabilities[1] & NET_ADMIN != 0;
    Ok(Inside {
        pid,
        task,
        keys: n.keys,
        is_first: n.pid == 1,
        can_configure_network,
    })
}

/// Whether the path of a file leads a task to it, through the same mount.
fn is_at_its_path(file: &Held, t: &TaskRef) -> bool {
    let find = || t.root()?.below(&file.full_path()?);
    let is_it = |found: Held| {
        let is_same = found.has_mount_of(file) && found.inode() == file.inode();
        found.put_now();
        is_same
    };
    !file.is_on_fuse() && t.acting(find).is_ok_and(is_it)
}

/// Why a process with these namespaces cannot take an open file along.
#[inline(never)]
fn obstacle(file: &Held, t: &TaskRef, keys: &[u32; 8], moves: bool) -> Option<&'static [u8]> {
    let (look, mounts, network) = (file.own(), file.mounts_key(), sandbox_key(file));
    let is = |kind| OwnKind::from_u32(look.kind) == Some(kind);
    let is_directory = file.likeness()[0] == u64::from(S_IFDIR);
    let has_mounts = keys[Ns::MOUNTS] != 0;
    Some(if is(OwnKind::Proc) && keys[Ns::USERS] != 0 {
        // The target would open it outside, where it shows other IDs.
        b"file of /proc in a user namespace"
    } else if network != 0 && !(is(OwnKind::Socket) && look.has_name == 0 && moves) {
        b"socket in the network of a sandbox"
    } else if has_mounts && (is(OwnKind::Listener) || is(OwnKind::Inotify)) {
        b"listening socket or inotify in a sandbox"
    } else if has_mounts && is(OwnKind::Path) && file.is_unmounted() {
        b"file whose mount was removed"
    } else if mounts != keys[Ns::MOUNTS] && (mounts != 0 || is_directory) {
        b"file on the other side of a sandbox"
    } else if file.is_of_sandbox() && !(file.is_in_private_tmpfs() && (moves || is_directory)) {
        b"file of a sandbox that cannot be opened again"
    } else if mounts != 0 && (is_directory || is(OwnKind::Path)) && !is_at_its_path(file, t) {
        b"file that is deleted or covered in its sandbox"
    } else {
        return None;
    })
}

/// Describes the sandbox of `one`.
#[inline(never)]
fn describe(
    one: &Inside<'_>,
    all: &[Inside<'_>],
    together: &Together<'_>,
    plan: &mut Plan,
) -> Judged<()> {
    let key = one.keys[Ns::USERS];
    let inside = || all.iter().filter(|other| other.keys[Ns::USERS] == key);
    if inside().any(|other| other.keys[..Ns::NESTED] != one.keys[..Ns::NESTED]) {
        return Err(no(
            b"a user namespace with several namespaces of one kind",
            b"",
        ));
    }
    // While they run, a new child would count as a stranger.
    if together.stand_still && namespaces::users(key) > inside().count() {
        return Err(no(b"a user namespace in which other processes stay", b""));
    }
    let parent = |t: &TaskRef| {
        let pid = t.facts().real_parent;
        together.processes.iter().find(|p| p.0 == pid).map(|p| p.1)
    };
    plan.add(SandboxPart::Begin, &[one.pid.into()], b"", &[])?;
    if one.keys[Ns::NETWORK] != 0 {
        describe_network(one.task, inside().any(|p| p.can_configure_network), plan)?;
    }
    if one.keys[Ns::PIDS] != 0 {
        let first = inside().find(|p| p.is_first && parent(p.task).is_some());
        let first = first.ok_or_else(|| {
            no(
                b"a PID namespace without its process 1 and the parent of that",
                b"",
            )
        })?;
        describe_pids(
            first.task,
            &|pid| !together.stand_still || (together.has)(pid),
            plan,
        )?;
    }
    if one.keys[Ns::MOUNTS] != 0 {
        let mut above =
            core::iter::successors(parent(one.task), |t| parent(t)).take(together.processes.len());
        describe_mounts(one.task, above.find(|t| t.facts().ns_other == 0), plan)?;
    }
    Ok(())
}

impl OwnFiles {
    /// # Errors
    /// [`Reason::Namespace`] and others.
    #[inline(never)]
    pub(super) fn judge_namespaces(&mut self, together: &Together<'_>) -> Judged<()> {
        let mut all = KVVec::new();
        for (pid, t) in together
            .processes
            .iter()
            .filter(|p| p.1.facts().ns_other == 2)
        {
            match look_at(*pid, t) {
                Err(_) if t.facts().exiting != 0 => {}
                one => all.push(one.map_err(|r| r.of_member(*pid))?, GFP_KERNEL)?,
            }
        }
        if all.is_empty() {
            return Ok(());
        }
        let mut plan = KBox::new(Plan::default(), GFP_KERNEL)?;
        plan.has_contents = together.stand_still;
        for (k, one) in all.iter().enumerate() {
            if all
                .iter()
                .take(k)
                .all(|o| o.keys[Ns::USERS] != one.keys[Ns::USERS])
            {
                describe(one, &all, together, &mut plan).map_err(|r| r.of_member(one.pid))?;
            }
        }
        for (pid, t) in together.processes {
            let keys = all
                .iter()
                .find(|one| one.pid == *pid)
                .map_or([0; 8], |one| one.keys);
            match self.judge_sides(t, &keys, together, &mut plan) {
                Err(_) if t.facts().exiting != 0 => {}
                judged => judged.map_err(|r| r.of_member(*pid))?,
            }
        }
        self.note_sides(together, &mut plan)?;
        self.sandboxes = Some(plan);
        Ok(())
    }

    /// Checks the working directory and the descriptors of a process. One that came back outside would be a way out.
    #[inline(never)]
    fn judge_sides(
        &self,
        t: &TaskRef,
        keys: &[u32; 8],
        together: &Together<'_>,
        plan: &mut Plan,
    ) -> Judged<()> {
        let (cwd, mounts) = (t.working_directory()?, keys[Ns::MOUNTS]);
        if cwd.mounts_key() != mounts || mounts != 0 && !is_at_its_path(&cwd, t) {
            return Err(no(
                b"its working directory is deleted, covered, or on the other side of a sandbox",
                b"",
            ));
        }
        let names = self.names()?;
        for d in together.descriptors(t.tgid(), t)? {
            let moves = !together.stand_still || names.find(&d.file).is_some();
            if let Some(why) = obstacle(&d.file, t, keys, moves) {
                return Err(Refusal {
                    is_passing: d.file.is_of_kernel(),
                    ..Refusal::named(Reason::FileKind, d.fd.into(), why)
                });
            }
            // The target may have the original of a copy.
            let is_inside = mounts != 0 && (d.file.mounts_key() != 0 || d.file.is_copy());
            if let Some(read) = self
                .read
                .iter()
                .find(|r| is_inside && r.file.identity() == d.file.identity())
            {
                plan.add(
                    SandboxPart::Open,
                    &[read.number.into(), mounts.into()],
                    b"",
                    &[],
                )?;
            }
        }
        Ok(())
    }

    /// Notes the files that are opened inside, also those that are only mapped or wait in a socket.
    #[inline(never)]
    fn note_sides(&self, together: &Together<'_>, plan: &mut Plan) -> Judged<()> {
        // They are created and removed by system calls of a member, which may be inside.
        let is_sysv = |kind| matches!(kind, OwnKind::Segment | OwnKind::Attachment);
        if self.open.iter().any(|o| is_sysv(o.kind))
            || OwnIpc::of(together.processes, None, together.target)?
                .ids()
                .next()
                .is_some()
        {
            return Err(Refusal::named(
                Reason::SysvIpc,
                0,
                b"together with a user namespace",
            ));
        }
        for o in &self.open {
            let (mounts, network) = (o.file.mounts_key(), sandbox_key(&o.file));
            let has_path = o.has_shared_name || matches!(o.kind, OwnKind::Path | OwnKind::Fifo);
            match o.kind {
                _ if has_path && o.file.is_unmounted() => {
                    return Err(no(b"a sandbox with a file whose mount was removed", b""))
                }
                _ if mounts == 0 && network == 0 => {}
                OwnKind::Memory | OwnKind::Terminal | OwnKind::Again if !o.has_shared_name => {}
                OwnKind::Path | OwnKind::Fifo | OwnKind::NodeFile | OwnKind::Socket => {
                    // A pair is created by the number of its first end, which may be closed.
                    let number = match network {
                        0 => o.number,
                        _ => o.first_number(),
                    };
                    plan.add(
                        SandboxPart::Open,
                        &[number, mounts, network].map(u64::from),
                        b"",
                        &[],
                    )?;
                }
                _ => {
                    return Err(no(
                        b"a sandbox that cannot take along ",
                        &o.file.full_path()?,
                    ))
                }
            }
        }
        Ok(())
    }

    /// Writes the records about the sandboxes.
    #[inline(never)]
    pub(crate) fn write_sandboxes(&self, record: Record<'_>) -> Result {
        let mut all = self.sandboxes.iter().flat_map(|plan| plan.records.iter());
        all.try_for_each(|body| record(Kind::Sandbox, &[body]))
    }
}
