// SPDX-License-Identifier: GPL-2.0-only

//! Pages that come from a tape after the commit. The image stays on the disk, so when the tape ends, its pagers wait for another.

use super::Pager;
use crate::link;
use crate::proto::process::Notice;
use crate::proto::wire::{self, Kind};
use crate::sys::prelude::*;

impl Pager {
    /// The commit says that its pages come later.
    pub fn make_lazy(&self) {
        self.inner.lock().is_lazy = true;
    }

    /// Whether it has said so.
    pub fn is_lazy(&self) -> bool {
        self.inner.lock().is_lazy
    }

    /// Asks a new tape for all pages. The requests to the last one may be lost.
    ///
    /// # Errors
    /// Those of [`link::report`].
    pub fn ask_again(&self) -> Result {
        let mut i = self.inner.lock();
        i.prefetch.forget();
        (i.fetching.1, i.asked_all) = (0, true);
        let v = Notice::new(self.token, self.pid).with_round(i.round);
        drop(i);
        link::report(self.source, Kind::PagesAll, wire::bytes(&v))
    }
}
