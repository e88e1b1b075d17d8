// SPDX-License-Identifier: GPL-2.0-only

//! Compresses frames just before they are written to a socket, so that each lane does its share of the work.

use crate::proto::compression::Compressed;
use crate::proto::wire::{self, Header, Kind};
use crate::sys::lz4::Lz4;
use crate::sys::prelude::*;
use zerocopy::little_endian::{U16, U32};

/// Shorter payloads are not worth an attempt.
const MIN_BYTES: usize = 4096;

/// It takes memory only when it is used.
#[derive(Default)]
pub(super) struct Compressor {
    lz4: Option<Lz4>,
    output: KVVec<u8>,
}

impl Compressor {
    /// Returns the header for [`Self::output`]; none if that would not save an eighth, or if there is no memory.
    pub(super) fn compress(&mut self, header: &Header, payload: &[u8]) -> Option<Header> {
        if payload.len() < MIN_BYTES {
            return None;
        }
        let lz4 = match &mut self.lz4 {
            Some(lz4) => lz4,
            none => none.insert(Lz4::new().ok()?),
        };
        let head = Compressed {
            bytes: header.len,
            kind: header.kind,
        };
        let (output, flags) = (&mut self.output, GFP_KERNEL | __GFP_NOWARN);
        output.clear();
        output.reserve(payload.len(), flags).ok()?;
        output.extend_from_slice(wire::bytes(&head), flags).ok()?;
        let most = (payload.len() / 8).saturating_mul(7);
        lz4.compress(payload, output, most).ok()?;
        Some(Header {
            len: U32::new(output.len() as u32),
            kind: U16::new(Kind::Compressed as u16),
            ..*header
        })
    }

    /// The payload of the last compressed frame.
    pub(super) fn output(&self) -> &[u8] {
        &self.output
    }
}
