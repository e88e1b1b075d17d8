// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for ports: names under which programs get messages.

use unum_api::failure::Failure;
use unum_api::port::{PortAccessReply, PortsReply};

use super::Caller;

impl Caller {
    pub(crate) async fn port_access(&self) -> Result<PortAccessReply, Failure> {
        self.lifecycle.cluster()?.ports.port_access(self.user).await
    }

    pub(crate) async fn ports(&self) -> Result<PortsReply, Failure> {
        self.lifecycle.cluster()?.ports.ports(self.user).await
    }
}
