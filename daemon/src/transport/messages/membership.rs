// SPDX-License-Identifier: MIT OR Apache-2.0

//! Messages about the membership: between nodes, and from a machine that wants to join.

use crate::transport::messages::Facts;
use crate::transport::messages::parts::Part;

/// A part of a Raft message, see [`unum_raft::transport`]. It corresponds to a [`Part`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RaftPart {
    /// The bytes of this part.
    #[prost(bytes = "vec", tag = "1")]
    pub bytes: Vec<u8>,
    /// ID of the message, the same for all its parts.
    #[prost(uint64, tag = "2")]
    pub id: u64,
    /// Position of this part in the message.
    #[prost(uint64, tag = "3")]
    pub at: u64,
    /// Whether this is the last part.
    #[prost(bool, tag = "4")]
    pub is_last: bool,
}

impl From<Part> for RaftPart {
    fn from(part: Part) -> Self {
        Self {
            bytes: part.bytes,
            id: part.id,
            at: part.at,
            is_last: part.is_last,
        }
    }
}

impl From<RaftPart> for Part {
    fn from(part: RaftPart) -> Self {
        Self {
            id: part.id,
            at: part.at,
            bytes: part.bytes,
            is_last: part.is_last,
        }
    }
}

/// The answer to a [`RaftPart`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RaftAnswer {
    /// The answer of Raft; empty unless this was the last part of the message.
    #[prost(bytes = "vec", tag = "1")]
    pub message: Vec<u8>,
}

/// First message on the connection of a machine that wants to join, sent by both sides.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Hello {
    /// The oldest version of the protocol that the sender speaks.
    #[prost(uint32, tag = "1")]
    pub version: u32,
    /// System time of the sender, in nanoseconds since 1970.
    #[prost(int64, tag = "2")]
    pub realtime_ns: i64,
    /// The newest version of the protocol that the sender speaks.
    #[prost(uint32, tag = "3")]
    pub newest: u32,
    /// Only from the node of the cluster: number of the format of the replicated state that the cluster uses.
    #[prost(uint32, tag = "4")]
    pub format: u32,
}

/// Asks for admission to the cluster. The receiving node forwards it to a node that can issue certificates.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Admit {
    /// The join token, including its secret.
    #[prost(string, tag = "1")]
    pub token: String,
    /// Certificate request, DER.
    #[prost(bytes = "vec", tag = "2")]
    pub request: Vec<u8>,
    /// Requested name of the node; may be empty.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Address on which the daemon of the machine listens.
    #[prost(string, tag = "4")]
    pub addr: String,
    /// Properties of the machine.
    #[prost(message, optional, tag = "6")]
    pub facts: Option<Facts>,
    /// Number of the newest format of the replicated state that the machine knows.
    #[prost(uint32, tag = "7")]
    pub format: u32,
    /// Of a machine that comes through the tunnel: its site and key, as JSON.
    #[prost(bytes = "vec", tag = "8")]
    pub application: Vec<u8>,
}

/// The machine was admitted to the cluster.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Admitted {
    /// Number of the new node.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// The epoch that began when the node joined.
    #[prost(uint64, tag = "2")]
    pub since: u64,
    /// Permanent ID of the cluster, 32 hexadecimal digits.
    #[prost(string, tag = "3")]
    pub cluster: String,
    /// Certificate of the new node.
    #[prost(message, optional, tag = "4")]
    pub certified: Option<Certified>,
    /// All nodes of the cluster.
    #[prost(message, repeated, tag = "5")]
    pub members: Vec<Member>,
    /// For such a machine: its tunnel, as JSON.
    #[prost(bytes = "vec", tag = "6")]
    pub plan: Vec<u8>,
}

/// A node of the cluster.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Member {
    /// Number of the node.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// Name of the node.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Address on which its daemon listens.
    #[prost(string, tag = "3")]
    pub addr: String,
}

/// Asks for a new certificate for the calling node.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Certify {
    /// Certificate request, DER.
    #[prost(bytes = "vec", tag = "1")]
    pub request: Vec<u8>,
}

/// A certificate of a node.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Certified {
    /// The certificate, PEM.
    #[prost(string, tag = "1")]
    pub certificate: String,
    /// Certificates of the trusted CAs, PEM.
    #[prost(string, tag = "2")]
    pub authorities: String,
}

/// Asks for a certificate for the calling node's host key of ssh, which is in the replicated state.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CertifyHost {}

/// A host certificate of a node.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HostCertified {
    /// The certificate, in the binary form of OpenSSH.
    #[prost(bytes = "vec", tag = "1")]
    pub certificate: Vec<u8>,
}

/// The key that decrypts the private key of the CA. A node must have it to become a voter.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TakeSeal {
    /// The key.
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
}

/// Asks for the key that decrypts the private key of the CA. Only voters may ask.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GiveSeal {}

/// Asks for the replacement of the CA.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Rotate {}

/// Asks the leader to remove a node.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Retire {
    /// Number of the node.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// The epoch that began when the node joined.
    #[prost(uint64, tag = "2")]
    pub since: u64,
    /// Whether the node leaves on its own request. Otherwise an administrator removes it.
    #[prost(bool, tag = "3")]
    pub leaves: bool,
}
