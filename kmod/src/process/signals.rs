// SPDX-License-Identifier: GPL-2.0-only

//! Signals and stops of processes that run on another node than their home.
//!
//! Each signal is in one place. While a process is away, a signal goes from the queue of a deputy directly into a
//! frame, in the order in which the kernel delivers signals. On the host it goes into the same queue: that of a thread,
//! or the common one of the process.

use crate::link;
use crate::linux::{SIGCHLD, SIGCONT, SIGTSTP, SIGTTOU, SIGWINCH, SI_KERNEL};
use crate::process::{processes, Process, Role};
use crate::proto::id::NodeId;
use crate::proto::process::{Signal, Stopped};
use crate::proto::wire::{self, Class, Kind};
use crate::puppet::{act_of, Next, Owner, Puppet, Syscall};
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::probe::remote::leader_of;
use crate::sys::task::view::next_process;
use crate::sys::task::{self, Queue, SigInfo, TaskRef};
use core::sync::atomic::{AtomicU32, Ordering::SeqCst};
use kernel::sync::Arc;
use zerocopy::little_endian::{I32, U32, U64};

/// The stop signal that nobody can catch.
pub const SIGSTOP: i32 = 19;
/// The signals that a terminal sends to its foreground process group: SIGHUP, SIGINT, SIGQUIT, SIGTSTP, SIGWINCH.
const OF_TERMINALS: [i32; 5] = [1, 2, 3, SIGTSTP, SIGWINCH];

static SENT_SIGCHLD: AtomicU32 = AtomicU32::new(0);

/// A program is about to send this signal to a process of this node. Does not sleep.
pub fn note_sent(signo: i32) {
    if signo == SIGCHLD {
        SENT_SIGCHLD.fetch_add(1, SeqCst);
    }
}

/// A number that changes whenever a program sends SIGCHLD. The kernel leaves no trace of one that merges with a pending one.
pub fn sent_sigchld() -> u32 {
    SENT_SIGCHLD.load(SeqCst)
}

/// Converts a signal for a process, or for a thread if `tid` is not 0, to its form in a frame.
pub fn to_wire(pid: u32, tid: u32, i: &SigInfo) -> Signal {
    Signal {
        pid: U32::new(pid),
        tid: U32::new(tid),
        signo: I32::new(i.signo),
        code: I32::new(i.code),
        err: I32::new(i.err),
        sender: I32::new(i.pid),
        uid: U32::new(i.uid),
        gap: U32::new(i.gap),
        value: U64::new(i.value),
        more: i.more.map(U64::new),
    }
}

/// Converts a signal from its form in a frame.
pub fn from_wire(s: &Signal) -> SigInfo {
    SigInfo {
        signo: s.signo.get(),
        err: s.err.get(),
        code: s.code.get(),
        gap: s.gap.get(),
        pid: s.sender.get(),
        uid: s.uid.get(),
        value: s.value.get(),
        more: s.more.map(U64::get),
        thread_directed: (s.tid.get() != 0).into(),
        reserved: 0,
    }
}

/// The call with which a puppet sends itself a signal.
pub(super) fn signal_to_itself(puppet: &Puppet, signo: i32) -> Result<Syscall> {
    let pid = TaskRef::find(puppet.tid).ok_or(ESRCH)?.tgid();
    let seen = |id| task::inner_pids::seen_by(puppet.tid, id).map(u64::from);
    Ok(Syscall::new(
        nr::TGKILL,
        &[seen(pid)?, seen(puppet.tid)?, signo as u64],
    ))
}

impl Owner for Process {
    /// Forwards the signals to the host.
    fn take_signals(&self, puppet: &Puppet) {
        // Another thread could take the next signal meanwhile, which must not overtake this one.
        let _order = self.forwarding.lock();
        while let Some(i) = puppet.is_open().then(task::take_signal).flatten() {
            self.signalled(puppet, &i);
        }
    }

    /// Forwards the signal to the host.
    fn signalled(&self, puppet: &Puppet, i: &SigInfo) {
        let role = self.role();
        let (Role::Away(host) | Role::Remnant(host)) = role else {
            return;
        };
        let by_terminal =
            i.code == SI_KERNEL && (OF_TERMINALS.contains(&i.signo) || i.signo == SIGCONT);
        if by_terminal && matches!(role, Role::Remnant(_)) {
            // The terminal that its session had on this node is gone, and the session has another one.
            return;
        }
        // The puppet itself has caused this signal, by a fault, so it is not for the process.
        if matches!(i.signo, 4 | 5 | 7 | 8 | 11) && i.code > 0 {
            pr_err!(
                "process {}: its deputy crashed with signal {} ({})\n",
                self.pid,
                i.signo,
                i.code
            );
            return;
        }
        let tid = if i.thread_directed != 0 {
            puppet.tid
        } else {
            0
        };
        let s = to_wire(self.pid, tid, i);
        self.forward(host, &s);
    }

    /// If the signal is a stop signal, the process stops too.
    fn interrupted(&self, puppet: &Puppet) {
        if !task::pending(SIGSTOP) {
            return;
        }
        let stop = SigInfo {
            signo: SIGSTOP,
            ..SigInfo::default()
        };
        if !self.stops_deputies() {
            task::drop_waiting(Queue::Process, &[stop]);
            task::drop_waiting(Queue::Thread, &[stop]);
        }
        self.signalled(puppet, &stop);
    }
}

impl Process {
    /// Sends a signal to the host. If a silent host has been sent too many already, this waits until it answers or is
    /// dead. Meanwhile, the kernel keeps equal signals of the deputy only once.
    fn forward(&self, host: NodeId, s: &Signal) {
        loop {
            let r = link::say(host, Class::Control, Kind::Signal, wire::bytes(s));
            if r != Err(ENOBUFS) || link::wait_room(host, Class::Control).is_err() {
                return self.sent(host, Kind::Signal, r);
            }
        }
    }

    /// The guest was stopped by a signal with the default disposition: stops the deputies with the same signal.
    ///
    /// # Errors
    /// `EINVAL` for any other signal; `ESRCH`, `ENOMEM`.
    pub fn stop_deputies(&self, signo: i32) -> Result {
        if !(SIGTSTP..=SIGTTOU).contains(&signo) {
            return Err(EINVAL);
        }
        let Some(leader) = self.leader().filter(|_| self.stops_deputies()) else {
            return Ok(());
        };
        leader.post(act_of(move |_: &Arc<Puppet>| {
            task::set_default_action(Some(signo));
            Ok(Next::Stay)
        })?)?;
        let kill = signal_to_itself(&leader, signo)?;
        leader.post_call(kill, 1u64.wrapping_shl((signo as u32).wrapping_sub(1)))?;
        leader.post(act_of(move |p: &Arc<Puppet>| {
            p.catch_signals();
            Ok(Next::Stay)
        })?)?;
        Ok(())
    }
}

/// The caller has sent SIGSTOP to this PID. If that has stopped a deputy, tells its host: a deputy forwards this signal only if
/// it comes while it waits for orders.
pub fn pass_stop(pid: u32) {
    let Some(p) = processes::get(pid.into()).filter(|p| !p.is_detached()) else {
        return;
    };
    // The lock keeps this ahead of a later SIGCONT. A deputy that holds it looks for SIGSTOP next.
    let (Role::Away(host), Some(_order)) = (p.role(), p.forwarding.try_lock()) else {
        return;
    };
    if TaskRef::find(pid).is_some_and(|t| t.is_stopping()) {
        let stop = to_wire(
            pid,
            0,
            &SigInfo {
                signo: SIGSTOP,
                ..SigInfo::default()
            },
        );
        p.sent(
            host,
            Kind::Signal,
            link::say(host, Class::Control, Kind::Signal, wire::bytes(&stop)),
        );
    }
}

/// The signal that has the effect of `signo` on a member of a guest's group. That group is orphaned on this node, so only SIGSTOP
/// stops its members.
pub fn effective(t: &TaskRef, signo: i32) -> i32 {
    match (SIGTSTP..=SIGTTOU).contains(&signo) && t.defaults(signo) {
        true => SIGSTOP,
        false => signo,
    }
}

/// Whether the whole group of a guest has got this signal at home, and nothing else tells this node so.
fn is_for_group(i: &SigInfo) -> bool {
    let is_job_control = (SIGCONT..=SIGTTOU).contains(&i.signo);
    i.code == SI_KERNEL && (is_job_control || OF_TERMINALS.contains(&i.signo))
}

/// The members of the group that a guest leads, except those whose own deputies forward signals.
fn born_away(guest: &Process) -> Result<KVVec<TaskRef>> {
    let mut all = KVVec::new();
    let is_member = |pid: u32| leader_of(pid as i32, false) == Some(guest.pid);
    let first = next_process(1).filter(|_| is_member(guest.pid));
    for t in core::iter::successors(first, |t| next_process(t.tgid().checked_add(1)?)) {
        let pid = t.tgid();
        if is_member(pid) && processes::peek(pid.into(), |p| p.home) != Some(guest.home) {
            all.push(t, GFP_KERNEL)?;
        }
    }
    Ok(all)
}

/// Whether a process leads a group, or a session, that has other members on this node.
pub fn leads_others(pid: u32, session: bool) -> bool {
    leader_of(pid as i32, session) == Some(pid) && task::family::has_several(pid, session)
}

/// The processes of this node in a group, or in a session.
pub fn members(number: u32, session: bool) -> impl Iterator<Item = u32> {
    let all = core::iter::successors(next_process(1), |t| next_process(t.tgid().checked_add(1)?));
    all.map(|t| t.tgid())
        .filter(move |pid| leader_of(*pid as i32, session) == Some(number))
}

/// Delivers a signal to a process that runs here. `process` is `None` if it has come home.
///
/// # Errors
/// `EINVAL` for an invalid signal number; `EAGAIN`, `ENOMEM`.
pub fn deliver(process: Option<&Process>, s: &Signal) -> Result {
    let signo = s.signo.get();
    if !(1..=task::SIGNALS as i32).contains(&signo) {
        return Err(EINVAL);
    }
    let i = from_wire(s);
    let guest = process.filter(|p| link::me() != Some(p.home));
    // Before any has the signal: a child that a handler starts must not get it.
    let others = guest.filter(|_| is_for_group(&i)).map(born_away);
    let delivered = deliver_to_one(guest, s);
    for t in others.transpose()?.iter().flatten() {
        let signo = effective(t, signo);
        // It may have ended.
        let _ = t.signal(&SigInfo { signo, ..i });
    }
    delivered
}

fn deliver_to_one(guest: Option<&Process>, s: &Signal) -> Result {
    let (pid, signo) = (s.pid.get(), s.signo.get());
    let mut i = from_wire(s);
    let Some(leader) = TaskRef::find(pid) else {
        return Ok(());
    };
    if let Some(p) = guest {
        i.signo = effective(&leader, signo);
        if i.signo != signo {
            // Its deputies stop with the signal itself.
            let _ = leader.signal(&i);
            let st = Stopped {
                pid: s.pid,
                signo: U32::new(signo as u32),
            };
            p.send(p.home, Kind::Stopped, st);
            return Ok(());
        }
    }
    let r = match s.tid.get() {
        0 => leader.signal(&i),
        tid => match TaskRef::find(tid).filter(|t| t.tgid() == pid) {
            Some(t) => t.signal_thread(&i),
            None => Ok(()),
        },
    };
    if r == Err(ESRCH) {
        return Ok(());
    }
    r
}

/// Handles a frame with a signal. Two nodes may send one: the home of the process, and the node from which it came
/// last, which forwards signals that were still pending there.
///
/// # Errors
/// The errors of [`deliver`].
pub fn frame(peer: NodeId, s: &Signal) -> Result {
    let pid = s.pid.get();
    let Some(p) = processes::get(u64::from(pid)) else {
        return match crate::process::returned::of(pid) {
            Some(r) if r.from == peer => deliver(None, s),
            _ => Ok(()),
        };
    };
    if !p.accepts_from(peer) {
        return Ok(());
    }
    match p.role() {
        Role::Guest | Role::Leaving if s.signo.get() == SIGCHLD => {
            p.with_news_of_children(|| deliver(Some(&p), s))
        }
        Role::Guest | Role::Leaving => deliver(Some(&p), s),
        Role::Remnant(host) | Role::Away(host) => {
            p.send(host, Kind::Signal, *s);
            Ok(())
        }
        Role::Ending => Ok(()),
    }
}
