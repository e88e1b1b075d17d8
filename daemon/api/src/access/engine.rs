// SPDX-License-Identifier: MIT OR Apache-2.0

//! The questions to `ssi-access`. The holder of a token can put any program of Datalog into it, so each is judged in a process
//! that has no rights, and little time and memory.

use std::io::{self, Read, Write};
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

use super::Rule;

/// What a token is restricted to.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Limits {
    /// A pattern.
    pub object: Option<String>,
    /// Empty for no restriction.
    pub rights: Vec<String>,
    /// Since 1970.
    pub expires_ms: Option<u64>,
}

/// A right and an object.
pub type Wish = (String, String);

/// Its input.
#[derive(Deserialize, Serialize)]
pub enum Question {
    /// Makes the token with this ID, and a key that signs nothing else.
    Issue(u32, Limits),
    /// Makes a narrower token.
    Narrow(String, Limits),
    /// Describes a token without verifying it.
    Show(String),
    /// Verifies a token with the key of its ID, and judges each wish.
    Token(String, Vec<(u32, String)>, Vec<Wish>),
    /// Finds the first rule that fits each wish of somebody with these [`Rule::who`].
    Rules(Vec<Rule>, Vec<String>, Vec<Wish>),
}

/// Its output. Each question fills some fields.
#[derive(Default, Deserialize, Serialize)]
pub struct Answer {
    /// Of the token.
    pub id: u32,
    /// The new token, or the description.
    pub text: String,
    /// The public key of a new capability.
    pub key: String,
    /// For each wish, the index of the rule that fits, or 0 if the token grants it.
    pub verdicts: Vec<Option<usize>>,
}

/// Runs the program. The inner error says what is wrong with the token. Blocks.
///
/// # Errors
/// When it cannot be run.
pub fn ask(question: &Question) -> io::Result<Result<Answer, String>> {
    let mut command = Command::new(crate::helper("ssi-access"));
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let (question, mut said) = (serde_json::to_vec(question)?, Vec::new());
    child
        .stdin
        .take()
        .map(|mut to| to.write_all(&question))
        .transpose()?;
    child
        .stdout
        .take()
        .map(|mut from| from.read_to_end(&mut said))
        .transpose()?;
    // Nobody waits here: the daemon reaps all its children in one place, and `ssictl` ends soon.
    Ok(serde_json::from_slice(&said)
        .unwrap_or_else(|_| Err("it takes too much time or memory".into())))
}
