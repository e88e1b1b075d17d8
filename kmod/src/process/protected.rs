// SPDX-License-Identifier: GPL-2.0-only

//! Families that another node restarts when this one counts as dead. They freeze at the end of the lease, until ssid knows which
//! copy goes on. A thread freezes on its way to user mode, so no system call is interrupted.

use super::processes;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::{Until, WaitQueue, Woken};
use crate::sys::sync::work::{self, Hold, Queue};
use crate::sys::task::family::family;
use crate::sys::task::{self, TaskRef, When};
use kernel::rbtree::RBTree;
use kernel::sync::{new_mutex, Arc, Mutex};

/// How often a frozen family is searched for the children of forks that were under way, ms.
const SEARCH_MS: u32 = 250;

table! {
    /// Those of the whole cluster, by their roots.
    protected: Protected
}
table! {
    /// Those that stand still here.
    frozen: Protected
}

/// Such a family.
#[pin_data]
pub struct Protected {
    root: u32,
    /// How often it was restarted.
    generation: u32,
    /// Without the module, nothing would freeze it.
    _module: Option<Hold>,
    #[pin]
    threads: Mutex<RBTree<u32, TaskRef>>,
    #[pin]
    thawed: WaitQueue,
}

impl Protected {
    fn new(root: u32, generation: u32, module: Option<Hold>) -> Result<Arc<Self>> {
        let new = pin_init!(Self {
            root,
            generation,
            _module: module,
            threads <- new_mutex!(RBTree::new()),
            thawed <- WaitQueue::new(),
        });
        Arc::pin_init(new, GFP_KERNEL)
    }

    /// Returns whether it is still frozen after this time.
    fn waits(&self, ms: u32) -> bool {
        let is_thawed =
            || frozen::peek(self.root.into(), |one| core::ptr::eq(one, self)) != Some(true);
        self.thawed.wait(Until::Kill, ms, is_thawed) == Woken::Timeout
    }

    fn stop_threads(self: &Arc<Self>) -> Result {
        let mut known = self.threads.lock();
        for member in family(self.root)?
            .iter()
            .filter_map(|m| TaskRef::first_of(m.pid))
        {
            for thread in member.threads()?.into_iter().filter_map(TaskRef::find) {
                let me = self.clone();
                let stand_still = move || while !task::exiting() && me.waits(u32::MAX / 2) {};
                if known.get(&thread.tid()).is_none()
                    && thread.work(When::OnReturn, stand_still).is_ok()
                {
                    known.try_create_and_insert(thread.tid(), thread, GFP_KERNEL)?;
                }
            }
        }
        Ok(())
    }

    fn freeze(&self) -> Result {
        let one = Self::new(self.root, self.generation, None)?;
        if frozen::insert(self.root.into(), one.clone()).is_err_and(|e| e == EEXIST) {
            return Ok(());
        }
        pr_warn!(
            "process {}: frozen, because another node may restart it\n",
            self.root
        );
        let _ = one.stop_threads();
        work::spawn_in(Queue::Migrations, move || {
            while one.waits(SEARCH_MS)
                && one.stop_threads() != Err(ESRCH)
                && TaskRef::first_of(one.root).is_some()
            {}
            if frozen::get(one.root.into()).is_some_and(|now| Arc::ptr_eq(&now, &one)) {
                protected::remove(one.root.into());
            }
        })
    }
}

fn runs_here(root: u32) -> bool {
    processes::peek(root.into(), |p| p.role().runs_here()) != Some(false)
        && TaskRef::first_of(root).is_some()
}

/// Freezes those that run here.
pub fn freeze_all() {
    for (root, one) in protected::all() {
        if !runs_here(one.root) {
            protected::remove(root);
        } else if one.freeze().is_err() {
            kill(one.root);
        }
    }
}

/// Kills a process. If it is protected, its descendants must not run beside the restarted ones.
pub(super) fn kill(root: u32) {
    if let Some(Ok(all)) = protected::get(root.into()).map(|_| family(root)) {
        all.iter().for_each(|member| task::kill(member.pid));
    }
    task::kill(root);
}

/// Replaces the list of roots with their generations.
///
/// # Errors
/// `ENOMEM`.
pub fn set(all: &[[u32; 2]]) -> Result {
    for &[root, generation] in all {
        let module = runs_here(root).then(Hold::new).transpose()?;
        protected::replace(root.into(), Protected::new(root, generation, module)?)?;
    }
    for root in protected::keys().filter(|root| all.iter().all(|one| u64::from(one[0]) != *root)) {
        protected::remove(root);
    }
    Ok(())
}

/// The roots and generations of the frozen families.
pub fn all_frozen() -> impl Iterator<Item = [u32; 2]> {
    frozen::all().map(|(_, one)| [one.root, one.generation])
}

/// Lets a frozen family go on, or kills it.
pub fn thaw(root: u32, ends: bool) {
    let Some(one) = frozen::get(root.into()) else {
        return;
    };
    if ends {
        let _ = one.stop_threads();
        let kill = task::SigInfo {
            signo: crate::linux::SIGKILL,
            ..Default::default()
        };
        one.threads
            .lock()
            .values()
            .for_each(|thread| _ = thread.signal(&kill));
    }
    frozen::remove(root.into());
    one.thawed.wake();
}

/// The module is unloaded.
pub fn forget_all() {
    let _ = set(&[]);
    frozen::keys().for_each(|root| thaw(root as u32, false));
}
