// SPDX-License-Identifier: GPL-2.0-only

//! Pages that come before the commit. The move can still fail, so the source must free none, and the pager must not end.

use super::{Pager, Place};
use crate::link;
use crate::proto::process::Notice;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::sync::wait::Until;
use kernel::sync::Arc;

impl Pager {
    /// Asks for all pages.
    ///
    /// # Errors
    /// Those of [`link::say`].
    pub fn fill_early(self: &Arc<Self>, memory: Arc<dyn Place>) -> Result {
        let mut i = self.inner.lock();
        (i.is_early, i.asked_all) = (true, true);
        let v = Notice::new(self.token, self.pid).with_round(i.round);
        drop(i);
        self.set_place(memory);
        self.start_installer();
        link::say(
            self.source,
            Class::Memory,
            Kind::PagesFirst,
            wire::bytes(&v),
        )
    }

    /// Returns whether they have all arrived in this time.
    ///
    /// # Errors
    /// `ECANCELED` if they never will.
    pub fn await_early(&self, timeout_ms: u32) -> Result<bool> {
        let look = || {
            let i = self.inner.lock();
            let has_all = i.complete || i.is_ending && i.claims == 0 && !i.short;
            (!i.dead).then_some(has_all).ok_or(ECANCELED)
        };
        let _ = self
            .wait
            .wait(Until::Kill, timeout_ms, || look() != Ok(false));
        look()
    }

    /// How much of them is installed.
    pub fn early_bytes(&self) -> u64 {
        self.inner.lock().unconfirmed_bytes
    }

    /// The source was told that the commit is accepted.
    pub fn committed(self: &Arc<Self>) {
        if !core::mem::take(&mut self.inner.lock().is_early) {
            return;
        }
        if self.inner.lock().orphan {
            self.cut_off();
        }
        // It may have ended in silence.
        if super::pagers::peek(self.token, |_| ()).is_none() {
            let _ = link::report_soon(
                self.source,
                Kind::PagesTaken,
                Notice::new(self.token, self.pid),
            );
        }
        self.end_round();
    }
}
