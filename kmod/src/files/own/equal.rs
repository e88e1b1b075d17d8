// SPDX-License-Identifier: GPL-2.0-only

//! Local files that are only read, and of which the target has one with the same path and contents.

use super::{only, state_in, Creator, Kind};
use crate::base::bytes::joined;
use crate::proto::file::{flag, MAX_PATH_BYTES};
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use crate::sys::task;

pub(super) struct Equal;

/// The path in the state of a file.
pub(super) fn name_in(state: &[u8]) -> &[u8] {
    state.get(size_of::<u64>()..).unwrap_or_default()
}

impl Kind for Equal {
    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let flags = state_in::<u64>(state)? as u32 & flag::CARRIED;
        let name = name_in(state);
        let is_path = name.starts_with(b"/") && name.len() <= MAX_PATH_BYTES && !name.contains(&0);
        if !is_path || flags & (flag::ACCMODE | flag::PATH) != 0 {
            return Err(EBADMSG);
        }
        let (path, mut groups): (KVec<u8>, _) = (joined(&[name])?, KVec::new());
        groups.extend_from_slice(by.groups, GFP_KERNEL)?;
        let creds = by.creds;
        let opening = by.opening();
        let file = by.puppet.ask(move || {
            // It may have become something for which an open would wait.
            let open = || opening(&path, flags & !flag::NOFOLLOW | flag::NONBLOCK);
            match creds {
                Some(c) => task::acting_as(&c, &groups, open)?,
                None => open(),
            }
        })?;
        if file.is_on_fuse() || !by.marks.contains(&file.mark()?) {
            return Err(ESTALE);
        }
        only(file)
    }
}
