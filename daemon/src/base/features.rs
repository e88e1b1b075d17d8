// SPDX-License-Identifier: MIT OR Apache-2.0

//! Which features the administrator has switched off on this machine.

use std::collections::BTreeSet;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError, RwLock};
use std::{fs, io};

use unum_api::failure::Failure;
pub use unum_api::features::Feature;
use unum_api::features::SWITCHED_OFF;

static OFF: RwLock<BTreeSet<Feature>> = RwLock::new(BTreeSet::new());
/// The lock by which only one daemon of a machine writes [`SWITCHED_OFF`].
static PUBLISHER: Mutex<Option<fs::File>> = Mutex::new(None);

/// Switches these features off, and all others on.
pub fn switch_off(off: &BTreeSet<Feature>) {
    OFF.write()
        .unwrap_or_else(PoisonError::into_inner)
        .clone_from(off);
    if let Err(e) = publish(off) {
        tracing::error!("[features] does not apply to sessions and bindings: {SWITCHED_OFF}: {e}");
    }
}

fn publish(off: &BTreeSet<Feature>) -> io::Result<()> {
    let path = Path::new(SWITCHED_OFF);
    let new = path.with_extension("new");
    path.parent().map(fs::create_dir_all).transpose()?;
    let mut lock = PUBLISHER.lock().unwrap_or_else(PoisonError::into_inner);
    if lock.is_none() {
        let file = fs::File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(path.with_extension("lock"))?;
        file.try_lock()
            .map_err(|_| io::Error::other("another ssid runs on this machine"))?;
        *lock = Some(file);
    }
    fs::write(&new, serde_json::to_vec(off)?)?;
    fs::rename(new, path)
}

/// Checks that a feature is on.
///
/// # Errors
/// `switched-off`.
pub fn require(feature: Feature) -> Result<(), Failure> {
    let off = OFF.read().unwrap_or_else(PoisonError::into_inner);
    match off.contains(&feature) {
        true => Err(Failure::declined("switched-off", feature.refusal())),
        false => Ok(()),
    }
}
