// SPDX-License-Identifier: GPL-2.0-only

//! Deputies that a signal has stopped carry out no orders. They are woken while their process comes home.

use super::settled;
use crate::process::{processes, Role};
use crate::proto::id::NodeId;
use crate::puppet::{act_of, Next, Puppet};
use crate::sys::prelude::*;
use crate::sys::task::later::stop_again;
use crate::sys::task::TaskRef;
use kernel::sync::Arc;

/// The deputies that were woken. If this is dropped before [`Awake::keep`], they stop again.
pub struct Awake {
    woken: KVec<Arc<Puppet>>,
}

impl Awake {
    /// Wakes the deputies of a process, and of those below it that run on the same node.
    ///
    /// # Errors
    /// `EBUSY` when a deputy is ending, and does not; `ENOMEM`.
    pub fn new(pid: u32, host: NodeId) -> Result<Self> {
        let mut awake = Self { woken: KVec::new() };
        for member in &settled(pid)? {
            let process = processes::get(member.pid.into());
            let Some(process) = process.filter(|p| p.role() == Role::Away(host)) else {
                continue;
            };
            for puppet in &process.threads()? {
                let Some(task) = TaskRef::find(puppet.tid) else {
                    continue;
                };
                awake.woken.reserve(1, GFP_KERNEL)?;
                // It sets its signal mask itself, as each puppet does.
                if task.wake_stopped().is_some() {
                    awake.woken.push(puppet.clone(), GFP_KERNEL)?;
                }
            }
        }
        Ok(awake)
    }

    /// The deputies have become the processes, which know whether they are stopped.
    pub fn keep(mut self) {
        self.woken.clear();
    }
}

impl Drop for Awake {
    fn drop(&mut self) {
        for puppet in &self.woken {
            let stop = act_of(|_: &Arc<Puppet>| {
                stop_again();
                Ok(Next::Breathe)
            });
            if !stop.is_ok_and(|stop| puppet.post(stop).is_ok()) && !puppet.is_gone() {
                pr_err!("deputy {} is not stopped any more\n", puppet.tid);
            }
        }
    }
}
