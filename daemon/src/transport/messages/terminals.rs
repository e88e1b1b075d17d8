// SPDX-License-Identifier: MIT OR Apache-2.0

//! Messages about the terminals that sessions have on their hosts.

/// Asks for the terminals of a user, or uses one of them.
#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub struct AskTerminals {
    /// The user who asks.
    #[prost(uint32, tag = "1")]
    pub uid: u32,
    /// The leader of the session; 0 asks for the list.
    #[prost(uint32, tag = "2")]
    pub pid: u32,
    /// An [`Exchange`](ssi::proto::attach::Exchange), whose user does not count, and input.
    #[prost(bytes = "vec", tag = "3")]
    pub exchange: Vec<u8>,
}

impl std::fmt::Debug for AskTerminals {
    /// The input may be a password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "AskTerminals({})", self.pid)
    }
}

/// The answer to [`AskTerminals`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Terminals {
    /// The list.
    #[prost(message, repeated, tag = "1")]
    pub all: Vec<HostedTerminal>,
    /// A [`Position`](ssi::proto::attach::Position), and output.
    #[prost(bytes = "vec", tag = "2")]
    pub exchange: Vec<u8>,
}

/// The terminal that a session has got when it arrived.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HostedTerminal {
    /// The leader of the session.
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    /// The owner of the terminal.
    #[prost(uint32, tag = "2")]
    pub uid: u32,
    /// Whether it is kept. Otherwise it will be when the session is detached.
    #[prost(bool, tag = "3")]
    pub is_kept: bool,
    /// The names of the first processes, if it is kept.
    #[prost(string, repeated, tag = "4")]
    pub programs: Vec<String>,
}
