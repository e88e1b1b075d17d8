// SPDX-License-Identifier: GPL-2.0-only

//! Which open files of `/proc` become an [`OwnKind::TaskFile`].

use super::Together;
use crate::base::bytes::joined;
use crate::files::own::{process_of, TaskPath};
use crate::image::OwnKind;
use crate::proto::file::{flag, MAX_PATH_BYTES};
use crate::proto::node_file::process_in;
use crate::proto::wire::since;
use crate::sys::fs::file::Held;
use crate::sys::fs::own::Own;
use crate::sys::fs::ring::is_worker;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;

impl Together<'_> {
    /// The state of a file, if it is of that kind. Without a path, its process has ended.
    #[inline(never)]
    pub(super) fn task_file(&self, file: &Held, look: &Own) -> Result<Option<KVec<u8>>> {
        let state = |started: u64, path: &[u8]| joined(&[&started.to_le_bytes(), path]).map(Some);
        if look.kind != OwnKind::Proc as u32
            || !self.target.has(since::TASK_FILES)
            || file.flags() & (flag::ACCMODE | flag::PATH) != 0
        {
            return Ok(None);
        }
        let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
        let Ok((facts, n)) = file.look(None, &mut path) else {
            return Ok(None);
        };
        path.truncate(n);
        let Some(pid) = process_in(&path).filter(|_| facts.locked == 0) else {
            return Ok(None);
        };
        if (self.has)(pid) && facts.unlinked == 0 {
            let is_thread =
                |tid| TaskRef::find(tid).is_some_and(|t| t.tgid() == pid) && !is_worker(tid);
            // The process opens such a file for the others, which must not gain by that.
            let is_dumpable = || TaskRef::find(pid).is_some_and(|t| t.is_dumpable());
            let opens_late = process_of(file, &path, self.first()).is_none()
                && TaskPath::parse(&path).is_some_and(|p| {
                    is_thread(p.tid) && p.is_shown_by(file) && (p.is_public() || is_dumpable())
                });
            return if opens_late {
                state(0, &path)
            } else {
                Ok(None)
            };
        }
        // What can be forwarded, such as `mountinfo`, outlives its process.
        match TaskRef::find(pid).filter(|_| facts.unlinked == 0) {
            _ if facts.plain_io != 0 => Ok(None),
            Some(task) if !self.target.for_good || (self.has)(task.tgid()) => Ok(None),
            Some(outsider) => state(outsider.start_time(), &path),
            None => state(0, b""),
        }
    }
}
