// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! A thread in an image: its registers, and the system call that a move interrupted.

use crate::formats::aligned;
use core::ops::Range;

aligned! {
    /// One thread: struct ssi_thread of the C side. `regs` is `struct user_regs_struct`.
    #[derive(Default)]
    #[allow(missing_docs)]
    pub struct ThreadState {
        pub regs: [u64; 27],
        pub blocked: u64,
        pub saved: u64,
        pub saved_set: u32,
        pub rseq_version: u32,
        pub robust: u64,
        pub ctid: u64,
        pub sas_sp: u64,
        pub sas_size: u64,
        pub rseq_ptr: u64,
        pub restart: [u64; 6],
        /// The interrupted system call: 0 none, 1 nanosleep, 2 poll, 3 futex, or [`ThreadState::TIMED_WAIT`]. Times in
        /// `restart` are on the process's own clocks.
        pub restart_kind: u32,
        pub sas_flags: u32,
        pub rseq_len: u32,
        pub rseq_sig: u32,
        /// The CPU, memory-map and node IDs that the kernel last wrote to the thread's rseq area.
        pub rseq_cpu: u32,
        pub rseq_mm_cid: u32,
        pub rseq_node: u32,
        /// Value for ioprio_set(2).
        pub io_priority: u32,
        /// Timer slack, ns.
        pub slack_ns: u64,
        pub nice: i32,
        /// SCHED_OTHER, SCHED_BATCH or SCHED_IDLE, perhaps with SCHED_RESET_ON_FORK: a value for sched_setscheduler(2).
        pub policy: u32,
        pub comm: [u8; 16],
        /// Whether it may read the time stamp counter: a value for `PR_SET_TSC`.
        pub tsc: u32,
        /// The signal that it gets when its parent ends, if the parent moves with it.
        pub parent_death: u32,
        /// Its processor time: in user mode, in the kernel, and the exact total.
        pub used_ns: [u64; 3],
    }
}
const _: () = assert!(size_of::<ThreadState>() == 424);

/// Times from this value on are on the wall clock, which is the same on all nodes. The value is in the year 2001, and
/// no monotonic clock has run for so long.
pub(super) const WALL_CLOCK_NS: u64 = 1_000_000_000_000_000_000;
const CLOCK_BOOTTIME: u64 = 7;

/// Set in the number of a system call that is made again and keeps its deadline. The kernel ignores this bit.
pub const RESUMED_CALL: u64 = 1 << 32;
/// Set in the number of a system call that has done only a part of its work, and does the rest before it returns.
pub const UNFINISHED_CALL: u64 = 1 << 33;
/// These bits of the number of an unfinished recvmsg(2) have the size of its buffer for control messages.
pub const CONTROL_ROOM: u64 = 0xffff << 44;

/// How far one set of clocks is ahead of another.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct Shift {
    /// Difference of CLOCK_MONOTONIC.
    pub monotonic_ns: i64,
    /// Difference of CLOCK_BOOTTIME.
    pub boottime_ns: i64,
}

impl Shift {
    /// The opposite difference.
    pub fn reversed(self) -> Self {
        Self {
            monotonic_ns: self.monotonic_ns.wrapping_neg(),
            boottime_ns: self.boottime_ns.wrapping_neg(),
        }
    }
}

impl ThreadState {
    /// In `restart_kind`: sigtimedwait(2), semtimedop(2), io_getevents(2) or epoll_wait(2). These are made again, and need only their deadline.
    pub const TIMED_WAIT: u32 = 4;

    /// Whether `restart_kind` is nanosleep, poll or futex, which the kernel continues from the restart block of the thread.
    pub fn has_restart_block(&self) -> bool {
        (1..Self::TIMED_WAIT).contains(&self.restart_kind)
    }

    /// The number of the system call in which the thread was stopped.
    pub fn call(&self) -> u64 {
        self.regs[reg::ORIG_AX] & !(RESUMED_CALL | UNFINISHED_CALL | CONTROL_ROOM)
    }

    /// Whether it has not yet returned from a successful execve(2).
    pub fn is_unstarted(&self) -> bool {
        const EXECVE: u64 = 59;
        self.regs[reg::ORIG_AX] == EXECVE && self.regs[reg::AX] == 0
    }

    /// Whether that call has [`UNFINISHED_CALL`].
    pub fn is_unfinished(&self) -> bool {
        let number = self.regs[reg::ORIG_AX];
        number != u64::MAX && number & UNFINISHED_CALL != 0
    }

    /// Whether the thread waits for a child or a signal, or sleeps for more than a second. Its monotonic clock shows `now_ns`.
    pub fn is_idle(&self, now_ns: u64) -> bool {
        /// pause(2), wait4(2), rt_sigsuspend(2) and waitid(2).
        const WAITS: [u64; 4] = [34, 61, 130, 247];
        const RESTART_BLOCK: i64 = -516;
        match self.regs[reg::AX] as i64 {
            RESTART_BLOCK => {
                self.restart_kind == 1 && self.restart[3].saturating_sub(now_ns) > 1_000_000_000
            }
            -514..=-512 => WAITS.contains(&self.regs[reg::ORIG_AX]),
            _ => false,
        }
    }

    /// Converts the deadline of the interrupted system call to clocks that are ahead by `by`.
    pub fn shift_restart(&mut self, by: Shift) {
        let (when, ns) = match self.restart_kind {
            1 if self.restart[0] == CLOCK_BOOTTIME => (&mut self.restart[3], by.boottime_ns),
            1 | 2 => (&mut self.restart[3], by.monotonic_ns),
            3 | Self::TIMED_WAIT => (&mut self.restart[4], by.monotonic_ns),
            _ => return,
        };
        if *when < WALL_CLOCK_NS {
            *when = when.saturating_add_signed(ns);
        }
    }
}

/// In [`xstate_features`]: the data registers of AMX. A thread gets room for them only when it first uses them.
pub const AMX_DATA: u64 = 1 << 18;

/// Bit of [`xstate_features`]: rights of protection keys. They are never empty, but without an effect in a process that
/// can move: it has no memory with such a key.
pub const KEY_RIGHTS: u64 = 1 << 9;

/// The processor features whose registers contain anything in this extended state, as a bit mask (XSTATE_BV).
pub fn xstate_features(xstate: &[u8]) -> u64 {
    let bits = xstate.get(512..520).and_then(|b| b.try_into().ok());
    bits.map_or(0, u64::from_le_bytes)
}

/// Sets what [`xstate_features`] returns.
pub fn set_xstate_features(xstate: &mut [u8], features: u64) {
    if let Some(bits) = xstate.get_mut(512..520) {
        bits.copy_from_slice(&features.to_le_bytes());
    }
}

/// Size of the x87 and SSE registers and of the header after them. All processors have these in the same place.
pub const XSTATE_HEAD_BYTES: usize = 576;

/// Where the other registers of an extended state are, for each of the `features` whose registers contain anything:
/// first in a signal frame, then in an image. `place` returns offset and size in a signal frame, and processors differ
/// in the offset. In an image, the registers follow each other in the order of the features.
pub fn xstate_parts(
    features: u64,
    place: impl Fn(u32) -> (usize, usize),
) -> impl Iterator<Item = (Range<usize>, Range<usize>)> {
    let mut end = XSTATE_HEAD_BYTES;
    let others = (2..63).filter(move |i| features >> i & 1 != 0);
    others.map(move |i| {
        let (offset, size) = place(i);
        let start = end;
        end = end.saturating_add(size);
        (offset..offset.saturating_add(size), start..end)
    })
}

/// Index of a register in [`ThreadState::regs`].
pub mod reg {
    #![allow(missing_docs)]
    pub const R11: usize = 6;
    pub const AX: usize = 10;
    pub const CX: usize = 11;
    pub const DI: usize = 14;
    pub const ORIG_AX: usize = 15;
    pub const IP: usize = 16;
    pub const FLAGS: usize = 18;
    pub const SP: usize = 19;
    pub const FS_BASE: usize = 21;
    pub const GS_BASE: usize = 22;
}

aligned! {
    /// Body of [`super::Kind::Thread`] before the extended state, which has the layout of [`xstate_parts`].
    #[derive(Default)]
    #[allow(missing_docs)]
    pub struct Thread {
        pub tid: u32,
        pub reserved: u32,
        pub state: ThreadState,
    }
}
const _: () = assert!(size_of::<Thread>() == 432);

impl Thread {
    /// Whether the kernel can restart the interrupted system call. The kernel trusts these values as its own, and would
    /// treat an unknown one as a bug.
    fn has_sound_restart(&self, task_size: u64) -> bool {
        /// CLOCK_REALTIME, CLOCK_MONOTONIC, CLOCK_BOOTTIME and CLOCK_TAI.
        const CLOCKS: [u64; 4] = [0, 1, CLOCK_BOOTTIME, 11];
        /// Values of `enum timespec_type`: no address for the remaining time, or an address in a 64-bit program.
        const TIMESPECS: [u64; 2] = [0, 1];
        /// Mask and value of the size bits for a 32-bit futex. The other flags are: shared, wall clock, with a timeout.
        const FUTEX_SIZE: (u64, u64) = (3, 2);
        const FUTEX_FLAGS: u64 = 0x10 | 0x20 | 0x40;
        let r = &self.state.restart;
        match self.state.restart_kind {
            1 => CLOCKS.contains(&r[0]) && TIMESPECS.contains(&r[1]) && r[2] < task_size,
            2 => r[0] < task_size && r[1] <= 1 << 20,
            3 => {
                r[0] < task_size
                    && r[5] < task_size
                    && r[2] & FUTEX_SIZE.0 == FUTEX_SIZE.1
                    && r[2] & !(FUTEX_SIZE.0 | FUTEX_FLAGS) == 0
            }
            _ => true,
        }
    }

    /// Whether a thread of this kernel may get these registers, by the rules of ptrace(2). `task_size` is the first
    /// address that user space cannot have.
    pub fn is_sound(&self, task_size: u64) -> bool {
        let s = &self.state;
        s.regs[reg::IP] < task_size
            && s.regs[reg::FS_BASE] < task_size
            && s.regs[reg::GS_BASE] < task_size
            && (s.regs[reg::ORIG_AX] == u64::MAX || s.call() <= 4096)
            && s.restart_kind <= ThreadState::TIMED_WAIT
            && s.rseq_ptr < task_size
            && s.robust < task_size
            && s.ctid < task_size
            && s.rseq_version <= 2
            && s.rseq_len <= 4096
            && self.has_sound_restart(task_size)
    }
}
