// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for ports: names under which programs get messages.

use serde::{Deserialize, Serialize};

/// Answer of `PortAccess`: how the user who called can reach the message server of this node.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct PortAccessReply {
    /// Address of the message server: IP address and port.
    pub address: String,
    /// Lets its bearer act as this user on the message server.
    pub token: String,
    /// Time until which the token is valid, in milliseconds since 1970.
    pub expires_ms: u64,
    /// User ID of the user.
    pub uid: u32,
    /// Whether the user may serve the names of the administrators.
    pub shared: bool,
}

/// Answer of `Ports`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct PortsReply {
    /// The names that are served, and to which the user who called can send messages.
    pub ports: Vec<Port>,
    /// Nodes with a message server that does not answer.
    pub missing: Vec<u32>,
    /// Nodes that run a release without ports.
    pub older: Vec<u32>,
}

/// A name that programs serve on a node.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Port {
    /// The name, without its owner.
    pub name: String,
    /// User ID of the owner; none for a name of the administrators.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
    /// Number of the node.
    pub node: u32,
    /// Whether all users can send messages to it, and not only its owner.
    pub all_users: bool,
    /// Number of programs that serve the name there.
    pub servers: u32,
}

/// Longest message of `CallPort`.
pub const MAX_CALL_BYTES: usize = 64 << 10;

/// Parameters of `CallPort`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct CallPortParameters {
    /// `NAME`, `~/NAME` or `~USER/NAME`.
    pub name: String,
    /// The message.
    #[serde(with = "crate::json::base64")]
    pub data: Vec<u8>,
    /// Whether it has no answer, and is never repeated.
    pub one_way: bool,
    /// Longest wait.
    pub timeout_s: u64,
}

/// Reply of `CallPort`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct CallPortReply {
    /// That of the server.
    #[serde(with = "crate::json::base64")]
    pub answer: Vec<u8>,
}
