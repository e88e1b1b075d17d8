// SPDX-License-Identifier: GPL-2.0-only

//! Open files on NFS that were deleted. In a move for good, the target opens them by the name that this client has given them.

use super::copies::Record;
use super::OwnFiles;
use crate::image::{Kind, OwnKind};
use crate::link::Target;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use zerocopy::IntoBytes;

/// Whether this is such a file that cannot move. The processes have opened it `opens` times. The target will remove it when they
/// have closed it, so nobody else may need it.
#[inline(never)]
pub(super) fn stays(file: &Held, opens: u32, target: &Target) -> bool {
    let is_taken = target.for_good && target.stored.is_none();
    file.is_deleted_on_nfs()
        && !(is_taken && file.opens() <= opens && file.may_delete() == Err(EBUSY))
}

impl OwnFiles {
    /// Writes the records of those that move.
    #[inline(never)]
    pub(crate) fn write_deleted(&self, record: Record<'_>) -> Result {
        self.open
            .iter()
            .filter(|o| o.kind == OwnKind::Path && o.file.is_deleted_on_nfs())
            .try_for_each(|o| record(Kind::Deleted, &[u64::from(o.number).as_bytes()]))
    }
}
