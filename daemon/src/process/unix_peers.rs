// SPDX-License-Identifier: MIT OR Apache-2.0

//! Asks the kernel which unix sockets are connected to each other, and which files they have. See sock_diag(7).

use std::collections::{BTreeMap, HashMap};
use std::io;

use netlink_packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NLMSG_DONE, NetlinkBuffer, NlasIterator};
use netlink_sys::{Socket, protocols::NETLINK_SOCK_DIAG};
use zerocopy::{FromBytes, IntoBytes};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const UDIAG_SHOW_VFS: u32 = 2;
const UNIX_DIAG_VFS: u16 = 1;
const UDIAG_SHOW_PEER: u32 = 4;
const UNIX_DIAG_PEER: u16 = 2;
const UDIAG_SHOW_RQLEN: u32 = 0x10;
const UNIX_DIAG_RQLEN: u16 = 4;
/// The type of datagram sockets in `/proc/net/unix`, and the state of sockets that listen or are only bound.
const DATAGRAMS: &[u8] = b"0002";
const UNCONNECTED: &[u8] = b"01";

/// The names of the unix sockets of this machine that listen, wait for datagrams or are only bound, by their inode numbers.
pub fn listeners() -> BTreeMap<u64, Vec<u8>> {
    let table = std::fs::read("/proc/net/unix").unwrap_or_default();
    table.split(|b| *b == b'\n').filter_map(listener).collect()
}

fn listener(line: &[u8]) -> Option<(u64, Vec<u8>)> {
    let mut fields = line.splitn(7, |b| *b == b' ');
    let (kind, state) = (fields.nth(4)?, fields.next()?);
    (kind == DATAGRAMS || state == UNCONNECTED).then_some(())?;
    let mut rest = fields.next()?.trim_ascii_start().splitn(2, |b| *b == b' ');
    let ino = std::str::from_utf8(rest.next()?).ok()?.parse().ok()?;
    Some((ino, rest.next()?.to_vec()))
}

/// The inode number of each connected socket, and that of its peer. Blocks.
///
/// # Errors
/// When the kernel lacks `unix_diag`.
pub fn all() -> io::Result<HashMap<u64, u64>> {
    ask(UDIAG_SHOW_PEER, UNIX_DIAG_PEER)
}

/// The inode number of each socket with a file, and the low 32 bits of that of the file. Blocks.
///
/// # Errors
/// When the kernel lacks `unix_diag`.
pub fn files() -> io::Result<HashMap<u64, u64>> {
    ask(UDIAG_SHOW_VFS, UNIX_DIAG_VFS)
}

/// The inode number of each socket with something in its queue, and how much. A listener has connections there. Blocks.
///
/// # Errors
/// When the kernel lacks `unix_diag`.
pub fn queued() -> io::Result<HashMap<u64, u64>> {
    ask(UDIAG_SHOW_RQLEN, UNIX_DIAG_RQLEN)
}

fn ask(show: u32, attribute: u16) -> io::Result<HashMap<u64, u64>> {
    let socket = Socket::new(NETLINK_SOCK_DIAG)?;
    // The kernel writes each part of its answer before the previous call returns.
    socket.set_non_blocking(true)?;
    let kind = u32::from(SOCK_DIAG_BY_FAMILY) | u32::from(NLM_F_REQUEST | NLM_F_DUMP) << 16;
    let family = libc::AF_UNIX.cast_unsigned();
    // `struct nlmsghdr` and `struct unix_diag_req`.
    let request = [40, kind, 0, 0, family, u32::MAX, 0, show, 0, 0];
    socket.send(request.as_bytes(), 0)?;
    let mut peers = HashMap::new();
    loop {
        let (part, _) = socket.recv_from_full()?;
        let mut rest = &part[..];
        while let Ok(message) = NetlinkBuffer::new_checked(rest) {
            match message.message_type() {
                SOCK_DIAG_BY_FAMILY => peers.extend(ends(message.payload(), attribute)),
                NLMSG_DONE => return Ok(peers),
                _ => return Err(io::ErrorKind::Unsupported.into()),
            }
            let length = message.length().next_multiple_of(4);
            rest = rest.get(length as usize..).unwrap_or_default();
        }
    }
}

/// Reads a `struct unix_diag_msg` with its attributes. A peer that is closed or not accepted yet has no inode.
fn ends(payload: &[u8], attribute: u16) -> Option<(u64, u64)> {
    let ([_, own, _, _], attributes) = <[u32; 4]>::read_from_prefix(payload).ok()?;
    let mut attributes = NlasIterator::new(attributes).map_while(Result::ok);
    let peer = attributes.find(|a| a.kind() == attribute)?;
    let (peer, _) = u32::read_from_prefix(peer.value()).ok()?;
    (peer != 0).then_some((own.into(), peer.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_has_a_name() {
        let of = |state| listener(format!("0: 2 0 {state}   812 /tmp/a b").as_bytes());
        for state in ["00010000 0001 01", "00000000 0001 01", "00000000 0002 03"] {
            assert_eq!(of(state), Some((812, b"/tmp/a b".to_vec())));
        }
        assert_eq!(of("00000000 0001 03"), None);
    }

    proptest::proptest! {
        #[test]
        fn garbage_never_panics(text in "((0002|01|\\PC{0,2}) ){0,9}") {
            listener(text.as_bytes());
        }
    }
}
