// SPDX-License-Identifier: MIT OR Apache-2.0

//! An image counts as used before its program runs, so that a power cut lets none run twice. That waits for the disk, after a boot
//! for all images at once. A note in memory tells the next daemon of this boot which programs have not run yet. Blocks.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use crate::checkpoint::store::Store;
use crate::transport::messages::checkpoint::{Head, Purpose};

/// Has a file for each such image, with its purpose.
const NOTES: &str = "/run/ssid/unused";

/// While this exists, the program of an image has not been told to run.
pub(super) struct Unused(PathBuf);

impl Unused {
    pub(super) fn note(head: &Head) -> Self {
        let path = PathBuf::from(NOTES).join(&head.id);
        let _ = fs::create_dir_all(NOTES).and_then(|()| fs::write(&path, head.purpose.to_string()));
        Self(path)
    }
}

impl Drop for Unused {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Gives the images that the last daemon has left so their purposes back.
pub(in crate::checkpoint) fn take_back(store: &Arc<Store>) {
    for head in store.heads() {
        let note = Unused(PathBuf::from(NOTES).join(&head.id));
        let text = fs::read_to_string(&note.0).unwrap_or_default();
        let purpose = text
            .parse::<i32>()
            .ok()
            .and_then(|number| Purpose::try_from(number).ok());
        if let Some(purpose) = purpose.filter(|_| !head.is_once()) {
            let claim = store.claim(&head.id, head.uid, false);
            drop(claim.and_then(|claim| {
                claim.amend(|head| {
                    head.set_purpose(purpose);
                    head.trouble.clear();
                })
            }));
        }
    }
}
