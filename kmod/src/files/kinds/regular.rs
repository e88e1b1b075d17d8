// SPDX-License-Identifier: GPL-2.0-only

//! Regular files. They stay open at home, so that other processes can keep sharing their position.

use super::Kind;
use crate::proto::file::{FileKind, What};
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;

pub(super) struct Regular;

impl Kind for Regular {
    fn number(&self) -> FileKind {
        FileKind::Regular
    }

    fn is_stream(&self) -> bool {
        false
    }

    fn keeps_locks(&self) -> bool {
        true
    }

    /// The credentials and limits of the process matter, for example its limit for the size of files. Its locks belong to its
    /// deputy.
    fn is_personal(&self, what: What, _cmd: u32) -> bool {
        matches!(
            what,
            What::Read
                | What::Write
                | What::Copy
                | What::Touch
                | What::Fallocate
                | What::Fsync
                | What::Lock
                | What::Unlock
        )
    }

    fn fallocate(&self, file: &Held, mode: i32, offset: i64, len: i64) -> Result {
        file.fallocate(mode, offset, len)
    }
}
