// SPDX-License-Identifier: GPL-2.0-only

//! Attached System V memory that has become a segment. The target gets an alias with the same ID and key.

use super::alias::provide;
use super::cluster_memory::open;
use super::object::Object;
use super::segment::{attach, Segment};
use super::{bytes_of, only, state_in, Creator, Ends, Kind};
use crate::image::{ClusterMemoryState, OwnKind, SegmentState};
use crate::proto::file::flag;
use crate::puppet::Puppet;
use crate::segments::alias;
use crate::segments::room;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use kernel::sync::Arc;

/// The name of a segment that was System V memory. Only the module has it open.
const SYSV_NAME: &[u8] = b"SYSV";

/// Keeps a segment open until the arriving processes have attached it. If its System V memory was removed, the alias is removed
/// only then, because it ends as soon as nothing is attached.
pub struct Attaching(Held);

impl Attaching {
    /// For the [`Attachment`] with this state.
    ///
    /// # Errors
    /// `EBADMSG` when that is invalid; `ESTALE` when no node has the segment.
    pub fn new(by: &Creator<'_>, state: &[u8]) -> Result<Self> {
        open(by, &state_in(state)?, SYSV_NAME).map(Self)
    }
}

impl Drop for Attaching {
    fn drop(&mut self) {
        alias::remove_if_late(self.0.segment());
    }
}

/// The System V memory that a file of this kind and state is, or is attached to.
pub fn memory_in(kind: u32, state: &[u8]) -> Option<Object> {
    let before = match OwnKind::from_u32(kind)? {
        OwnKind::Segment => 0,
        OwnKind::Attachment => const { size_of::<ClusterMemoryState>() + size_of::<[u32; 2]>() },
        _ => return None,
    };
    let memory: SegmentState = state_in(state.get(before..)?).ok()?;
    Some(Object::Segment(memory.id))
}

/// An attachment of System V memory that is an alias.
pub(super) struct Attachment;

impl Kind for Attachment {
    fn state(&self, ends: Ends<'_>, puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let file = ends[0].ok_or(EINVAL)?;
        let mut state = bytes_of(&ClusterMemoryState {
            id: file.segment(),
            flags: file.flags() & flag::ACCMODE,
            has_alias: 1,
        })?;
        let stat = alias::shm(file.segment()).and_then(|shm| shm.stat());
        let creator = stat.ok_or(EOPNOTSUPP)?.creator;
        state.extend_from_slice(&bytes_of(&creator)?, GFP_KERNEL)?;
        state.extend_from_slice(&Segment.state(ends, puppet)?, GFP_KERNEL)?;
        Ok(state)
    }

    /// The caller has an [`Attaching`].
    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let s: ClusterMemoryState = state_in(state)?;
        let rest = state.get(size_of_val(&s)..).unwrap_or_default();
        let creator: [u32; 2] = state_in(rest)?;
        let of_memory = rest.get(size_of_val(&creator)..).unwrap_or_default();
        let memory: SegmentState = state_in(of_memory)?;
        provide(s.id, || {
            let segment = open(by, &s, SYSV_NAME)?;
            let new = Segment.create(by, 0, of_memory)?;
            let made = alias::create(new.first().ok_or(EINVAL)?, &segment);
            match made {
                Ok(()) => alias::shm(s.id).map_or((), |m| m.set_creator(creator, memory.creator)),
                Err(_) => drop(by.puppet.call(Object::Segment(memory.id).removal())),
            }
            made
        })?;
        let file = attach(by.puppet, memory.id, s.flags & flag::ACCMODE == 0)?;
        // Otherwise the alias has just ended, and other memory has its ID.
        if file.segment() != s.id {
            return Err(EEXIST);
        }
        room::reserve(s.id)?;
        only(file)
    }
}
