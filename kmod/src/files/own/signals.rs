// SPDX-License-Identifier: GPL-2.0-only

//! Files of signalfd(2). Whoever reads one gets signals of his own, so there is nothing but a set of signals in it.

use super::{bytes_of, created, only, state_in, Creator, Ends, Kind, MAX_TEXT_BYTES};
use crate::image::fdinfo;
use crate::puppet::{Puppet, Syscall};
use crate::sys::fs::file::Held;
use crate::sys::nr;
use crate::sys::prelude::*;
use kernel::sync::Arc;

pub(super) struct Signals;

impl Kind for Signals {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let text = end.ok_or(EINVAL)?.text(MAX_TEXT_BYTES)?;
        bytes_of(&fdinfo::signals(&text).ok_or(EOPNOTSUPP)?)
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let signals: u64 = state_in(state)?;
        let s = by.puppet.scratch();
        let call = Syscall::new(nr::SIGNALFD4, &[u32::MAX.into(), s, 8, 0]);
        only(created(by.puppet, call.with(s, bytes_of(&signals)?))?)
    }
}
