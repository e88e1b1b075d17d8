// SPDX-License-Identifier: GPL-2.0-only

//! The large files in memory whose pages follow the arriving processes after the commit.

use super::root::Root;
use crate::link;
use crate::memory::shared::ArrivingFile;
use crate::proto::id::NodeId;
use crate::proto::process::Notice;
use crate::proto::wire::Kind;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;

/// These files. They get no pages if this is dropped before [`Self::keep`].
#[derive(Default)]
pub(super) struct Following {
    files: KVec<ArrivingFile>,
    /// The pages that a source offers, and that are not needed.
    declined: KVec<(NodeId, Notice)>,
}

impl Following {
    /// Adds a new file, of which these are all open files. The source serves up to `pages` pages of it by `token`. Returns false if
    /// its contents must be fetched now instead.
    ///
    /// # Errors
    /// `ESRCH` when the creator has ended; `ENOMEM`.
    pub(super) fn add(
        &mut self,
        files: &[Held],
        token: u64,
        pages: u64,
        by: &Root,
    ) -> Result<bool> {
        let root = TaskRef::find(by.puppet.tid).ok_or(ESRCH)?;
        let (source, pid) = (by.expected.from, by.expected.pid);
        match ArrivingFile::new(files, pages, (source, token), &root) {
            Ok(file) => {
                self.files.push(file, GFP_KERNEL)?;
                Ok(true)
            }
            Err(e) => {
                pr_debug!("process {pid}: a file in memory cannot follow: {e:?}\n");
                let notice = Notice::new(token, pid);
                self.declined.push((source, notice), GFP_KERNEL)?;
                Ok(false)
            }
        }
    }

    /// The processes have their descriptors and mappings.
    pub(super) fn guard(&self) -> Result {
        self.files.iter().try_for_each(ArrivingFile::guard)
    }

    /// The commit was accepted.
    pub(super) fn keep(self) {
        self.files.into_iter().for_each(ArrivingFile::keep);
        for (source, notice) in self.declined {
            let _ = link::report_soon(source, Kind::PagesTaken, notice);
        }
    }
}
