// SPDX-License-Identifier: MIT OR Apache-2.0

//! The messages about files that never change.

/// Asks for a part of a file, or that the node keep it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StoreRequest {
    /// Its SHA-256 in hexadecimal.
    #[prost(string, tag = "1")]
    pub hash: String,
    /// Where the part begins.
    #[prost(uint64, tag = "2")]
    pub offset: u64,
    /// The owner for whom it is to be kept, in place of an answer with data.
    #[prost(uint32, optional, tag = "3")]
    pub keep_for: Option<u32>,
}

/// A part of a file.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StorePart {
    /// Empty at its end.
    #[prost(bytes = "vec", tag = "1")]
    pub data: Vec<u8>,
}
