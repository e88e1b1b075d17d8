// SPDX-License-Identifier: GPL-2.0-only

//! The table of the functions that handle calls from the module's C side.
//!
//! `sys` is the lowest layer, and knows nothing of the others. So it passes these calls to the functions in
//! [`Handlers`], which the root of the module fills in.

use super::mm::segment::SegmentHandlers;
use super::mm::Parked;
use super::probe::remote::Named;
use super::task::view::Place;
use crate::proto::view::{Hiding, Record};
use crate::sys::prelude::*;

/// The functions that handle calls from the C side.
pub struct Handlers {
    /// Handles a fault on a park page. No lock is held.
    pub park: fn() -> Parked,
    /// Handles `ioctl(BECOME)` of a stub, which waits for the image with this token from now on.
    pub become_guest: fn(u64) -> Result,
    /// Describes the state of the module in this buffer, and returns the length of the text.
    pub describe: fn(&mut [u8]) -> usize,
    /// Whether the module must know when this thread of this process ends. Must not sleep.
    pub matters: fn(u32, u32) -> bool,
    /// Handles the end of a thread. The arguments are thread ID, process ID, whether it is the last thread, and the
    /// wait status. Runs in that thread; may sleep.
    pub task_ended: fn(u32, u32, bool, i32),
    /// A process has executed another program. Returns whether [`Handlers::program_ended`] must follow. Must not sleep.
    pub executed: fn(u32) -> bool,
    /// The old program of a process has ended, and the new one has not started. Runs in that process; may sleep.
    pub program_ended: fn(u32),
    /// Whether the caller's system call must wait. The arguments are its number and a function that reads its flags:
    /// with `true` from the structure to which the first argument points. Runs before every system call while a
    /// [`super::probe::calls::WaitProbe`] exists.
    pub call_waits: fn(u64, &dyn Fn(bool) -> Option<u64>) -> bool,
    /// Waits until the caller may make that system call.
    pub wait_for_call: fn(u64),
    /// A task was created with this PID; `true` if its parent chose the PID. Preemption is off.
    pub task_born: fn(u32, bool),
    /// The number that this process sees for this device of NFS. Must not sleep.
    pub shown_device: fn(u32, u32) -> u32,
    /// Whether a process, or a process group if the number is negative, may be on another node. Must not sleep.
    pub may_be_elsewhere: fn(Named, i32) -> bool,
    /// Whether the threads of this process are deputies here. Must not sleep.
    pub is_away: fn(i32) -> bool,
    /// Whether the task with this PID must not get the signals for its process. Does not sleep.
    pub takes_no_signals: fn(u32) -> bool,
    /// The caller begins to send this process, or group, that signal. Returns whether the kernel must not find it. Must not sleep.
    pub kill_begins: fn(i32, i32) -> bool,
    /// Finishes a system call that names such a process, after this kernel has carried it out. The last argument has
    /// the first four arguments of the call. Runs in the caller.
    pub finish_call: fn(Named, i32, [u64; 4]),
    /// The caller begins to wait for a child, with these arguments, and has children on another node. Must not sleep.
    pub wait_begins: fn(Named, [u64; 4]),
    /// Whether this build was told to behave as if there were no memory.
    pub finds_no_memory: fn() -> bool,
    /// What the mounts of ssi_proc.ko show.
    pub view: ViewHandlers,
    /// The file system of segments.
    pub segments: SegmentHandlers,
}

/// What the mounts of ssi_proc.ko show. `show` and `show_machine` print to their last argument. Like `refresh`, they
/// may sleep; the others must not.
#[allow(missing_docs, reason = "each is a function of the same name in `view`")]
pub struct ViewHandlers {
    pub refresh: fn(u32),
    pub place: fn(u32) -> Place,
    pub next: fn(u32) -> Option<u32>,
    pub next_thread: fn(u32, u32) -> Option<u32>,
    pub with_record: fn(u32, u32, &mut dyn FnMut(&Record, Hiding)) -> Option<()>,
    /// Whether the user ID of a process belongs to somebody else here than at its home.
    pub is_strangers: fn(u32, u32) -> bool,
    pub show: fn(u32, u32, u32, &mut dyn FnMut(&[u8])) -> Result,
    pub show_machine: fn(u32, &mut dyn FnMut(&[u8])) -> Result,
}

unsafe extern "Rust" {
    /// The table, which ssi_main.rs defines with this type.
    safe static SSI_HANDLERS: Handlers;
}

/// The table of handlers.
pub(super) fn handlers() -> &'static Handlers {
    &SSI_HANDLERS
}
