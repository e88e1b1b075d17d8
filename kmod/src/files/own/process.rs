// SPDX-License-Identifier: GPL-2.0-only

//! Files of pidfd_open(2), for processes that move together with those that have them open, and for processes that have ended.

use super::{bytes_of, created, only, state_in, Creator, Ends, Kind};
use crate::puppet::{Puppet, Syscall};
use crate::sys::fs::file::Held;
use crate::sys::fs::own::Idle;
use crate::sys::nr;
use crate::sys::prelude::*;
use kernel::sync::Arc;

/// The file is about one thread, and not about its process.
const PIDFD_THREAD: u32 = 0o200;

pub(super) struct Process;

impl Kind for Process {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let end = end.ok_or(EINVAL)?;
        if end.flags() & PIDFD_THREAD != 0 {
            return Err(EOPNOTSUPP);
        }
        bytes_of(&u64::from(end.own().process))
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let open = |pid| created(by.puppet, Syscall::new(nr::PIDFD_OPEN, &[pid, 0]));
        match state_in(state)? {
            // One that ends when the file is there.
            0 => {
                let idle = Idle::start()?;
                only(open(idle.pid().into())?)
            }
            pid => only(open(pid)?),
        }
    }
}
