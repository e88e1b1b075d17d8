// SPDX-License-Identifier: MIT OR Apache-2.0

//! The accounts of a cluster that this machine has left.

use unum_api::failure::Failure;

use super::{Lifecycle, failed};
use crate::base::{record_list, user_records};

impl Lifecycle {
    /// Makes the accounts of the last cluster those of this machine, which becomes a node of another one.
    pub(super) fn keep_accounts(&self) -> Result<(), Failure> {
        record_list::keep(&self.config.user_records).map_err(|e| failed(&e))
    }

    /// Whether this machine has left its cluster, and still has accounts of it.
    pub fn has_left_with_accounts(&self) -> bool {
        let list = self.config.user_records.join(record_list::OWN_FILES);
        !self.is_node() && list.exists()
    }

    /// Removes the accounts of the cluster from this machine, which has left it. May be repeated.
    ///
    /// # Errors
    /// When a record cannot be removed, or this machine has joined a cluster meanwhile.
    pub async fn remove_accounts(&self) -> Result<(), Failure> {
        let _alone = self.changing.lock().await;
        self.free()?;
        user_records::clear(&self.config.user_records).map_err(|e| {
            Failure::Unavailable(format!(
                "this machine has left the cluster, but its accounts in {} cannot be removed: {e}; \
                 correct that and repeat the command",
                self.config.user_records.display()
            ))
        })
    }
}
