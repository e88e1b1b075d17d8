// SPDX-License-Identifier: GPL-2.0-only

//! The owners of this node's files that have PIDs of other nodes. `F_GETOWN` needs a probe as long as there is one.

use crate::link;
use crate::process::homes::home_of;
use crate::sys::fs::file::{Detours, Held};
use crate::sys::fs::file_lock::SignalOwner;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use kernel::sync::Arc;

table! {
    /// By their [`SignalOwner::key`].
    owners: SignalOwner
}

/// Lets processes here see the owner of a file.
///
/// # Errors
/// Those of the probe.
pub(super) fn show(file: &Held) -> Result {
    let is_far = home_of(file.signals().pid).is_some_and(|node| Some(node) != link::me());
    let Some(owner) = is_far.then(|| file.signal_owner()).flatten() else {
        return Ok(());
    };
    let key = owner.key();
    owners::replace(key, Arc::new(owner, GFP_KERNEL)?)?;
    Detours::install().inspect_err(|_| drop(owners::remove(key)))
}

/// Forgets the owners that are not to be kept.
pub fn retain(keep: fn(&SignalOwner) -> bool) {
    for (key, owner) in owners::all() {
        if !keep(&owner) {
            owners::remove_exact(key, &owner);
        }
    }
}
