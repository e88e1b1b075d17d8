// SPDX-License-Identifier: GPL-2.0-only

//! Processes that do without their home: they live on when that node goes down.
//!
//! ```text
//! home                               host
//!   the target has all its memory
//!                  -- Detach -->       the process does without its home
//!                  <-- Detached --
//!   its deputies end
//!   a keeper takes its PID
//! ```
//!
//! What the process still uses at home, such as a terminal or a connection, ends with that node, as if a cable had been
//! pulled.
//!
//! No other process may get the PID. A *keeper* has it, which is a child of ssid that does nothing. ssid starts one after a
//! process was detached, and again after this node has booted.

use super::role::Role;
use super::{processes, Process};
use crate::base::stat::{self, Counter};
use crate::link;
use crate::linux::SIGKILL;
use crate::proto::id::NodeId;
use crate::proto::process::Notice;
use crate::proto::uapi;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::task::{self, SigInfo, TaskRef};
use core::sync::atomic::Ordering;
use kernel::sync::Arc;

/// Asks the host of a process of this node to run it without this node. Must be repeated until it succeeds.
///
/// # Errors
/// `EINPROGRESS` when the host was asked; `EBUSY` while it still fetches the memory of the process; `ESRCH` when the process is
/// not away; the errors of [`link::say`].
pub fn detach(pid: u32) -> Result {
    let p = processes::get(pid.into()).ok_or(ESRCH)?;
    let Role::Away(host) = p.role() else {
        return Err(ESRCH);
    };
    if !p.needs_home() {
        return Ok(());
    }
    if let Some(source) = p.source() {
        source.hurry();
        return Err(EBUSY);
    }
    // The answer may be lost with the link.
    p.is_detaching.store(true, Ordering::Relaxed);
    let v = Notice::new(0, pid);
    link::say(host, Class::Control, Kind::Detach, wire::bytes(&v))?;
    Err(EINPROGRESS)
}

/// Handles the request of a home, or the answer of a host.
pub(super) fn frame(peer: NodeId, kind: Kind, v: &Notice) -> Result {
    let pid = v.pid.get();
    let known = processes::get(pid.into());
    if kind == Kind::Detached {
        let answered = known.filter(|p| p.role() == Role::Away(peer));
        return match answered {
            Some(p) if v.errno.get() == 0 => p.end_for_good(),
            Some(p) => {
                p.is_detaching.store(false, Ordering::Relaxed);
                Ok(())
            }
            None => Ok(()),
        };
    }
    let guest = known.filter(|p| p.home == peer).ok_or(ESRCH);
    let answer = match guest.and_then(|p| p.do_without_home()) {
        Ok(()) => Notice::new(0, pid),
        Err(e) => Notice::new(0, pid).failed(e.to_errno()),
    };
    link::say(peer, Class::Control, Kind::Detached, wire::bytes(&answer))
}

/// The caller's child with this PID keeps it for a process of this node that runs on `host`, as far as the caller knows.
///
/// # Errors
/// `EINVAL` when the PID is not from the range of this node; `ECHILD` when the caller has no such child; `EEXIST` when the
/// process has deputies, or never left; `ENOMEM`.
pub fn keep(pid: u32, host: NodeId, comm: [u8; 16]) -> Result {
    let me = link::me().filter(|me| me.allocates(pid)).ok_or(EINVAL)?;
    let is_child = |t: &TaskRef| {
        let is_of_caller = t.facts().real_parent == task::tgid();
        t.tgid() == pid && is_of_caller && t.exit_code() == 0
    };
    let keeper = TaskRef::find(pid).filter(is_child).ok_or(ECHILD)?;
    let p = match processes::get(pid.into()) {
        Some(p) if p.is_detached() => {
            p.set_role(Role::Away(host));
            p
        }
        Some(_) => return Err(EEXIST),
        None => {
            Process::record(pid, me, comm, host, 0)?;
            let p = processes::get(pid.into()).ok_or(ESRCH)?;
            p.set_free_of_home();
            p
        }
    };
    let old = core::mem::replace(&mut p.state.lock().keeper, Some(keeper));
    drop(old);
    Ok(())
}

/// The PID of a detached process is needed for the process itself, which comes home, or no longer at all, because the process
/// has ended. Its keeper ends.
///
/// # Errors
/// `ESRCH` when there is no such process.
pub fn unkeep(pid: u32, has_ended: bool) -> Result {
    let p = processes::get(pid.into()).filter(|p| p.is_detached());
    let p = p.ok_or(ESRCH)?;
    if has_ended {
        p.forget();
    } else {
        p.end_keeper();
    }
    Ok(())
}

impl Process {
    /// Whether this node is its home, and has only its PID.
    pub fn is_detached(&self) -> bool {
        self.is_record.load(Ordering::Relaxed) && !self.needs_home()
    }

    /// What this node has of it, as in [`uapi::ProcRecord::at_home`].
    pub(super) fn at_home(&self) -> u32 {
        if self.needs_home() {
            return uapi::HOME_DEPUTIES;
        }
        // Only the keeper can have the PID while the keeper lives.
        let s = self.state.lock();
        match s.keeper.as_ref().is_some_and(|k| k.exit_code() == 0) {
            true => uapi::HOME_KEEPER,
            false => uapi::HOME_NOTHING,
        }
    }

    pub(super) fn end_keeper(&self) {
        let keeper = self.state.lock().keeper.take();
        if let Some(k) = keeper {
            let kill = SigInfo {
                signo: SIGKILL,
                ..SigInfo::default()
            };
            let _ = k.signal(&kill);
        }
    }

    /// Whether it may do without this node already, which is its home.
    pub(super) fn is_detaching(&self) -> bool {
        self.is_detaching.load(Ordering::Relaxed)
    }

    /// The guest lives on when the session with its home ends.
    fn do_without_home(&self) -> Result {
        if self.role() != Role::Guest || self.memory_at().is_some() {
            return Err(EBUSY);
        }
        self.set_free_of_home();
        Ok(())
    }

    /// Ends the deputies of a process that does without them.
    pub(super) fn end_for_good(self: &Arc<Self>) -> Result {
        if self.become_record() {
            self.mute_deputies();
            task::kill(self.pid);
        }
        Ok(())
    }

    /// From now on, this node only knows where the process is. Returns whether it has deputies, which must end.
    pub(super) fn become_record(&self) -> bool {
        if !matches!(self.role(), Role::Away(_)) {
            return false;
        }
        self.set_free_of_home();
        if self.is_record.swap(true, Ordering::Relaxed) {
            return false;
        }
        stat::add(Counter::Deputies, -1);
        true
    }

    /// Its deputies, which are about to end, forward no more signals, and their end is not that of the process.
    pub(super) fn mute_deputies(&self) {
        let threads = {
            let mut s = self.state.lock();
            s.area_bytes = 0;
            core::mem::take(&mut s.threads)
        };
        for t in &threads {
            // A signal that arrives at the last moment is not for the process.
            t.set_owner(None);
        }
    }

    /// Whether it is detached, but its deputies still stand for it. Does not sleep.
    pub(super) fn has_last_deputies(&self) -> bool {
        self.is_detached() && !self.state.lock().threads.is_empty()
    }
}
