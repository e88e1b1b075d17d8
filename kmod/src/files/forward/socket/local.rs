// SPDX-License-Identifier: GPL-2.0-only

//! Unix sockets among the temporary files that a guest has on this node. Its home cannot find their paths, so a socket of this node
//! takes the place of the proxy.

use super::joined;
use crate::files::forward::caller;
use crate::files::forward::guest::Proxy;
use crate::linux::{S_IFDIR, S_IFMT};
use crate::proto::file::{flag, FileKind, SocketFacts, SocketOp, MAX_NAME_BYTES};
use crate::proto::local_files::is_local;
use crate::sys::fs::file::Held;
use crate::sys::net::proxy::{ForwardedSocket, ProxySocket};
use crate::sys::net::socket::{abi, descriptor_to_name, Sock};
use crate::sys::prelude::*;
use crate::sys::probe::syscall;
use crate::sys::task::{cwd, sleep_ms};

/// The length of the address of a unix socket without its path.
const FAMILY_BYTES: usize = 2;
const S_ISVTX: u32 = 0o1000;
/// For how long the survey before a move may refer to a file of a running process. That looks like a duplicate.
const SURVEY_MS: u32 = 2000;
const LOOK_MS: u32 = 10;

/// Whether the caller owns the socket with this address on this node, or the directory for a new one. What a stranger has put there,
/// it would not have found at home.
#[inline(never)]
fn is_callers(op: SocketOp, name: &[u8]) -> Option<bool> {
    let given = name.get(FAMILY_BYTES..)?.split(|b| *b == 0).next()?;
    let absolute: KVec<u8> = match given.first()? {
        b'/' => joined(&[given]),
        _ => joined(&[&cwd().ok()?, b"/", given]),
    }
    .ok()?;
    let mut path = absolute.get(usize::from(absolute.starts_with(b"//"))..)?;
    if op == SocketOp::Bind {
        path = path.rsplitn(2, |b| *b == b'/').nth(1)?;
    }
    let (uid, mut owner) = (caller::current().uid, None);
    let ends = (1..=path.len()).filter(|end| matches!(path.get(*end), None | Some(b'/')));
    for end in ends.filter(|_| is_local(path)) {
        let found = Held::open(path.get(..end)?, flag::PATH | flag::NOFOLLOW).ok()?;
        let a = found.getattr().ok()?;
        // Nobody else may decide where the path leads, now or when the call is repeated.
        let is_firm = match a.mode.get() & S_IFMT {
            S_IFDIR => a.mode.get() & 0o022 == 0 || a.mode.get() & S_ISVTX != 0,
            kind => kind == FileKind::Socket.type_bits(),
        };
        if !is_firm || ![0, uid].contains(&a.uid.get()) {
            return None;
        }
        owner = Some(a.uid.get());
    }
    Some(owner? == uid)
}

/// Puts a new socket with the same options under the caller's descriptor of the file with this identity.
#[inline(never)]
fn replace(fd: u32, identity: usize) -> Option<()> {
    let old = Held::of_caller(fd).filter(|file| file.identity() == identity)?;
    let (socket, mut facts) = (old.as_socket()?, SocketFacts::default());
    // Its mode would become that of its path.
    if !socket.is_unix() || old.getattr().ok()?.mode.get() & 0o777 != 0o777 {
        return None;
    }
    socket.get_facts(&mut facts);
    for _ in 0..SURVEY_MS / LOOK_MS {
        let new = Sock::create_unix(socket.kind(), &facts).ok()?;
        new.set_flags(old.flags(), flag::NONBLOCK);
        if old.give_way(fd, new) {
            return Some(());
        }
        sleep_ms(LOOK_MS);
    }
    None
}

/// Has the caller repeat its bind(2) or connect(2) on this node, if the home has not found a path that is the caller's here.
/// A socket that has more than its options keeps that error.
///
/// # Errors
/// Always: what the call is to return for now.
#[inline(never)]
pub(super) fn repeat_here(
    proxy: &Proxy,
    s: &ProxySocket,
    op: SocketOp,
    name: &[u8],
) -> Result<usize> {
    let (Some(fd), Some(identity)) = (descriptor_to_name(), s.file().map(|f| f.identity())) else {
        return Err(ENOENT);
    };
    // Every proxy that has moved counts as shared, and a move can come between socket(2) and connect(2).
    let may_change = s.is_unix()
        && (op == SocketOp::Connect || !proxy.is_shared())
        && is_callers(op, name) == Some(true)
        && ForwardedSocket::name(proxy, s, 0, &mut [0; MAX_NAME_BYTES])? == FAMILY_BYTES
        && ForwardedSocket::long_option(proxy, s, abi::SO_GET_FILTER)?.is_empty();
    // Until then, the call itself may have a reference to the file. A move that comes first has to find a call that it restarts.
    let settle = move || {
        if syscall::is_returning() && syscall::result() == i64::from(ERESTARTNOINTR.to_errno()) {
            match replace(fd, identity) {
                Some(()) => syscall::repeat(),
                None => syscall::set_result(ENOENT.to_errno().into()),
            }
        }
    };
    match may_change && syscall::on_return(settle).is_ok() {
        true => Err(ERESTARTNOINTR),
        false => Err(ENOENT),
    }
}
