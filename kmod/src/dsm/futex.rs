// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! What a futex call has left to do while it goes from node to node.

use crate::formats::unaligned;
use zerocopy::little_endian::{U32, U64};

unaligned! {
    /// Wakes some of the threads that wait for a futex, and requeues the next ones.
    #[derive(Default)]
    pub struct FutexOrder {
        /// The ID of the segment.
        pub segment: U64,
        /// Where the futex lies in it, bytes.
        pub offset: U64,
        /// The segment of the futex to which threads are requeued. If this is 0, they are woken instead.
        pub to_segment: U64,
        /// Where that futex lies.
        pub to_offset: U64,
        /// Maximum number of threads to wake.
        pub wakes: U32,
        /// Maximum number of threads to requeue.
        pub requeues: U32,
        /// As for `FUTEX_WAKE_BITSET`.
        pub bitset: U32,
    }
}
const _: () = assert!(size_of::<FutexOrder>() == 44);

impl FutexOrder {
    /// For how many more threads it is meant.
    pub fn left(&self) -> u32 {
        self.wakes.get().saturating_add(self.requeues.get())
    }

    /// Notes that it was carried out for so many threads.
    pub fn count_off(&mut self, threads: u32) {
        let woken = threads.min(self.wakes.get());
        self.wakes -= woken;
        self.requeues -= (threads - woken).min(self.requeues.get());
    }
}
