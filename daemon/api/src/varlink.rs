// SPDX-License-Identifier: MIT OR Apache-2.0

//! Varlink's framing on a local socket: each message is a JSON object followed by a zero byte.
//!
//! This is an implementation of our own because the protocol is small. It limits the length of messages, and the client
//! needs no async runtime.

use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Maximum length of a message to the server. A value of maximum size fits in it as base64.
pub const MAX_CALL_BYTES: usize = 96 * 1024;
/// Maximum length of a message to the client. A list of all processes fits in it.
const MAX_REPLY_BYTES: usize = 64 * 1024 * 1024;
/// Size of the read buffer.
const CHUNK_BYTES: usize = 16 * 1024;

/// Failure to send or understand a message, or an error reply.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No server listens on the socket.
    #[error("cannot connect")]
    Connect(#[source] std::io::Error),
    /// The socket failed.
    #[error("connection failed")]
    Io(#[source] std::io::Error),
    /// The server did not answer within the timeout.
    #[error("no answer in time")]
    Timeout,
    /// The other side ended the connection.
    #[error("connection closed")]
    Closed,
    /// The message is not JSON, or does not have the expected fields.
    #[error("not a message of this interface")]
    Json(#[from] serde_json::Error),
    /// The message exceeds the maximum length.
    #[error("message too long")]
    TooLong,
    /// The server answered with an error.
    #[error("{name}")]
    Reply {
        /// Name of the error, including its interface.
        name: String,
        /// Parameters of the error.
        parameters: Value,
    },
}

impl Error {
    /// Whether the same call may succeed later.
    pub fn is_passing(&self) -> bool {
        match self {
            Error::Reply { name, .. } => name.ends_with(".Unavailable"),
            _ => true,
        }
    }
}

/// A method call.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Call {
    /// Name of the method, including its interface.
    pub method: String,
    /// Parameters: a JSON object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parameters: Option<Value>,
    /// Whether the server may send several replies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub more: Option<bool>,
    /// Whether the server must not reply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oneway: Option<bool>,
}

/// A reply to a [`Call`].
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Reply {
    /// Parameters: a JSON object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parameters: Option<Value>,
    /// Whether further replies follow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub continues: Option<bool>,
    /// Name of the error, including its interface; none if the call succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The bytes of a message, including the zero byte at its end.
///
/// # Errors
/// When the message cannot be written as JSON.
pub fn encode(message: &impl Serialize) -> Result<Vec<u8>, Error> {
    let mut out = serde_json::to_vec(message)?;
    out.push(0);
    Ok(out)
}

/// Splits a stream of bytes into messages.
#[derive(Debug)]
pub struct Frames {
    arrived: Vec<u8>,
    searched: usize,
    max_bytes: usize,
}

impl Frames {
    /// Accepts messages of at most `max_bytes`.
    pub fn new(max_bytes: usize) -> Self {
        Self {
            arrived: Vec::new(),
            searched: 0,
            max_bytes,
        }
    }

    /// Adds bytes that have arrived.
    pub fn push(&mut self, bytes: &[u8]) {
        self.arrived.extend_from_slice(bytes);
    }

    /// The next message, or none if it has not arrived completely.
    ///
    /// # Errors
    /// [`Error::TooLong`], [`Error::Json`].
    pub fn take<T: DeserializeOwned>(&mut self) -> Result<Option<T>, Error> {
        let end = self
            .arrived
            .iter()
            .skip(self.searched)
            .position(|b| *b == 0)
            .map(|p| p + self.searched);
        if end.unwrap_or(self.arrived.len()) > self.max_bytes {
            return Err(Error::TooLong);
        }
        let Some(end) = end else {
            self.searched = self.arrived.len();
            return Ok(None);
        };
        let message = serde_json::from_slice(&self.arrived[..end]);
        self.arrived.drain(..=end);
        self.searched = 0;
        Ok(Some(message?))
    }
}

/// A blocking client.
#[derive(Debug)]
pub struct Client {
    stream: UnixStream,
    frames: Frames,
}

impl Client {
    /// Connects to the socket at `path`. `timeout` limits each read and each write.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Io`].
    pub fn connect(path: &Path, timeout: Option<Duration>) -> Result<Self, Error> {
        let stream = UnixStream::connect(path).map_err(Error::Connect)?;
        stream.set_read_timeout(timeout).map_err(Error::Io)?;
        stream.set_write_timeout(timeout).map_err(Error::Io)?;
        Ok(Self {
            stream,
            frames: Frames::new(MAX_REPLY_BYTES),
        })
    }

    /// Limits the time of each further read.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn set_timeout(&mut self, timeout: Duration) -> Result<(), Error> {
        let timeout = Some(timeout.max(Duration::from_millis(1)));
        self.stream.set_read_timeout(timeout).map_err(Error::Io)
    }

    /// Whether the server has ended the connection.
    pub fn is_closed(&self) -> bool {
        is_closed(&self.stream)
    }

    /// Calls a method that may send several replies. `each` receives all replies but the last, which is returned.
    ///
    /// # Errors
    /// [`Error::Reply`] when the method fails, and the rest of [`Error`].
    pub fn call<T: DeserializeOwned>(
        &mut self,
        method: &str,
        parameters: &impl Serialize,
        each: impl FnMut(T),
    ) -> Result<T, Error> {
        self.converse(method, parameters, Some(true), each)
    }

    /// Calls a method for a single reply.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub fn ask<T: DeserializeOwned>(
        &mut self,
        method: &str,
        parameters: &impl Serialize,
    ) -> Result<T, Error> {
        self.converse(method, parameters, None, drop)
    }

    fn converse<T: DeserializeOwned>(
        &mut self,
        method: &str,
        parameters: &impl Serialize,
        more: Option<bool>,
        mut each: impl FnMut(T),
    ) -> Result<T, Error> {
        self.send(method, parameters, more)?;
        loop {
            match self.reply()? {
                (value, true) => each(value),
                (value, false) => return Ok(value),
            }
        }
    }

    /// Calls a method without waiting for a reply.
    ///
    /// # Errors
    /// When the connection fails.
    pub fn send(
        &mut self,
        method: &str,
        parameters: &impl Serialize,
        more: Option<bool>,
    ) -> Result<(), Error> {
        let call = Call {
            method: method.to_owned(),
            parameters: Some(serde_json::to_value(parameters)?),
            more,
            oneway: None,
        };
        self.stream.write_all(&encode(&call)?).map_err(io)
    }

    /// The next reply, and whether others follow. It can be called again after [`Error::Timeout`].
    ///
    /// # Errors
    /// As [`Client::call`].
    pub fn reply<T: DeserializeOwned>(&mut self) -> Result<(T, bool), Error> {
        let reply: Reply = self.receive()?;
        let parameters = reply
            .parameters
            .unwrap_or_else(|| Value::Object(serde_json::Map::new()));
        if let Some(name) = reply.error {
            return Err(Error::Reply { name, parameters });
        }
        Ok((
            serde_json::from_value(parameters)?,
            reply.continues == Some(true),
        ))
    }

    fn receive(&mut self) -> Result<Reply, Error> {
        let mut chunk = [0; CHUNK_BYTES];
        loop {
            if let Some(reply) = self.frames.take()? {
                return Ok(reply);
            }
            match self.stream.read(&mut chunk) {
                Ok(0) => return Err(Error::Closed),
                Ok(n) => self.frames.push(&chunk[..n]),
                Err(e) if e.kind() == std::io::ErrorKind::Interrupted => {}
                Err(e) => return Err(io(e)),
            }
        }
    }
}

/// Whether the other side has closed a connection.
pub fn is_closed(stream: &impl AsFd) -> bool {
    let mut fds = [PollFd::new(stream.as_fd(), PollFlags::empty())];
    let told = poll(&mut fds, PollTimeout::ZERO);
    let [fd] = fds;
    let ended = PollFlags::POLLHUP | PollFlags::POLLERR;
    told.is_ok() && fd.revents().is_some_and(|r| r.intersects(ended))
}

fn io(e: std::io::Error) -> Error {
    match e.kind() {
        std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut => Error::Timeout,
        std::io::ErrorKind::BrokenPipe | std::io::ErrorKind::ConnectionReset => Error::Closed,
        _ => Error::Io(e),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn messages_in_pieces() {
        let call = Call {
            method: "a.b.C".to_owned(),
            parameters: None,
            more: None,
            oneway: None,
        };
        let mut bytes = encode(&call).unwrap();
        assert_eq!(bytes, b"{\"method\":\"a.b.C\"}\0");
        bytes.extend(bytes.clone());
        let mut frames = Frames::new(100);
        let mut seen = 0;
        for b in bytes {
            frames.push(&[b]);
            while let Some(c) = frames.take::<Call>().unwrap() {
                assert_eq!(c.method, "a.b.C");
                seen += 1;
            }
        }
        assert_eq!(seen, 2);
    }

    #[test]
    fn too_long_is_refused_whether_whole_or_not() {
        let mut frames = Frames::new(10);
        frames.push(&[b' '; 11]);
        assert!(matches!(frames.take::<Call>(), Err(Error::TooLong)));
        let mut frames = Frames::new(10);
        frames.push(&[b' '; 11]);
        frames.push(&[0]);
        assert!(matches!(frames.take::<Call>(), Err(Error::TooLong)));
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut frames = Frames::new(64);
            frames.push(&bytes);
            while let Ok(Some(_)) = frames.take::<Call>() {}
        }
    }
}
