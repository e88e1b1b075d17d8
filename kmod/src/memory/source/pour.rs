// SPDX-License-Identifier: GPL-2.0-only

//! A source that writes to a tape. Nobody requests its pages.

use super::read::END;
use super::Source;
use crate::base::mailbox::Mailbox;
use crate::link::Urgency;
use crate::memory::origin::Origin;
use crate::proto::pages::MAX_PAGES;
use crate::proto::wire::Class;
use crate::sys::mm::Memory;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::task::{self, TaskRef};
use core::ops::Range;

table! {
    /// The places for the memories of forks, by the threads that make them.
    forking: Mailbox<Memory>
}
table! {
    /// The sources that read one for a checkpoint, by the PIDs of their processes.
    forked: Source
}

/// The caller has created a task. If that is such a fork, takes its memory and kills it. Does not sleep.
pub fn born(child: u32) {
    forking::peek(task::tid().into(), |place| {
        // The place is empty, so no memory is dropped here.
        if let Some(memory) = TaskRef::find(child).and_then(|t| Memory::of(&t)) {
            place.set(memory);
        }
        task::kill(child);
    });
}

impl Source {
    pub(super) fn origin(&self) -> &Origin {
        self.fork.as_ref().unwrap_or(&self.memory)
    }

    /// Reads the memory of a fork from now on, so that its process may go on.
    pub fn read_fork(&self, memory: Memory) {
        self.fork.populate(Origin::Process(memory));
    }

    /// Writes the pages of a range that are not written yet.
    ///
    /// # Errors
    /// `ECANCELED` when the source has ended; `EFAULT` when the memory is lost; those of the sink.
    pub fn pour(&self, mut range: Range<u64>) -> Result {
        while !range.is_empty() {
            if self.over() {
                return Err(ECANCELED);
            }
            range.start = self.send_some(range.clone(), MAX_PAGES, Class::Bulk, Urgency::Bulk)?;
        }
        Ok(())
    }

    /// The same for all pages.
    ///
    /// # Errors
    /// Those of [`Self::pour`].
    pub fn pour_all(&self) -> Result {
        self.pour(0..END)
    }
}
