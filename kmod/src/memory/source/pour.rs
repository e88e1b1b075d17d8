// SPDX-License-Identifier: GPL-2.0-only

//! A source that writes to a tape. Nobody requests its pages.

use super::read::END;
use super::Source;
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
    /// The sources that wait for the memory of a fork, by the thread that makes it.
    forking: Source
}
table! {
    /// Those that read one, by the PIDs of their processes.
    forked: Source
}

/// The caller has created a task. If that is such a fork, takes its memory and kills it. Does not sleep.
pub fn born(child: u32) {
    forking::peek(task::tid().into(), |source| {
        // The child has a reference, too, so this is never the last one.
        if let Some(memory) = TaskRef::find(child).and_then(|t| Memory::of(&t)) {
            source.fork.populate(Origin::Process(memory));
        }
        task::kill(child);
    });
}

impl Source {
    pub(super) fn origin(&self) -> &Origin {
        self.fork.as_ref().unwrap_or(&self.memory)
    }

    /// Whether its process may go on.
    pub fn reads_fork(&self) -> bool {
        self.fork.as_ref().is_some()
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
