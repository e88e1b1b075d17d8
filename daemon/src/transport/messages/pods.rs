// SPDX-License-Identifier: MIT OR Apache-2.0

//! The messages between the programs `ssi-pods` of two nodes.

/// Has the node run `ssi-pods answer`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PodsRequest {
    /// The argument of that.
    #[prost(string, tag = "1")]
    pub question: String,
    /// How long it may take.
    #[prost(uint32, tag = "2")]
    pub seconds: u32,
}

/// What it has printed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PodsAnswer {
    /// Empty if it is not installed, or took too long.
    #[prost(bytes = "vec", tag = "1")]
    pub data: Vec<u8>,
}
