// SPDX-License-Identifier: GPL-2.0-only

//! The installer of a pager. It puts received pages into the memory of the process for good, and ends the pager when no
//! more pages will come.

use super::{Pager, Slot, INSTALLED};
use crate::link;
use crate::proto::process::Notice;
use crate::proto::wire::{since, Kind};
use crate::sys::mm::PAGE;
use crate::sys::prelude::*;
use crate::sys::sync::work::{self, Queue};
use crate::sys::task;
use kernel::sync::Arc;

/// How long the pages of a file may fail to be installed before it is lost, ns.
const STUCK_NS: u64 = 10_000_000_000;

impl Pager {
    /// Starts the installer, unless it is running or the process has no memory yet.
    pub fn start_installer(self: &Arc<Self>) {
        if self.memory.lock().is_none() {
            return;
        }
        if core::mem::replace(&mut self.inner.lock().installing, true) {
            return;
        }
        let me = self.clone();
        if work::spawn_in(Queue::Installers, move || me.install_all()).is_err() {
            self.inner.lock().installing = false;
        }
    }

    /// Has the source pause while many pages wait for the installer.
    pub(super) fn pace_source(&self) {
        let mut i = self.inner.lock();
        let pages = i.install.len();
        let Some(change) = i.backlog.update(pages) else {
            return;
        };
        drop(i);
        self.wait.wake();
        if link::version(self.source) >= since::PAGES_PAUSE {
            let v = Notice::new(self.token, self.pid).with_round(change);
            let _ = link::report_soon(self.source, Kind::PagesPause, v);
        }
    }

    fn install_all(self: Arc<Self>) {
        let Some(memory) = self.memory.lock().clone() else {
            return;
        };
        let mut failing_since: Option<u64> = None;
        loop {
            self.pace_source();
            let (run, dead) = {
                let mut i = self.inner.lock();
                let run = i.next_run();
                if run.is_none() {
                    i.installing = false;
                    if !i.complete && !i.dead {
                        return;
                    }
                }
                (run, i.dead)
            };
            let Some((addr, count)) = run else {
                if !dead {
                    memory.complete(&self);
                }
                self.finish();
                return;
            };
            let at = |k: usize| addr + (k * PAGE) as u64;
            // The number of pages that need no second try. The kernel kills a process that has reached its memory
            // limit, and the pager then ends with it.
            let over = match memory.install(addr, count, &self) {
                // The mapping is gone.
                Ok(0) => {
                    let old = self.inner.lock().done(addr);
                    drop(old);
                    1
                }
                Ok(n) => {
                    for k in 0..n {
                        let mut i = self.inner.lock();
                        let old = i.done(at(k));
                        if let Some(Slot::Data(page)) = old {
                            if i.spare.len() < INSTALLED {
                                let _ = i.spare.push(page, GFP_ATOMIC);
                            }
                        }
                        drop(i);
                        // Without memory, it keeps its slot.
                        let _ = self.note_installed(at(k));
                    }
                    n
                }
                Err(e) => {
                    task::sleep_ms(if e == EAGAIN { 1 } else { 20 });
                    0
                }
            };
            // Give up on a file that stays without memory. Killing its users frees none of its pages, so retries would never end.
            if over > 0 {
                failing_since = None;
            } else if self.filled.is_none() {
                let now = task::now_ns();
                if now.saturating_sub(*failing_since.get_or_insert(now)) > STUCK_NS {
                    pr_err!("process {}: no room for its shared memory\n", self.pid);
                    self.abort();
                }
            }
            for k in over..count {
                let _ = self.inner.lock().install.push(at(k), GFP_ATOMIC);
            }
            if self.inner.lock().dead {
                let mut i = self.inner.lock();
                i.data = 0;
                let old = core::mem::replace(&mut i.install, KVVec::new());
                drop(i);
                drop(old);
            }
        }
    }
}
