// SPDX-License-Identifier: MIT OR Apache-2.0

//! 9P2000.L has only numbers for errors. The text goes into the file `error`.

use rustix::io::Errno;
use unum_api::access::{DENIED, INVALID};
use unum_api::failure::in_full;
use unum_api::{ErrorParameters, error, varlink};

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug)]
pub struct Error {
    pub errno: Errno,
    pub text: String,
    /// The code of a refusal.
    pub reason: Option<String>,
}

impl Error {
    pub fn new(errno: Errno, text: impl Into<String>) -> Self {
        Self {
            errno,
            text: text.into(),
            reason: None,
        }
    }

    pub fn is(&self, reason: &str) -> bool {
        self.reason.as_deref() == Some(reason)
    }

    /// Whether the daemon has ended, or cannot decide at the moment.
    pub fn is_passing(&self) -> bool {
        [Errno::CONNRESET, Errno::CONNREFUSED, Errno::HOSTDOWN].contains(&self.errno)
    }
}

impl From<Errno> for Error {
    fn from(errno: Errno) -> Self {
        Self::new(errno, "")
    }
}

impl From<std::io::Error> for Error {
    fn from(e: std::io::Error) -> Self {
        Self::new(Errno::from_io_error(&e).unwrap_or(Errno::IO), e.to_string())
    }
}

impl From<varlink::Error> for Error {
    fn from(e: varlink::Error) -> Self {
        let (name, p): (_, ErrorParameters) = match e {
            varlink::Error::Reply { name, parameters } => {
                (name, serde_json::from_value(parameters).unwrap_or_default())
            }
            varlink::Error::Connect(_) => {
                return Self::new(Errno::CONNREFUSED, "ssid does not run");
            }
            varlink::Error::Closed => {
                return Self::new(
                    Errno::CONNRESET,
                    "ssid has ended, or you have too many connections to it",
                );
            }
            e => return Self::new(Errno::IO, in_full(&e)),
        };
        let errno = match (
            name.rsplit('.').next().unwrap_or_default(),
            p.reason.as_deref().unwrap_or_default(),
        ) {
            (error::NOT_PERMITTED, _) | (_, DENIED | INVALID | "not-your-lock" | "not-hosted") => {
                Errno::ACCESS
            }
            (error::NOT_FOUND, _) | (_, "no-value" | "no-user") => Errno::NOENT,
            (error::UNAVAILABLE, _) => Errno::HOSTDOWN,
            (_, "value-internal") => Errno::PERM,
            (_, "held") => Errno::AGAIN,
            (_, "lock-timeout" | "server-late") => Errno::TIMEDOUT,
            (_, "value-differs") => Errno::EXIST,
            (_, "values-full") => Errno::NOSPC,
            (_, "no-server" | "no-message-server" | "no-cluster") => Errno::NXIO,
            (_, "server-failed" | "server-lost") => Errno::REMOTEIO,
            (_, "bad-request" | "key-invalid" | "lock-name-invalid" | "port-name-invalid") => {
                Errno::INVAL
            }
            (error::REFUSED, _) => Errno::BUSY,
            _ => Errno::IO,
        };
        Self {
            errno,
            text: p.message,
            reason: p.reason,
        }
    }
}

/// A text as one line that sends no commands to a terminal.
pub fn line(text: &str) -> String {
    text.replace(char::is_control, "?") + "\n"
}
