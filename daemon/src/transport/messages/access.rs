// SPDX-License-Identifier: MIT OR Apache-2.0

//! The messages about a process that a capability names, and about exports.

use super::Migrate;
pub use super::migration::Birth;

/// Finds a process. The receiver may pass the request on.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Reach {
    /// The process and the user.
    #[prost(message, required, tag = "1")]
    pub about: Migrate,
    /// A signal for it. 0 only checks the permission.
    #[prost(uint32, optional, tag = "2")]
    pub signal: Option<u32>,
}

/// The answer to [`Reach`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Reached {
    /// Where it runs.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// Whether the module has begun to move it.
    #[prost(bool, tag = "2")]
    pub is_moving: bool,
    /// Which process it is.
    #[prost(message, required, tag = "3")]
    pub birth: Birth,
}

/// Has the receiver export one of its directories.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetExport {
    /// The directory.
    #[prost(string, tag = "1")]
    pub path: String,
    /// Nothing ends the export.
    #[prost(bool, optional, tag = "2")]
    pub read_only: Option<bool>,
}
