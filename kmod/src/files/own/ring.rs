// SPDX-License-Identifier: GPL-2.0-only

//! Idle rings of io_uring(7). Unread completions, and entries that are not submitted yet, are part of their memory.

use super::{bytes_of, created, only, state_in, Creator, Ends, Kind, Part};
use crate::image::RingState;
use crate::puppet::{Puppet, Syscall};
use crate::sys::fs::file::Held;
use crate::sys::fs::ring::{PlainRing, PARTS, PLAIN_FLAGS};
use crate::sys::mm::PAGE;
use crate::sys::nr;
use crate::sys::prelude::*;
use kernel::sync::Arc;

/// Size of struct io_uring_params.
const PARAMETER_BYTES: usize = 120;

pub(super) struct Ring;

impl Kind for Ring {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let state = PlainRing::of(end.ok_or(EINVAL)?)?.state();
        bytes_of(&state.map_err(|_| EOPNOTSUPP)?)
    }

    fn contents(&self, end: &Held, _bytes: u64, part: Part<'_>) -> Result {
        let (ring, mut page) = (PlainRing::of(end)?, KVec::<u8>::of_zeros(PAGE)?);
        for mut offset in PARTS {
            while ring.read(offset, &mut page) {
                if page.iter().any(|b| *b != 0) {
                    part(offset, &page)?;
                }
                offset = offset.checked_add(PAGE as u64).ok_or(EOVERFLOW)?;
            }
        }
        Ok(())
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let old: RingState = state_in(state)?;
        if old.flags & !PLAIN_FLAGS != 0 {
            return Err(EBADMSG);
        }
        let mut parameters = bytes_of(&[0, old.cq_entries, old.flags])?;
        parameters.resize(PARAMETER_BYTES, 0, GFP_KERNEL)?;
        let s = by.puppet.scratch();
        let setup = Syscall::new(nr::IO_URING_SETUP, &[old.sq_entries.into(), s]);
        let file = by.as_user(|| created(by.puppet, setup.with(s, parameters)))?;
        let ring = PlainRing::of(&file)?;
        ring.resume(&old)?;
        // Another kernel may lay it out in another way.
        if ring.state()? != old {
            return Err(EOPNOTSUPP);
        }
        only(file)
    }

    fn fill(&self, end: &Held, _other: Option<&Held>, offset: u64, data: &[u8]) -> Result {
        PlainRing::of(end)?.write(offset, data)
    }
}
