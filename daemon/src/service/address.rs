// SPDX-License-Identifier: MIT OR Apache-2.0

//! The method for programs that have an address of their own.

use unum_api::address::TakeAddressParameters;
use unum_api::failure::Failure;

use super::Caller;

impl Caller {
    pub(crate) async fn take_address(&self, p: TakeAddressParameters) -> Result<(), Failure> {
        let cluster = self.lifecycle.cluster()?;
        cluster
            .addresses
            .take_address(&p.address, p.pid, self.user)
            .await
    }
}
