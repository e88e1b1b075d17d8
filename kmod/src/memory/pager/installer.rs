// SPDX-License-Identifier: GPL-2.0-only

//! The installer of a pager. It puts received pages into the memory of the process for good, and ends the pager when no
//! more pages will come.

use super::Pager;
use crate::link;
use crate::proto::process::Notice;
use crate::proto::wire::Kind;
use crate::sys::mm::PAGE64;
use crate::sys::prelude::*;
use crate::sys::sync::work::{self, Queue};
use crate::sys::task;
use core::ops::Range;
use kernel::sync::Arc;

/// How long the pages of a file may fail to be installed before it is lost, ns.
const STUCK_NS: u64 = 10_000_000_000;
/// After so many installed bytes the source hears what it can free.
const CONFIRMED_BYTES: u64 = 16 << 20;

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
        let pages = (i.kept_bytes / PAGE64) as usize;
        let Some(change) = i.backlog.update(pages) else {
            return;
        };
        drop(i);
        self.wait.wake();
        let v = Notice::new(self.token, self.pid).with_round(change);
        let _ = link::report_soon(self.source, Kind::PagesPause, v);
    }

    /// A range that was claimed is installed in all spaces.
    pub(super) fn settle(&self, part: &Range<u64>) {
        let mut i = self.inner.lock();
        if i.kept.remove(part).is_some() {
            i.kept_bytes = i.kept_bytes.saturating_sub(part.length());
        }
        i.arrived.finish(part);
        i.unconfirmed_bytes = i.unconfirmed_bytes.saturating_add(part.length());
        if i.unconfirmed_bytes >= CONFIRMED_BYTES && self.filled.is_some() && !i.is_early {
            i.unconfirmed_bytes = 0;
            let v = Notice::new(self.token, self.pid).with_round(i.arrived.finished_to(0));
            drop(i);
            let _ = link::report_soon(self.source, Kind::PagesBelow, v);
        }
    }

    fn install_all(self: Arc<Self>) {
        let Some(memory) = self.memory.lock().clone() else {
            return;
        };
        if !core::mem::replace(&mut self.inner.lock().is_prepared, true) {
            self.prepare_mappings();
        }
        let mut failing_since: Option<u64> = None;
        loop {
            self.pace_source();
            let mut i = self.inner.lock();
            if i.dead {
                let _unwanted = core::mem::take(&mut i.kept);
                drop(i);
                return self.finish();
            }
            let Some((part, parcel)) = i.kept.next(0) else {
                i.installing = i.complete;
                if i.complete {
                    drop(i);
                    memory.complete(&self);
                    self.finish();
                }
                return;
            };
            drop(i);
            // The kernel kills a process that has reached its memory limit, and the pager then ends with it.
            let Err(e) = memory.install(&part, &parcel, &self) else {
                let _copies = parcel.copies.lock();
                self.settle(&part);
                self.wait.wake();
                failing_since = None;
                continue;
            };
            task::sleep_ms(if e == EAGAIN { 1 } else { 20 });
            // Give up on a file that stays without memory. Killing its users frees none of its pages, so retries would never end.
            let now = task::now_ns();
            if self.filled.is_none()
                && now.saturating_sub(*failing_since.get_or_insert(now)) > STUCK_NS
            {
                pr_err!("process {}: no room for its shared memory\n", self.pid);
                self.abort();
            }
        }
    }
}
