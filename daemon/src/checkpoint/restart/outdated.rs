// SPDX-License-Identifier: MIT OR Apache-2.0

//! An image whose program has run on is never resumed, because that would repeat work. Blocks.

use std::sync::Arc;

use super::mark_outdated;
use crate::base::config::Config;
use crate::checkpoint::connections::open_gate;
use crate::checkpoint::store::Store;
use crate::checkpoint::{Images, expiry, frozen};
use crate::process::proc;
use crate::transport::messages::checkpoint::Head;

/// The programs of these images have run on, so none of them is resumed.
fn outdate(store: &Arc<Store>, is_meant: impl Fn(&Head) -> bool) {
    let heads = store.heads();
    for head in heads.iter().filter(|head| head.is_once() && is_meant(head)) {
        open_gate(store, &head.id);
        let claim = store.claim(&head.id, head.uid, false);
        drop(claim.and_then(|claim| claim.amend(mark_outdated)));
    }
}

/// Notes on the disk which programs run on because the daemon has ended in their park. The next one may start only after a boot.
pub fn outdate_after_end(config: &Config) {
    if frozen::has_marks() {
        let store = Store::of_machine(config);
        let has_run_on = |head: &Head| {
            frozen::is_marked(&head.id) && head.ids.iter().any(|pid| proc::has_memory(*pid))
        };
        expiry::keep_overtaken(&store, has_run_on);
        outdate(&store, has_run_on);
    }
}

impl Images {
    /// See [`outdate`].
    pub(in crate::checkpoint) fn outdate(&self, is_meant: impl Fn(&Head) -> bool) {
        outdate(&self.store, is_meant);
    }
}
