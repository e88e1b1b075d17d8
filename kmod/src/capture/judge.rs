// SPDX-License-Identifier: GPL-2.0-only

//! Judgement: whether a process can move, and what prevents it.

use super::ipc::OwnIpc;
use super::limits::{members_for, Limit};
use super::mappings::judge_memory;
use super::own::{Names, OwnFiles, Together};
use super::refusal::{Judged, Refusal};
use super::rights::judge_rights;
use super::tables::judge_tables;
use crate::image::Misfit;
use crate::link::Target;
use crate::memory::pager;
use crate::process::{homes, processes, returned, started_on, Process, Role};
use crate::proto::id::NodeId;
use crate::proto::uapi::{Device, Reason};
use crate::proto::wire::since;
use crate::proto::wire::SPOKEN;
use crate::sys::fs::file::Held;
use crate::sys::fs::own::Inode;
use crate::sys::fs::ring::has_registered_rings;
use crate::sys::mm::Memory;
use crate::sys::prelude::*;
use crate::sys::probe::remote::leader_of;
use crate::sys::task::family::family;
use crate::sys::task::machine;
use crate::sys::task::{self, Facts, TaskRef};
use crate::{files, image};
use kernel::str::CString;
use kernel::sync::Arc;

/// How often, and how long each time, to wait for readers of a process's memory.
const SETTLE_TRIES: u32 = 50;
const SETTLE_MS: u32 = 20;

/// What happens to the children of a process that moves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Children {
    /// They move with it, and so do their children.
    Move,
    /// They prevent the process from moving.
    Hold,
    /// Children stay at its home, where its deputy waits for them.
    Stay,
}

/// A move that is about to happen, or that somebody asks about.
#[derive(Clone, Copy)]
pub struct Move<'a> {
    /// The process.
    pub pid: u32,
    /// The roots of other families that move with it.
    pub companions: &'a [u32],
    /// In a question: members that are not judged, nor are their descendants.
    pub omitted: &'a [u32],
    /// This node.
    pub here: NodeId,
    /// What happens to its children.
    pub children: Children,
    /// Where it goes.
    pub target: &'a Target,
    /// The file systems that the target has mounted in the same places.
    pub devices: &'a [Device],
}

/// Checks everything that does not need its files and memory.
///
/// # Errors
/// The reason why it cannot move.
pub fn judge(f: &Facts, children: Children, target: &Target) -> Judged<()> {
    let no = |r| Err(Refusal::new(r));
    // For tests, the next version adds programs whose names begin like this.
    if cfg!(SSI_BENCH) && target.version <= SPOKEN.newest && f.comm.starts_with(b"later-") {
        let what = b"a program of the next version";
        return Err(Refusal::named(Reason::OlderModule, 0, what));
    }
    if f.kthread != 0 {
        return no(Reason::KernelThread);
    }
    if f.exiting != 0 || f.threads == 0 {
        return no(Reason::Ending);
    }
    if f.ptraced != 0 || f.tracing_others != 0 {
        return no(Reason::Traced);
    }
    if f.confined & 1 != 0 || f.confined & 4 != 0 && !target.in_unit {
        return no(Reason::Confined);
    }
    if f.confined & 2 != 0 {
        return Err(Refusal::named(
            Reason::Confined,
            0,
            b"PR_SET_SPECULATION_CTRL",
        ));
    }
    if f.mixed_rights != 0 {
        return Err(Refusal::named(Reason::Rights, 0, b"its threads differ"));
    }
    if f.compat != 0 {
        return no(Reason::Compat);
    }
    if f.ns_other == 1 || f.ns_other == 3 && !target.in_unit {
        return no(Reason::Namespace);
    }
    // A deputy would translate the IDs in signals once more, and could not enter another namespace.
    if f.ns_other != 0 && !target.for_good {
        let why = b"a user namespace, which can move only in a drain";
        return Err(Refusal::named(Reason::Namespace, 0, why));
    }
    if f.vfork_child != 0 {
        return no(Reason::VforkChild);
    }
    if f.children != 0 && children == Children::Hold {
        return no(Reason::Children);
    }
    if f.mm_users > f.threads {
        return no(Reason::SharedMemory);
    }
    if f.io_uring & 2 != 0 || f.aio != 0 && !target.has(since::AIO) {
        return no(Reason::AsyncIo);
    }
    if f.shstk != 0 {
        return no(Reason::ProcessorFeature);
    }
    if f.frozen & 1 != 0 {
        return Err(Refusal::named(Reason::Frozen, 0, b"by its cgroup"));
    }
    if f.policy != 0 && f.policy != 3 && f.policy != 5 {
        return no(Reason::Scheduling);
    }
    Limit::THREADS.judge(f.threads as usize)
}

/// The facts that decide whether `t`, the first thread of `pid`, may move. A reader of `/proc/PID/mem` counts as a user
/// of the memory for a moment, and a thread uses the memory before it counts as a thread, so this waits for both. A
/// pager or a checkpoint uses the memory too, but is not waited for.
pub fn settled(t: &TaskRef, pid: u32) -> Facts {
    let look = || {
        // A pager that ends now may have been counted, so it is asked for first.
        let has_pager = pager::of_process(pid).is_some()
            || crate::memory::source::forked::peek(pid.into(), |_| ()).is_some();
        let mut f = t.facts();
        if f.io_uring != 0
            && t.threads()
                .map_or(true, |all| all.into_iter().any(has_registered_rings))
        {
            f.io_uring |= 2;
        }
        if f.kthread == 0 && has_pager {
            f.mm_users = f.mm_users.min(f.threads);
        }
        f
    };
    let is_settled = |f: &Facts| f.mm_users <= f.threads || f.kthread != 0;
    let mut f = look();
    for _ in 0..SETTLE_TRIES {
        if is_settled(&f) {
            break;
        }
        task::sleep_ms(SETTLE_MS);
        f = look();
    }
    f
}

impl kernel::fmt::Display for Misfit<'_> {
    fn fmt(&self, f: &mut kernel::fmt::Formatter<'_>) -> kernel::fmt::Result {
        core::fmt::Display::fmt(self, f)
    }
}

/// Checks whether the target has all that the program of a process could find where it was started.
pub fn judge_machine(pid: u32, target: &Target) -> Judged<()> {
    let started_on = started_on(pid);
    let (Some(to), Some(there)) = (target.node, target.machine) else {
        return Ok(());
    };
    let Some(misfit) = started_on.misfit(&there) else {
        return Ok(());
    };
    let reason = match misfit {
        Misfit::Kernel(..) => Reason::OlderKernel,
        Misfit::Features(..) | Misfit::Registers(..) | Misfit::Order => Reason::ProcessorFeature,
    };
    let text = CString::try_from_fmt(fmt!("{to} {misfit}"))?;
    Err(Refusal::named(reason, 0, text.to_bytes()))
}

/// Checks whether the target has the registers that a stopped thread uses, and room for its signals. A program that
/// came from a weaker processor may have found more here.
pub(super) fn judge_registers(
    t: &image::ThreadState,
    xstate: &[u8],
    may_use_amx: bool,
    target: &Target,
) -> Judged<()> {
    if target.only_unstarted && !t.is_unstarted() {
        return Err(Refusal::named(Reason::Moving, 0, b"it has started already"));
    }
    let (Some(to), Some(there)) = (target.node, target.machine) else {
        return Ok(());
    };
    let amx = if may_use_amx { image::AMX_DATA } else { 0 };
    // The x87 and SSE registers are everywhere, also where XCR0 is unknown.
    let missing = (image::xstate_features(xstate) | amx) & !there.xcr0.get() & !3;
    let no = |text: kernel::fmt::Arguments<'_>| {
        let text = CString::try_from_fmt(text)?;
        Err(Refusal::named(Reason::ProcessorFeature, 0, text.to_bytes()))
    };
    if missing != 0 {
        return no(fmt!(
            "{to} lacks processor registers that it uses now: {missing:#x}"
        ));
    }
    let here = machine::machine();
    if may_use_amx && here.cut_for(&there).is_some() {
        return no(fmt!(
            "it may use AMX, and {to} has other processor registers"
        ));
    }
    if here.has_room_for_signals(t.sas_size) && !there.has_room_for_signals(t.sas_size) {
        let (bytes, needed) = (t.sas_size, there.signal_stack_bytes());
        return no(fmt!(
            "a signal stack has {bytes} bytes, and signals on {to} need {needed}"
        ));
    }
    Ok(())
}

/// Checks everything that can be checked without stopping the process. Children may stay behind only at its home: on
/// another node, nobody would ever wait for them.
pub fn check(
    pid: u32,
    here: NodeId,
    children: Children,
    target: &Target,
) -> Judged<(TaskRef, Option<Arc<Process>>, NodeId)> {
    let t = TaskRef::first_of(pid).ok_or(Refusal::new(Reason::NoProcess))?;
    let known = processes::get(u64::from(pid));
    if let Some(p) = &known {
        match p.role() {
            Role::Guest => {}
            Role::Leaving => return Err(Refusal::new(Reason::Moving)),
            _ => return Err(Refusal::new(Reason::NoProcess)),
        }
    }
    let home = known.as_ref().map_or(here, |p| p.home);
    if known.is_some() && target.stored.is_none() {
        let parent = t.facts().real_parent;
        if processes::get(parent.into()).is_some() || returned::of(parent).is_some() {
            return Err(Refusal::about(Reason::Parent, parent.into()));
        }
    }
    let facts = settled(&t, pid);
    judge(&facts, at_home(children, home == here), target)?;
    if children != Children::Move || facts.children == 0 {
        judge_tables(&[(pid, &t)])?;
    }
    if known.is_none() && !homes::keeps_pid(pid, here, target) {
        return Err(Refusal::new(Reason::TooOld));
    }
    // From another node, a signal to its parent or its group would go astray.
    let leader = |of_session| leader_of(pid as i32, of_session).unwrap_or(0);
    let relations = [facts.real_parent, leader(false), leader(true)];
    if known.is_none() && target.stored.is_none() && relations.into_iter().any(homes::is_misplaced)
    {
        return Err(Refusal::new(Reason::TooOld));
    }
    judge_rights(&t, target.in_unit)?;
    judge_machine(pid, target)?;
    Ok((t, known, home))
}

/// What happens to the children of a process that moves, if only its home allows that they stay.
pub fn at_home(children: Children, home: bool) -> Children {
    match children {
        Children::Stay if !home => Children::Hold,
        children => children,
    }
}

/// Checks the files and the memory of a process that runs, and its descendants if they move with it. The files in memory with the
/// inodes `converted` count as segments.
pub(super) fn look_ahead(of: &Move<'_>, converted: &[Inode]) -> Judged<()> {
    let t = TaskRef::first_of(of.pid).ok_or(Refusal::new(Reason::Ending))?;
    if of.children == Children::Move && t.facts().children != 0 || !of.companions.is_empty() {
        return look_at_family(of, converted);
    }
    let own = own_files(&[(of.pid, &t)], of.target, of.devices, converted)?;
    look(
        &t,
        of.pid,
        of.target,
        (&own, &*own.names()?),
        converted,
        false,
    )
}

/// The files that only these processes use, which run.
pub(super) fn own_files(
    processes: &[(u32, &TaskRef)],
    target: &Target,
    devices: &[Device],
    converted: &[Inode],
) -> Judged<OwnFiles> {
    OwnIpc::of(processes, None, target)?;
    OwnFiles::of(&Together {
        processes,
        has: &|pid| processes.iter().any(|p| p.0 == pid),
        stand_still: false,
        target,
        names: &[],
        forwarded: &[],
        carried: &[],
        devices,
        converted,
    })
}

/// Checks the open files and the memory of a process. If its family `is_partial`, the omitted members hold its terminals, too.
fn look(
    t: &TaskRef,
    pid: u32,
    target: &Target,
    (own, names): (&OwnFiles, &Names),
    converted: &[Inode],
    is_partial: bool,
) -> Judged<()> {
    // Only an image needs the right number.
    let find = |f: &Held| {
        names.find(f).or_else(|| {
            (converted.contains(&f.inode())
                || own.may_gain(f)
                || is_partial && f.terminal_key().is_some())
            .then_some(0)
        })
    };
    files::check(t, target, &find)?;
    if pager::of_process(pid).is_some() {
        // It could move here with these mappings, which are not in their final state yet.
        return Ok(());
    }
    let memory = Memory::of(t).ok_or(Refusal::new(Reason::Ending))?;
    judge_memory(&memory, own, converted)
}

/// Checks a process and its descendants. They run, so some may be missed, or may have ended.
fn look_at_family(of: &Move<'_>, converted: &[Inode]) -> Judged<()> {
    let (root, target) = (of.pid, of.target);
    let mut members = KVVec::new();
    let mut all = members_for(root, of.companions)?;
    for top in of.omitted {
        let below = family(*top)?;
        all.retain(|m| below.iter().all(|other| other.pid != m.pid));
    }
    for m in &all {
        if !m.is_alive() {
            continue;
        }
        let Some(t) = TaskRef::first_of(m.pid) else {
            continue;
        };
        if m.pid != root {
            judge_rights(&t, target.in_unit).map_err(|r| r.of_member(m.pid))?;
            match judge_member(&t, m.pid, of.here, target) {
                // It is not there any more when the family moves.
                Err(r) if r.reason == Reason::Ending => continue,
                r => r.map_err(|r| r.of_member(m.pid))?,
            }
        }
        members.push((m.pid, t), GFP_KERNEL)?;
    }
    let mut processes = KVVec::with_capacity(members.len(), GFP_KERNEL)?;
    for (pid, t) in &members {
        processes.push((*pid, t), GFP_KERNEL)?;
    }
    judge_tables(&processes)?;
    let own = own_files(&processes, target, of.devices, converted)?;
    let names = own.names()?;
    for (pid, t) in &members {
        match look(
            t,
            *pid,
            target,
            (&own, &names),
            converted,
            !of.omitted.is_empty(),
        ) {
            Err(r) if *pid == root => return Err(r),
            // It is not there any more when the family moves.
            Err(r) if r.reason == Reason::Ending => {}
            r => r.map_err(|r| r.of_member(*pid))?,
        }
    }
    Ok(())
}

/// A member that was moved alone has to come home first.
pub fn is_away(host: NodeId) -> Refusal {
    match CString::try_from_fmt(fmt!("it runs on {host}")) {
        Ok(text) => Refusal::named(Reason::Moving, 0, text.to_bytes()),
        Err(_) => Refusal::new(Reason::Moving),
    }
}

/// Checks a descendant of a process that is to move.
fn judge_member(t: &TaskRef, pid: u32, here: NodeId, target: &Target) -> Judged<()> {
    judge(&settled(t, pid), Children::Move, target)?;
    match processes::get(pid.into()).map(|p| p.role()) {
        Some(Role::Away(host)) => return Err(is_away(host)),
        None if !homes::keeps_pid(pid, here, target) => return Err(Refusal::new(Reason::TooOld)),
        _ => {}
    }
    judge_machine(pid, target)
}
