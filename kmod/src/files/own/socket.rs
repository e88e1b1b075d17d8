// SPDX-License-Identifier: GPL-2.0-only

//! Pairs of connected unix sockets, as event loops and Python's `multiprocessing` have them. A connection to a listener
//! becomes such a pair, whose ends show the old names. A socket that has no connection yet is created alone.

use super::{state_in, Creator, Ends, Kind, Part, MAX_BYTES};
use crate::image::{SocketEnd, SocketName};
use crate::puppet::Puppet;
use crate::sys::fs::file::Held;
use crate::sys::fs::own::Socket as Pair;
use crate::sys::net::socket::{abi, Sock};
use crate::sys::prelude::*;
use crate::sys::task;
use kernel::sync::Arc;
use zerocopy::{FromBytes, FromZeros, IntoBytes};

/// `SO_PASSRIGHTS` in [`SocketEnd::accepts`].
const ACCEPTS_FILES: u32 = 1 << 3;
/// The send buffer of an end while its messages are sent again. Its own size may be too small, because the
/// kernel cuts a stream into other pieces than the first time. That of an end that was closed is not known.
const FILLING_BYTES: u32 = crate::sys::fs::own::MAX_SOCKET_BUFFER_BYTES;

pub(super) struct Socket;

impl Kind for Socket {
    fn state(&self, ends: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let mut v = KVec::new();
        for end in ends {
            let state = match end {
                Some(end) => Pair::of(end)?.state(),
                None => SocketEnd::default(),
            };
            v.extend_from_slice(state.as_bytes(), GFP_KERNEL)?;
        }
        if ends.iter().flatten().any(|end| end.own().has_name != 0) {
            for end in ends {
                let name = end.map_or(Ok(SocketName::new_zeroed()), Held::socket_name)?;
                v.extend_from_slice(name.as_bytes(), GFP_KERNEL)?;
            }
        }
        Ok(v)
    }

    fn contents(&self, end: &Held, _bytes: u64, part: Part<'_>) -> Result {
        Pair::of(end)?.messages(MAX_BYTES, |message| part(0, message))
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let [first, second] = states_in(state)?;
        let kind = if first.kind != 0 {
            first.kind
        } else {
            second.kind
        };
        let names = state.get(size_of::<[SocketEnd; 2]>()..).unwrap_or_default();
        let names = match names.is_empty() {
            true => FromZeros::new_zeroed(),
            false => <[SocketName; 2]>::read_from_bytes(names).map_err(|_| EBADMSG)?,
        };
        let is_unconnected = names[0].is_unconnected != 0;
        let alone = move || Sock::create(abi::PF_UNIX, kind, 0);
        let create = move || match is_unconnected {
            true => Ok([alone()?, alone()?]),
            false => Pair::pair(kind),
        };
        // The kernel notes who has created them. That must not be root, to whom a new task still belongs.
        let creds = by.creds;
        let pair = by.puppet.ask(move || match creds {
            Some(c) => task::acting_as(&c, &[], create)?,
            None => create(),
        })?;
        for (end, name) in pair.iter().zip(&names).filter(|end| end.1.name_bytes != 0) {
            end.set_socket_name(name)?;
        }
        let mut ends = KVec::with_capacity(2, GFP_KERNEL)?;
        for (end, state) in pair.into_iter().zip([first, second]) {
            let open = SocketEnd {
                shutdown: 0,
                sndbuf: FILLING_BYTES,
                // Files may have been sent before that was forbidden. With `SO_PASSCRED`, the messages would name root as their sender.
                accepts: ACCEPTS_FILES,
                ..state
            };
            Pair::of(&end)?.set_state(&open)?;
            ends.push(end, GFP_KERNEL)?;
        }
        Ok(ends)
    }

    fn fill(&self, _end: &Held, other: Option<&Held>, _offset: u64, data: &[u8]) -> Result {
        Pair::of(other.ok_or(EBADMSG)?)?.send(data)
    }

    fn complete(&self, ends: &[Held], state: &[u8]) -> Result {
        for (end, state) in ends.iter().zip(&states_in(state)?) {
            if state.kind != 0 {
                Pair::of(end)?.set_state(state)?;
            }
        }
        Ok(())
    }
}

/// The states of both ends in an image.
///
/// # Errors
/// `EBADMSG`.
pub fn states_in(state: &[u8]) -> Result<[SocketEnd; 2]> {
    let second = state.get(size_of::<SocketEnd>()..).ok_or(EBADMSG)?;
    Ok([state_in(state)?, state_in(second)?])
}
