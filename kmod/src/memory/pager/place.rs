// SPDX-License-Identifier: GPL-2.0-only

//! Where a pager puts its pages.

use super::Pager;
use crate::sys::mm::charge::Payer;
use crate::sys::prelude::*;

/// The memory of a process, or a file in memory whose offsets serve as addresses.
pub trait Place: Send + Sync {
    /// The cgroup towards which its pages count.
    fn payer(&self) -> Payer;

    /// Copies new pages for good, as long as that needs no waiting. Returns their number.
    fn give(&self, addr: u64, data: &[u8], pager: &Pager) -> usize;

    /// Installs up to `count` pages that the pager has kept. Returns their number, or 0 if they are not needed any more.
    ///
    /// # Errors
    /// Any error means: try again.
    fn install(&self, addr: u64, count: usize, pager: &Pager) -> Result<usize>;

    /// All pages are installed: nothing asks the pager any more.
    fn complete(&self, pager: &Pager);
}
