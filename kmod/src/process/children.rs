// SPDX-License-Identifier: GPL-2.0-only

//! Children that a process has left at its home. Its deputy is their parent, and waits for them on its behalf.
//!
//! The user may stop the deputy in the middle of a system call, and then nobody hears the result in time. So the deputy first
//! looks with `WNOWAIT`, which can be given up. What it has seen is the answer. Only then is it ordered to take that status
//! from the child. This order is never withdrawn, and comes before the next look and before a homecoming.

use super::{Process, Role};
use crate::base::mailbox::mailbox;
use crate::linux::{WALL, WCONTINUED, WEXITED, WNOHANG, WNOTHREAD, WNOWAIT, WSTOPPED};
use crate::proto::id::NodeId;
use crate::proto::remote::{Call, Waited};
use crate::puppet::{act_of, Chain, Next, Owner, Puppet, Syscall};
use crate::sys::fs::file::user_read;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task::family::wake_waiters;
use crate::sys::task::{self, TaskRef};
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use kernel::sync::Arc;
use zerocopy::little_endian::{I32, U32, U64};
use zerocopy::IntoBytes;

/// Type of ID: any child.
pub const P_ALL: i32 = 0;
/// Type of ID: one child.
pub const P_PID: i32 = 1;
/// Type of ID: a process group, 0 for that of the caller.
pub const P_PGID: i32 = 2;

const CLD_EXITED: i32 = 1;
const CLD_KILLED: i32 = 2;
const CLD_DUMPED: i32 = 3;
const CLD_CONTINUED: i32 = 6;

/// How long a deputy may take, ms. A stopped one does not answer, and a move waits only a few seconds for the caller.
const DEPUTY_MS: u64 = 1_000;
/// Where the siginfo is in the scratch memory of the deputy. Other orders use the beginning.
const INFO_AT: u64 = 12 * 1024;
/// The same for the struct rusage.
const USAGE_AT: u64 = INFO_AT + 128;

/// What the node that runs a process knows about the children that it has left.
#[derive(Default)]
pub struct LeftChildren {
    any: AtomicBool,
    /// How often SIGCHLD has come from another node.
    news: AtomicU32,
    /// A thread that is about to restart its call, and the value of `news` at which its home had nothing for it.
    asked: AtomicU64,
}

impl LeftChildren {
    /// Whether there may be some.
    pub fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Sets whether there may be some.
    pub fn set_any(&self, any: bool) {
        self.any.store(any, Ordering::Relaxed);
    }

    /// A number that changes when one of them has changed.
    pub fn news(&self) -> u32 {
        self.news.load(Ordering::SeqCst)
    }

    /// The home had nothing for the calling thread, which has read `news` before it asked.
    pub fn note_asked(&self, news: u32) {
        self.asked.store(asked_at(news), Ordering::SeqCst);
    }

    /// Whether the calling thread has just asked, and there is no news since. Says so only once.
    pub fn take_asked(&self) -> bool {
        let (now, order) = (asked_at(self.news()), Ordering::SeqCst);
        self.asked.compare_exchange(now, 0, order, order).is_ok()
    }
}

fn asked_at(news: u32) -> u64 {
    (u64::from(task::tid()) << 32) | u64::from(news)
}

/// Whether the child has ended.
pub fn has_ended(w: &Waited) -> bool {
    (CLD_EXITED..=CLD_DUMPED).contains(&w.code.get())
}

/// The status of the child in the form of wait4(2).
pub fn wait_status(w: &Waited) -> i32 {
    let status = w.status.get() & 0xff;
    match w.code.get() {
        CLD_EXITED => status << 8,
        CLD_KILLED => status,
        CLD_DUMPED => status | 0x80,
        CLD_CONTINUED => 0xffff,
        _ => (status << 8) | 0x7f,
    }
}

impl Process {
    /// On its host: runs `deliver`, which delivers SIGCHLD, and has the threads that wait for children ask the home.
    pub(super) fn with_news_of_children(&self, deliver: impl FnOnce() -> Result) -> Result {
        // First, because a thread that the signal wakes must ask before its call fails with EINTR.
        self.left_children.news.fetch_add(1, Ordering::SeqCst);
        let delivered = deliver();
        if let Some(t) = TaskRef::find(self.pid) {
            wake_waiters(&t);
        }
        delivered
    }

    /// At its home: carries out [`Op::Wait`](crate::proto::remote::Op::Wait) for the node `peer`.
    ///
    /// # Errors
    /// `ECHILD` when no child matches; `ENOENT` when there is none at all; `EAGAIN` when `peer` must ask again. No status
    /// was taken then.
    #[inline(never)]
    pub fn wait_for_child(self: &Arc<Self>, peer: NodeId, c: &Call) -> Result<Option<Waited>> {
        let end_ns = task::now_ns().saturating_add(DEPUTY_MS * 1_000_000);
        if self.role() != Role::Away(peer) {
            // The report of its last move may be on its way.
            return Err(EAGAIN);
        }
        let _one_at_a_time = self.reaping.lock();
        let deputy = self.leader().ok_or(ENOENT)?;
        let has_children = || TaskRef::find(deputy.tid).is_some_and(|t| t.facts().children != 0);
        let left_ms = (end_ns.saturating_sub(task::now_ns()) / 1_000_000) as u32;
        let seen = self.look(&deputy, c, left_ms).map_err(|e| match e {
            e if e != ECHILD => EAGAIN,
            _ if has_children() => ECHILD,
            _ => ENOENT,
        })?;
        if seen.pid.get() == 0 {
            return Ok(None);
        }
        if c.arg.get() as u64 & WNOWAIT == 0 {
            take_status(&deputy, &seen)?;
        }
        Ok(Some(seen))
    }

    /// Has the deputy look for a child that has changed. The PID in the result is 0 if there is none.
    fn look(self: &Arc<Self>, deputy: &Arc<Puppet>, c: &Call, timeout_ms: u32) -> Result<Waited> {
        let s = deputy.scratch();
        let options = (u64::from(c.arg.get() as u32) & !WNOTHREAD) | WNOHANG | WNOWAIT;
        let (kind, id) = (c.code.get() as u64, c.value.get());
        let mut calls = KVec::new();
        let [info, usage] = [INFO_AT, USAGE_AT].map(|at| deputy.scratch_at(at));
        let arguments = [kind, id, info, options, usage];
        calls.push(Syscall::new(nr::WAITID, &arguments), GFP_KERNEL)?;
        let mut chain = Chain::default();
        let p = deputy.clone();
        chain.act(move || {
            // A homecoming gives the deputy other scratch memory.
            let is_deputy = p.is_open() && p.scratch() == s;
            is_deputy.then_some(()).ok_or(EAGAIN)
        })?;
        chain.calls(calls)?;
        let seen = mailbox()?;
        let (out, process, p) = (seen.clone(), self.clone(), deputy.clone());
        chain.act(move || {
            out.set(read_waited(s)?);
            // SIGCHLD must arrive before the answer.
            process.take_signals(&p);
            Ok(())
        })?;
        deputy.run_within(chain, timeout_ms)?;
        seen.get().ok_or(EIO)
    }
}

/// What waitid(2) has written to the scratch memory of the caller at `s`.
fn read_waited(s: u64) -> Result<Waited> {
    let info = task::read_siginfo(s.saturating_add(INFO_AT))?;
    let mut usage = [U64::new(0); 18];
    user_read(usage.as_mut_bytes(), s.saturating_add(USAGE_AT))?;
    Ok(Waited {
        code: I32::new(info.code),
        pid: I32::new(info.pid),
        uid: U32::new(info.uid),
        status: I32::new(info.value as i32),
        usage,
    })
}

/// Has the deputy take from a child the status that it has seen.
///
/// # Errors
/// `EAGAIN` when the child keeps it.
fn take_status(deputy: &Puppet, seen: &Waited) -> Result {
    let change = match seen.code.get() {
        CLD_EXITED..=CLD_DUMPED => WEXITED,
        CLD_CONTINUED => WCONTINUED,
        _ => WSTOPPED,
    };
    let (kind, pid) = (P_PID as u64, seen.pid.get() as u64);
    let take = Syscall::new(nr::WAITID, &[kind, pid, 0, change | WNOHANG | WALL]);
    deputy.post_call(take, 0).map_err(|_| EAGAIN)?;
    // The zombie should be gone when the call returns. This waits for a later order, because a wait may withdraw its order.
    if let Ok(later) = act_of(|_| Ok(Next::Stay)).and_then(|nothing| deputy.post(nothing)) {
        let _ = deputy.outcome_within(&later, DEPUTY_MS as u32);
    }
    Ok(())
}
