// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for ports: names under which programs get messages.

use super::{Connection, Outcome, answer};

impl Connection {
    /// Calls a method if it belongs to this module.
    pub(super) async fn port(&self, method: &str) -> Option<Outcome> {
        let access = async || self.lifecycle.cluster()?.ports.port_access(self.user).await;
        let ports = async || self.lifecycle.cluster()?.ports.ports(self.user).await;
        Some(match method {
            "PortAccess" => answer(access().await),
            "Ports" => answer(ports().await),
            _ => return None,
        })
    }
}
