// SPDX-License-Identifier: GPL-2.0-only

//! Files and directories that a process watches with inotify(7). They are at its home, where somebody may change them.
//! Those on file systems that both nodes have mounted are watched at the target instead: see [`crate::files::own`].

use super::{answer_with, Ioctl, Kind, FIONREAD};
use crate::proto::file::{FileKind, What};
use crate::sys::fs::file::{self, Held};
use crate::sys::prelude::*;

/// Many events, each with the name of a file. The deputy has room for that.
const MAX_READ_BYTES: usize = 16 * 1024;

pub(super) struct Watches;

impl Kind for Watches {
    fn number(&self) -> FileKind {
        FileKind::Watches
    }

    fn has_ioctl(&self, cmd: u32) -> bool {
        cmd == FIONREAD
    }

    /// The kernel writes to the memory of a process.
    fn is_personal(&self, what: What, _how: u32) -> bool {
        matches!(what, What::Read | What::Ioctl)
    }

    fn max_read_bytes(&self) -> usize {
        MAX_READ_BYTES
    }

    fn read(&self, file: &Held, to: &mut [u8], _pos: i64, scratch: Option<u64>) -> Result<usize> {
        let at = scratch.ok_or(EIO)?;
        let n = file.read_to(at, to.len())?;
        file::user_read(to.get_mut(..n).ok_or(EIO)?, at)?;
        Ok(n)
    }

    fn ioctl(&self, file: &Held, call: &Ioctl<'_>, answer: &mut [u8]) -> Result<i64> {
        let at = call.scratch.ok_or(EIO)?;
        let result = file.ioctl(call.cmd, at)?;
        let mut bytes = [0; 4];
        file::user_read(&mut bytes, at)?;
        answer_with(answer, &bytes)?;
        Ok(result)
    }
}
