// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Compressed frames, and when they pay.
//!
//! That depends on the data, the network, the cipher and the idle CPUs of both nodes. So a link tries both ways, and keeps
//! the one that delivers more. Each frame is compressed by itself, so its length tells nothing about another one.

use crate::formats::unaligned;
use crate::proto::wire::{self, Error, Kind, MAX_PAYLOAD_BYTES};
use zerocopy::little_endian::{U16, U32};

/// A round delivers at least so many bytes, and twice what is in flight. It lasts at least so long.
const ROUND_BYTES: u64 = 1 << 20;
const ROUND_NS: u64 = 10_000_000;
/// Maximum number of rounds between two trials of the way that has lost.
const MAX_ROUNDS: u32 = 128;

unaligned! {
    /// Start of a compressed frame. One block of LZ4 follows.
    pub struct Compressed {
        /// Size of the original payload.
        pub bytes: U32,
        /// The original [`Kind`].
        pub kind: U16,
    }
}

/// The original kind and size of a compressed frame, and its block.
///
/// # Errors
/// [`Error::Length`], [`Error::Kind`].
pub fn compressed(payload: &[u8]) -> Result<(Kind, usize, &[u8]), Error> {
    let (head, block) = wire::split::<Compressed>(payload)?;
    let kind = Kind::from_u16(head.kind.get()).filter(|k| k.numbered() && *k != Kind::Compressed);
    match head.bytes.get() as usize {
        bytes @ 1..=MAX_PAYLOAD_BYTES => Ok((kind.ok_or(Error::Kind)?, bytes, block)),
        _ => Err(Error::Length),
    }
}

/// Compares the delivery rates with and without compression. It begins with compression.
#[derive(Default, Debug)]
pub struct Trials {
    /// Whether frames go as they are in this round.
    is_plain: bool,
    /// Whether this round tries the way that has lost.
    is_trial: bool,
    /// Bytes of the other way that are still in flight. They do not count.
    stale_bytes: u64,
    bytes: u64,
    busy_ns: u64,
    /// The recent rate of the way that has won, in bytes per ms.
    rate: Option<u64>,
    /// Rounds since the last trial, and between two.
    rounds: u32,
    interval: u32,
}

impl Trials {
    /// Whether frames are to be compressed now.
    pub fn compresses(&self) -> bool {
        !self.is_plain
    }

    /// Of the bytes `in_flight`, so many have arrived in this time.
    pub fn delivered(&mut self, bytes: u64, busy_ns: u64, in_flight: u64) {
        if self.stale_bytes > 0 {
            self.stale_bytes = self.stale_bytes.saturating_sub(bytes);
            return;
        }
        self.bytes = self.bytes.saturating_add(bytes);
        self.busy_ns = self.busy_ns.saturating_add(busy_ns);
        let least = ROUND_BYTES.max(in_flight.saturating_mul(2));
        if bytes == 0 || self.bytes < least || self.busy_ns < ROUND_NS {
            return;
        }
        let scaled = self.bytes.saturating_mul(1_000_000);
        let rate = scaled.checked_div(self.busy_ns).unwrap_or(0);
        (self.bytes, self.busy_ns) = (0, 0);
        if self.end_round(rate) {
            self.is_plain = !self.is_plain;
            self.stale_bytes = in_flight.saturating_sub(bytes);
        }
    }

    /// Returns whether the next round goes the other way.
    fn end_round(&mut self, rate: u64) -> bool {
        let usual = self.rate.unwrap_or(rate);
        if !self.is_trial {
            self.rate = Some(usual.midpoint(rate));
            self.rounds = self.rounds.saturating_add(1);
            self.is_trial = self.rounds >= self.interval;
            return self.is_trial;
        }
        // In a tie, programs have better use for the CPUs.
        let pays = |compressed: u64, plain: u64| compressed > plain.saturating_add(plain / 16);
        let has_lost = match self.is_plain {
            true => pays(usual, rate),
            false => !pays(rate, usual),
        };
        // A change may be due to chance, so it is checked soon.
        self.interval = match has_lost {
            true => self.interval.max(2).saturating_mul(4).min(MAX_ROUNDS),
            false => 2,
        };
        (self.is_trial, self.rounds, self.rate) = (false, 0, None);
        has_lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::random::Random;

    /// Sends 4 GiB in frames that take so many µs on average. Returns the percentage that was compressed.
    fn share(trials: &mut Trials, compressed_us: u64, plain_us: u64) -> usize {
        let mut dice = Random::new(1);
        let compressed = (0..32_768).filter(|_| {
            let compresses = trials.compresses();
            let us = if compresses { compressed_us } else { plain_us };
            trials.delivered(128 << 10, us * (700 + dice.below(600)), 512 << 10);
            compresses
        });
        compressed.count() * 100 / 32_768
    }

    #[test]
    fn compression_is_used_while_it_is_faster() {
        let mut trials = Trials::default();
        assert!(share(&mut trials, 300, 1000) >= 95);
        assert!(share(&mut trials, 1200, 1000) <= 15);
        assert!(share(&mut trials, 600, 1000) >= 90);
    }

    #[test]
    fn compression_loses_a_tie() {
        assert!(share(&mut Trials::default(), 200, 200) <= 10);
    }

    #[test]
    fn only_ordinary_frames_can_be_inside() {
        let parse = |kind: Kind, bytes: usize| {
            let (bytes, kind) = (U32::new(bytes as u32), U16::new(kind as u16));
            compressed(wire::bytes(&Compressed { bytes, kind })).map(|c| (c.0, c.1))
        };
        assert_eq!(parse(Kind::Pages, 9), Ok((Kind::Pages, 9)));
        assert_eq!(parse(Kind::Hello, 9), Err(Error::Kind));
        assert_eq!(parse(Kind::Compressed, 9), Err(Error::Kind));
        assert_eq!(
            parse(Kind::Pages, MAX_PAYLOAD_BYTES + 1),
            Err(Error::Length)
        );
    }
}
