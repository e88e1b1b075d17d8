// SPDX-License-Identifier: MIT OR Apache-2.0

//! Messages between sites, and of edge nodes.

/// A request or its answer. It is the only kind that edge nodes exchange, apart from those about their own membership.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SiteMessage {
    /// The question, as JSON.
    #[prost(bytes = "vec", tag = "1")]
    pub json: Vec<u8>,
    /// The call of a user, bytes whose speed is measured, or the answer.
    #[prost(bytes = "vec", tag = "2")]
    pub data: Vec<u8>,
}

impl super::Request {
    /// Whether an edge node serves it. No server acts on the answer to another one.
    pub fn is_served_by_edges(&self) -> bool {
        matches!(self, Self::Site(_) | Self::Reach(_))
    }

    /// Whether a server listens to this request of an edge node.
    pub fn is_for_edges(&self) -> bool {
        matches!(self, Self::Site(_) | Self::Certify(_))
            || matches!(self, Self::Retire(retire) if retire.leaves)
    }
}
