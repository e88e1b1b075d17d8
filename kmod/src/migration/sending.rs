// SPDX-License-Identifier: GPL-2.0-only

//! The source of a migration sends the image, and the contents for which its target asks.

use super::outgoing::{Leaving, Stage};
use crate::base::bytes::joined;
use crate::capture::{Judged, OwnFiles, Refusal};
use crate::link::{self, Urgency};
use crate::proto::migration::{Begin, Contents, CHUNK_BYTES};
use crate::proto::uapi::Reason;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::spare::Meter;
use zerocopy::little_endian::{U16, U32, U64};

/// So many frames of an image do not wait for room on the link.
const AT_ONCE: usize = 256;

/// The answer to a request for the data of a large file in memory that comes at or after `offset`.
pub(super) fn contents(m: &Leaving, own: &OwnFiles, number: u32, offset: u64) -> Judged<KVVec<u8>> {
    const HEAD_BYTES: usize = size_of::<Contents>();
    let mut frame = KVVec::of_zeros(HEAD_BYTES + CHUNK_BYTES)?;
    let (head, data) = frame.split_at_mut(HEAD_BYTES);
    let (found, bytes) = own.next_data(number, offset, data)?;
    head.copy_from_slice(wire::bytes(&Contents::new(m.token, number, found)));
    frame.truncate(HEAD_BYTES.saturating_add(bytes));
    Ok(frame)
}

pub(super) fn send_contents(m: &Leaving, own: &OwnFiles, number: u32, offset: u64) -> Judged<()> {
    let frame = contents(m, own, number, offset)?;
    // Before the answer, which the next request follows at once.
    m.replace(Stage::Asks(number, offset), Stage::Sent);
    link::send(
        m.target,
        Class::Control,
        Kind::Contents,
        frame,
        Urgency::Now,
    )
    .map_err(|_| Refusal::new(Reason::TargetLost))
}

pub(super) fn send_image(m: &Leaving, image: &[u8]) -> Result {
    let b = Begin {
        token: U64::new(m.token),
        total_bytes: U64::new(image.len() as u64),
        pid: U32::new(m.process.pid),
        home: U16::new(m.process.home.get()),
        flags: U16::new(match m.process.needs_home() {
            true => 0,
            false => Begin::DETACHED,
        }),
    };
    let mut meter = Meter::default();
    let mut kind = Kind::Image;
    for (k, chunk) in image.chunks(CHUNK_BYTES).enumerate() {
        if k >= AT_ONCE {
            // The caller finds out why the target has given up.
            if matches!(m.stage(), Stage::Failed(..)) {
                break;
            }
            link::wait_room(m.target, Class::Control)?;
        }
        meter.count(chunk.len())?;
        let v: KVVec<u8> = joined(&[wire::bytes(&b), chunk])?;
        link::send(m.target, Class::Control, kind, v, Urgency::Now)?;
        kind = Kind::ImageMore;
    }
    Ok(())
}
