// SPDX-License-Identifier: GPL-2.0-only

//! System calls that name a process of another node.
//!
//! A call that changes how a process runs, such as prlimit(2), must not change a deputy: with few files or little CPU time it could
//! not do its work, and the process itself would stay as it was. So the kernel can be given a PID that nobody has.

use super::function::{Entry, OnDemand, Probe, Switch};
use super::syscall;
use crate::image::FileSignals;
use crate::proto::id::NodeId;
use crate::sys::c;
use crate::sys::fs::pidfd;
use crate::sys::prelude::*;
use crate::sys::task::{self, Seen};
use core::sync::atomic::{AtomicPtr, Ordering::Relaxed};
use kernel::sync::rcu;

/// The calling task and its privileges.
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

/// A system call that names a process.
#[allow(missing_docs)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Named {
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
    /// The caller asks for the name of its machine.
    OwnHostName,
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

    /// Whether this kernel answers the call rightly unless there are guests.
    fn is_for_guests(self) -> bool {
        use Named::*;
        self.is_wait()
            || matches!(self, OwnParent | OwnGroup | OwnNewGroup | OwnNewSession)
            || matches!(self, OwnSocket | OwnHostName | OwnWatch | OwnUnwatch)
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

/// The number of a system call, and its function.
type Function = (u32, &'static CStr);

const COMPAT_SETPGID: u32 = 57;

/// The calls, which of their arguments is the process, and their forms for 64 and for 32 bits. Where the second is missing, its
/// arguments are different, so it only reaches processes of this node.
#[rustfmt::skip]
const CALLS: &[(Named, usize, Function, Option<Function>)] = &[
    (Named::Kill, 0, (c::__NR_kill, c"__x64_sys_kill"), Some((37, c"__ia32_sys_kill"))),
    (Named::Tkill, 0, (c::__NR_tkill, c"__x64_sys_tkill"), Some((238, c"__ia32_sys_tkill"))),
    (Named::Tgkill, 0, (c::__NR_tgkill, c"__x64_sys_tgkill"), Some((270, c"__ia32_sys_tgkill"))),
    (Named::Queue, 0, (c::__NR_rt_sigqueueinfo, c"__x64_sys_rt_sigqueueinfo"), None),
    (Named::QueueThread, 0, (c::__NR_rt_tgsigqueueinfo, c"__x64_sys_rt_tgsigqueueinfo"), None),
    (Named::PidfdOpen, 0, (c::__NR_pidfd_open, c"__x64_sys_pidfd_open"), Some((434, c"__ia32_sys_pidfd_open"))),
    (Named::PidfdSend, 0, (c::__NR_pidfd_send_signal, c"__x64_sys_pidfd_send_signal"), Some((424, c"__ia32_sys_pidfd_send_signal"))),
    (Named::GetPriority, 1, (c::__NR_getpriority, c"__x64_sys_getpriority"), Some((96, c"__ia32_sys_getpriority"))),
    (Named::SetPriority, 1, (c::__NR_setpriority, c"__x64_sys_setpriority"), Some((97, c"__ia32_sys_setpriority"))),
    (Named::GetAffinity, 0, (c::__NR_sched_getaffinity, c"__x64_sys_sched_getaffinity"), None),
    (Named::GetIoPriority, 1, (c::__NR_ioprio_get, c"__x64_sys_ioprio_get"), Some((290, c"__ia32_sys_ioprio_get"))),
    (Named::GetScheduler, 0, (c::__NR_sched_getscheduler, c"__x64_sys_sched_getscheduler"), Some((157, c"__ia32_sys_sched_getscheduler"))),
    (Named::GetParameters, 0, (c::__NR_sched_getparam, c"__x64_sys_sched_getparam"), Some((155, c"__ia32_sys_sched_getparam"))),
    (Named::GetAttributes, 0, (c::__NR_sched_getattr, c"__x64_sys_sched_getattr"), Some((352, c"__ia32_sys_sched_getattr"))),
    (Named::GetGroup, 0, (c::__NR_getpgid, c"__x64_sys_getpgid"), Some((132, c"__ia32_sys_getpgid"))),
    (Named::GetSession, 0, (c::__NR_getsid, c"__x64_sys_getsid"), Some((147, c"__ia32_sys_getsid"))),
    (Named::Limit, 0, (c::__NR_prlimit64, c"__x64_sys_prlimit64"), Some((340, c"__ia32_sys_prlimit64"))),
    (Named::SetAffinity, 0, (c::__NR_sched_setaffinity, c"__x64_sys_sched_setaffinity"), None),
    (Named::SetIoPriority, 1, (c::__NR_ioprio_set, c"__x64_sys_ioprio_set"), Some((289, c"__ia32_sys_ioprio_set"))),
    (Named::SetScheduler, 0, (c::__NR_sched_setscheduler, c"__x64_sys_sched_setscheduler"), Some((156, c"__ia32_sys_sched_setscheduler"))),
    (Named::SetParameters, 0, (c::__NR_sched_setparam, c"__x64_sys_sched_setparam"), Some((154, c"__ia32_sys_sched_setparam"))),
    (Named::SetAttributes, 0, (c::__NR_sched_setattr, c"__x64_sys_sched_setattr"), Some((351, c"__ia32_sys_sched_setattr"))),
    (Named::Local, 0, (c::__NR_sched_rr_get_interval, c"__x64_sys_sched_rr_get_interval"), None),
    (Named::Local, 1, (c::__NR_ptrace, c"__x64_sys_ptrace"), None),
    (Named::Local, 0, (c::__NR_process_vm_readv, c"__x64_sys_process_vm_readv"), Some((347, c"__ia32_sys_process_vm_readv"))),
    (Named::Local, 0, (c::__NR_process_vm_writev, c"__x64_sys_process_vm_writev"), Some((348, c"__ia32_sys_process_vm_writev"))),
    (Named::Local, 0, (c::__NR_kcmp, c"__x64_sys_kcmp"), Some((349, c"__ia32_sys_kcmp"))),
    (Named::Local, 0, (c::__NR_move_pages, c"__x64_sys_move_pages"), Some((317, c"__ia32_sys_move_pages"))),
    (Named::Local, 0, (c::__NR_migrate_pages, c"__x64_sys_migrate_pages"), Some((294, c"__ia32_sys_migrate_pages"))),
    (Named::Local, 0, (c::__NR_get_robust_list, c"__x64_sys_get_robust_list"), None),
    (Named::Local, 0, (c::__NR_capget, c"__x64_sys_capget"), Some((184, c"__ia32_sys_capget"))),
    (Named::Local, 1, (c::__NR_perf_event_open, c"__x64_sys_perf_event_open"), Some((336, c"__ia32_sys_perf_event_open"))),
    (Named::LocalPidfd, 0, (c::__NR_pidfd_getfd, c"__x64_sys_pidfd_getfd"), Some((438, c"__ia32_sys_pidfd_getfd"))),
    (Named::LocalPidfd, 0, (c::__NR_process_madvise, c"__x64_sys_process_madvise"), Some((440, c"__ia32_sys_process_madvise"))),
    (Named::LocalPidfd, 0, (c::__NR_process_mrelease, c"__x64_sys_process_mrelease"), Some((448, c"__ia32_sys_process_mrelease"))),
    (Named::LocalEinval, 0, (c::__NR_clock_getres, c"__x64_sys_clock_getres"), None),
    // Sleeps on other clocks do not get there.
    (Named::LocalEinval, 0, (c::__NR_clock_nanosleep, c"posix_cpu_nsleep"), None),
    (Named::LocalEinval, 0, (c::__NR_timer_create, c"__x64_sys_timer_create"), None),
    (Named::LocalEinval, 1, (c::__NR_prctl, c"__x64_sys_prctl"), None),
    (Named::OwnParent, 0, (c::__NR_getppid, c"__x64_sys_getppid"), Some((64, c"__ia32_sys_getppid"))),
    (Named::OwnGroup, 0, (c::__NR_getpgrp, c"__x64_sys_getpgrp"), Some((65, c"__ia32_sys_getpgrp"))),
    (Named::OwnNewGroup, 0, (c::__NR_setpgid, c"__x64_sys_setpgid"), Some((COMPAT_SETPGID, c"__ia32_sys_setpgid"))),
    (Named::OwnNewSession, 0, (c::__NR_setsid, c"__x64_sys_setsid"), None),
    (Named::OwnSocket, 0, (c::__NR_socket, c"__x64_sys_socket"), None),
    (Named::OwnHostName, 0, (c::__NR_uname, c"__x64_sys_newuname"), None),
    (Named::OwnWatch, 0, (c::__NR_inotify_add_watch, c"__x64_sys_inotify_add_watch"), None),
    (Named::OwnUnwatch, 0, (c::__NR_inotify_rm_watch, c"__x64_sys_inotify_rm_watch"), None),
    (Named::OwnWait4, 0, (c::__NR_wait4, c"__x64_sys_wait4"), None),
    (Named::OwnWaitId, 0, (c::__NR_waitid, c"__x64_sys_waitid"), None),
];

/// Programs make some of these calls all the time. So their places in [`CALLS`] are found by their numbers.
#[allow(clippy::indexing_slicing, reason = "the compiler evaluates it")]
static PLACES: [[u8; 2]; 512] = {
    let (mut places, mut k) = ([[u8::MAX; 2]; 512], 0);
    while k < CALLS.len() {
        let (_, _, (number, _), compat) = CALLS[k];
        places[number as usize][0] = k as u8;
        if let Some((number, _)) = compat {
            places[number as usize][1] = k as u8;
        }
        k += 1;
    }
    places
};

/// What becomes of a call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Course {
    /// This kernel carries it out.
    Usual,
    /// The same, and then the caller runs [`Hooks::finish`].
    Finished,
    /// The same, but this kernel finds no such process.
    Hidden,
}

/// What decides about the calls.
pub struct Hooks {
    /// Whether a call in which the caller asks about itself may concern another node. Must not sleep.
    pub may_be_guest: fn() -> bool,
    /// Gets the process that a call names, and its first four arguments. Must not sleep.
    pub begin: fn(Named, i32, [u64; 4]) -> Course,
    /// Gets the same, and runs in the caller.
    pub finish: fn(Named, i32, [u64; 4]),
}

static HOOKS: AtomicPtr<Hooks> = AtomicPtr::new(core::ptr::null_mut());

static FOR_ALL: OnDemand<[Probe; 2]> = OnDemand::new();
/// Ends what [`watch_all`] begins.
pub static SWITCH: &dyn Switch = &FOR_ALL;
static FOR_GUESTS: OnDemand = OnDemand::new();
/// Ends what [`watch_guests`] begins.
pub static GUEST_SWITCH: &dyn Switch = &FOR_GUESTS;

fn probe(for_guests: bool) -> Result<Probe> {
    let calls = CALLS
        .iter()
        .filter(|call| call.0.is_for_guests() == for_guests);
    let forms =
        calls.flat_map(|call| [Some(call.2), call.3.filter(|_| cfg!(CONFIG_IA32_EMULATION))]);
    let handler = if for_guests { entered_by_any } else { entered };
    // SAFETY: The handler is for these functions.
    unsafe { Probe::all(forms.flatten().map(|function| function.1), handler) }
}

/// From now on, the hooks run around the calls with which any process can name one of another node.
///
/// # Errors
/// `ENOENT` when this kernel lacks a function; `ENOMEM`.
pub fn watch_all() -> Result {
    FOR_ALL.open(|| {
        // SAFETY: The handler is for this function.
        let owners = unsafe { Probe::all([c"f_setown"], sets_owner)? };
        Ok([owners, probe(false)?])
    })
}

/// From now on, the hooks also run around the calls that concern only guests.
///
/// # Errors
/// Those of [`watch_all`].
pub fn watch_guests() -> Result {
    FOR_GUESTS.open(|| probe(true))
}

/// Sets the hooks, once and before any call is watched.
pub fn init(hooks: &'static Hooks) {
    pidfd::pidfds::init();
    HOOKS.store(core::ptr::from_ref(hooks).cast_mut(), Relaxed);
}

/// In a container, the same PID is another process.
fn has_cluster_pids() -> bool {
    // SAFETY: The task is the caller.
    unsafe { c::task_active_pid_ns(task::current()) == &raw mut c::init_pid_ns }
}

/// Runs the hooks. If the kernel must not find the process, returns room for other registers, which stays until the call has returned.
#[inline(always)]
fn begin(call: Named, pid: i32, arguments: [u64; 4]) -> Option<*mut c::pt_regs> {
    // SAFETY: The pointer is null or static.
    let hooks = unsafe { HOOKS.load(Relaxed).as_ref() }.filter(|_| has_cluster_pids())?;
    let course = (hooks.begin)(call, pid, arguments);
    if course == Course::Usual {
        return None;
    }
    let room = (course == Course::Hidden).then(|| KBox::new(c::pt_regs::default(), GFP_ATOMIC));
    let queued = room.transpose().map_err(Error::from).and_then(|mut room| {
        let at = room.as_mut().map(|room| &raw mut **room);
        let finish = move || {
            (hooks.finish)(call, pid, arguments);
            drop(room);
        };
        syscall::on_return(finish).map(|()| at)
    });
    queued
        .inspect_err(|_| pr_warn!("{call:?} of process {pid}: not tried on other nodes\n"))
        .ok()?
}

/// What the call `number` is with these arguments, and the process that it names, or 0. `pid` is the argument for that.
fn named(call: Named, number: u32, pid: i32, a: &[u64; 4]) -> (Named, i32) {
    use Named::*;
    let (me, is_first) = (
        || task::tgid() as i32,
        |value: u32| a[0] == u64::from(value),
    );
    let only_if = |counts| if counts { pid } else { 0 };
    let pid = match (call, number) {
        (GetGroup, _) if is_first(0) => return (OwnGroup, me()),
        (GetSession, _) if is_first(0) => return (OwnSession, me()),
        (_, c::__NR_prctl) if is_first(c::PR_GET_PDEATHSIG) || is_first(c::PR_SET_PDEATHSIG) => {
            return (OwnDeathSignal, me())
        }
        (_, c::__NR_prctl) => only_if(is_first(c::PR_SET_PTRACER)),
        (OwnNewGroup, _) if pid != 0 => pid,
        (OwnParent | OwnGroup | OwnNewGroup | OwnNewSession | OwnSocket, _) => me(),
        (OwnWatch | OwnUnwatch | OwnWait4 | OwnWaitId | OwnHostName, _) => me(),
        (PidfdSend | LocalPidfd, _) => pidfd::process_of(pid as u32) as i32,
        // The priority of a process group or of a user concerns only this node.
        (GetPriority | SetPriority, _) => only_if(is_first(c::PRIO_PROCESS)),
        (GetIoPriority | SetIoPriority, _) => only_if(is_first(c::IOPRIO_WHO_PROCESS)),
        // The clock of a process has its PID, inverted, above three bits that select one of its clocks.
        (LocalEinval, _) if pid < 0 && pid as u32 & c::CLOCKFD_MASK != c::CLOCKFD => !(pid >> 3),
        (LocalEinval, _) => 0,
        // This call compares two processes.
        (_, c::__NR_kcmp) if pid == me() => a[1] as i32,
        // Its header has the PID behind a version.
        (_, c::__NR_capget) => syscall::peek(a[0].wrapping_add(4)).unwrap_or(0),
        _ => pid,
    };
    (call, pid)
}

/// Lets other programs pass the calls that concern only guests, before their arguments are read. Only setpgid(2) names a process.
///
/// # Safety
/// As for [`entered`].
unsafe fn entered_by_any(entry: &mut Entry) {
    // SAFETY: The pointer is null or static.
    let hooks = unsafe { HOOKS.load(Relaxed).as_ref() };
    let names_process = matches!(syscall::number() as u32, c::__NR_setpgid | COMPAT_SETPGID);
    if names_process || hooks.is_some_and(|hooks| (hooks.may_be_guest)()) {
        // SAFETY: The caller vouches for it.
        unsafe { entered(entry) }
    }
}

/// # Safety
/// It is the handler of a function in [`CALLS`]. Those whose process can be hidden get the registers as their argument.
#[inline(never)]
unsafe fn entered(entry: &mut Entry) {
    // SAFETY: The registers are the caller's own.
    let regs = unsafe { &*syscall::registers() };
    let is_compat = syscall::is_compat();
    let place = PLACES
        .get(regs.orig_ax)
        .map(|&[native, compat]| if is_compat { compat } else { native });
    let Some(&(call, at, (number, _), _)) = place.and_then(|k| CALLS.get(usize::from(k))) else {
        return;
    };
    let [arguments @ .., _, _] = syscall::arguments_in(regs, is_compat);
    let Some(&argument) = arguments.get(at) else {
        return;
    };
    let (call, pid) = named(call, number, argument as i32, &arguments);
    if pid == -1 || pid == 0 && call != Named::Kill {
        return;
    }
    // SAFETY: Nobody else uses the room.
    let Some(other) = begin(call, pid, arguments).map(|room| unsafe { &mut *room }) else {
        return;
    };
    // The caller must find its own registers unchanged after the call.
    *other = *regs;
    *match (is_compat, at) {
        (true, 0) => &mut other.bx,
        (true, _) => &mut other.cx,
        (false, 0) => &mut other.di,
        (false, _) => &mut other.si,
    } = i32::MAX as usize;
    // SAFETY: The room stays until the call has returned.
    unsafe { entry.set_argument(0, core::ptr::from_mut(other) as usize) }
}

/// f_setown(file, who, force) names the process that gets the signals of a file. fcntl(2) and ioctl(2) are called too often to be
/// watched for that.
fn sets_owner(entry: &mut Entry) {
    let who = entry.argument(1) as i32;
    if who > 0 && syscall::is_from_user() {
        begin(Named::Local, who, [0; 4]);
    }
}

/// The caller begins `F_GETOWN`, or `F_GETOWN_EX` with its struct `at`, on a file of this node. Does not sleep.
pub fn asks_for_owner(s: &FileSignals, is_extended: bool, at: u64) {
    if s.pid != 0 && s.owner == 0 {
        begin(
            Named::GetOwner,
            s.pid as i32,
            [s.owner_type.into(), is_extended.into(), at, 0],
        );
    }
}

/// The caller and its privileges.
pub fn caller() -> Caller {
    // SAFETY: Only the caller replaces its credentials.
    unsafe {
        let cred = (*task::current()).cred;
        let can = |capability: u32| c::capable(capability as c_int).into();
        Caller {
            uid: (*cred).uid.val,
            euid: (*cred).euid.val,
            gid: (*cred).gid.val,
            can_limit: can(c::CAP_SYS_RESOURCE),
            can_kill: can(c::CAP_KILL),
            can_nice: can(c::CAP_SYS_NICE),
            session: leader_of(task::tid() as i32, true).unwrap_or(0),
            confined: {
                let _rcu = rcu::read_lock();
                c::ssi_is_confined(cred, 0).into()
            },
            permitted: (*cred).cap_permitted.val,
        }
    }
}

/// The number of the process group, or of the session, of a process of this node. Does not sleep.
pub fn leader_of(pid: i32, session: bool) -> Option<u32> {
    let kind = if session {
        c::PIDTYPE_SID
    } else {
        c::PIDTYPE_PGID
    };
    let leader = Seen::find(&rcu::read_lock(), pid as u32, c::PIDTYPE_PID)?.number(kind);
    (leader != 0).then_some(leader)
}

/// Whether the caller may be a guest of the node `own`, or may have been started by one. Does not sleep.
pub fn is_with_guests(own: NodeId) -> bool {
    let rcu = rcu::read_lock();
    let me = Seen::current(&rcu);
    let is_foreign = |pid| NodeId::of_pid(pid).is_some_and(|node| node != own);
    let lineage = core::iter::successors(Some(me), |t| t.parent()).map(|t| t.ids().1);
    let mut lineage = lineage.take_while(|pid| *pid > 1);
    is_foreign(me.number(c::PIDTYPE_PGID))
        || is_foreign(me.number(c::PIDTYPE_SID))
        || lineage.any(is_foreign)
}

/// The parent of a process of this node. Does not sleep.
pub fn parent_of(pid: u32) -> Option<u32> {
    let rcu = rcu::read_lock();
    let (_, parent) = Seen::find(&rcu, pid, c::PIDTYPE_PID)?.parent()?.ids();
    (parent != 0).then_some(parent)
}
