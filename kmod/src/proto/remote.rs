// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! System calls that name a process of another node: the request to that node, and its answer.

use crate::formats::{aligned, numbered, unaligned};
use crate::linux::SIGCONT;
use zerocopy::little_endian::{I32, I64, U32, U64};
use zerocopy::FromZeros;

numbered! {
    /// An operation on the process.
    pub enum Op: u32 {
        /// Send a signal to the process, or to the thread if one is named.
        Signal = 1,
        /// Send a signal to the process group of that number.
        SignalGroup = 2,
        /// Get the nice value, in the form in which getpriority(2) returns it.
        GetPriority = 3,
        /// Set the nice value to `arg`.
        SetPriority = 4,
        /// Get the processors on which it may run: a mask follows the answer.
        GetAffinity = 5,
        /// Report the end of the process with [`super::wire::Kind::Gone`]. The answer is 1 if it is detached, and no report follows.
        Watch = 6,
        /// Get its I/O priority.
        GetIoPriority = 7,
        /// Get its scheduling policy.
        GetScheduler = 8,
        /// Get its process group.
        GetGroup = 9,
        /// Get its session.
        GetSession = 10,
        /// Get its resource limits: [`Limits`] follow the answer.
        GetLimits = 11,
        /// Get how it is scheduled: [`Scheduling`] follows the answer.
        GetScheduling = 12,
        /// Set the resource limit with the number `arg` to the [`Limit`] that follows the call. The old one follows the
        /// answer.
        SetLimit = 13,
        /// Schedule it like the [`Scheduling`] that follows the call. With [`KEEP_NICE`] in `arg`, its nice value and
        /// its time slice stay.
        SetScheduling = 14,
        /// Set the processors on which it may run to the mask that follows the call.
        SetAffinity = 15,
        /// Set its I/O priority to `arg`.
        SetIoPriority = 16,
        /// Get its parent.
        GetParent = 17,
        /// Have its deputy call waitid(2) with `WNOHANG`: `code` is the type of ID, `value` the ID, and `arg` has the options.
        /// [`Waited`] follows the answer if a child has changed. `ENOENT`: it has no children at all. `EAGAIN`: ask again.
        Wait = 18,
        /// Get the signal that the deputy of the thread gets when its parent ends. If `arg` is not 0, set it to `code`.
        DeathSignal = 19,
        /// Like [`Op::SignalGroup`], without the members that the guest `tid` leads on the sender's node. Group 0 is that of this
        /// guest.
        SignalRestOfGroup = 20,
        /// Have its deputy start a session if `arg` is not 0, or else join the group that has the number `value` on the host.
        /// `code`: whether others on the host stay in the group that the root of a family leaves.
        Lead = 21,
        /// Get the host name of the node: the field of uname(2) follows the answer.
        HostName = 50,
    }
}

impl Op {
    /// Whether the node that runs the process carries it out, and not the home.
    pub fn is_for_host(self) -> bool {
        self.is_change()
            || matches!(
                self,
                Op::GetPriority
                    | Op::GetAffinity
                    | Op::GetIoPriority
                    | Op::GetScheduler
                    | Op::GetLimits
                    | Op::GetScheduling
            )
    }

    /// Whether it changes how the process runs.
    pub fn is_change(self) -> bool {
        matches!(
            self,
            Op::SetPriority
                | Op::SetLimit
                | Op::SetScheduling
                | Op::SetAffinity
                | Op::SetIoPriority
        )
    }

    /// Whether data follows the answer. Then its value is the number of bytes.
    pub fn has_data(self) -> bool {
        matches!(
            self,
            Op::GetAffinity
                | Op::GetLimits
                | Op::GetScheduling
                | Op::SetLimit
                | Op::Wait
                | Op::HostName
        )
    }
}

/// The caller may signal every process.
pub const CAN_KILL: u32 = 1;
/// The caller may change the priority of every process.
pub const CAN_NICE: u32 = 2;
/// The caller may read and raise the resource limits of every process.
pub const CAN_LIMIT: u32 = 4;
/// The node of the caller asks again if it is told that there are too many calls. An earlier release does not, and returns
/// whatever it is told to the caller.
pub const ASKS_AGAIN: u32 = 8;
/// The sender of [`Op::SignalGroup`] has signalled its deputies in that group. An earlier release ignores this.
pub const PAST_DEPUTIES: u32 = 16;

/// In [`Call::arg`] of [`Op::SetScheduling`]: sched_setscheduler(2) and sched_setparam(2) leave these values alone.
pub const KEEP_NICE: i32 = 1;

/// A resource limit: its soft and its hard value.
pub type Limit = [u64; 2];
/// Number of resource limits.
pub const LIMITS: usize = 16;
/// The resource limits of a process by their numbers.
pub type Limits = [Limit; LIMITS];

/// Processor time.
const RLIMIT_CPU: usize = 0;
/// Open files.
pub const RLIMIT_NOFILE: usize = 7;
/// 20 minus the lowest nice value that the process may choose itself.
const RLIMIT_NICE: usize = 13;
/// The highest real-time priority that the process may choose itself.
const RLIMIT_RTPRIO: usize = 14;

const SCHED_OTHER: u32 = 0;
const SCHED_FIFO: u32 = 1;
const SCHED_RR: u32 = 2;
const SCHED_BATCH: u32 = 3;
const SCHED_IDLE: u32 = 5;
const SCHED_EXT: u32 = 7;
const SCHED_RESET_ON_FORK: u32 = 0x4000_0000;

aligned! {
    /// How a task is scheduled: struct sched_attr of sched_getattr(2).
    #[allow(missing_docs)]
    pub struct Scheduling {
        pub size: u32,
        pub policy: u32,
        pub flags: u64,
        pub nice: i32,
        /// Only real-time tasks have one.
        pub priority: u32,
        pub runtime_ns: u64,
        pub deadline_ns: u64,
        pub period_ns: u64,
        pub least_use: u32,
        pub most_use: u32,
    }
}
const _: () = assert!(size_of::<Scheduling>() == 56);

impl Scheduling {
    /// In `flags`: children do not inherit a privileged policy or priority.
    pub const RESET_ON_FORK: u64 = 0x01;
    /// In `flags` of a request: the policy stays.
    pub const KEEP_POLICY: u64 = 0x08;
    /// In `flags` of a request: the priority stays.
    pub const KEEP_PARAMETERS: u64 = 0x10;

    /// A request for a policy in the form of sched_setscheduler(2), in which a bit stands for
    /// [`Scheduling::RESET_ON_FORK`].
    pub fn with_policy(policy: u32) -> Self {
        let mut s = Self::new_zeroed();
        s.policy = policy & !SCHED_RESET_ON_FORK;
        if policy & SCHED_RESET_ON_FORK != 0 {
            s.flags = Self::RESET_ON_FORK;
        }
        s
    }

    /// The policy in the same form, as sched_getscheduler(2) returns it.
    pub fn policy_with_flag(&self) -> u32 {
        match self.flags & Self::RESET_ON_FORK {
            0 => self.policy,
            _ => self.policy | SCHED_RESET_ON_FORK,
        }
    }

    /// Whether the policy is a real-time policy, whose threads have a priority.
    pub fn is_real_time(&self) -> bool {
        matches!(self.policy, SCHED_FIFO | SCHED_RR)
    }

    /// The request with the values that a thread keeps, if it is scheduled like `now`. `keeps_nice`: see [`KEEP_NICE`].
    pub fn completed(mut self, now: &Self, keeps_nice: bool) -> Self {
        let keeps = self.flags & Self::KEEP_PARAMETERS != 0;
        if keeps && now.is_real_time() {
            self.priority = now.priority;
        } else if keeps {
            self.nice = now.nice;
            self.runtime_ns = now.runtime_ns;
        }
        if keeps_nice {
            self.nice = now.nice;
        }
        if self.flags & Self::KEEP_POLICY != 0 {
            self.policy = now.policy;
            self.flags = self.flags & !Self::RESET_ON_FORK | now.flags & Self::RESET_ON_FORK;
        }
        self
    }
}

unaligned! {
    /// [`super::wire::Kind::Call`]; data follows for some operations. An operation that the receiver does not know is
    /// answered with `EINVAL`.
    pub struct Call {
        /// ID of the call, unique on the calling node.
        pub id: U64,
        /// An [`Op`].
        pub op: U32,
        /// The process or process group, by its cluster-wide PID.
        pub pid: U32,
        /// A thread of it, or 0.
        pub tid: U32,
        /// The signal, the nice value, or what the operation says.
        pub arg: I32,
        /// Real user ID of the caller.
        pub uid: U32,
        /// Effective user ID of the caller.
        pub euid: U32,
        /// [`CAN_KILL`], [`CAN_NICE`], [`CAN_LIMIT`], [`ASKS_AGAIN`], [`PAST_DEPUTIES`].
        pub rights: U32,
        /// PID of the caller.
        pub sender: U32,
        /// Session of the caller.
        pub session: U32,
        /// `si_code` of the signal.
        pub code: I32,
        /// `si_value` of the signal; for limits the real group ID of the caller; for other operations that change how a
        /// process runs, his permitted capabilities.
        pub value: U64,
    }
}
const _: () = assert!(size_of::<Call>() == 56);

unaligned! {
    /// [`super::wire::Kind::Answer`]; data follows for some operations; see [`Op::has_data`].
    pub struct Answer {
        /// The [`Call`].
        pub id: U64,
        /// The return value of the system call, or a negative errno.
        pub value: I64,
    }
}

unaligned! {
    /// [`super::wire::Kind::Gone`]: a process that was watched has ended.
    pub struct Gone {
        /// The process.
        pub pid: U32,
        /// 1 if only its deputies have ended, and no further report follows. Version 7 sends 0, and ignores it.
        pub is_detached: U32,
    }
}

unaligned! {
    /// Follows the answer to [`Op::Wait`]: the child that has changed, with the numbers that its node uses.
    pub struct Waited {
        /// `si_code`: how it has changed.
        pub code: I32,
        /// `si_pid`.
        pub pid: I32,
        /// `si_uid`.
        pub uid: U32,
        /// `si_status`: its exit code, or the signal.
        pub status: I32,
        /// Its struct rusage.
        pub usage: [U64; 18],
    }
}
const _: () = assert!(size_of::<Waited>() == 160);

/// No user has this number.
const NOBODY: u32 = u32::MAX;

/// Whether the user `uid` of another node is somebody else on this one. `strangers` are all such numbers, in ascending
/// order. As long as they are not known, only root is the same.
pub fn is_stranger(strangers: Option<&[u32]>, uid: u32) -> bool {
    strangers.map_or(uid != 0, |s| s.binary_search(&uid).is_ok())
}

impl Call {
    /// An operation on the process `pid`. The caller sets the other fields that it needs.
    pub fn new(id: u64, op: Op, pid: u32) -> Self {
        Self {
            id: U64::new(id),
            op: U32::new(op as u32),
            pid: U32::new(pid),
            ..Self::new_zeroed()
        }
    }

    /// Whether the call may change the state of a process.
    pub fn changes_something(&self) -> bool {
        match Op::from_u32(self.op.get()) {
            Some(Op::Signal | Op::SignalGroup | Op::SignalRestOfGroup) => self.arg.get() != 0,
            op => op.is_some_and(Op::is_change),
        }
    }

    /// The call with the user IDs that count here; see [`is_stranger`].
    pub fn seen_here(&self, strangers: Option<&[u32]>) -> Self {
        let known = |uid: U32| match is_stranger(strangers, uid.get()) {
            true => U32::new(NOBODY),
            false => uid,
        };
        Self {
            uid: known(self.uid),
            euid: known(self.euid),
            ..*self
        }
    }

    /// Whether the caller may send its signal to a process with this real and saved user ID in this session, by the
    /// rules of kill(2).
    pub fn may_signal(&self, uid: u32, suid: u32, session: u32) -> bool {
        let own = [self.uid.get(), self.euid.get()];
        self.rights.get() & CAN_KILL != 0
            || own.contains(&uid)
            || own.contains(&suid)
            || self.arg.get() == SIGCONT && self.session.get() == session
    }

    /// Whether the caller may use the limits of a process with these user and group IDs (real, effective, saved, file
    /// system), by the rules of prlimit(2).
    pub fn may_get_limits(&self, uid: [u32; 4], gid: [u32; 4]) -> bool {
        let all = |ids: [u32; 4], own: u64| ids.iter().take(3).all(|&id| u64::from(id) == own);
        self.rights.get() & CAN_LIMIT != 0
            || all(uid, self.uid.get().into()) && all(gid, self.value.get())
    }

    /// Whether the caller may set a limit of a process that he [may use](Call::may_get_limits), by the rules of
    /// prlimit(2). `most_files` is the highest limit for open files on the node of the process.
    ///
    /// No module can start the timer that a lower limit for processor time needs, so nobody may set that.
    pub fn may_set_limit(&self, which: usize, old: Limit, new: Limit, most_files: u32) -> bool {
        let [[old_soft, old_hard], [soft, hard]] = [old, new];
        let is_there = match which {
            RLIMIT_CPU => soft >= old_soft,
            RLIMIT_NOFILE => hard <= most_files.into(),
            _ => true,
        };
        is_there && (hard <= old_hard || self.rights.get() & CAN_LIMIT != 0)
    }

    /// Whether the caller has all capabilities of a process that has these, or may change the priority of every
    /// process.
    fn is_as_capable(&self, permitted: u64) -> bool {
        self.rights.get() & CAN_NICE != 0 || permitted & !self.value.get() == 0
    }

    /// Whether the caller may change the priority and the processors of a process with this real and effective user ID
    /// and these permitted capabilities, by the rules of setpriority(2) and sched_setaffinity(2).
    pub fn may_set_priority(&self, uid: u32, euid: u32, permitted: u64) -> bool {
        let caller = self.euid.get();
        let is_owner = self.rights.get() & CAN_NICE != 0 || caller == uid || caller == euid;
        is_owner && self.is_as_capable(permitted)
    }

    /// Whether the caller, who [may change its priority](Call::may_set_priority), may have a thread scheduled like
    /// `wanted`, a [completed](Scheduling::completed) request, by the rules of sched_setattr(2). `now` is how it is
    /// scheduled, and `limits` are those of its process.
    ///
    /// Nobody may set deadline scheduling: modules cannot check whether a machine has room for it.
    pub fn may_schedule(&self, now: &Scheduling, limits: &Limits, wanted: &Scheduling) -> bool {
        let may_have_nice =
            |nice: i32| u64::from(nice.clamp(-20, 19).abs_diff(20)) <= limits[RLIMIT_NICE][0];
        let most = limits[RLIMIT_RTPRIO][0];
        let may_have_policy = match wanted.policy {
            SCHED_OTHER | SCHED_BATCH | SCHED_EXT => {
                wanted.nice >= now.nice || may_have_nice(wanted.nice)
            }
            SCHED_FIFO | SCHED_RR => {
                (wanted.policy == now.policy || most != 0)
                    && (wanted.priority <= now.priority || u64::from(wanted.priority) <= most)
            }
            SCHED_IDLE => true,
            _ => return false,
        };
        let leaves_idle = now.policy == SCHED_IDLE && wanted.policy != SCHED_IDLE;
        let inherits_again = now.flags & !wanted.flags & Scheduling::RESET_ON_FORK != 0;
        self.rights.get() & CAN_NICE != 0
            || may_have_policy && !inherits_again && (!leaves_idle || may_have_nice(now.nice))
    }

    /// Whether the caller may change the I/O priority of a process with this real user ID and these permitted
    /// capabilities, by the rules of ioprio_set(2). His own kernel has checked whether he may use the real-time class.
    pub fn may_set_io_priority(&self, uid: u32, permitted: u64) -> bool {
        let is_owner = self.uid.get() == uid || self.euid.get() == uid;
        (is_owner || self.rights.get() & CAN_NICE != 0) && self.is_as_capable(permitted)
    }
}

/// Whether this is a value for ioprio_set(2): a class, and a level within it.
pub fn is_io_priority(value: i32) -> bool {
    match value >> 13 & 7 {
        0 => value & 7 == 0,
        class => class <= 3,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_may_signal_their_own_processes_and_root_all() {
        let mut call = Call::new_zeroed();
        call.uid = U32::new(1000);
        call.euid = U32::new(1000);
        call.session = U32::new(7);
        call.arg = I32::new(15);
        assert!(call.may_signal(1000, 1000, 1));
        assert!(call.may_signal(0, 1000, 1), "one that can become him again");
        assert!(!call.may_signal(0, 0, 7));
        assert!(!call.may_signal(1001, 1001, 1));
        assert!(call.may_set_priority(1000, 0, 0) && !call.may_set_priority(0, 0, 0));
        assert!(
            !call.may_set_priority(1000, 1000, 1),
            "more capable than he"
        );
        call.arg = I32::new(SIGCONT);
        assert!(call.may_signal(0, 0, 7) && !call.may_signal(0, 0, 8));
        call.rights = U32::new(CAN_KILL);
        assert!(call.may_signal(0, 0, 8) && !call.may_set_priority(0, 0, 0));
    }

    #[test]
    fn stranger_may_not_signal_the_user_with_his_number() {
        let mut call = Call::new_zeroed();
        call.uid = U32::new(1000);
        call.euid = U32::new(1000);
        let may = |strangers| call.seen_here(strangers).may_signal(1000, 1000, 1);
        assert!(may(Some(&[])) && may(Some(&[999, 1001])));
        assert!(!may(Some(&[999, 1000])));
        assert!(!may(None), "nothing is known of that node yet");
        assert!(!is_stranger(None, 0));
    }

    #[test]
    fn limits_are_for_callers_with_all_ids_of_the_process() {
        let mut call = Call::new_zeroed();
        call.uid = U32::new(1000);
        call.value = U64::new(100);
        assert!(call.may_get_limits([1000, 1000, 1000, 0], [100, 100, 100, 0]));
        assert!(!call.may_get_limits([1000, 0, 1000, 0], [100; 4]));
        assert!(!call.may_get_limits([1000; 4], [100, 100, 0, 0]));
        call.rights = U32::new(CAN_LIMIT);
        assert!(call.may_get_limits([0; 4], [0; 4]));
    }

    #[test]
    fn hard_limits_are_raised_only_with_the_capability() {
        let mut call = Call::new_zeroed();
        let stack = 3;
        assert!(call.may_set_limit(stack, [1, 8], [8, 8], 0));
        assert!(call.may_set_limit(stack, [1, 8], [0, 2], 0));
        assert!(!call.may_set_limit(stack, [1, 8], [1, 9], 0));
        call.rights = U32::new(CAN_LIMIT);
        assert!(call.may_set_limit(stack, [1, 8], [1, 9], 0));
        assert!(call.may_set_limit(RLIMIT_NOFILE, [1, 8], [1, 9], 9));
        assert!(!call.may_set_limit(RLIMIT_NOFILE, [1, 8], [1, 9], 8));
    }

    #[test]
    fn processor_time_is_never_limited_further() {
        let mut call = Call::new_zeroed();
        call.rights = U32::new(CAN_LIMIT);
        let may = |from, to| call.may_set_limit(RLIMIT_CPU, [from, u64::MAX], [to, u64::MAX], 0);
        assert!(may(5, 6) && may(5, u64::MAX));
        assert!(!may(5, 4) && !may(u64::MAX, 5));
    }

    fn with_policy(policy: u32, priority: u32) -> Scheduling {
        Scheduling {
            priority,
            ..Scheduling::with_policy(policy)
        }
    }

    /// The normal policy, with this nice value.
    fn normal(nice: i32) -> Scheduling {
        Scheduling {
            nice,
            ..with_policy(SCHED_OTHER, 0)
        }
    }

    #[test]
    fn users_schedule_threads_within_the_limits_of_the_process() {
        let call = Call::new_zeroed();
        let mut limits = [[0; 2]; LIMITS];
        let now = normal(0);
        let fifo = |priority| with_policy(SCHED_FIFO, priority);
        assert!(call.may_schedule(&now, &limits, &normal(5)));
        assert!(call.may_schedule(&now, &limits, &with_policy(SCHED_IDLE, 0)));
        assert!(!call.may_schedule(&now, &limits, &normal(-1)));
        assert!(!call.may_schedule(&now, &limits, &fifo(1)));
        assert!(call.may_schedule(&fifo(9), &limits, &fifo(8)), "less");
        assert!(!call.may_schedule(&fifo(9), &limits, &with_policy(SCHED_RR, 9)));
        assert!(!call.may_schedule(&with_policy(SCHED_IDLE, 0), &limits, &now));
        limits[RLIMIT_NICE][0] = 21;
        limits[RLIMIT_RTPRIO][0] = 3;
        assert!(call.may_schedule(&now, &limits, &normal(-1)));
        assert!(!call.may_schedule(&now, &limits, &normal(-2)));
        assert!(call.may_schedule(&with_policy(SCHED_IDLE, 0), &limits, &now));
        assert!(call.may_schedule(&now, &limits, &fifo(3)));
        assert!(!call.may_schedule(&now, &limits, &fifo(4)));
    }

    #[test]
    fn capability_permits_every_policy_but_deadlines() {
        let mut call = Call::new_zeroed();
        call.rights = U32::new(CAN_NICE);
        let limits = [[0; 2]; LIMITS];
        let may = |wanted| call.may_schedule(&normal(0), &limits, &wanted);
        assert!(may(normal(-20)) && may(with_policy(SCHED_RR, 99)));
        let deadline = 6;
        assert!(!may(with_policy(deadline, 0)));
    }

    #[test]
    fn only_the_capability_lets_children_inherit_again() {
        let mut call = Call::new_zeroed();
        let limits = [[0; 2]; LIMITS];
        let resets = Scheduling::with_policy(SCHED_RESET_ON_FORK);
        let keeps = Scheduling {
            flags: Scheduling::KEEP_POLICY,
            ..normal(0)
        };
        assert_eq!(resets.policy_with_flag(), SCHED_RESET_ON_FORK);
        assert!(!call.may_schedule(&resets, &limits, &normal(0)));
        assert!(call.may_schedule(&resets, &limits, &keeps.completed(&resets, false)));
        call.rights = U32::new(CAN_NICE);
        assert!(call.may_schedule(&resets, &limits, &normal(0)));
    }

    #[test]
    fn request_keeps_what_it_says() {
        let now = Scheduling {
            nice: 7,
            runtime_ns: 3,
            ..with_policy(SCHED_BATCH, 0)
        };
        let policy = normal(0).completed(&now, true);
        assert_eq!((policy.policy, policy.nice), (SCHED_OTHER, 7));
        let all = Scheduling {
            flags: Scheduling::KEEP_POLICY | Scheduling::KEEP_PARAMETERS,
            ..normal(0)
        };
        let all = all.completed(&now, false);
        assert_eq!((all.policy, all.nice, all.runtime_ns), (SCHED_BATCH, 7, 3));
        let real_time = all.completed(&with_policy(SCHED_RR, 4), false);
        assert_eq!((real_time.policy, real_time.priority), (SCHED_RR, 4));
    }

    #[test]
    fn io_priority_has_a_class_and_a_level() {
        let of = |class: i32, level: i32| class << 13 | level;
        assert!(is_io_priority(0) && is_io_priority(of(2, 7)) && is_io_priority(of(3, 0)));
        assert!(!is_io_priority(of(0, 1)) && !is_io_priority(of(4, 0)) && !is_io_priority(-1));
        let mut call = Call::new_zeroed();
        call.uid = U32::new(1000);
        call.euid = U32::new(1001);
        call.value = U64::new(6);
        assert!(call.may_set_io_priority(1000, 4) && call.may_set_io_priority(1001, 0));
        assert!(!call.may_set_io_priority(1000, 1) && !call.may_set_io_priority(0, 0));
    }

    #[test]
    fn operations_match_their_numbers() {
        for n in 0..=100 {
            assert!(Op::from_u32(n).is_none_or(|op| op as u32 == n));
        }
    }
}
