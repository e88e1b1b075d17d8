// SPDX-License-Identifier: GPL-2.0-only

//! The two threads of a socket: one sends, the other receives.

use super::channel::{Channel, Pumped, HELLO_BYTES};
use super::reader::{Reader, MEMORY_MS};
use super::{Peer, LOOK_MS};
use crate::base::events;
use crate::base::stat::{self, Counter};
use crate::image::Machine;
use crate::proto::flow::is_acked_at_once;
use crate::proto::id::NodeId;
use crate::proto::session::Taken;
use crate::proto::uapi::{Attr, Cmd};
use crate::proto::wire::{self, Class, Header, Hello, Kind};
use crate::sys::net::Socket;
use crate::sys::prelude::*;
use crate::sys::sync::wait::{Until, Woken};
use crate::sys::sync::work::Thread;
use kernel::str::CString;
use kernel::sync::atomic::{Acquire, Relaxed};
use kernel::sync::Arc;

/// Time without frames after which all received frames are acknowledged.
const QUIET_MS: u32 = 50;
/// The event that asks ssid for another socket is repeated each time after this fraction of the record limit, because
/// ssid may not have been running.
const RENEW_AGAIN: u64 = 8;
/// Maximum number of quiet moments in which a socket tries to leave its memory cgroup.
const CGROUP_TRIES: u32 = 40;

/// Starts the threads that serve `class` of `peer` with the socket `id`.
///
/// # Errors
/// `ENOMEM`, `EINTR`.
pub(super) fn start(
    me: NodeId,
    peer: &Arc<Peer>,
    class: Class,
    id: u64,
    socket: &Arc<Socket>,
) -> Result<[Thread; 2]> {
    let start = |what: &str, f: fn(&Peer, &Channel, &Socket, u64)| -> Result<Thread> {
        let short = match class {
            Class::Control => 'c',
            Class::Memory => 'm',
            Class::Bulk => 'b',
            Class::Bulk2 => '2',
            Class::Bulk3 => '3',
            Class::Bulk4 => '4',
        };
        let name =
            CString::try_from_fmt(fmt!("ssi-{}{}/{}-{}", what, short, me.get(), peer.id.get()))?;
        let (peer, socket) = (peer.clone(), socket.clone());
        let run = move |_| f(&peer, peer.channel(class), &socket, id);
        match class.lane() {
            // A large stream of pages would keep a processor from all programs.
            Some(_) => Thread::start_busy(&name, run),
            None => Thread::start(&name, run),
        }
    };
    Ok([start("tx", transmit)?, start("rx", receive)?])
}

/// The tx thread of a socket.
fn transmit(peer: &Peer, chan: &Channel, socket: &Socket, id: u64) {
    let mut cgroup_tries = CGROUP_TRIES;
    loop {
        chan.kick.store(false, Relaxed);
        if Thread::should_stop() {
            return;
        }
        match chan.work_off(id) {
            Pumped::Over => return,
            Pumped::Blocked => {
                // A send that found no room has already waited for a second. Only a send without memory returns at
                // once.
                chan.kicked
                    .wait(Until::Signal, MEMORY_MS, Thread::should_stop);
                continue;
            }
            Pumped::All => {}
        }
        let dozing = chan.state.lock().dozing;
        let ready = || chan.kick.load(Acquire) || Thread::should_stop();
        let timeout = if dozing { LOOK_MS } else { QUIET_MS };
        match chan.kicked.wait(Until::Signal, timeout, ready) {
            Woken::Ready => chan.state.lock().dozing = false,
            _ => {
                // The link is quiet. The peer's TCP acknowledgement may still be on its way; until then the socket
                // holds memory.
                if let Some(fewer) = cgroup_tries.checked_sub(1) {
                    let left = chan.leave_cgroup(socket);
                    cgroup_tries = if left { 0 } else { fewer };
                }
                if chan.class != Class::Control && peer.lanes.in_flight() == 0 {
                    chan.shrink();
                }
                // If there is nothing to acknowledge, the thread sleeps until there is something to send.
                let mut st = chan.state.lock();
                st.dozing = !st.session.quiet() && cgroup_tries == 0;
            }
        }
    }
}

/// The rx thread of a socket.
fn receive(peer: &Peer, chan: &Channel, socket: &Socket, id: u64) {
    let Err(e) = receive_frames(peer, chan, socket, id);
    chan.fail(id, e);
    socket.shut();
    let fault = chan.state.lock().fault.take_if(|f| f.0 == id);
    if let Some((_, e)) = fault {
        pr_info!(
            "link to {}, class {}: {}\n",
            peer.id,
            chan.class as u32,
            e.to_errno()
        );
        // events::tell() counts lost events.
        let _ = events::tell(Cmd::LinkDown, |w| {
            w.u32(Attr::Peer, peer.id.get().into())?;
            w.u32(Attr::Class, chan.class as u32)?;
            w.u32(Attr::Errno, e.to_errno().unsigned_abs())
        });
    }
}

fn receive_frames(
    peer: &Peer,
    chan: &Channel,
    socket: &Socket,
    id: u64,
) -> Result<core::convert::Infallible> {
    let renew = crate::base::params::renew_records();
    let mut worn_at = renew;
    let mut greeted = false;
    // If another socket has already replaced this one, no frame of this one is accepted.
    let version = chan.state.lock().session.version;
    // The buffer is used for all frames, because the kernel would have to zero new memory each time.
    let mut payload = Received::new(chan.class);
    let mut reader = Reader::new(socket)?;
    loop {
        let head = reader.header()?;
        let (header, _) = wire::split::<Header>(&head)?;
        let (kind, len) = header.check(version)?;
        let (seq, ack) = (header.seq.get(), header.ack.get());
        // The peer must have said which node it is before memory is allocated for its frames.
        match kind {
            Kind::Hello if greeted || len != HELLO_BYTES => return Err(EPROTO),
            Kind::Ack if len != 0 => return Err(EMSGSIZE),
            Kind::Compressed if chan.class == Class::Control => return Err(EPROTO),
            Kind::Hello => {}
            _ if !greeted => return Err(EPROTO),
            _ => {}
        }
        let kind = payload.receive(&mut reader, kind, len)?;
        stat::add(Counter::FramesReceived, 1);
        match kind {
            Kind::Hello => {
                let (hello, rest) = wire::split::<Hello>(payload.bytes())?;
                let (machine, _) = wire::split::<Machine>(rest)?;
                peer.greet(chan.class, id, hello, machine, ack)?;
                greeted = true;
            }
            Kind::Ack => {
                let mut st = chan.state.lock();
                if st.socket != id {
                    return Err(ECONNABORTED);
                }
                st.session.acked(ack)?;
                chan.show_room(&st);
            }
            _ => dispatch(peer, chan, id, kind, seq, ack, &mut payload)?,
        }
        let (sent, received) = socket.records();
        let records = sent.max(received);
        if records >= renew.saturating_mul(2) {
            // Nothing may be sent over this socket any more, even if there is no other one.
            return Err(ESTALE);
        }
        if records >= worn_at {
            worn_at = records.saturating_add(renew.div_ceil(RENEW_AGAIN));
            let _ = events::tell(Cmd::Renew, |w| {
                w.u32(Attr::Peer, peer.id.get().into())?;
                w.u32(Attr::Class, chan.class as u32)
            });
        }
    }
}

/// The payload of a received frame.
enum Received {
    /// The handler may take this buffer.
    Control(KVVec<u8>),
    /// A buffer that is aligned to pages, from which the memory of a process is filled.
    Memory(VVec<u8>),
}

impl Received {
    fn new(class: Class) -> Self {
        match class {
            Class::Control => Received::Control(KVVec::new()),
            _ => Received::Memory(VVec::new()),
        }
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Received::Control(v) => v,
            Received::Memory(v) => v,
        }
    }

    fn receive(&mut self, reader: &mut Reader<'_>, kind: Kind, len: usize) -> Result<Kind> {
        match self {
            Received::Control(v) => reader.payload(len, v).map(|()| kind),
            Received::Memory(v) if kind == Kind::Compressed => reader.decompress(len, v),
            Received::Memory(v) => reader.payload(len, v).map(|()| kind),
        }
    }
}

/// How many bytes of a frame count towards the next acknowledgement. Nobody waits for that of a segment's pages, so it can
/// travel with the request for the next ones.
fn weight(kind: Kind, bytes: usize) -> usize {
    match kind {
        Kind::SegmentPages => bytes / 8,
        _ => bytes,
    }
}

fn dispatch(
    peer: &Peer,
    chan: &Channel,
    id: u64,
    kind: Kind,
    seq: u64,
    ack: u64,
    payload: &mut Received,
) -> Result {
    let class = chan.class.lane().map_or(chan.class, |_| Class::Bulk);
    if (class, kind) == (Class::Bulk, Kind::PagesEnd) {
        // The other lanes have acknowledged all pages before this marker, but may still be handling the last ones.
        for lane in Class::LANES {
            drop(peer.channel(lane).gate.lock());
        }
    }
    let gate = chan.gate.lock();
    let mut st = chan.state.lock();
    if st.socket != id {
        return Err(ECONNABORTED);
    }
    st.session.acked(ack)?;
    let taken = st.session.take(seq, weight(kind, payload.bytes().len()))?;
    chan.show_room(&st);
    if is_acked_at_once(chan.class, payload.bytes().len()) {
        // A source that pushes only a few pages waits for their acknowledgement, and no other frame in this direction
        // would carry it.
        st.session.quiet();
    }
    let (ack_due, wake) = (st.session.ack_due(), core::mem::take(&mut st.dozing));
    drop(st);
    #[cfg(SSI_BENCH)]
    let taken = match taken {
        Taken::Fresh if super::bench::takes(peer.id, chan.class, kind, payload.bytes()) => {
            Taken::Again
        }
        other => other,
    };
    if taken == Taken::Fresh {
        match payload {
            Received::Control(v) => (peer.receivers.control)(peer.id, kind, v),
            Received::Memory(v) => (peer.receivers.memory)(peer.id, class, kind, v),
        }
    }
    drop(gate);
    if ack_due {
        chan.flush(true);
    }
    if wake {
        // The tx thread must be awake to send an acknowledgement when the link has become quiet.
        chan.kick();
    }
    Ok(())
}
