// SPDX-License-Identifier: GPL-2.0-only

//! System calls that name a process of another node.

use crate::formats::numbered;
use crate::proto::id::NodeId;
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::sync::single::{Claim, Single};
use kernel::error::to_result;

/// The calling task and its privileges: struct ssi_caller of the C side.
#[repr(C)]
#[derive(Clone, Copy, Default)]
#[allow(missing_docs)]
pub struct Caller {
    pub uid: u32,
    pub euid: u32,
    pub gid: u32,
    pub can_kill: u32,
    pub can_nice: u32,
    pub can_limit: u32,
    pub session: u32,
    /// Whether a security module confines it, which would have to permit the call.
    pub confined: u32,
    /// Its permitted capabilities.
    pub permitted: u64,
}

numbered! {
    /// A system call that names a process.
    #[allow(missing_docs)]
    pub enum Named: u32 {
        Kill,
        Tkill,
        Tgkill,
        Queue,
        PidfdOpen,
        PidfdSend,
        GetPriority,
        SetPriority,
        GetAffinity,
        GetIoPriority,
        GetScheduler,
        GetGroup,
        GetSession,
        QueueThread,
        Limit,
        GetParameters,
        GetAttributes,
        SetAffinity,
        SetIoPriority,
        SetScheduler,
        SetParameters,
        SetAttributes,
        /// Any call that reaches only processes of this node.
        Local,
        /// The same for calls that name the process by a pidfd.
        LocalPidfd,
        /// The same for calls that fail with `EINVAL` if there is no such process.
        LocalEinval,
        /// The caller asks for its own parent.
        OwnParent,
        /// The caller asks for its own process group.
        OwnGroup,
        /// The caller asks for its own session.
        OwnSession,
        /// The caller creates a socket.
        OwnSocket,
        /// The caller watches a file with inotify(7).
        OwnWatch,
        /// The caller removes such a watch.
        OwnUnwatch,
        /// The caller waits for a child with wait4(2).
        OwnWait4,
        /// The same with waitid(2).
        OwnWaitId,
        /// The caller reads or sets the signal that it gets when its parent ends.
        OwnDeathSignal,
        /// The caller changes its process group, or that of a child, with setpgid(2).
        OwnNewGroup,
        /// The caller starts a session.
        OwnNewSession,
        /// The caller asks for the owner of a file, which is not here.
        GetOwner,
    }
}

impl Named {
    /// Whether the call, with these arguments, changes how a process runs.
    pub fn is_change(self, arguments: &[u64; 4]) -> bool {
        use Named::*;
        match self {
            Limit => arguments[2] != 0,
            SetPriority | SetAffinity | SetIoPriority | SetScheduler | SetParameters
            | SetAttributes => true,
            _ => false,
        }
    }

    /// Whether the call waits for a child.
    pub fn is_wait(self) -> bool {
        matches!(self, Named::OwnWait4 | Named::OwnWaitId)
    }

    /// Whether the call sends a signal to a PID.
    pub fn is_signal(self) -> bool {
        use Named::*;
        matches!(self, Kill | Tkill | Tgkill | Queue | QueueThread)
    }
}

/// While a `CallProbe` exists, [`crate::sys::handlers::Handlers::may_be_elsewhere`] is called before these calls.
pub struct CallProbe {
    _claim: Claim,
}

static PROBE: Single = Single::new();

impl CallProbe {
    /// Installs the probe.
    ///
    /// # Errors
    /// `EBUSY` when there is another one; `ENOENT` when this kernel lacks the tracepoint; `ENOMEM`.
    pub fn new() -> Result<Self> {
        let claim = PROBE.claim()?;
        // SAFETY: The claim proves that it is not open.
        to_result(unsafe { c::ssi_remote_open() })?;
        Ok(Self { _claim: claim })
    }
}

impl Drop for CallProbe {
    fn drop(&mut self) {
        // SAFETY: It was opened; waits for handlers that are running.
        unsafe { c::ssi_remote_close() }
    }
}

/// The caller and its privileges.
pub fn caller() -> Caller {
    let mut c = Caller::default();
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_caller_get(&mut c) };
    c
}

/// The number of the process group, or of the session, of a process of this node. Does not sleep.
pub fn leader_of(pid: i32, session: bool) -> Option<u32> {
    // SAFETY: The number may be that of any process or none.
    Some(unsafe { c::ssi_leader_of(pid, session.into()) }).filter(|leader| *leader != 0)
}

/// Whether the caller may be a guest of the node `own`, or may have been started by one. Does not sleep.
pub fn is_with_guests(own: NodeId) -> bool {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_is_with_guests(own.get().into()) }
}

/// The parent of a process of this node. Does not sleep.
pub fn parent_of(pid: u32) -> Option<u32> {
    // SAFETY: The number may be that of any process or none.
    Some(unsafe { c::ssi_parent_of(pid) }).filter(|parent| *parent != 0)
}

/// The value that the caller's system call is about to return.
pub fn result() -> i64 {
    // SAFETY: Only the caller's own registers.
    unsafe { c::ssi_call_result() as i64 }
}

/// Sets the value that the caller's system call returns.
pub fn set_result(value: i64) {
    // SAFETY: As above.
    unsafe { c::ssi_call_result_set(value as c_long) }
}

/// The fifth argument of the caller's 64-bit system call.
pub fn fifth_argument() -> u64 {
    // SAFETY: Only the caller's own registers.
    unsafe { c::ssi_call_fifth_argument() }
}

/// Has the caller make its system call again.
pub fn repeat() {
    // SAFETY: Only the caller's own registers.
    unsafe { c::ssi_call_repeat() }
}

/// A pidfd for a process on another node, which the caller does not have yet.
pub struct Pidfd {
    fd: c_int,
    file: *mut c::file,
}

impl Pidfd {
    /// Creates one, with the flags of pidfd_open(2).
    ///
    /// # Errors
    /// `EMFILE`, `ENOMEM`.
    pub fn new(pid: u32, flags: u32) -> Result<Self> {
        let mut file = core::ptr::null_mut();
        // SAFETY: The caller is a user task; `file` is set if there is a descriptor.
        match unsafe { c::ssi_pidfd_make(pid, flags, &mut file) } {
            fd @ 0.. => Ok(Self { fd, file }),
            e => Err(Error::from_errno(e)),
        }
    }

    /// Installs it in the caller; returns its number.
    pub fn install(self) -> i64 {
        let this = core::mem::ManuallyDrop::new(self);
        // SAFETY: Both come from ssi_pidfd_make() in this task, and go nowhere else.
        unsafe { c::ssi_pidfd_install(this.fd, this.file) };
        this.fd.into()
    }
}

impl Drop for Pidfd {
    fn drop(&mut self) {
        // SAFETY: As above: it was not installed.
        unsafe { c::ssi_pidfd_drop(self.fd, self.file) }
    }
}

/// Reports on their pidfds that the processes with these PIDs have ended.
pub fn pidfds_ended(numbers: core::ops::Range<u32>) {
    // SAFETY: No preconditions.
    unsafe { c::ssi_pidfd_ended(numbers.start, numbers.end) }
}
