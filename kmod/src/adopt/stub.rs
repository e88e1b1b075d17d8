// SPDX-License-Identifier: GPL-2.0-only

//! A stub gives up its own memory before the process is stopped at its source, so that less remains to be done while
//! nobody runs.

use super::parse::Parsed;
use super::vdso::Native;
use crate::puppet::{area_bytes, slots_bytes, Puppet};
use crate::sys::mm::caller::Caller;
use crate::sys::prelude::*;
use crate::sys::task;
use kernel::sync::Arc;

/// Base of a stub's park area: near the stub itself, where hardly any program has memory.
const AREA: u64 = 0x1b5_1000_0000;
/// Number of threads for which the area has room.
const SLOTS: u64 = 16;
/// Nice value of a stub, until it gets that of the process: the process is stopped at its source meanwhile.
const NICE: i32 = -10;
/// Size of the area.
const AREA_BYTES: u64 = area_bytes(SLOTS);

/// A stub that waits for its image.
pub struct Stub {
    /// The stub as a puppet.
    pub puppet: Arc<Puppet>,
    /// The areas of this kernel's vdso that were mapped in it.
    pub(super) vdso: Native,
}

impl Stub {
    /// Makes a puppet of the caller. Its program continues until [`Stub::park`].
    ///
    /// # Errors
    /// The errors of mapping memory.
    pub fn of_caller() -> Result<Self> {
        let mut vdso = Native::of_caller()?;
        vdso.unmap()?;
        Caller::new()?.map_area(AREA, slots_bytes(SLOTS))?;
        let puppet = Puppet::new(task::tid())?;
        puppet.place(AREA, 0);
        Ok(Self { puppet, vdso })
    }

    /// A stub that this one has forked.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn child(&self, puppet: Arc<Puppet>) -> Result<Self> {
        let vdso = self.vdso.of_child()?;
        Ok(Self { puppet, vdso })
    }

    /// The area, if the image leaves it free and it has room for `slots` threads.
    pub(super) fn area_for(p: &Parsed<'_>, slots: u64) -> Option<(u64, u64)> {
        let end = AREA + AREA_BYTES;
        let is_used = p
            .mappings
            .iter()
            .any(|(m, _)| m.start < end && AREA < m.end);
        (slots <= SLOTS && !is_used).then_some((AREA, AREA_BYTES))
    }
}

/// Has the caller, which is `puppet`, wait for orders. Its program is unmapped.
pub fn park(puppet: &Puppet) {
    if let Some(me) = task::TaskRef::find(puppet.tid) {
        let _ = me.set_nice(NICE, true);
    }
    task::set_mask(!0, None);
    puppet.point_at_park();
    // What is left is in the way of the process at worst, which is refused then.
    if let Err(e) = Caller::new().and_then(|me| me.unmap_all(AREA, AREA + AREA_BYTES)) {
        pr_warn!(
            "stub {}: its program is still mapped: {:?}\n",
            puppet.tid,
            e
        );
    }
}
