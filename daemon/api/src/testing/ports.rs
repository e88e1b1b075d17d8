// SPDX-License-Identifier: MIT OR Apache-2.0

//! TCP ports for servers that a test starts later.
//!
//! To bind port 0 and close the socket again is not enough: the kernel gives that port to the next test that asks, or to an
//! outgoing connection.

use std::net::TcpListener;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};

/// Ports that the kernel gives to nobody by itself, unless `ip_local_port_range` was changed.
const PORTS: Range<u16> = 20_000..32_000;
/// Number of ports that a process reserves at a time.
const BLOCK: u16 = 100;

/// The rest of the last block, and the sockets whose names keep other processes from the blocks of this one.
static RESERVED: Mutex<(Range<u16>, Vec<UnixDatagram>)> = Mutex::new((0..0, Vec::new()));

/// A free port that no other test gets while this process lives.
///
/// # Panics
/// When all are taken.
pub fn reserve_port() -> u16 {
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if let Some(port) = reserved
            .0
            .find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
        {
            return port;
        }
        let block = PORTS.step_by(BLOCK.into()).find_map(|first| {
            let name = SocketAddr::from_abstract_name(format!("unum-test-ports-{first}")).ok()?;
            Some((first, UnixDatagram::bind_addr(&name).ok()?))
        });
        let (first, lock) = block.expect("a free block of ports");
        reserved.0 = first..first + BLOCK;
        reserved.1.push(lock);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_port_is_given_twice_or_lies_where_the_kernel_chooses() {
        let ports: std::collections::BTreeSet<u16> = (0..250).map(|_| reserve_port()).collect();
        assert_eq!(ports.len(), 250);
        assert!(ports.last() < Some(&32_768));
    }
}
