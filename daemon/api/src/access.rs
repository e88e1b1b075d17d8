// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for capabilities and access lists, and those for what a capability can name.
//!
//! An object is `KIND:NAME`, and a pattern may have one `*` in its name.

pub mod engine;

use serde::{Deserialize, Serialize};

/// The code of a refusal by a rule or a capability.
pub const DENIED: &str = "access-denied";
/// The code for a token that is damaged, revoked, expired or foreign.
pub const INVALID: &str = "capability-invalid";
/// Longest token. It can be narrowed some dozen times.
pub const MAX_TOKEN_BYTES: usize = 16 << 10;
/// The pattern for all objects.
pub const ALL: &str = "*";
/// The right to look at an object.
pub const READ: &str = "read";

/// The rights that a capability can give, by the kind of its object.
pub const RIGHTS: [(&str, &[&str]); 5] = [
    ("pid", &[READ, "signal", "move"]),
    ("lock", &[READ, "lock"]),
    ("kv", &[READ, "write"]),
    ("port", &[READ, "call"]),
    (ALL, &[READ, "signal", "move", "lock", "write", "call"]),
];
/// The actions of rules, and the kind of object of each.
pub const ACTIONS: [(&str, &str); 5] = [
    ("run", "node"),
    ("move", "node"),
    ("lock", "lock"),
    (READ, "kv"),
    ("write", "kv"),
];

/// Checks the syntax of a pattern, and that a capability can give these rights for it.
///
/// # Errors
/// A description for people.
pub fn check_rights(object: &str, rights: &[String]) -> Result<(), String> {
    check_pattern(object)?;
    let (kind, name) = object.split_once(':').unwrap_or((object, ""));
    let known = RIGHTS
        .iter()
        .find(|one| one.0 == kind && name.is_empty() == (kind == ALL));
    let known = known
        .ok_or("an object is pid:PID, lock:NAME, kv:NAME, port:NAME or *")?
        .1;
    match rights.iter().all(|right| known.contains(&right.as_str())) {
        true => Ok(()),
        false => Err(format!("the rights for {object} are {}", known.join(", "))),
    }
}

/// Checks the syntax of a pattern.
///
/// # Errors
/// A description for people.
pub fn check_pattern(text: &str) -> Result<(), String> {
    if text.len() > 261
        || text.ends_with(':')
        || text.matches('*').count() > 1
        || !text.bytes().all(|b| b.is_ascii_graphic())
    {
        return Err("a name has 1 to 256 visible ASCII characters, and at most one *".into());
    }
    Ok(())
}

/// What has been issued. Its tokens may be narrower.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Capability {
    /// Names it. This is no secret.
    pub id: u32,
    /// Its issuer.
    pub uid: u32,
    /// A pattern.
    pub object: String,
    /// Of [`RIGHTS`].
    pub rights: Vec<String>,
    /// Its end, since 1970.
    pub expires_ms: u64,
}

/// Parameters of `CreateCapability`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct CreateCapabilityParameters {
    /// A pattern.
    pub object: String,
    /// Of [`RIGHTS`].
    pub rights: Vec<String>,
    /// Its lifetime.
    pub ttl_s: u64,
}

/// Reply of `CreateCapability`.
#[derive(Clone, Deserialize, Serialize)]
pub struct CreateCapabilityReply {
    /// The secret. The cluster does not keep it.
    pub token: String,
    /// What it gives.
    pub capability: Capability,
}

/// Reply of `Capabilities`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct CapabilitiesReply {
    /// Those that are valid.
    pub capabilities: Vec<Capability>,
}

/// Parameters of `RevokeCapability`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RevokeCapabilityParameters {
    /// [`Capability::id`].
    pub id: u32,
}

/// Parameters of `Present`.
#[derive(Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct PresentParameters {
    /// The secret.
    pub token: String,
    /// Whether its holder is on another machine, and so needs it even for what every user may see.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<bool>,
}

/// A rule of the access list.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// Otherwise it denies.
    pub allow: bool,
    /// `USER`, `@GROUP` or `*`.
    pub who: String,
    /// One of [`ACTIONS`].
    pub action: String,
    /// A pattern.
    pub on: String,
}

impl std::fmt::Display for Rule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let effect = if self.allow { "allow" } else { "deny" };
        write!(f, "{effect} {} {} on {}", self.who, self.action, self.on)
    }
}

/// Parameters of `SetRules`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SetRulesParameters {
    /// [`Rule::allow`], or nothing to remove the rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow: Option<bool>,
    /// [`Rule::who`].
    pub who: String,
    /// There is a rule for each.
    pub actions: Vec<String>,
    /// A pattern, with or without its kind.
    pub on: String,
}

/// Reply of `Rules` and `SetRules`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct RulesReply {
    /// The first one that fits decides.
    pub rules: Vec<Rule>,
}

/// Parameters of `CheckAccess`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct CheckAccessParameters {
    /// Another user than the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
    /// One of [`ACTIONS`].
    pub action: String,
    /// With or without its kind.
    pub object: String,
}

/// Reply of `CheckAccess`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct CheckAccessReply {
    /// The verdict.
    pub allowed: bool,
    /// The rule that decides, if one does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<Rule>,
    /// For people.
    pub because: String,
}

/// Parameters of `Signal`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SignalParameters {
    /// The process.
    pub pid: u32,
    /// The number of the signal.
    pub signal: u32,
}

/// The number of a signal such as `STOP`, `sigterm` or `9`.
///
/// # Errors
/// When there is no such signal.
pub fn signal_number(text: &str) -> Result<u32, &'static str> {
    let name = format!("SIG{}", text.to_ascii_uppercase().trim_start_matches("SIG"));
    let named = name
        .parse::<nix::sys::signal::Signal>()
        .map(|signal| signal as u32);
    named
        .or_else(|_| text.parse())
        .map_err(|_| "expected a signal, such as TERM, STOP or 9")
}

/// Parameters of `Locate`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct LocateParameters {
    /// The process.
    pub pid: u32,
}

/// Reply of `Locate`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct LocateReply {
    /// Where it runs.
    pub node: u32,
    /// Whether it is being stopped for a move, or stands still for one.
    pub moving: bool,
}
