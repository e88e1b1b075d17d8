// SPDX-License-Identifier: MIT OR Apache-2.0

//! The method for programs that have an address of their own.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The directory in which `ssid` offers network namespaces to `ssi-session`.
pub const OFFERS: &str = "/run/ssid/addresses";

/// The link to the network namespace that this process of this user may enter. Whoever enters it removes the link.
pub fn offer(uid: u32, pid: u32) -> PathBuf {
    PathBuf::from(format!("{OFFERS}/{uid}-{pid}"))
}

/// Parameters of `TakeAddress`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct TakeAddressParameters {
    /// An IPv4 address.
    pub address: String,
    /// The process of the caller that is going to use it.
    pub pid: u32,
}
