// SPDX-License-Identifier: GPL-2.0-only

//! The memory of a checkpoint is that of a fork, because no exported function copies one on write. The child never runs.

use crate::base::bytes::joined;
use crate::base::clock::in_ms;
use crate::base::mailbox::mailbox;
use crate::capture::Snapshot;
use crate::image::ThreadState;
use crate::linux::WALL;
use crate::memory::source::{forked, forking, Source};
use crate::puppet::{act_of, Next, Order, Puppet, Syscall};
use crate::sys::mm::vm_flags::{VM_DONTCOPY, VM_WIPEONFORK};
use crate::sys::mm::Memory;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task::{self, inner_pids, TaskRef, When};
use crate::syscalls::unfinished;
use kernel::sync::Arc;
use zerocopy::IntoBytes;

/// `CLONE_FS`, `CLONE_FILES`, `CLONE_VFORK` and `CLONE_UNTRACED`. The end of the child sends no signal.
const FLAGS: u64 = 0x200 | 0x400 | 0x4000 | 0x80_0000;
/// How long to wait for the end of a checkpoint that is given up, ms.
const END_MS: u32 = 5000;

/// The pages of a process that goes on.
pub(super) struct Fork {
    pub(super) source: Arc<Source>,
}

impl Drop for Fork {
    fn drop(&mut self) {
        self.source.cancel();
        forked::remove_exact(self.source.pid.into(), &self.source);
    }
}

/// Gives up the checkpoint of a process that is to move. Its references would make files and memory look shared.
pub(super) fn give_way(pid: u32) {
    if forked::get(pid.into()).is_some_and(|source| source.cancel()) {
        let end_ns = in_ms(END_MS);
        while forked::peek(pid.into(), |_| ()).is_some() && task::now_ns() < end_ns {
            task::sleep_ms(1);
        }
    }
}

/// Has the first thread of a stopped member make system calls. Afterwards it stands still as before.
pub(super) fn in_between<T>(
    snapshot: &Snapshot,
    calls: impl FnOnce(&Puppet) -> Result<T>,
) -> Result<T> {
    let puppet = snapshot.threads()?.first().ok_or(ESRCH)?.clone();
    let state = mailbox::<KBox<ThreadState>>()?;
    let saved = state.clone();
    let back = Order::new(act_of(move |puppet| {
        let (state, puppet) = (state.get().ok_or(ESRCH)?, puppet.clone());
        task::set_rseq(&state);
        task::set_mask(state.blocked, (state.saved_set != 0).then_some(state.saved));
        task::set_regs(&state.regs);
        let stand_still = move || {
            unfinished::take_over();
            if !puppet.attend() {
                puppet.ended();
            }
        };
        if task::defer(When::Interrupt, stand_still).is_err() {
            // Such small allocations fail only for a task that is being killed.
            task::kill(task::tid());
        }
        Ok(Next::Return)
    })?)?;
    puppet.act_stopped(move |puppet| {
        let state = KBox::new(task::thread_state()?, GFP_KERNEL)?;
        task::suspend_rseq();
        // Otherwise the way to user mode would bring back the mask from before ppoll(2).
        task::set_mask(!0, (state.saved_set != 0).then_some(!0));
        saved.set(state);
        puppet.point_at_park();
        Ok(Next::Leave)
    })?;
    let result = calls(&puppet);
    puppet.give(back)?;
    result
}

/// Whether a stopped process can fork.
pub(super) fn can_fork(leader: &TaskRef, snapshot: &Snapshot) -> bool {
    // The child would use up a PID of a sandbox.
    !(snapshot.was_stopped() || leader.is_filtered() || inner_pids::is_inside(leader.tid()))
}

/// Has `source` read the memory of a fork from now on. Returns nothing if the member cannot fork.
pub(super) fn fork(
    leader: &TaskRef,
    snapshot: &Snapshot,
    source: &Arc<Source>,
) -> Result<Option<Fork>> {
    if !can_fork(leader, snapshot) {
        return Ok(None);
    }
    let (mappings, _) = Memory::of(leader).ok_or(ESRCH)?.vmas()?;
    for left_out in mappings
        .iter()
        .filter(|v| v.flags & (VM_DONTCOPY | VM_WIPEONFORK) != 0)
    {
        source.pour(left_out.start..left_out.end)?;
    }
    let Some(memory) = copy_memory(leader, snapshot)? else {
        return Ok(None);
    };
    source.read_fork(memory);
    forked::replace(source.pid.into(), source.clone())?;
    Ok(Some(Fork {
        source: source.clone(),
    }))
}

/// The memory of a fork of a process that [`can_fork`]. Returns nothing if that fails, as at its limit of processes.
pub(super) fn copy_memory(leader: &TaskRef, snapshot: &Snapshot) -> Result<Option<Memory>> {
    let (tid, place) = (leader.tid(), mailbox()?);
    forking::insert(tid.into(), place.clone())?;
    let counts = leader.history().counts;
    let waited = in_between(snapshot, |puppet| {
        let at = puppet.scratch();
        let call = Syscall::new(nr::CLONE3, &[at, 64])
            .with(at, joined(&[[FLAGS, 0, 0, 0, 0, 0, 0, 0].as_bytes()])?);
        let child = puppet.call(call)?;
        puppet.call(Syscall::new(nr::WAIT4, &[child, 0, WALL, 0]))
    });
    // The wait has added the child to the usage of the program's own children.
    leader.set_counts(counts);
    forking::remove(tid.into());
    let memory = place.get();
    if let (None, Err(e)) = (&memory, waited) {
        pr_info!("process {tid}: no fork for its checkpoint: {e:?}\n");
    }
    Ok(memory)
}
