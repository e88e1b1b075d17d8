// SPDX-License-Identifier: GPL-2.0-only

//! The contexts for asynchronous I/O of an arriving process. It sets up new ones, and moves their rings to the old places.

use super::parse::Parsed;
use crate::base::bytes::joined;
use crate::image::{AioContext, Way};
use crate::puppet::{Puppet, Syscall};
use crate::sys::fs::file::user_read;
use crate::sys::mm::caller::Caller;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task::user_write;
use zerocopy::IntoBytes;

/// `MREMAP_MAYMOVE | MREMAP_FIXED`.
const TO_PLACE: u64 = 3;

/// Sets up a context whose ring has the size of the `old` one. Returns its address and its index.
fn set_up(old: &AioContext, leader: &Puppet) -> Result<(u64, u32)> {
    // The kernel doubles the number, adds two, and takes more on a machine with many CPUs, as the source may have been.
    for requests in [old.requests, old.slots.saturating_sub(2) / 2] {
        let s = leader.scratch();
        let setup = Syscall::new(nr::IO_SETUP, &[requests.into(), s]);
        leader.call(setup.with(s, KVec::of_zeros(size_of::<u64>())?))?;
        let (address, [index, slots]) = leader.ask(move || {
            let (mut address, mut header) = (0u64, [0u32; 2]);
            user_read(address.as_mut_bytes(), s)?;
            user_read(header.as_mut_bytes(), address)?;
            Ok((address, header))
        })?;
        if slots == old.slots {
            return Ok((address, index));
        }
        leader.call(Syscall::new(nr::IO_DESTROY, &[address]))?;
    }
    Err(EOPNOTSUPP)
}

/// Restores the contexts of `p`, whose mappings exist.
#[inline(never)]
pub(super) fn restore(p: &Parsed<'_>, leader: &Puppet) -> Result {
    for &(old, events) in &p.aio {
        let (place, _) = p.mapping_at(old.address).ok_or(EBADMSG)?;
        let (bytes, [first, second]) = (old.bytes(), old.unread());
        if (
            place.start,
            place.end.saturating_sub(place.start),
            place.way,
        ) != (old.address, bytes, Way::Fresh as u32)
            || events.len() != old.unread_bytes()
        {
            return Err(EBADMSG);
        }
        let (address, index) = set_up(&old, leader)?;
        leader.call(Syscall::new(
            nr::MREMAP,
            &[address, bytes, bytes, TO_PLACE, old.address],
        ))?;
        let events: KVVec<u8> = joined(&[events])?;
        leader.ask(move || {
            Caller::new()?.resume_aio(index, &old)?;
            let (older, newer) = events.split_at(first.1);
            user_write(first.0, older)?;
            user_write(second.0, newer)
        })?;
    }
    Ok(())
}
