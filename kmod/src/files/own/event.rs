// SPDX-License-Identifier: GPL-2.0-only

//! Counters of eventfd(2).

use super::{bytes_of, only, state_in, Creator, Ends, Kind, MAX_TEXT_BYTES};
use crate::image::{fdinfo, EventState};
use crate::puppet::{Expect, Puppet, Syscall};
use crate::sys::fs::file::Held;
use crate::sys::nr;
use crate::sys::prelude::*;
use kernel::sync::Arc;

pub(super) struct Event;

impl Kind for Event {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let text = end.ok_or(EINVAL)?.text(MAX_TEXT_BYTES)?;
        bytes_of(&fdinfo::event(&text).ok_or(EOPNOTSUPP)?)
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let state: EventState = state_in(state)?;
        let first = state.count.min(u32::MAX.into());
        let rest = state.count.saturating_sub(first);
        let fd = by
            .puppet
            .call(Syscall::new(nr::EVENTFD2, &[first, state.semaphore & 1]))?;
        if rest != 0 {
            // The call takes only 32 bits.
            let s = by.puppet.scratch();
            let mut bytes = KVec::new();
            bytes.extend_from_slice(&rest.to_le_bytes(), GFP_KERNEL)?;
            let write = Syscall::new(nr::WRITE, &[fd, s, 8]).with(s, bytes);
            by.puppet.call(write.expecting(Expect::Exactly(8)))?;
        }
        only(by.puppet.ask(move || Held::remove(fd as u32))?)
    }
}
