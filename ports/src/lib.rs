// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs on different machines of a Unum cluster talk by name.
//!
//! ```no_run
//! use unum_ports::{Call, Ports, Service};
//!
//! # fn main() -> Result<(), unum_ports::Error> {
//! let ports = Ports::connect()?;
//! // In one program:
//! ports.serve("~/size", &Service::default(), |request| Ok(request.data.len().to_string().into()))?;
//! // In another one, on any machine:
//! let answer = ports.call("~/size", b"abc", &Call::default())?;
//! # Ok(()) }
//! ```
//!
//! When a server dies, [`Ports::call`] asks another one, which gets the same request number. So a request can be carried
//! out twice if a server dies after it has acted and before it has answered. [`Ports::send`] never repeats anything.
//!
//! `Documentation/design/ports.md` describes the messages. `python/unum_ports.py` and `c/unum_ports.h` do the same.
#![forbid(unsafe_code)]

mod call;
mod kept;
pub mod link;
pub mod name;
mod serve;
#[cfg(test)]
mod tests;
pub mod users;
mod wire;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use unum_api::port::PortAccessReply;
use unum_api::varlink::{self, Client};
use unum_api::{DEFAULT_SOCKET, INTERFACE};

pub use self::call::{Answer, Call};
pub use self::serve::{Request, Service};
use crate::link::Link;

/// Longest message.
pub const MAX_BYTES: usize = 1 << 20;
/// The daemon of this node answers within this time, also if it has to start the message server.
const ACCESS_IN: Duration = Duration::from_secs(60);

/// Why a message was not delivered, or a request has no answer.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The daemon of this node gives no access to the message server.
    #[error("no access to the NATS broker of this node")]
    Access(#[source] varlink::Error),
    /// The message server cannot be reached.
    #[error("cannot reach the NATS broker of this node")]
    Unreachable(#[source] io::Error),
    /// The name is not valid.
    #[error("{0}")]
    Name(String),
    /// This user may not serve the name.
    #[error("{0}")]
    NotPermitted(String),
    /// The message is too long.
    #[error("a message has at most {MAX_BYTES} bytes, and this one {0}: put it into a file")]
    TooLong(usize),
    /// Nobody serves the name, or nobody who accepts messages of this user.
    #[error("nobody serves {0} for you")]
    Nobody(String),
    /// The time is over. The message may have been delivered.
    #[error("no answer in time")]
    Late,
    /// The receiver ended while it had the message.
    #[error("the receiver ended while it had the message")]
    Lost,
    /// The server has got the request, and says that it failed.
    #[error("{0}")]
    Failed(String),
}

/// The ports of the cluster, as the user of this process can use them. All threads can use it at the same time.
#[derive(Debug)]
pub struct Ports {
    link: Link,
}

impl Ports {
    /// Connects to the message server of this node. `SSI_SOCKET` in the environment names another socket of the daemon
    /// than the usual one.
    ///
    /// # Errors
    /// [`Error::Access`], [`Error::Unreachable`].
    pub fn connect() -> Result<Self, Error> {
        let socket = std::env::var_os("SSI_SOCKET").map(PathBuf::from);
        Self::connect_through(&socket.unwrap_or_else(|| DEFAULT_SOCKET.into()))
    }

    /// Like [`Ports::connect`], with this socket of the daemon.
    ///
    /// # Errors
    /// [`Error::Access`], [`Error::Unreachable`].
    pub fn connect_through(socket: &Path) -> Result<Self, Error> {
        let socket = socket.to_owned();
        let method = format!("{INTERFACE}.PortAccess");
        let ask = move || -> Result<PortAccessReply, Error> {
            let connected = Client::connect(&socket, Some(ACCESS_IN));
            let given = connected.and_then(|mut c| c.ask(&method, &serde_json::json!({})));
            given.map_err(Error::Access)
        };
        let link = Link::open(Box::new(ask))?;
        Ok(Self { link })
    }

    /// Connects with what the method `PortAccess` has returned, for as long as that is valid.
    ///
    /// # Errors
    /// [`Error::Unreachable`].
    pub fn with_access(access: PortAccessReply) -> Result<Self, Error> {
        Link::open(Box::new(move || Ok(access.clone()))).map(|link| Self { link })
    }
}
