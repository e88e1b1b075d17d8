// SPDX-License-Identifier: GPL-2.0-only

//! When the probes are on that only moves and their results need.
//!
//! To switch a probe changes the code of the kernel, which takes longer than the pause of a small program. So a move turns on all
//! that it may need before it stops anything, and none is turned off while a move is under way.

use crate::files::forward::far_owners::{self, owners};
use crate::memory::anonymous::Pagers;
use crate::memory::pager;
use crate::process::inodes::Permutation;
use crate::process::{devices, processes, returned, GUESTS};
use crate::puppet::{puppets, Puppet};
use crate::sys::fs::file::{Detours, DETOUR_SWITCH, PROXIES};
use crate::sys::fs::{nfs, stat};
use crate::sys::mm::missing::{ForkProbes, FORK_SWITCH, FORK_USERS};
use crate::sys::mm::oom;
use crate::sys::prelude::*;
use crate::sys::probe::function::{forbid_opening, review_later, Switch, User, Users};
use crate::sys::probe::pids::{Choice, CHOICE_SWITCH};
use crate::sys::probe::{exits, remote, seccomp};
use crate::sys::task::{self, TaskRef};
use crate::syscalls::serve::watched;
use core::sync::atomic::{AtomicBool, Ordering::SeqCst};

static MOVES: Users = Users::none();
static IS_IN_CLUSTER: AtomicBool = AtomicBool::new(false);

/// Turns on for good what a node of a cluster needs between moves, too.
///
/// # Errors
/// Those of [`remote::watch_all`].
pub fn join_cluster() -> Result {
    IS_IN_CLUSTER.store(true, SeqCst);
    remote::watch_all()
}

/// A move has its probes until this is dropped, which does not sleep.
pub(super) struct Moving {
    _counted: User,
}

impl Moving {
    /// For the source.
    pub(super) fn leaves() -> Result<Self> {
        let this = Self {
            _counted: MOVES.join(),
        };
        remote::watch_all()?;
        task::watch_deadlines()?;
        exits::watch()?;
        seccomp::pass_orders::<Puppet>()?;
        if nfs::is_loaded() {
            nfs::watch_stat::<devices::Table>()?;
        }
        Ok(this)
    }

    /// For the target.
    pub(super) fn arrives() -> Result<Self> {
        let this = Self::leaves()?;
        remote::watch_guests()?;
        Detours::install()?;
        stat::watch::<devices::Table>()?;
        Choice::prepare()?;
        ForkProbes::new::<Pagers>()?;
        Ok(this)
    }
}

impl Drop for Moving {
    fn drop(&mut self) {
        review_later();
    }
}

fn any(mut keys: impl Iterator<Item = u64>) -> bool {
    keys.next().is_some()
}

fn has_filtered_puppet() -> bool {
    let mut tasks = puppets::keys().filter_map(|tid| TaskRef::find(tid as u32));
    tasks.any(|t| t.is_filtered())
}

fn needs_detours() -> bool {
    PROXIES.any() || GUESTS.any() || any(owners::keys())
}

/// Whether a table has something to do when a task ends or executes a program.
fn knows_tasks() -> bool {
    any(puppets::keys())
        || any(processes::keys())
        || any(returned::records::keys())
        || any(devices::by_pid::keys())
        || any(pager::by_pid::keys())
        || any(pager::pagers::keys())
        || any(watched::keys())
}

/// Turns off the probes that nothing needs, and looks at the others again later.
pub fn review() {
    let keep = |probe: &dyn Switch, is_needed: fn() -> bool| {
        if probe.keep_if(&|| MOVES.any() || is_needed()) {
            review_later();
        }
    };
    // An idle node of a cluster has nothing to look at again.
    let is_for_good = || IS_IN_CLUSTER.load(SeqCst);
    let is_needed = || is_for_good() || MOVES.any() || GUESTS.any() || knows_tasks();
    if remote::SWITCH.keep_if(&is_needed) && !is_for_good() {
        review_later();
    }
    keep(exits::SWITCH, || knows_tasks() || super::starts::is_on());
    keep(CHOICE_SWITCH, Choice::exists);
    keep(FORK_SWITCH, || FORK_USERS.any());
    keep(oom::SWITCH, || oom::USERS.any());
    keep(task::DEADLINE_SWITCH, task::is_deadline_due);
    keep(seccomp::SWITCH, has_filtered_puppet);
    keep(stat::SWITCH, Permutation::exists);
    keep(nfs::DEVICE_SWITCH, || any(devices::by_pid::keys()));
    keep(remote::GUEST_SWITCH, || GUESTS.any());
    far_owners::retain(|owner| owner.is_used());
    keep(DETOUR_SWITCH, needs_detours);
}

/// Turns them all off for good when it is dropped.
pub struct Service;

impl Drop for Service {
    fn drop(&mut self) {
        forbid_opening();
        review();
        far_owners::retain(|_| false);
    }
}
