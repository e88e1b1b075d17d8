// SPDX-License-Identifier: GPL-2.0-only

//! System calls that a stub makes with the rights of its process, and at the expense of that user.

use super::Creator;
use crate::image::Creds;
use crate::puppet::Syscall;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task::{self, SavedCreds};

const UNCHANGED: u64 = u32::MAX as u64;

impl Creator<'_> {
    /// Calls `f` while the puppet has the credentials of the process. A stub keeps root as its saved user, so that the user cannot
    /// trace it.
    pub(super) fn as_user<T>(&self, f: impl FnOnce() -> Result<T>) -> Result<T> {
        let Some(creds) = self.creds else { return f() };
        // At home, the file of another member may be created by a deputy that its user controls.
        let (own, _) = self.puppet.ask(task::creds)?;
        if own.uid != 0 || own.euid != 0 || creds.cap_permitted & !own.cap_permitted != 0 {
            return Err(EPERM);
        }
        let mut groups = KVec::new();
        groups.extend_from_slice(self.groups, GFP_KERNEL)?;
        let before = self.puppet.ask(SavedCreds::of_caller)?;
        // Only this call finds the counters of the user.
        self.puppet.call(Syscall::new(
            nr::SETRESUID,
            &[creds.uid.into(), UNCHANGED, UNCHANGED],
        ))?;
        let creds = Creds { suid: 0, ..creds };
        let lowered = self
            .puppet
            .ask(move || task::acting_as(&creds, &groups, SavedCreds::of_caller)??.commit());
        let done = lowered.and_then(|()| f());
        self.puppet.ask(move || before.commit())?;
        done
    }
}
