// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! State of a process that images have only since families move. An older module cannot take it, and gets none.

use crate::formats::aligned;

aligned! {
    /// Body of [`super::Kind::Later`]: struct ssi_later of the C side.
    #[derive(Default)]
    pub struct Later {
        /// If a signal has stopped the process: 1 more than the wait status that its parent has yet to see. Otherwise 0.
        pub stopped: u32,
        /// Value of `PR_GET_THP_DISABLE`.
        pub no_huge_pages: u32,
        /// Whether it may have locks on files that are on other nodes than the one on which it runs.
        pub has_locks: u32,
        /// Value of `PR_GET_CHILD_SUBREAPER`.
        pub reaper: u32,
        /// `ITIMER_VIRTUAL` and `ITIMER_PROF`, each the remaining time and the interval, ns.
        pub cpu_timers: [[u64; 2]; 2],
        /// For the kernel's audit: 1 more than the ID of the user who has logged in; 0 for nobody.
        pub login_uid: u32,
        /// The number of that login.
        pub login_session: u32,
        /// Whether it may have children that have stayed at its home.
        pub has_left_children: u32,
        /// Value of `PR_GET_MDWE`.
        pub denies_write_execute: u8,
        /// If its parent moves too: 2 if that has yet to see that it was continued, otherwise 1. 0 leaves that as it is.
        pub continued: u8,
        /// 1 more than the value of `/proc/PID/coredump_filter`. 0 leaves that as it is.
        pub core_filter: u16,
    }

    /// Body of [`super::Kind::SharedTables`].
    #[derive(Default)]
    pub struct SharedTables {
        /// The member of the family whose table of open files the process uses, and the one whose working directory and umask it
        /// uses; 0 if it has its own.
        pub with: [u32; 2],
    }

    /// A timer of timer_create(2): struct ssi_timer of the C side. [`super::Kind::Timers`] consists of these.
    #[derive(Default)]
    pub struct PosixTimer {
        /// Its number.
        pub id: u32,
        /// Its clock.
        pub clock: u32,
        /// How the process is told: a value of `sigev_notify`.
        pub notify: u32,
        /// The signal.
        pub signo: u32,
        /// What comes with the signal.
        pub value: u64,
        /// The thread that gets the signal, if `notify` says so.
        pub tid: u32,
        /// Whether it was running; [`PosixTimer::RELATIVE`] also says so.
        pub is_armed: u32,
        /// When it expires next, as its clock shows the time to the process, ns. For processor time: how much is left.
        pub expires_ns: u64,
        /// Its period, ns; 0 if it expires once.
        pub interval_ns: u64,
    }
}
const _: () = assert!(size_of::<Later>() == 64 && size_of::<PosixTimer>() == 48);

impl SharedTables {
    /// Whether the open files are in the image of another process.
    pub fn has_no_files(&self) -> bool {
        self.with[0] != 0
    }
}

impl PosixTimer {
    /// In [`PosixTimer::is_armed`]: it has `CLOCK_REALTIME`, but was set to a span, which Linux measures on the monotonic clock.
    /// The `u64` behind [`Later`] says how far the time of day was ahead of that clock, ns.
    pub const RELATIVE: u32 = 2;

    /// Whether it counts the processor time of the process or of a thread. The numbers of such clocks are negative.
    pub fn counts_use(&self) -> bool {
        (self.clock as i32) < 0
    }
}

/// Maximum number of timers of a process.
pub const MAX_TIMERS: usize = 4096;
