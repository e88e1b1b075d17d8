// SPDX-License-Identifier: GPL-2.0-only

//! A process that arrives with a segment finds it here as it did on its old node: by a name in `/dev/shm`, or by a System V ID.

use super::memory::with_name;
use super::Creator;
use crate::image::MemoryState;
use crate::proto::file::{flag, MAX_PATH_BYTES};
use crate::segments::alias;
use crate::sys::fs::file::Held;
use crate::sys::fs::shared_name::NewNames;
use crate::sys::mm::segment;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use kernel::sync::Arc;

/// Longest wait for another arrival that makes the same alias, ms.
const TURN_MS: u32 = 5000;

table! {
    /// The segments that are getting an alias, by their IDs.
    aliasing: ()
}

/// Calls `make`, unless the segment has an alias here. Several of its users may arrive at the same time.
pub(super) fn provide(id: u64, make: impl FnOnce() -> Result) -> Result {
    let _turn = aliasing::lock(id, Arc::new((), GFP_KERNEL)?, TURN_MS).map_err(|_| EBUSY)?;
    match alias::exists(id) {
        true => Ok(()),
        false => make(),
    }
}

/// Gives an open segment this path in the `/dev/shm` of the machine.
///
/// # Errors
/// `EEXIST` when another file has that name; `EPERM` when the segment belongs to another user.
pub(super) fn provide_file(by: &Creator<'_>, file: &Held, path: &[u8]) -> Result {
    let directory = by.puppet.ask(|| Held::open(b"/dev/shm", flag::PATH))?;
    // In a cluster session, that name would be one of all nodes.
    if segment::is_device(directory.inode().device()) {
        return Ok(());
    }
    provide(file.segment(), || {
        let (facts, _) = file.look(None, &mut KVec::of_zeros(MAX_PATH_BYTES + 1)?)?;
        // Nobody else can open it before it is an alias. Then the permissions of the segment count.
        let private = MemoryState {
            mode: 0o600,
            gid: facts.gid,
            ..MemoryState::default()
        };
        let new = with_name(by, path.strip_prefix(b"/").ok_or(EBADMSG)?, &private, 0)?;
        let mut names = NewNames::default();
        names.add(&new)?;
        alias::create(&new, file)?;
        names.keep();
        Ok(())
    })?;
    alias::remove_if_late(file.segment());
    Ok(())
}
