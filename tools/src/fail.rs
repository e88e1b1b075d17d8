// SPDX-License-Identifier: MIT OR Apache-2.0

//! Failures of `ssictl`: exit status and message.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use serde_json::json;
use unum_api::access::{DENIED, INVALID};
use unum_api::failure::in_full;
use unum_api::varlink;
use unum_api::{ErrorParameters, INTERFACE};

/// Exit statuses.
const FAILED: u8 = 1;
const USAGE: u8 = 2;
pub(crate) const NOT_RUNNING: u8 = 3;
const NOT_FOUND: u8 = 4;
pub(crate) const REFUSED: u8 = 5;
const DEADLOCK: u8 = 6;
const LOST: u8 = 7;
const TIMEOUT: u8 = 124;
const NOT_RUNNABLE: u8 = 126;
const NO_COMMAND: u8 = 127;

/// The failure of a command.
#[derive(Debug)]
pub(crate) struct Fail {
    status: u8,
    parameters: ErrorParameters,
}

impl Fail {
    fn new(status: u8, message: impl Into<String>, hint: impl Into<String>) -> Self {
        let hint = Some(hint.into()).filter(|h| !h.is_empty());
        Self {
            status,
            parameters: ErrorParameters {
                message: message.into(),
                hint,
                ..ErrorParameters::default()
            },
        }
    }

    /// An error without an exit status of its own.
    pub(crate) fn other(e: &(dyn std::error::Error + 'static)) -> Self {
        Self::new(FAILED, in_full(e), "")
    }

    /// A check with a negative result.
    pub(crate) fn said(message: impl Into<String>, hint: &str) -> Self {
        Self::new(FAILED, message, hint)
    }

    /// What the user has named does not exist.
    pub(crate) fn not_found(message: &str, hint: &str) -> Self {
        Self::new(NOT_FOUND, message, hint)
    }

    /// A refusal by this tool, in the form in which the daemon refuses.
    pub(crate) fn refused(reason: &str, message: impl Into<String>) -> Self {
        let mut fail = Self::new(
            if reason == INVALID {
                NOT_FOUND
            } else {
                REFUSED
            },
            message,
            "",
        );
        fail.parameters.reason = Some(reason.to_owned());
        fail
    }

    /// The failure that another run of this tool printed as JSON.
    pub(crate) fn told(reply: &serde_json::Value, otherwise: &str) -> Self {
        let parameters = reply.get("error").cloned().unwrap_or_default();
        let status = reply.get("status").and_then(serde_json::Value::as_u64);
        match serde_json::from_value(parameters) {
            Ok(parameters) => Self {
                status: status.and_then(|s| s.try_into().ok()).unwrap_or(FAILED),
                parameters,
            },
            Err(_) => Self::new(FAILED, otherwise, ""),
        }
    }

    /// The daemon did not answer in time.
    pub(crate) fn timeout(hint: &str) -> Self {
        Self::new(TIMEOUT, "no answer in time", hint)
    }

    /// The lock was lost while the command ran.
    pub(crate) fn lost(why: &str) -> Self {
        let hint = "the present holder has a higher SSI_LOCK_TOKEN";
        Self::new(LOST, format!("the lock is lost: {why}"), hint)
    }

    /// A command cannot be run.
    pub(crate) fn unrunnable(command: &str, e: &std::io::Error) -> Self {
        let status = match e.kind() {
            std::io::ErrorKind::NotFound => NO_COMMAND,
            _ => NOT_RUNNABLE,
        };
        Self::new(status, format!("cannot run {command}: {e}"), "")
    }

    /// A file cannot be read.
    pub(crate) fn unreadable(path: &str, e: &std::io::Error) -> Self {
        Self::new(FAILED, format!("cannot read {path}: {e}"), "")
    }

    /// Wrong usage that the grammar cannot tell.
    pub(crate) fn usage(message: impl Into<String>, hint: &str) -> Self {
        Self::new(USAGE, message, hint)
    }

    /// Gives a failure to find something another hint, if there is one.
    pub(crate) fn if_not_found(mut self, hint: impl FnOnce() -> Option<String>) -> Self {
        if self.status == NOT_FOUND && self.reason().is_none() {
            self.parameters.hint = hint().or(self.parameters.hint);
        }
        self
    }

    /// The code of a refusal.
    pub(crate) fn reason(&self) -> Option<&str> {
        self.parameters.reason.as_deref()
    }

    /// The message for the user, with the hint.
    pub(crate) fn advice(&self) -> String {
        match &self.parameters.hint {
            Some(hint) => printable(&format!("{}; {hint}", self.message())),
            None => printable(self.message()),
        }
    }

    /// The message for the user.
    pub(crate) fn message(&self) -> &str {
        &self.parameters.message
    }

    /// A call on `socket` failed.
    pub(crate) fn call(socket: &Path, e: varlink::Error) -> Self {
        match e {
            varlink::Error::Connect(e) => Self::new(
                NOT_RUNNING,
                format!("cannot reach ssid on {}: {e}", socket.display()),
                "after a boot it starts with the network; otherwise run `systemctl start ssid`, or name its socket with --socket",
            ),
            varlink::Error::Closed => {
                Self::new(NOT_RUNNING, "ssid ended the connection", "its log says why")
            }
            varlink::Error::Timeout => Self::timeout(
                "the request may have been executed, or may still be: check before you try again",
            ),
            varlink::Error::Reply { name, parameters } => Self::reply(&name, parameters),
            e => Self::other(&e),
        }
    }

    /// A message was not delivered, or a request has no answer.
    pub(crate) fn port(socket: &Path, e: unum_ports::Error) -> Self {
        use unum_ports::Error;
        let (status, reason, hint) = match &e {
            Error::Access(_) => {
                return match e {
                    Error::Access(e) => Self::call(socket, e),
                    e => Self::other(&e),
                };
            }
            Error::Unreachable(_) => (NOT_RUNNING, None, ""),
            Error::Name(_) => (REFUSED, Some("port-name-invalid"), ""),
            Error::NotPermitted(_) => (NOT_FOUND, Some("not-your-port"), ""),
            Error::TooLong(_) => (REFUSED, Some("message-too-long"), ""),
            Error::Nobody(_) => (
                NOT_FOUND,
                Some("no-server"),
                "`ssictl port ls` lists the names that are served",
            ),
            Error::Late => (
                TIMEOUT,
                None,
                "the server may have got the message, and may still answer it",
            ),
            Error::Lost => (
                FAILED,
                Some("server-lost"),
                "nobody knows what it has done with it",
            ),
            Error::Failed(_) => (FAILED, Some("server-failed"), ""),
        };
        let mut fail = Self::new(status, in_full(&e), hint);
        fail.parameters.reason = reason.map(str::to_owned);
        fail
    }

    fn reply(name: &str, parameters: serde_json::Value) -> Self {
        let own = name
            .strip_prefix(INTERFACE)
            .and_then(|n| n.strip_prefix('.'));
        let status = match own {
            Some(unum_api::error::REFUSED) => REFUSED,
            Some(unum_api::error::NOT_FOUND | unum_api::error::NOT_PERMITTED) => NOT_FOUND,
            Some(unum_api::error::UNAVAILABLE) => NOT_RUNNING,
            _ => {
                return Self::new(
                    FAILED,
                    format!("ssid answers {name} {parameters}"),
                    "`ssictl version` shows whether both have the same version",
                );
            }
        };
        let parameters: ErrorParameters = match serde_json::from_value(parameters) {
            Ok(parameters) => parameters,
            Err(e) => return Self::other(&e),
        };
        Self {
            status: parameters
                .reason
                .as_deref()
                .and_then(status_of)
                .unwrap_or(status),
            parameters,
        }
    }

    /// Prints the failure to stderr and, with `as_json`, also as an object to stdout.
    pub(crate) fn report(self, as_json: bool) -> ExitCode {
        let mut text = format!("error: {}\n", printable(&self.parameters.message));
        if let Some(hint) = self.parameters.hint.as_deref().filter(|h| !h.is_empty()) {
            text += &format!("hint: {}\n", printable(hint));
        }
        // One write keeps the lines whole.
        let _ = std::io::stderr().write_all(text.as_bytes());
        if as_json {
            // If printing fails, the exit status is sufficient.
            let object = json!({ "error": self.parameters, "status": self.status });
            let _ = writeln!(std::io::stdout(), "{object}");
        }
        ExitCode::from(self.status)
    }
}

/// The exit status for a reason that has its own.
fn status_of(reason: &str) -> Option<u8> {
    match reason {
        "deadlock" => Some(DEADLOCK),
        "lock-timeout" | "server-late" => Some(TIMEOUT),
        "server-lost" | "server-failed" => Some(FAILED),
        "no-value" | "no-image" | "no-volume" | "no-file" | "no-user" | "no-group" => {
            Some(NOT_FOUND)
        }
        DENIED | INVALID | "no-capability" | "no-rule" | "not-exported" | "no-server" => {
            Some(NOT_FOUND)
        }
        _ => None,
    }
}

/// Escapes control characters. Names of files and processes may contain them, and must not send commands to the
/// terminal.
pub(crate) fn printable(text: &str) -> String {
    let chars = text.chars().map(|c| match c.is_control() {
        true => c.escape_debug().to_string(),
        false => c.to_string(),
    });
    chars.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(name: &str) -> u8 {
        status_of(name, "file-kind")
    }

    fn status_of(name: &str, reason: &str) -> u8 {
        let parameters = json!({ "message": "m", "reason": reason, "later": 1 });
        Fail::call(
            Path::new("/s"),
            varlink::Error::Reply {
                name: name.to_owned(),
                parameters,
            },
        )
        .status
    }

    #[test]
    fn every_error_has_its_status() {
        assert_eq!(status("io.unum.Cluster.Refused"), 5);
        assert_eq!(status("io.unum.Cluster.NotFound"), 4);
        assert_eq!(status("io.unum.Cluster.NotPermitted"), 4);
        assert_eq!(status("io.unum.Cluster.Unavailable"), 3);
        assert_eq!(status_of("io.unum.Cluster.Refused", "held"), 5);
        assert_eq!(status_of("io.unum.Cluster.Refused", "deadlock"), 6);
        assert_eq!(status_of("io.unum.Cluster.Refused", "lock-timeout"), 124);
        assert_eq!(status_of("io.unum.Cluster.Refused", "no-value"), 4);
        assert_eq!(status("org.varlink.service.MethodNotFound"), 1);
        assert_eq!(
            Fail::call(Path::new("/s"), varlink::Error::Timeout).status,
            124
        );
        let gone = std::io::Error::from(std::io::ErrorKind::NotFound);
        assert_eq!(
            Fail::call(Path::new("/s"), varlink::Error::Connect(gone)).status,
            3
        );
    }
}
