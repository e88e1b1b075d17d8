// SPDX-License-Identifier: GPL-2.0-only

//! New proxy sockets get the options and attributes of the real ones.

use super::arguments::Call;
use super::{joined, put};
use crate::files::forward::guest::Proxy;
use crate::files::forward::request::{send, Expected};
use crate::process::count_forwarded;
use crate::proto::file::{reply, socket_answer, Attr, SocketOp, What, KEEP_ERROR};
use crate::proto::id::NodeId;
use crate::proto::wire;
use crate::sys::fs::file::{self, Held};
use crate::sys::net::message::Returned;
use crate::sys::net::proxy::ProxySocket;
use crate::sys::prelude::*;

/// So many requests share a round trip.
const AT_ONCE: usize = 64;

/// Asks the homes of the proxy sockets among these files. One whose home is dead stays as it is.
///
/// # Errors
/// `ENOMEM`.
#[inline(never)]
pub fn look_at(files: &[Held]) -> Result {
    let mut sockets = files
        .iter()
        .filter_map(|f| Some((f.proxy_socket()?, f.forwarded::<Proxy>()?)))
        .filter(|s| !s.1.is_lost())
        .peekable();
    while sockets.peek().is_some() {
        let (mut asked, mut got) = (KVec::new(), Returned::new(size_of::<Attr>(), 0)?);
        for (s, proxy) in sockets.by_ref().take(AT_ONCE) {
            asked.push((s, proxy.home, ask(&proxy, &got)), GFP_KERNEL)?;
        }
        for (s, home, answer) in asked {
            let _ = answer.and_then(|answer| take(s, home, &answer.wait()?, &mut got));
        }
    }
    Ok(())
}

fn ask(proxy: &Proxy, room: &Returned) -> Result<Expected> {
    count_forwarded(file::tgid());
    let (mut o, head) = (
        proxy.op(None, What::Socket),
        Call::with(KEEP_ERROR).head(SocketOp::Look, room),
    );
    let answer = Expected::new(proxy.home, o)?;
    o.req.set(answer.req());
    send(proxy.home, joined(&[wire::bytes(&o), wire::bytes(&head)])?)?;
    Ok(answer)
}

fn take(s: &ProxySocket, home: NodeId, frame: &[u8], got: &mut Returned) -> Result {
    let (_, answer) = reply(frame).or(Err(EIO))?;
    let (head, [_, _, data, _]) = socket_answer(answer).or(Err(EIO))?;
    put(&mut got.data, data)?;
    got.head = *head;
    let facts = &mut got.head.facts;
    facts.peer_pid = home.known_elsewhere(facts.peer_pid.get()).into();
    if facts.sndbuf.get() != 0 {
        s.set_facts(facts);
    }
    s.set_attributes(got);
    Ok(())
}
