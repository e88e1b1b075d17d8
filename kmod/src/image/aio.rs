// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Contexts for asynchronous I/O in an image: io_setup(2).

use crate::formats::aligned;

/// Maximum number of contexts of a process.
pub const MAX_AIO_CONTEXTS: usize = 256;

aligned! {
    /// Body of [`super::Kind::Aio`] before the unread events. The image has an empty mapping in the place of the ring.
    #[derive(Default)]
    pub struct AioContext {
        /// Where the ring is mapped. The program knows the context by this number.
        pub address: u64,
        /// For how many requests the program has asked.
        pub requests: u32,
        /// How many events the ring holds.
        pub slots: u32,
        /// The slot of the oldest unread event.
        pub head: u32,
        /// The slot of the next event.
        pub tail: u32,
    }
}

impl AioContext {
    /// Size of an event, and of the header of the ring.
    pub const SLOT_BYTES: usize = 32;

    /// Size of the ring.
    pub fn bytes(&self) -> u64 {
        Self::offset_of(self.slots)
    }

    fn offset_of(slot: u32) -> u64 {
        u64::from(slot)
            .saturating_add(1)
            .saturating_mul(Self::SLOT_BYTES as u64)
    }

    /// Size of the unread events.
    pub fn unread_bytes(&self) -> usize {
        self.unread().iter().map(|part| part.1).sum()
    }

    /// The address and the size of the unread events, before and after the ring wraps around.
    pub fn unread(&self) -> [(u64, usize); 2] {
        let parts = match self.head <= self.tail {
            true => [self.head..self.tail, 0..0],
            false => [self.head..self.slots, 0..self.tail],
        };
        parts.map(|slots| {
            let offset = Self::offset_of(slots.start);
            (
                self.address.wrapping_add(offset),
                slots.len().saturating_mul(Self::SLOT_BYTES),
            )
        })
    }
}
