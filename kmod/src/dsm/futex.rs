// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! What a futex call has left to do while it goes from node to node.

use crate::formats::unaligned;
use zerocopy::little_endian::{U32, U64};

unaligned! {
    /// A futex.
    #[derive(Default, PartialOrd, Ord)]
    pub struct Word {
        /// The ID of its segment; 0 if it lies in other memory.
        pub segment: U64,
        /// Where it lies, bytes.
        pub offset: U64,
    }

    /// Wakes some of the threads that wait for a futex, and requeues the next ones.
    pub struct FutexOrder {
        /// The futex.
        pub from: Word,
        /// The one to which threads are requeued. If it lies in no segment, they are woken instead.
        pub to: Word,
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
    /// An order that requeues nobody.
    pub fn to_wake(from: Word, count: u32, bitset: u32) -> Self {
        Self {
            from,
            to: Word::default(),
            wakes: count.into(),
            requeues: U32::ZERO,
            bitset: bitset.into(),
        }
    }

    /// For how many more threads it is meant.
    pub fn left(&self) -> u32 {
        self.wakes.get().saturating_add(self.requeues.get())
    }

    /// Notes that it was carried out for so many threads.
    pub fn count_off(&mut self, threads: u32) {
        let requeued = threads.saturating_sub(self.wakes.get());
        self.wakes = self.wakes.get().saturating_sub(threads).into();
        self.requeues = self.requeues.get().saturating_sub(requeued).into();
    }
}
