// SPDX-License-Identifier: GPL-2.0-only

//! System V shared memory: shmget(2). The processes know its ID, so it gets the same one at the target.

use super::memory::Memory;
use super::object::Object;
use super::{bytes_of, only, state_in, Creator, Ends, Kind, Part};
use crate::image::{ipc, SegmentState};
use crate::proto::file::flag;
use crate::puppet::{Puppet, Syscall};
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use crate::sys::{mm, nr, task};
use kernel::sync::Arc;

/// Longest description of all segments, of some 30,000 segments.
const MAX_BYTES: usize = 8 << 20;
const READ: u32 = 0;
const READ_WRITE: u32 = 2;
const SET: u64 = 1;
/// `SHM_RDONLY`.
const ONLY_READ: u64 = 0o10_000;
/// Size of struct shmid64_ds, of which only the first fields are set.
const DESCRIPTION_BYTES: usize = 112;

pub(super) struct Segment;

/// Calls `f` for all segments of this node.
///
/// # Errors
/// `E2BIG` when there are too many; `ENOMEM`.
pub fn for_each_segment(mut f: impl FnMut(&SegmentState)) -> Result {
    let text = Held::segments(MAX_BYTES)?;
    for s in ipc::segments(&text) {
        f(&s);
    }
    Ok(())
}

/// Has the puppet attach a segment for a moment, and returns the file of that attachment.
pub(super) fn attach(puppet: &Arc<Puppet>, id: u32, only_reads: bool) -> Result<Held> {
    let flags = if only_reads { ONLY_READ } else { 0 };
    let at = puppet.call(Syscall::new(nr::SHMAT, &[id.into(), 0, flags]))?;
    let file = puppet.ask(move || {
        let me = task::TaskRef::find(task::tid()).ok_or(ESRCH)?;
        let memory = mm::Memory::of(&me).ok_or(ESRCH)?;
        memory.file_at(at).ok_or(EINVAL)
    });
    puppet.call(Syscall::new(nr::SHMDT, &[at]))?;
    file
}

/// Has the puppet describe a new segment, and returns its file.
fn describe(puppet: &Arc<Puppet>, s: &SegmentState) -> Result<Held> {
    let mut description = KVec::of_zeros(DESCRIPTION_BYTES)?;
    for (at, n) in [(4, s.uid), (8, s.gid), (20, s.mode & 0o777)] {
        let field = description.get_mut(at..).and_then(<[u8]>::first_chunk_mut);
        *field.ok_or(EINVAL)? = n.to_le_bytes();
    }
    // Its mode may forbid what is needed here, so it comes last.
    let file = attach(puppet, s.id, false)?;
    let scratch = puppet.scratch();
    // It is gone already where kernel.shm_rmid_forced is set.
    puppet
        .call(Syscall::new(nr::SHMCTL, &[s.id.into(), SET, scratch]).with(scratch, description))?;
    Ok(file)
}

/// Calls `f` with the memory of a segment as an ordinary file, which counts as a user of it until it is closed.
fn opened(segment: &Held, flags: u32, f: impl FnOnce(&Held) -> Result) -> Result {
    let file = segment.again(flags | flag::LARGE)?;
    let result = f(&file);
    file.put_now();
    result
}

impl Kind for Segment {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let id = end.ok_or(EINVAL)?.own().segment;
        let mut found = None;
        for_each_segment(|s| {
            if s.id == id {
                found = Some(*s);
            }
        })?;
        let is_plain = |s: &SegmentState| s.mode & SegmentState::LOCKED == 0;
        bytes_of(&found.filter(is_plain).ok_or(EOPNOTSUPP)?)
    }

    fn contents(&self, end: &Held, bytes: u64, part: Part<'_>) -> Result {
        opened(end, READ, |file| Memory.contents(file, bytes, part))
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let s: SegmentState = state_in(state)?;
        let segment = Object::Segment(s.id);
        segment.create(by.puppet, s.key, s.bytes)?;
        let file = describe(by.puppet, &s);
        if file.is_err() {
            let _ = by.puppet.call(segment.removal());
        }
        only(file?)
    }

    fn fill(&self, end: &Held, other: Option<&Held>, offset: u64, data: &[u8]) -> Result {
        opened(end, READ_WRITE, |file| {
            Memory.fill(file, other, offset, data)
        })
    }
}
