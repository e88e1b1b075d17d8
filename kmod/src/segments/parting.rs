// SPDX-License-Identifier: GPL-2.0-only

//! A member with many pages leaves in parts. Each takes one short round, and programs run in between.
//!
//! After its round, the member has forgotten the pages of a part that another node has, too. If it is the leader, it forgets
//! nothing: its *heir* learns the owners of the part, and leads from the last one on.

use crate::dsm::page::Page;
use crate::dsm::wire::Reported;
use crate::proto::id::NodeId;
use crate::sys::prelude::*;

/// Maximum number of pages in a part, and of the [`Parting::touched`] ones that come with it.
pub(super) const PART_PAGES: usize = 2048;

/// At the leader: how far that is. A full round ends it.
pub(super) struct Parting {
    pub(super) node: NodeId,
    pub(super) heir: Option<NodeId>,
    /// The first page of the next part.
    pub(super) next: u64,
    /// The pages below that which were holes in the last round, and of which the heir has to learn.
    pub(super) touched: KVVec<Reported>,
    /// Whether the member has kept the only copy of a page.
    pub(super) has_kept: bool,
}

impl Parting {
    pub(super) fn new(node: NodeId, heir: Option<NodeId>) -> Result<KBox<Self>> {
        let parting = Self {
            node,
            heir,
            next: 0,
            touched: KVVec::new(),
            has_kept: false,
        };
        Ok(KBox::new(parting, GFP_KERNEL)?)
    }

    /// A page is no hole any more.
    pub(super) fn touch(&mut self, index: u64) {
        if self.heir.is_none() || index >= self.next {
            return;
        }
        let holding = Page::untouched(self.node).holding();
        let report = holding.map(|holding| Reported::new(index, holding));
        let is_noted = self.touched.len() < PART_PAGES
            && report.is_some_and(|report| self.touched.push(report, GFP_KERNEL).is_ok());
        if !is_noted {
            self.next = index;
        }
    }
}
