// SPDX-License-Identifier: GPL-2.0-only

//! The changes that a homecoming makes to the deputies, and how they are undone when it fails.
//!
//! At that time, the user may have stopped or frozen the deputies. So nobody waits for them: they get their orders, and
//! carry them out when they run again.

use crate::process::Process;
use crate::puppet::{act_of, Next, Puppet, Syscall};
use crate::sys::mm::caller::Caller;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task;
use core::sync::atomic::{AtomicU32, Ordering};
use kernel::sync::Arc;

/// The changes that a homecoming has made to the deputies.
pub(super) struct Homecoming {
    process: Arc<Process>,
    /// Base and size of the park area to which they are being moved.
    pub(super) area: Option<(u64, u64)>,
    /// Threads that were created here for threads that the process has started while it was away.
    pub(super) born: KVec<Arc<Puppet>>,
}

impl Homecoming {
    pub(super) fn new(process: Arc<Process>) -> Self {
        Self {
            process,
            area: None,
            born: KVec::new(),
        }
    }

    /// Turns the threads into deputies again.
    pub(super) fn undo(self) {
        let pid = self.process.pid;
        if let Err(e) = self.try_undo() {
            pr_err!("process {}: cannot restore a deputy: {:?}\n", pid, e);
        }
    }

    fn try_undo(self) -> Result {
        for t in self.born.iter().filter(|t| !t.is_gone()) {
            t.post_call(Syscall::new(nr::EXIT, &[0]), 0)?;
        }
        // Without a new area nothing was changed.
        let Some(area) = self.area else { return Ok(()) };
        self.process.destroy_aio_contexts()?;
        let threads = self.process.threads()?;
        let left = Arc::new(AtomicU32::new(threads.len() as u32), GFP_KERNEL)?;
        for (slot, t) in (0u64..).zip(&threads) {
            let (process, left) = (self.process.clone(), left.clone());
            t.post(act_of(move |t| {
                t.move_to(area.0, slot);
                task::forget_user_memory();
                if left.fetch_sub(1, Ordering::AcqRel) == 1 {
                    all_are_there(&process, t, area)?;
                }
                Ok(Next::Breathe)
            })?)?;
        }
        Ok(())
    }
}

/// Runs in the last deputy that has reached the new area. Unmaps what is left of the process, and lets the deputies
/// receive its signals again.
fn all_are_there(process: &Arc<Process>, last: &Puppet, (base, bytes): (u64, u64)) -> Result {
    Caller::new()?.unmap_all(base, base.checked_add(bytes).ok_or(EINVAL)?)?;
    last.catch_signals();
    process.set_area_bytes(bytes);
    if let Some(leader) = process.leader() {
        process.close_files(&leader)?;
    }
    for t in process.threads()? {
        t.let_signals_in()?;
    }
    Ok(())
}
