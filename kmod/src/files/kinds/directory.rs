// SPDX-License-Identifier: GPL-2.0-only

//! Directories. The target of a migration opens the same path.
//!
//! That may be another directory there, or a copy with another order, in which the position means something else. So the target
//! compares the names that come next.

use super::{reopen, Kind};
use crate::proto::file::{flag, File, FileKind};
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;

pub(super) struct Directory;

impl Kind for Directory {
    fn number(&self) -> FileKind {
        FileKind::Directory
    }

    fn is_reopened(&self) -> bool {
        true
    }

    fn restore(
        &self,
        saved: &File,
        path: &[u8],
        _forwarded: &mut dyn FnMut() -> Result<Held>,
    ) -> Result<Held> {
        let (held, _) = reopen(saved, path, self.number(), flag::DIRECTORY)?;
        let pos = i64::try_from(saved.pos.get()).map_err(|_| EBADMSG)?;
        if pos == 0 || saved.flags.get() & flag::PATH != 0 {
            return Ok(held);
        }
        let sought = held.seek_name(pos);
        match saved.id.get().checked_sub(1) {
            None => sought?,
            Some(wanted) if sought.and_then(|()| held.next_names()) == Ok(wanted) => {}
            Some(0) => held.skip_names()?,
            // The process would miss names, or get some twice.
            Some(_) => return Err(ESTALE),
        }
        Ok(held)
    }
}
