// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Frames about one process: its end and its signals. [`super::migration`] has those about its arrival, and
//! [`super::pages`] those with its memory.

use crate::formats::unaligned;
use zerocopy::little_endian::{I32, U32, U64};

unaligned! {
    /// A short message about one migration or one process.
    pub struct Notice {
        /// Identifies the migration, 0 where there is none.
        pub token: U64,
        /// Process id.
        pub pid: U32,
        /// 0, or an errno (positive).
        pub errno: U32,
        /// Another number, whose meaning depends on the kind of the frame. Its methods have names for it.
        number: U64,
    }
}
const _: () = assert!(size_of::<Notice>() == 24);

impl Notice {
    /// A notice without an error.
    pub fn new(token: u64, pid: u32) -> Self {
        Self {
            token: U64::new(token),
            pid: U32::new(pid),
            errno: U32::new(0),
            number: U64::new(0),
        }
    }

    /// Adds an error.
    pub fn failed(mut self, errno: i32) -> Self {
        self.errno = U32::new(errno.unsigned_abs());
        self
    }

    /// Completes a [`Moved`](super::wire::Kind::Moved): how often the process has moved.
    pub fn with_hops(mut self, hops: u32) -> Self {
        self.number = U64::new(hops.into());
        self
    }

    /// In a [`Moved`](super::wire::Kind::Moved): how often the process has moved. `None` if the number is invalid.
    pub fn hops(&self) -> Option<u32> {
        u32::try_from(self.number.get()).ok()
    }

    /// Completes a [`PagesEnd`](super::wire::Kind::PagesEnd): how often all pages were sent.
    pub fn with_round(mut self, round: u64) -> Self {
        self.number = U64::new(round);
        self
    }

    /// In a [`PagesEnd`](super::wire::Kind::PagesEnd): how often all pages were sent.
    pub fn round(&self) -> u64 {
        self.number.get()
    }

    /// Completes an [`Abort`](super::wire::Kind::Abort) from a target: the number of the
    /// [`Step`](super::migration::Step) that failed.
    pub fn with_step(mut self, step: u64) -> Self {
        self.number = U64::new(step);
        self
    }

    /// In an [`Abort`](super::wire::Kind::Abort) from a target: the number of the step that failed.
    pub fn step(&self) -> u64 {
        self.number.get()
    }
}

unaligned! {
    /// A guest has ended.
    pub struct Ended {
        /// Process id.
        pub pid: U32,
        /// Wait status.
        pub status: U32,
        /// The resources that it has used: [`crate::image::Usage`].
        pub usage: [u8; 80],
    }
}

unaligned! {
    /// A signal for a process or one of its threads.
    pub struct Signal {
        /// Process id.
        pub pid: U32,
        /// Thread id, 0 for the process.
        pub tid: U32,
        /// 1 to 64.
        pub signo: I32,
        /// `si_code`.
        pub code: I32,
        /// `si_errno`.
        pub err: I32,
        /// `si_pid`.
        pub sender: I32,
        /// `si_uid`.
        pub uid: U32,
        /// The bytes of the `siginfo_t` before `si_pid`.
        pub gap: U32,
        /// `si_value`.
        pub value: U64,
        /// The bytes of the `siginfo_t` after `si_value`.
        pub more: [U64; 2],
    }
}
const _: () = assert!(size_of::<Signal>() == 56);

unaligned! {
    /// A signal has stopped a guest, and must stop its deputy at home too.
    pub struct Stopped {
        /// Process id.
        pub pid: U32,
        /// The stop signal.
        pub signo: U32,
    }
}

unaligned! {
    /// A family that may not need its home any more. The PIDs of its members follow, that of the root first.
    pub struct Untied {
        /// In the answer: 0, or an errno (positive).
        pub errno: U32,
        /// The parent of the root at its home.
        pub parent: U32,
        /// The session of the root at its home.
        pub session: U32,
    }
}
