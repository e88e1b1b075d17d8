// SPDX-License-Identifier: GPL-2.0-only

//! Segments: files whose pages all nodes share. The target opens the same segment, also if it has no name any more, and its
//! pages follow when they are used.

use super::alias::provide_file;
use super::{bytes_of, only, state_in, Creator, Ends, Kind};
use crate::dsm::wire::{ID_BITS, MOUNT_POINT, ROOT};
use crate::image::ClusterMemoryState;
use crate::proto::file::{flag, MAX_PATH_BYTES};
use crate::puppet::Puppet;
use crate::segments::alias;
use crate::segments::room;
use crate::sys::fs::file::Held;
use crate::sys::fs::segment;
use crate::sys::prelude::*;
use crate::sys::task;
use kernel::sync::Arc;

pub(super) struct ClusterMemory;

/// The path in the state of a segment.
pub(super) fn name_in(state: &[u8]) -> &[u8] {
    state
        .get(size_of::<ClusterMemoryState>()..)
        .unwrap_or_default()
}

/// Opens the segment with this state for the processes, as `name`.
pub(super) fn open(by: &Creator<'_>, s: &ClusterMemoryState, name: &[u8]) -> Result<Held> {
    if !(ROOT + 1..=ID_BITS).contains(&s.id) || name.len() > MAX_PATH_BYTES || name.contains(&0) {
        return Err(EBADMSG);
    }
    let (mut path, mut groups) = (KVec::new(), KVec::new());
    path.extend_from_slice(name, GFP_KERNEL)?;
    groups.extend_from_slice(by.groups, GFP_KERNEL)?;
    let (id, flags, creds) = (s.id, s.flags & flag::CARRIED & !flag::PATH, by.creds);
    by.puppet.ask(move || {
        let open = || segment::reopen(id, &path, MOUNT_POINT, flags);
        match creds {
            Some(c) => task::acting_as(&c, &groups, open)?,
            None => open(),
        }
    })
}

impl Kind for ClusterMemory {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let file = end.ok_or(EINVAL)?;
        let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
        let (_, n) = file.look(None, &mut path)?;
        let path = path.get(..n).unwrap_or_default();
        let path = path.strip_suffix(super::memory::DELETED).unwrap_or(path);
        let of_alias = alias::path(file.segment())?;
        let mut state = bytes_of(&ClusterMemoryState {
            id: file.segment(),
            flags: file.flags() & flag::CARRIED,
            has_alias: of_alias.is_some().into(),
        })?;
        state.extend_from_slice(of_alias.as_deref().unwrap_or(path), GFP_KERNEL)?;
        Ok(state)
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let s: ClusterMemoryState = state_in(state)?;
        let file = open(by, &s, name_in(state))?;
        room::reserve(s.id)?;
        if s.has_alias != 0 {
            provide_file(by, &file, name_in(state))?;
        }
        only(file)
    }
}
