// SPDX-License-Identifier: MIT OR Apache-2.0

//! Mapped files on a FUSE mount that only its user can read, such as those of an `AppImage`. They can be neither compared nor copied.

use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;

use super::mounts::{self, Mounted};
use super::proc;

fn is_private(mount: &Mounted) -> bool {
    let admits_root = |option| ["allow_other", "user_id=0"].contains(&option);
    mount.fs_type.split('.').next() == Some("fuse") && !mount.options.split(',').any(admits_root)
}

/// Refuses processes that map such a file. The mounts are those of the first. Blocks.
pub(crate) fn must_map_none(pids: &[u32]) -> Result<(), Failure> {
    let mut private = pids
        .first()
        .map(|first| mounts::of(*first))
        .unwrap_or_default();
    private.retain(is_private);
    for pid in pids.iter().filter(|_| !private.is_empty()) {
        for mapped in proc::mapped_with_deleted(*pid).unwrap_or_default() {
            let has_it = |m: &&Mounted| {
                (m.device.major, m.device.minor) == (mapped.id.major, mapped.id.minor)
            };
            if let Some(mount) = private.iter().find(has_it) {
                let text = format!(
                    "process {pid}, a file on FUSE in {}",
                    String::from_utf8_lossy(&mount.path)
                );
                return Err(Failure::refused(Reason::SpecialMapping, text));
            }
        }
    }
    Ok(())
}
