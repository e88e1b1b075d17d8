// SPDX-License-Identifier: MIT OR Apache-2.0

//! Checks the request to prepare for a process, and looks for its directories and files.

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{FileMark, MAX_MARKS, Reason};
use unum_api::failure::Failure;

use crate::migration::directories;
use crate::migration::file_hashes::Reading;
use crate::migration::layout::Layout;
use crate::migration::same_file::equal_to;
use crate::transport::messages;
use crate::worker::{Lost, Worker};

/// Whether a process of `home` can have this PID. A stored one from a single server may be older than the module, and have any.
pub(super) fn fits(pid: u32, home: NodeId, is_stored: bool) -> bool {
    home.allocates(pid) || is_stored && home == NodeId::ALONE
}

/// Checks a request of a peer, or for an image. Returns the home node of the process.
pub(super) fn check(
    pid: u32,
    (home, is_stored): (u32, bool),
    files: &[messages::File],
    dirs: &[Vec<u8>],
) -> Result<NodeId, Failure> {
    let wrong = |what: &str| Err(Failure::refused(Reason::TargetRefused, what));
    let Some(home) = messages::node(home).filter(|h| fits(pid, *h, is_stored)) else {
        return wrong("the PID does not belong to the home node");
    };
    if files.len() > messages::MAX_FILES {
        return wrong("too many files");
    }
    directories::check(dirs)?;
    if !files.iter().all(|f| directories::is_path(&f.path)) {
        return wrong("a path is not valid");
    }
    Ok(home)
}

/// For each of `files`, finds the file on this node that has the same path and content.
pub(super) fn look(
    reading: &mut Reading<'_>,
    worker: &Worker,
    layout: &Layout,
    files: &[messages::File],
) -> Result<Vec<Option<FileMark>>, Lost> {
    let mut equal = 0;
    let marks = files.iter().map(|file| {
        // Beyond this limit, files count as different, and are copied.
        let mark = (equal < MAX_MARKS)
            .then(|| equal_to(reading, worker, layout, file))
            .flatten();
        equal += usize::from(mark.is_some());
        mark
    });
    let marks = marks.collect();
    worker.must_be_alive().map(|()| marks)
}
