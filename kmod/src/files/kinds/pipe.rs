// SPDX-License-Identifier: GPL-2.0-only

//! Pipes and FIFOs.

use super::{answer_with, Ioctl, Kind, FIONREAD};
use crate::proto::file::FileKind;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;

pub(super) struct Pipe;

impl Kind for Pipe {
    fn number(&self) -> FileKind {
        FileKind::Fifo
    }

    fn has_ioctl(&self, cmd: u32) -> bool {
        cmd == FIONREAD
    }

    fn ioctl(&self, file: &Held, call: &Ioctl<'_>, answer: &mut [u8]) -> Result<i64> {
        if call.cmd != FIONREAD {
            return Err(ENOTTY);
        }
        answer_with(answer, &file.pipe_bytes()?.to_le_bytes())
    }
}
