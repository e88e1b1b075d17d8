// SPDX-License-Identifier: GPL-2.0-only

//! What the kernel has counted for a process and its children.

use super::TaskRef;
use crate::image::history::{Counts, History, Zombie};
use crate::sys::c;

impl TaskRef {
    /// The history of its process.
    pub fn history(&self) -> History {
        let mut counts = Counts::default();
        // SAFETY: The task is referenced, and with it what its threads share.
        unsafe { c::ssi_counts_get(self.as_ptr(), &mut counts) };
        // SAFETY: It is constant after the boot.
        let cpus = unsafe { c::nr_cpu_ids }.into();
        History { counts, cpus }
    }

    /// Sets what was counted for its process.
    pub fn set_counts(&self, mut c: Counts) {
        c.children = c.children.bounded();
        // SAFETY: The task is referenced, and with it what its threads share.
        unsafe { c::ssi_counts_set(self.as_ptr(), &c) }
    }

    /// What is left of its process, which has ended.
    pub fn zombie(&self) -> Zombie {
        let mut z = Zombie::default();
        // SAFETY: The task is referenced.
        unsafe { c::ssi_zombie_get(self.as_ptr(), &mut z) };
        z
    }

    /// Makes its process, which has ended, look like this one.
    pub fn set_zombie(&self, mut z: Zombie) {
        (z.usage, z.counts.children) = (z.usage.bounded(), z.counts.children.bounded());
        // SAFETY: The task is referenced.
        unsafe { c::ssi_zombie_set(self.as_ptr(), &z) }
    }
}
