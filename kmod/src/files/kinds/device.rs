// SPDX-License-Identifier: GPL-2.0-only

//! Devices that every node has, like /dev/null. The target of a migration opens its own.

use super::{reopen, Kind};
use crate::proto::file::{File, FileKind};
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;

pub(super) struct Device;

impl Kind for Device {
    fn number(&self) -> FileKind {
        FileKind::Device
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
        let (held, found) = reopen(saved, path, self.number(), 0)?;
        if (found.rdev_major, found.rdev_minor) != (saved.rdev_major.get(), saved.rdev_minor.get())
        {
            return Err(ENOENT);
        }
        Ok(held)
    }
}
