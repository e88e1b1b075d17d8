// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps the descriptors that a client sends away from the daemon. A thread that reads past one, or closes the connection in which it
//! waits, makes the last close of that file. The client decides how long that takes, for example with `SO_LINGER`.

use std::io::{self, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::process::{Command, Stdio};

use rustix::net::sockopt::set_socket_oobinline;
use rustix::net::{RecvAncillaryBuffer, RecvFlags, ReturnFlags, Shutdown, recvmsg, shutdown};
use tokio::io::Interest;
use tokio::net::UnixStream;

/// Reads from a connection, but fails before a message with descriptors.
pub(super) async fn read(stream: &UnixStream, into: &mut [u8]) -> io::Result<usize> {
    let read = || {
        let (room, mut none) = (&mut [IoSliceMut::new(into)], RecvAncillaryBuffer::default());
        let seen = recvmsg(stream, room, &mut none, RecvFlags::PEEK)?;
        if seen.flags.contains(ReturnFlags::CTRUNC) {
            return Err(io::Error::other("the client has sent descriptors"));
        }
        Ok(rustix::io::read(stream, &mut into[..seen.bytes])?)
    };
    stream.async_io(Interest::READABLE, read).await
}

/// The last descriptor of a connection, which closes it without waiting. It must be dropped after all others.
pub(super) struct Closer(Option<OwnedFd>);

impl Closer {
    pub(super) fn of(stream: &impl AsFd) -> io::Result<Self> {
        // Otherwise a read would skip urgent data, and close its descriptors.
        set_socket_oobinline(stream, true)?;
        Ok(Self(Some(stream.as_fd().try_clone_to_owned()?)))
    }
}

impl Drop for Closer {
    fn drop(&mut self) {
        let Some(socket) = self.0.take() else { return };
        // From now on, nothing more arrives.
        let _ = shutdown(&socket, Shutdown::Both);
        let facts = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", socket.as_raw_fd()));
        if !facts.is_ok_and(|facts| facts.lines().any(|line| line == "scm_fds: 0"))
            && let Err(e) = close_elsewhere(socket)
        {
            tracing::warn!("this process has closed the descriptors of a client itself: {e}");
        }
    }
}

/// Leaves the last close to a process that is killed, in which no socket lingers. The daemon reaps all its children.
fn close_elsewhere(socket: OwnedFd) -> io::Result<()> {
    let mut command = Command::new("sleep");
    command.arg("60").stdin(socket).stdout(Stdio::null());
    let mut child = command.spawn()?;
    drop(command);
    child.kill()
}

#[cfg(test)]
mod tests {
    use std::io::{IoSlice, Write};
    use std::mem::MaybeUninit;
    use std::net::{TcpListener, TcpStream};
    use std::time::{Duration, Instant};

    use rustix::net::sockopt::set_socket_linger;
    use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

    use super::*;

    const LINGER: Duration = Duration::from_secs(20);

    /// Sends the only descriptor of a connection to `server` whose close waits, because nobody reads its data.
    fn send_slow_file(client: &impl AsFd, server: &TcpListener, flags: SendFlags) {
        let mut slow = TcpStream::connect(server.local_addr().unwrap()).unwrap();
        slow.set_nonblocking(true).unwrap();
        while slow.write(&vec![0; 1 << 20]).is_ok() {}
        set_socket_linger(&slow, Some(LINGER)).unwrap();
        let mut room = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let (files, mut control) = ([slow.as_fd()], SendAncillaryBuffer::new(&mut room));
        assert!(control.push(SendAncillaryMessage::ScmRights(&files)));
        sendmsg(client, &[IoSlice::new(b"x")], &mut control, flags).unwrap();
    }

    #[tokio::test]
    async fn a_file_that_closes_slowly_holds_up_neither_a_read_nor_the_close() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        for flags in [SendFlags::empty(), SendFlags::OOB] {
            let (stream, client) = UnixStream::pair().unwrap();
            let (closer, mut chunk) = (Closer::of(&stream).unwrap(), [0; 16]);
            rustix::io::write(&client, b"call").unwrap();
            assert_eq!(read(&stream, &mut chunk).await.unwrap(), 4);
            send_slow_file(&client, &server, flags);
            let began = Instant::now();
            let error = read(&stream, &mut chunk).await.unwrap_err();
            assert_eq!(error.to_string(), "the client has sent descriptors");
            drop((stream, closer));
            assert!(began.elapsed() < LINGER / 2);
            // A close with unread data resets the connection. It may have come already.
            let end = read(&client, &mut chunk).await.map_err(|e| e.kind());
            assert!(matches!(end, Ok(0) | Err(io::ErrorKind::ConnectionReset)));
        }
    }
}
