// SPDX-License-Identifier: GPL-2.0-only

//! The options of sockets that their states do not contain.

use crate::image::{OwnKind, SocketOption};
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;

const IP: u32 = 0;
const SOCKET: u32 = 1;
const TCP: u32 = 6;
const UDP: u32 = 17;
const IPV6: u32 = 41;
const SO_TYPE: u32 = 3;
const SO_ERROR: u32 = 4;
const SO_LINGER: u32 = 13;
const SOCK_DGRAM: u64 = 2;

/// The only error that can wait in a unix socket: its peer has left data unread.
const RESET: SocketOption = SocketOption {
    level: SOCKET,
    name: SO_ERROR,
    value: 104,
};

/// The level, the number, the size and the usual value of an option.
type Known = (u32, u32, u32, u64);

const OF_ALL: &[Known] = &[
    (SOCKET, 44, 4, 0),        // SO_LOCK_FILTER
    (SOCKET, 46, 4, 0),        // SO_BUSY_POLL
    (SOCKET, 47, 8, u64::MAX), // SO_MAX_PACING_RATE
    (SOCKET, 61, 8, 0),        // SO_TXTIME
    (SOCKET, 69, 4, 0),        // SO_PREFER_BUSY_POLL
];

const OF_UNIX: &[Known] = &[
    (SOCKET, SO_LINGER, 8, 0),
    (SOCKET, 1, 4, 0),            // SO_DEBUG
    (SOCKET, 2, 4, 0),            // SO_REUSEADDR
    (SOCKET, 5, 4, 0),            // SO_DONTROUTE
    (SOCKET, 6, 4, 0),            // SO_BROADCAST
    (SOCKET, 9, 4, 0),            // SO_KEEPALIVE
    (SOCKET, 10, 4, 0),           // SO_OOBINLINE
    (SOCKET, 11, 4, 0),           // SO_NO_CHECK
    (SOCKET, 12, 4, 0),           // SO_PRIORITY
    (SOCKET, 29, 4, 0),           // SO_TIMESTAMP_OLD
    (SOCKET, 35, 4, 0),           // SO_TIMESTAMPNS_OLD
    (SOCKET, 36, 4, 0),           // SO_MARK
    (SOCKET, 37, 8, 0),           // SO_TIMESTAMPING_OLD
    (SOCKET, 40, 4, 0),           // SO_RXQ_OVFL
    (SOCKET, 41, 4, 0),           // SO_WIFI_STATUS
    (SOCKET, 43, 4, 0),           // SO_NOFCS
    (SOCKET, 45, 4, 0),           // SO_SELECT_ERR_QUEUE
    (SOCKET, 49, 4, 0xffff_ffff), // SO_INCOMING_CPU
    (SOCKET, 62, 4, 0),           // SO_BINDTOIFINDEX
    (SOCKET, 63, 4, 0),           // SO_TIMESTAMP_NEW
    (SOCKET, 64, 4, 0),           // SO_TIMESTAMPNS_NEW
    (SOCKET, 65, 8, 0),           // SO_TIMESTAMPING_NEW
    (SOCKET, 75, 4, 0),           // SO_RCVMARK
    (SOCKET, 82, 4, 0),           // SO_RCVPRIORITY
    (SOCKET, 84, 4, 0),           // SO_INQ
    (SOCKET, 85, 4, 0),           // SO_RIGHTS_NOTRUNC
];

const OF_INET: &[Known] = &[
    (IP, 19, 4, 0),       // IP_TRANSPARENT
    (IP, 26, 4, 0),       // IP_RECVERR_RFC4884
    (IP, 50, 4, 0),       // IP_UNICAST_IF
    (IP, 51, 4, 0),       // IP_LOCAL_PORT_RANGE
    (IPV6, 31, 4, 0),     // IPV6_RECVERR_RFC4884
    (IPV6, 33, 4, 0),     // IPV6_FLOWINFO_SEND
    (IPV6, 70, 4, 1),     // IPV6_AUTOFLOWLABEL
    (IPV6, 72, 4, 0x500), // IPV6_ADDR_PREFERENCES
    (IPV6, 73, 4, 0),     // IPV6_MINHOPCOUNT
    (IPV6, 76, 4, 0),     // IPV6_UNICAST_IF
];

const OF_TCP: &[Known] = &[
    (SOCKET, 74, 4, 1),    // SO_TXREHASH
    (TCP, 8, 4, 60),       // TCP_LINGER2
    (TCP, 16, 4, 0),       // TCP_THIN_LINEAR_TIMEOUTS
    (TCP, 23, 4, 0),       // TCP_FASTOPEN
    (TCP, 27, 4, 0),       // TCP_SAVE_SYN
    (TCP, 34, 4, 0),       // TCP_FASTOPEN_NO_COOKIE
    (TCP, 37, 4, 0),       // TCP_TX_DELAY
    (TCP, 44, 4, 120_000), // TCP_RTO_MAX_MS
    (TCP, 45, 4, 200_000), // TCP_RTO_MIN_US
    (TCP, 46, 4, 200_000), // TCP_DELACK_MAX_US
];

const OF_UDP: &[Known] = &[
    (IP, 32, 4, 0),   // IP_MULTICAST_IF
    (IPV6, 17, 4, 0), // IPV6_MULTICAST_IF
    (IPV6, 18, 4, 1), // IPV6_MULTICAST_HOPS
    (UDP, 1, 4, 0),   // UDP_CORK
    (UDP, 101, 4, 0), // UDP_NO_CHECK6_TX
    (UDP, 102, 4, 0), // UDP_NO_CHECK6_RX
    (UDP, 104, 4, 0), // UDP_GRO
];

/// Options that have no effect on a kind of socket. Linux 6.12 keeps them all the same, and later kernels refuse them.
const IDLE_IN_UNIX: &[Known] = &[(SOCKET, 74, 4, 0)]; // SO_TXREHASH
const IDLE_IN_UDP: &[Known] = &[(SOCKET, 74, 4, 1)]; // SO_TXREHASH
const IDLE_IN_INET: &[Known] = &[
    (SOCKET, 16, 4, 0), // SO_PASSCRED
    (SOCKET, 34, 4, 0), // SO_PASSSEC
    (SOCKET, 76, 4, 0), // SO_PASSPIDFD
];

fn known(kind: OwnKind, file: &Held) -> impl Iterator<Item = &'static Known> {
    let is_udp = || file.option_value(SOCKET, SO_TYPE, 4, 0) == Some(SOCK_DGRAM);
    let lists: &[&[Known]] = match kind {
        OwnKind::Socket | OwnKind::Listener | OwnKind::Named => &[OF_ALL, OF_UNIX, IDLE_IN_UNIX],
        OwnKind::Inet if is_udp() => &[OF_ALL, OF_INET, OF_UDP, IDLE_IN_INET, IDLE_IN_UDP],
        OwnKind::Inet => &[OF_ALL, OF_INET, OF_TCP, IDLE_IN_INET],
        _ => &[],
    };
    lists.iter().copied().flatten()
}

/// The options that do not have their usual values. For [`OwnKind::Inet`], `scratch` is 8 bytes of the caller's memory.
pub(super) fn unusual(kind: OwnKind, file: &Held, scratch: u64) -> Result<KVec<SocketOption>> {
    let mut all = KVec::new();
    for &(level, name, bytes, usual) in known(kind, file) {
        let value = file
            .option_value(level, name, bytes, scratch)
            .unwrap_or(usual);
        if value != usual {
            all.push(SocketOption { level, name, value }, GFP_KERNEL)?;
        }
    }
    // getsockopt(2) would clear it.
    if kind == OwnKind::Socket && file.as_socket().is_some_and(|s| s.has_error()) {
        all.push(RESET, GFP_KERNEL)?;
    }
    Ok(all)
}

/// Sets one of them.
pub(super) fn set(kind: OwnKind, file: &Held, option: SocketOption) -> Result {
    if (kind, option) == (OwnKind::Socket, RESET) {
        file.as_socket()
            .ok_or(EBADMSG)?
            .report_error(RESET.value as i32);
        return Ok(());
    }
    let which = (option.level, option.name);
    let &(.., bytes, _) = known(kind, file)
        .find(|k| (k.0, k.1) == which)
        .ok_or(EBADMSG)?;
    if which == (SOCKET, SO_LINGER) {
        // The time is set only together with the switch, and outlasts it.
        let value = option.value | 1;
        file.set_option_value(&SocketOption { value, ..option }, bytes)?;
    }
    let mut idle = [IDLE_IN_UNIX, IDLE_IN_INET].into_iter().flatten();
    match file.set_option_value(&option, bytes) {
        Err(e) if e == EOPNOTSUPP && idle.any(|k| (k.0, k.1) == which) => Ok(()),
        done => done,
    }
}
