// SPDX-License-Identifier: MIT OR Apache-2.0

//! Checks unix and TCP sockets that have unread data, and a listener.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::net::{UnixDatagram, UnixStream};

use anyhow::{Context, Result, ensure};

use crate::waiting::Check;

/// Checks that a stream still has what was sent before, carries more, and ends.
fn stream<S: Read + Write + 'static>(kind: &'static str, ends: (S, S)) -> Result<Check> {
    let (mut from, to) = ends;
    from.write_all(b"before, ")?;
    Ok(Box::new(move || {
        from.write_all(b"after").context(kind)?;
        drop(from);
        ensure!(
            io::read_to_string(to).context(kind)? == "before, after",
            "{kind} has other data"
        );
        Ok(())
    }))
}

fn connect(listener: &TcpListener) -> Result<(TcpStream, TcpStream)> {
    let client = TcpStream::connect(listener.local_addr()?)?;
    // Anybody on this machine may have connected first.
    loop {
        let (server, peer) = listener.accept()?;
        if peer == client.local_addr()? {
            return Ok((client, server));
        }
    }
}

pub(crate) fn prepare() -> Result<Check> {
    let unix = stream("a unix socket", UnixStream::pair()?)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let tcp = stream("a TCP connection", connect(&listener)?)?;
    let (from, to) = UnixDatagram::pair()?;
    to.set_nonblocking(true)?;
    from.send(b"one")?;
    from.send(b"three")?;
    Ok(Box::new(move || {
        ensure!(
            listener.local_addr()? == address,
            "a listener has another address"
        );
        let lengths = [to.recv(&mut [0; 9])?, to.recv(&mut [0; 9])?];
        ensure!(lengths == [3, 5], "datagrams have changed");
        drop(from);
        unix().and_then(|()| tcp())
    }))
}
