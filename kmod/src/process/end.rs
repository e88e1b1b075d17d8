// SPDX-License-Identifier: GPL-2.0-only

//! The end of processes: deputies end in the same way as their process, and a host tells the home how its guest ended.

use super::role::Role;
use super::signals::{leads_others, signal_to_itself};
use super::{processes, returned, started_on, Process};
use crate::base::bytes::joined;
use crate::base::stat::{self, Counter};
use crate::image::fixed;
use crate::image::history::Counts;
use crate::link;
use crate::linux::SIGKILL;
use crate::proto::id::NodeId;
use crate::proto::process::{Ended, Notice};
use crate::proto::wire::{self, Kind};
use crate::puppet::{act_of, puppets, Next, Puppet, Syscall};
use crate::sys::nr;
use crate::sys::numbers::slot;
use crate::sys::prelude::*;
use crate::sys::probe::remote::leader_of;
use crate::sys::sync::work;
use crate::sys::task::{self, Ending, TaskRef, Usage};
use core::sync::atomic::{AtomicU32, Ordering};
use kernel::sync::Arc;
use zerocopy::little_endian::U32;
use zerocopy::{FromZeros, IntoBytes};

/// How long a deputy may take to record the resources that its process has used, ms.
const NOTE_MS: u32 = 500;
/// How often, and how long each time, to wait for the end of deputies.
const END_TRIES: u32 = 1000;
const END_PAUSE_MS: u32 = 5;
/// How often, and how long each time, a killed deputy waits while the host of its process answers: the process may hang in a
/// system call.
const KILL_TRIES: u32 = 12_000;
const KILL_PAUSE_MS: u32 = 5;
const RLIMIT_CORE: u32 = 4;

/// The PIDs of the latest remnants that have ended. Their tasks outlive their entries for a moment.
static REMNANTS: [AtomicU32; 256] = [const { AtomicU32::new(0) }; 256];

fn remnant_slot(pid: u32) -> &'static AtomicU32 {
    slot(&REMNANTS, pid as usize)
}

/// Whether the last task with this PID was a remnant, and has ended. Does not sleep.
pub fn was_remnant(pid: u32) -> bool {
    remnant_slot(pid).load(Ordering::SeqCst) == pid
}

/// A new task has this PID. Does not sleep.
pub(super) fn forget_remnant(pid: u32) {
    if was_remnant(pid) {
        remnant_slot(pid).store(0, Ordering::SeqCst);
    }
}

/// Has a thread of a process end the process with this wait status, which is not that of SIGKILL.
///
/// # Errors
/// `ESRCH` when it has ended; `ENOMEM`.
pub fn end_as(leader: &Puppet, status: i32) -> Result {
    let signal = status & 0x7f;
    if signal == 0 {
        let code = (status >> 8) & 0xff;
        leader.post_call(Syscall::new(nr::EXIT_GROUP, &[code as u64]), 0)?;
        return Ok(());
    }
    // It dies of the same signal, but without a core dump: the memory here is not that of the process.
    leader.post(act_of(move |_: &Arc<Puppet>| {
        task::set_default_action(None);
        task::set_rlimit(RLIMIT_CORE, [0, 0]);
        Ok(Next::Stay)
    })?)?;
    leader.post_call(
        signal_to_itself(leader, signal)?,
        1u64.wrapping_shl((signal as u32).wrapping_sub(1)),
    )?;
    Ok(())
}

impl Process {
    /// The process moved on from here to a node that is dead now. Its home may not know that it was there, and is told.
    pub fn died_on(&self) {
        self.send(self.home, Kind::Kill, Notice::new(0, self.pid));
        task::kill(self.pid);
    }

    /// The process has ended on another node with this wait status: ends its deputies in the same way.
    pub(super) fn end_deputies(self: &Arc<Self>, status: i32, usage: Usage) -> Result {
        if self.end_record() || self.set_role(Role::Ending) == Role::Ending {
            return Ok(());
        }
        {
            let mut s = self.state.lock();
            s.core_dumped = status & 0x80 != 0;
            s.used = Some(usage);
        }
        if let Some(s) = self.source() {
            s.disown();
        }
        let Some(leader) = self.leader() else {
            return Ok(());
        };
        let signal = status & 0x7f;
        // Nobody looks at the status of an unobserved deputy. The user may have stopped it, so only SIGKILL surely ends it.
        if signal == SIGKILL || self.is_unobserved() {
            return self.kill_deputies(&leader, usage);
        }
        leader.post(act_of(move |_: &Arc<Puppet>| {
            task::raise_usage(usage);
            Ok(Next::Stay)
        })?)?;
        end_as(&leader, status)
    }

    /// Whether nobody looks at the status of its deputies: their parent is a deputy, too. If the parent has ended, another
    /// process has adopted them.
    fn is_unobserved(&self) -> bool {
        let parent = self.parent_here();
        self.has_left_with_parent()
            && parent.is_some_and(|pid| processes::get(pid.into()).is_some())
    }

    /// Records where a process is whose deputies have ended, although it lives. Its PID may be given out again.
    ///
    /// # Errors
    /// `EEXIST`, `ENOMEM`.
    pub fn record(pid: u32, home: NodeId, comm: [u8; 16], host: NodeId, hops: u32) -> Result {
        let p = Self::new(
            pid,
            home,
            comm,
            Role::Away(host),
            None,
            hops,
            started_on(pid),
        )?;
        p.is_record.store(true, Ordering::Relaxed);
        processes::insert(u64::from(pid), p)
    }

    /// Forgets a process without deputies. Returns false if it has some.
    pub fn end_record(self: &Arc<Self>) -> bool {
        let is_record = self.is_record.load(Ordering::Relaxed);
        if is_record {
            self.forget();
        }
        is_record
    }

    /// Ends the deputies or the keeper of a process that is about to be created anew on this node, with its family, and waits until
    /// their PIDs are free: the end of the earlier task would count as that of the new one.
    ///
    /// # Errors
    /// `EBUSY` when they do not end, for example because the user has frozen them.
    pub fn replace_deputies(self: &Arc<Self>) -> Result {
        let has_keeper = self.state.lock().keeper.is_some();
        if !self.end_record() {
            self.set_role(Role::Ending);
            task::kill(self.pid);
        } else if !has_keeper {
            // Whoever has the PID now is to become the process.
            return Ok(());
        }
        for _ in 0..END_TRIES {
            if TaskRef::find(self.pid).is_none() {
                return Ok(());
            }
            task::sleep_ms(END_PAUSE_MS);
        }
        Err(EBUSY)
    }

    /// Sends SIGKILL to the deputies. Before that, the leader has a moment to record the resources that the process has
    /// used. The leader may be stopped; then only SIGKILL can end it.
    pub(super) fn kill_deputies(&self, leader: &Arc<Puppet>, usage: Usage) -> Result {
        let noted = leader.post(act_of(move |_: &Arc<Puppet>| {
            task::raise_usage(usage);
            Ok(Next::Stay)
        })?);
        let (leader, pid) = (leader.clone(), self.pid);
        work::spawn(move || {
            if let Ok(noted) = noted {
                let _ = leader.outcome_within(&noted, NOTE_MS);
            }
            task::kill(pid);
        })
    }

    /// What was left here of process 1 of its sandbox has ended, and takes the caller along. That says nothing about a process that has
    /// moved: it does without a deputy from now on, and ssid gives it a keeper.
    fn outlive_sandbox(&self) {
        for source in (0..KILL_TRIES).map_while(|_| self.source()) {
            source.hurry();
            work::sleep(KILL_PAUSE_MS);
        }
        // Its host must agree.
        for _ in (0..END_TRIES).take_while(|_| super::detach::detach(self.pid) == Err(EINPROGRESS))
        {
            work::sleep(END_PAUSE_MS);
        }
        if !self.needs_home() && matches!(self.role(), Role::Away(_)) {
            self.become_record();
            self.mute_deputies();
        }
    }

    /// If the last deputy is ending although the process lives, somebody has killed it: ends the process, and waits for that. A
    /// parent that hears of the end may start the program again, and two copies must not run. Called by the deputy.
    fn end_with_deputy(&self) {
        let is_known =
            || processes::peek(self.pid.into(), |p| core::ptr::eq(p, self)) == Some(true);
        let mut told = None;
        let mut tries = 0..KILL_TRIES;
        while let Role::Away(host) = self.role() {
            // It has come home.
            if !is_known() {
                return;
            }
            if self.is_record.load(Ordering::Relaxed) {
                // The module mutes deputies before it ends them, so somebody else has killed these. No parent waits.
                if told != Some(host) && self.has_last_deputies() {
                    self.report(host, Kind::Kill, wire::bytes(&Notice::new(0, self.pid)));
                }
                return;
            }
            // If the host is lost, this ends when it has surely ended the process.
            let answers = self.lost().is_none() && link::is_up(host);
            // It may be moving on, and the node that it leaves does not know it any more.
            if answers && told != Some(host) {
                self.report(host, Kind::Kill, wire::bytes(&Notice::new(0, self.pid)));
                told = Some(host);
            }
            if answers && tries.next().is_none() {
                pr_warn!("process {}: {host} does not end it\n", self.pid);
                return;
            }
            work::sleep(KILL_PAUSE_MS);
        }
        let used = self.state.lock().used;
        if let Some(usage) = used {
            task::raise_usage(usage);
        }
    }

    /// Tells the home of a guest that it has ended, what its children have used, and in one byte whether its group lives on.
    #[inline(never)]
    fn report_end(&self, e: &Ended) {
        let task = TaskRef::find(self.pid);
        let orphans = [u8::from(leads_others(self.pid, false))];
        let with_counts =
            |t: TaskRef| joined(&[e.as_bytes(), t.history().counts.as_bytes(), &orphans]).ok();
        let whole: Option<KVec<u8>> = task.and_then(with_counts);
        self.report(
            self.home,
            Kind::Ended,
            whole.as_deref().unwrap_or(e.as_bytes()),
        );
    }

    /// The last thread of the process on this node is ending, or has ended, with this wait status. May wait.
    pub(super) fn exited(self: &Arc<Self>, status: i32, usage: Usage) {
        if self.is_record.load(Ordering::Relaxed) {
            // This task was to become the process, or only has its PID.
            return;
        }
        let e = Ended {
            pid: U32::new(self.pid),
            status: U32::new(status as u32),
            usage: zerocopy::transmute!(usage),
        };
        if self.role() == Role::Guest {
            super::fates::note(self.pid, status);
        }
        let role = {
            let mut s = self.state.lock();
            let role = s.role;
            if role.runs_here() {
                s.role = Role::Ending;
            }
            s.ended = (role == Role::Leaving).then_some(e);
            role
        };
        match role {
            Role::Guest => {
                self.report_end(&e);
                stat::add(Counter::Guests, -1);
            }
            Role::Away(host) => {
                // The deputies were killed at home, so the guest must end too.
                // If the host is lost, it has ended the process, or the process does not need this node.
                if self.lost().is_none() {
                    self.report(host, Kind::Kill, wire::bytes(&Notice::new(0, self.pid)));
                }
                stat::add(Counter::Deputies, -1);
            }
            // Its adoption was refused at the last moment.
            Role::Ending if crate::link::me() != Some(self.home) => {}
            Role::Ending => stat::add(Counter::Deputies, -1),
            // The memory that the target still fetches is held by the source, not by the task.
            Role::Remnant(_) => {
                remnant_slot(self.pid).store(self.pid, Ordering::SeqCst);
                self.source().inspect(|s| s.disown());
                self.set_source(None);
            }
            // The migration notices the end, and reports it to the home in `stays`.
            Role::Leaving => {
                if crate::link::me() != Some(self.home) {
                    stat::add(Counter::Guests, -1);
                }
            }
        }
        self.forget();
    }
}

/// Gives the deputy of a process that has ended the [`Counts`] that follow the report, for its parent, and notes its orphans.
#[inline(never)]
pub(super) fn note_counts(peer: NodeId, pid: u32, bytes: &[u8]) {
    let is_ours = processes::peek(pid.into(), |p| (p.home, p.may_run_on(peer)))
        .is_some_and(|(home, is_host)| is_host && Some(home) == link::me());
    let deputy = TaskRef::find(pid).filter(|_| is_ours);
    if let (Some(deputy), Ok((counts, rest))) = (deputy, fixed::<Counts>(bytes)) {
        deputy.set_counts(counts);
        if let (Some(1), Some(group)) = (rest.first(), leader_of(pid as i32, false)) {
            // Only the group of a root stands for another one.
            let is_root = super::root_of(pid) == Some(pid);
            super::orphans::note(if is_root { group } else { pid }, peer, pid);
        }
    }
}

/// Handles the end of a thread, in that thread, on its last way out of the kernel. May sleep.
pub fn task_ended(tid: u32, tgid: u32, last: bool, status: i32) {
    if let Some(p) = puppets::get(u64::from(tid)) {
        p.ended();
    }
    if tid != tgid {
        super::devices::forget(tid);
    }
    if last {
        if let Some(p) = processes::get(u64::from(tgid)) {
            if task::inner_pids::ends_with_first(tid, tgid) {
                p.outlive_sandbox();
            }
            p.end_with_deputy();
            if p.state.lock().core_dumped {
                task::say_core_dumped();
            }
            p.exited(status, task::usage());
        } else if returned::of(tgid).is_some() {
            super::fates::note(tgid, status);
        } else {
            super::fates::note_unmoved(tgid, status);
        }
        forget_program(tgid);
    }
}

/// Ends what also concerns a process that has come home, which has no entry in the table.
fn forget_program(pid: u32) {
    crate::memory::pager::program_ended(pid);
    returned::forget(pid);
    super::devices::forget(pid);
}

/// Handles the ends of threads and processes for which there was no memory when they came. `before` is called for each such
/// process. Returns whether some are still ending, so that this must be called again. May wait.
pub fn find_missed_ends(before: impl Fn(u32)) -> bool {
    let mut is_ending = false;
    // An entry whose end was handled has left its table before the task has ended. So it is looked up again after that.
    let mut has_ended = |end: Ending| {
        is_ending |= end == Ending::Soon;
        end == Ending::Over
    };
    for (tid, p) in puppets::all() {
        if !p.is_unborn() && has_ended(task::thread_ending(tid as u32)) {
            if let Some(p) = puppets::get(tid) {
                p.ended();
            }
        }
    }
    for (pid, _) in processes::all() {
        if !has_ended(task::process_ending(pid as u32)) {
            continue;
        }
        if let Some(p) = processes::get(pid) {
            before(p.pid);
            // Its parent may have waited for it. Most likely the kernel has killed it, because there was no memory.
            let status = TaskRef::find(p.pid).map_or(SIGKILL, |t| t.exit_code());
            pr_info!("process {}: its end was noticed late\n", p.pid);
            p.exited(status, Usage::new_zeroed());
        }
    }
    for next in [returned::next, crate::memory::pager::next_program] {
        let mut after = None;
        while let Some(pid) = next(after) {
            after = Some(pid);
            if has_ended(task::process_ending(pid)) {
                forget_program(pid);
            }
        }
    }
    is_ending
}

/// Whether the module must know that the caller ends. Every thread of the machine asks. Does not sleep.
pub fn is_ours(tid: u32, tgid: u32, is_last: bool) -> bool {
    puppets::get(u64::from(tid)).is_some()
        || processes::get(u64::from(tgid)).is_some()
        || returned::of(tgid).is_some()
        || super::devices::has(tgid)
        || crate::memory::pager::has_one(tgid)
        || is_last && super::fates::bereaved(tgid, task::exit_code()).is_some()
}
