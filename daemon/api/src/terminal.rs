// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for logins that have outlived their connection in a drain.

use serde::{Deserialize, Serialize};

use crate::json::base64;

/// The code with which only root can attach to a login.
pub const PRIVILEGED_LOGIN: &str = "privileged-login";

/// Answer of `Terminals`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct TerminalsReply {
    /// Those of the caller, or for root those of all users.
    pub terminals: Vec<KeptTerminal>,
    /// The nodes that did not answer.
    pub missing: Vec<u32>,
}

/// The terminal of a session that does without its home.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct KeptTerminal {
    /// The leader of the session.
    pub pid: u32,
    /// The node that runs it.
    pub node: u32,
    /// The owner of the terminal.
    pub uid: u32,
    /// The names of the first processes in it.
    pub programs: Vec<String>,
}

/// Parameters of `Attach`. [`ssi::proto::attach`] explains the numbers.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct AttachParameters {
    /// The leader of the session.
    pub pid: u32,
    /// The node that runs it.
    pub node: u32,
    /// That of the first answer; 0 before.
    pub viewer: u64,
    /// Where the output ends that the caller has shown.
    pub shown: u64,
    /// Where `input` begins.
    pub typed: u64,
    /// The height of the caller's terminal, or 0.
    pub rows: u16,
    /// Its width, or 0.
    pub columns: u16,
    /// What was typed.
    #[serde(with = "base64")]
    pub input: Vec<u8>,
}

/// Answer of `Attach`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct AttachReply {
    /// The number of the caller, or another one if the caller was replaced.
    pub viewer: u64,
    /// Where `output` begins.
    pub shown: u64,
    /// Where the input ends that the terminal has taken.
    pub typed: u64,
    /// What was printed.
    #[serde(with = "base64")]
    pub output: Vec<u8>,
}
