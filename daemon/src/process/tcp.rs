// SPDX-License-Identifier: MIT OR Apache-2.0

//! The TCP sockets of this machine, as `/proc/net/tcp` and `/proc/net/tcp6` list them.

use std::fs;
use std::net::{IpAddr, SocketAddr};

/// Values of [`Socket::state`].
pub const ESTABLISHED: u8 = 0x01;
/// See [`ESTABLISHED`].
pub const LISTENING: u8 = 0x0A;

/// A socket that has a file. An IPv4 address that is mapped into IPv6 counts as that IPv4 address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Socket {
    /// Its address.
    pub own: SocketAddr,
    /// That of its peer.
    pub peer: SocketAddr,
    /// Its state in the kernel.
    pub state: u8,
    /// Its inode number.
    pub ino: u64,
}

/// All of them. Blocks.
pub fn all() -> Vec<Socket> {
    let read = |path| parse(&fs::read_to_string(path).unwrap_or_default());
    ["/proc/net/tcp", "/proc/net/tcp6"].map(read).concat()
}

/// Parses such a table.
pub(super) fn parse(table: &str) -> Vec<Socket> {
    let socket = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        [_, own, peer, state, _, _, _, _, _, ino, ..] => Some(Socket {
            own: address(own)?,
            peer: address(peer)?,
            state: u8::from_str_radix(state, 16).ok()?,
            ino: ino.parse().ok().filter(|ino| *ino != 0)?,
        }),
        _ => None,
    };
    table.lines().filter_map(socket).collect()
}

/// The kernel prints each four bytes of an address as a number of this machine.
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let mut octets = Vec::new();
    for at in (0..ip.len()).step_by(8) {
        octets.extend(
            u32::from_str_radix(ip.get(at..at + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let six = <[u8; 16]>::try_from(&octets[..]).map(IpAddr::from);
    let ip = six.or(<[u8; 4]>::try_from(&octets[..]).map(IpAddr::from));
    let port = u16::from_str_radix(port, 16).ok()?;
    Some(SocketAddr::new(ip.ok()?.to_canonical(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ends_of_a_connection_are_found() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(server.local_addr().unwrap()).unwrap();
        let (_accepted, from) = server.accept().unwrap();
        let (all, to) = (all(), client.peer_addr().unwrap());
        for ends in [(from, to), (to, from)] {
            assert!(
                all.iter()
                    .any(|one| (one.own, one.peer) == ends && one.state == ESTABLISHED)
            );
        }
        let six = address("00000000000000000000000001000000:1538");
        assert_eq!(six, "[::1]:5432".parse().ok());
        assert_eq!(address("0100007:1").or(address("0100007é:1")), None);
    }
}
