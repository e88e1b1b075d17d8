// SPDX-License-Identifier: GPL-2.0-only

//! The system calls with which a puppet becomes a thread of the process.

use super::parse::{bad, Parsed};
use crate::base::bytes::joined;
use crate::base::params::{drops, Carried};
use crate::image::{reg, Mapping, PosixTimer, Thread, AMX_DATA};
use crate::linux::PR_SET_CHILD_SUBREAPER;
use crate::proto::remote::{is_io_priority, Scheduling};
use crate::puppet::{Expect, Puppet, Syscall, STACK_BYTES};
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::probe::pids::Choice;
use crate::sys::task::{self, inner_pids::seen_by};
use kernel::sync::Arc;
use zerocopy::{FromBytes, IntoBytes};

mod pr {
    pub(super) const SET_NAME: u64 = 15;
    pub(super) const SET_TSC: u64 = 26;
    pub(super) const SET_TIMERSLACK: u64 = 29;
    pub(super) const SET_THP_DISABLE: u64 = 41;
    pub(super) const SET_MM: u64 = 35;
    pub(super) const SET_MM_MAP: u64 = 14;
}

/// The calls that set the state which all threads share, except for the open files. If there are many, only the last ones
/// are returned, and the others are passed to `make`.
pub(super) fn of_process(
    p: &Parsed<'_>,
    leader: &Puppet,
    make: &mut dyn FnMut(KVec<Syscall>) -> Result,
) -> Result<KVec<Syscall>> {
    const AT_ONCE: usize = 256;
    let s = leader.scratch();
    let st = &p.process.state;
    let mut c = KVec::new();
    let mut push = |call: Syscall| -> Result {
        if c.len() == AT_ONCE {
            make(core::mem::take(&mut c))?;
        }
        Ok(c.push(call, GFP_KERNEL)?)
    };
    if p.later.has_locks == 0 {
        // Otherwise the locks would end. The files are closed when it gets its own.
        push(Syscall::new(nr::CLOSE_RANGE, &[0, u64::from(u32::MAX), 0]))?;
    }
    let auxv = leader.scratch_at(512);
    let map = joined(&[
        st.mm.as_bytes(),
        &auxv.to_le_bytes(),
        &(8 * 50u32).to_le_bytes(),
        // `name_program` has already set the program.
        &u32::MAX.to_le_bytes(),
        &[0; 408],
        p.auxv[..50].as_bytes(),
    ])?;
    push(Syscall::new(nr::PRCTL, &[pr::SET_MM, pr::SET_MM_MAP, s, 104, 0]).with(s, map))?;
    for (m, _) in &p.mappings {
        let len = m.bytes();
        for (flag, advice) in Mapping::ADVICE {
            if m.flags & flag != 0 {
                push(Syscall::new(nr::MADVISE, &[m.start, len, advice]))?;
            }
        }
        for (flag, advice) in Mapping::HINTS {
            if m.flags & flag != 0 {
                let hint = Syscall::new(nr::MADVISE, &[m.start, len, advice]);
                push(hint.expecting(Expect::Anything))?;
            }
        }
        if m.is_locked_last() {
            const MLOCK_ONFAULT: u64 = 1;
            push(Syscall::new(nr::MLOCK2, &[m.start, len, MLOCK_ONFAULT]))?;
        }
    }
    let processor_time = st.rlim[0];
    if processor_time[0] != u64::MAX {
        // The limit has been set, but only this call makes the kernel look at it.
        let limit = joined(&[processor_time.as_bytes()])?;
        push(Syscall::new(nr::PRLIMIT64, &[0, 0, s, 0]).with(s, limit))?;
    }
    push(Syscall::new(nr::UMASK, &[u64::from(st.umask & 0o777)]))?;
    push(Syscall::new(nr::PERSONALITY, &[u64::from(st.personality)]))?;
    for command in (0..32).map(|bit| 1 << bit) {
        if st.membarriers & command != 0 {
            push(Syscall::new(nr::MEMBARRIER, &[u64::from(command), 0, 0]))?;
        }
    }
    push(Syscall::new(
        nr::PRCTL,
        &[PR_SET_CHILD_SUBREAPER, p.later.reaper.into(), 0, 0, 0],
    ))?;
    // Also if it is 0: a deputy has the setting with which its process has left.
    let disabled = u64::from(p.later.no_huge_pages);
    push(Syscall::new(
        nr::PRCTL,
        &[pr::SET_THP_DISABLE, disabled & 1, disabled & !1, 0, 0],
    ))?;
    if st.amx != 0 {
        const REQ_XCOMP_PERM: u64 = 0x1023;
        let feature = u64::from(AMX_DATA.trailing_zeros());
        push(Syscall::new(nr::ARCH_PRCTL, &[REQ_XCOMP_PERM, feature]))?;
    }
    Ok(c)
}

/// The calls that start the timers of the process. They come last, because the timers must not ring in a deputy.
pub(super) fn of_timers(p: &Parsed<'_>, leader: &Puppet) -> Result<KVec<Syscall>> {
    const ABSOLUTE: u64 = 1;
    const CLOCK_MONOTONIC: u32 = 1;
    const NS: u64 = 1_000_000_000;
    let s = leader.scratch();
    let mut c = KVec::new();
    let mut push =
        |call: Syscall| -> Result { Ok(c.push(call.expecting(Expect::Anything), GFP_KERNEL)?) };
    for (which, [rest_ns, interval_ns]) in (1..).zip(p.later.cpu_timers) {
        if rest_ns != 0 {
            let us = |ns: u64| [ns / NS, ns % NS / 1000];
            // Less than a microsecond would be never.
            let times = [us(interval_ns), us(rest_ns.max(1000))];
            let call = Syscall::new(nr::SETITIMER, &[which, s, 0]);
            push(call.with(s, joined(&[times.as_bytes()])?))?;
        }
    }
    for t in p.timers {
        // struct sigevent.
        let event = joined(&[
            &t.value.to_le_bytes(),
            &t.signo.to_le_bytes(),
            &t.notify.to_le_bytes(),
            &seen_by(leader.tid, t.tid).unwrap_or(0).to_le_bytes(),
            &[0; 44],
        ])?;
        // Only an absolute time is exact. So a relative timer begins as a monotonic one.
        let (clock, expires_ns) = match p.realtime_offset_ns {
            Some(offset) if t.is_armed == PosixTimer::RELATIVE => {
                (CLOCK_MONOTONIC, t.expires_ns.wrapping_sub(offset))
            }
            _ => (t.clock, t.expires_ns),
        };
        let create = Syscall::new(
            nr::TIMER_CREATE,
            &[clock.into(), s, leader.scratch_at(64), t.id.into()],
        );
        push(create.with(s, event))?;
        if t.is_armed != 0 {
            let times = [t.interval_ns, expires_ns].map(|ns| [ns / NS, ns % NS]);
            let how = if t.counts_use() { 0 } else { ABSOLUTE };
            let set = Syscall::new(nr::TIMER_SETTIME, &[t.id.into(), how, s, 0]);
            push(set.with(s, joined(&[times.as_bytes()])?))?;
        }
    }
    Ok(c)
}

/// Finds out which functions this kernel uses in restart blocks: the puppet sleeps in each system call that has one,
/// and is interrupted.
pub(super) fn learn_restarts(leader: &Arc<Puppet>) -> Result {
    let (s, time) = (leader.scratch(), leader.scratch_at(16));
    let kinds: [(u32, u64, [u64; 4]); 3] = [
        (1, nr::NANOSLEEP, [time, 0, 0, 0]),
        (2, nr::POLL, [0, 0, 30_000, 0]),
        (3, nr::FUTEX, [s, 128, 0, time]),
    ];
    for (kind, number, args) in kinds {
        if task::restart_known(kind) {
            continue;
        }
        // A futex word and a time of 30 s.
        let data = joined(&[&[0; 16], &30u64.to_le_bytes(), &[0; 8]])?;
        let sleep = Syscall::new(number, &args).with(s, data);
        let o = leader.post_call(sleep.expecting(Expect::Anything), 0)?;
        let (ip, sp) = (leader.park_ip(), leader.stack());
        // For half a minute, because the user may have stopped a deputy.
        for round in 0..400 {
            task::sleep_ms(if round < 100 { 2 } else { 100 });
            // Not as soon as the function is known: another process may have found it, and this one still sleeps.
            if o.is_over() {
                break;
            }
            let t = task::TaskRef::find(leader.tid).ok_or(ESRCH)?;
            t.work(task::When::Interrupt, move || {
                if task::learn_restart(kind) {
                    task::puppet_park(ip, sp);
                }
            })?;
        }
        leader.outcome(&o)?;
    }
    Ok(())
}

/// Clones a thread with the thread ID of `q`, and `inner` in its sandbox. At home the leader may not choose an ID itself, so it needs
/// `choice`.
pub(super) fn start_thread(
    leader: &Puppet,
    q: &Puppet,
    inner: Option<u32>,
    choice: Option<&Choice>,
) -> Result {
    const FLAGS: u64 = 0x100 | 0x200 | 0x400 | 0x800 | 0x1_0000 | 0x4_0000;
    let s = leader.scratch();
    let args: [u64; 11] = [
        FLAGS,
        0,
        0,
        0,
        0,
        q.scratch(),
        STACK_BYTES,
        0,
        leader.scratch_at(128),
        if inner.is_some() { 2 } else { 1 },
        0,
    ];
    let ids = [inner.unwrap_or(q.tid), q.tid];
    let data = joined(&[args.as_bytes(), &[0; 40], ids.as_bytes()])?;
    let call = Syscall::new(nr::CLONE3, &[s, 88])
        .with(s, data)
        .expecting(Expect::Exactly(ids[0].into()));
    if let Some(c) = choice {
        c.allow(q.tid);
    }
    leader.call(call)?;
    q.wait_parked(crate::puppet::ORDER_MS)
}

/// Gives a thread its policy and its priorities. The thread itself might not be allowed to: its process may have got
/// them from an administrator.
pub(super) fn set_priorities(t: &Thread) -> Result {
    let task = task::TaskRef::find(t.tid).ok_or(ESRCH)?;
    let mut wanted = Scheduling {
        nice: t.state.nice,
        ..Scheduling::with_policy(t.state.policy)
    };
    // The image of an earlier release does not have this flag, which users may not clear. A deputy still has it.
    wanted.flags |= task.scheduling().flags & Scheduling::RESET_ON_FORK;
    // If it got a policy that cannot move just before it was stopped, it continues with its present one.
    let _ = task.schedule(&wanted, true);
    // With SCHED_IDLE, the kernel leaves the nice value alone.
    task.set_nice(t.state.nice, true)?;
    if is_io_priority(t.state.io_priority as i32) {
        task.set_io_priority(t.state.io_priority as i32)?;
    }
    Ok(())
}

/// The call that gives a thread its name.
pub(super) fn of_name(name: &[u8; 16], q: &Puppet) -> Result<Syscall> {
    let s = q.scratch();
    Ok(Syscall::new(nr::PRCTL, &[pr::SET_NAME, s]).with(s, joined(&[name])?))
}

/// The call that binds a thread to CPUs. It fails if this node has none of them, of which ssid has warned.
pub(super) fn of_affinity(mask: &[u8], q: &Puppet) -> Result<Syscall> {
    let s = q.scratch();
    let set = Syscall::new(nr::SCHED_SETAFFINITY, &[0, mask.len() as u64, s]);
    Ok(set.expecting(Expect::Anything).with(s, joined(&[mask])?))
}

/// The calls that set the state of one thread. The extended registers come last, through a signal frame.
pub(super) fn of_thread(
    t: &Thread,
    xstate: &[u8],
    q: &Puppet,
    affinity: Option<&[u8]>,
) -> Result<KVec<Syscall>> {
    let st = &t.state;
    let mut c = KVec::new();
    let mut push = |call: Syscall| -> Result { Ok(c.push(call, GFP_KERNEL)?) };
    push(Syscall::new(
        nr::ARCH_PRCTL,
        &[0x1002, st.regs[reg::FS_BASE]],
    ))?;
    push(Syscall::new(
        nr::ARCH_PRCTL,
        &[0x1001, st.regs[reg::GS_BASE]],
    ))?;
    push(Syscall::new(nr::SET_ROBUST_LIST, &[st.robust, 24]))?;
    push(
        Syscall::new(nr::SET_TID_ADDRESS, &[st.ctid])
            .expecting(Expect::Exactly(seen_by(t.tid, t.tid)?.into())),
    )?;
    push(of_name(&st.comm, q)?)?;
    push(Syscall::new(nr::PRCTL, &[pr::SET_TIMERSLACK, st.slack_ns]))?;
    push(Syscall::new(nr::PRCTL, &[pr::SET_TSC, u64::from(st.tsc)]))?;
    if let Some(mask) = affinity {
        push(of_affinity(mask, q)?)?;
    }

    // struct rt_sigframe: return address, ucontext, siginfo; then the extended state.
    let frame = q.scratch_at(64);
    let fpstate = q.scratch_at(1024);
    let mut f: KVec<u8> = KVec::new();
    f.resize(1024 - 64, 0, GFP_KERNEL)?;
    let mut put = |at: usize, v: u64| {
        if let Some(b) = f.get_mut(at..).and_then(|b| b.first_chunk_mut()) {
            *b = v.to_le_bytes();
        }
    };
    const UC: usize = 8;
    put(UC, 1 | 2 | 4);
    put(UC + 16, st.sas_sp);
    put(UC + 24, u64::from(st.sas_flags));
    put(UC + 32, st.sas_size);
    const MC: usize = UC + 40;
    put(MC + 8 * 13, 0);
    put(MC + 8 * 15, q.stack());
    put(MC + 8 * 16, q.park_ip());
    put(MC + 8 * 17, 0x202);
    put(MC + 8 * 18, 0x33 | 0x2b << 48);
    put(
        MC + 8 * 23,
        if drops(Carried::Xstate) { 0 } else { fpstate },
    );
    put(MC + 8 * 32, !0);

    let mut x = task::xstate_for_frame(xstate)?;
    // The bytes that are reserved for software contain a magic number, sizes and features.
    let features = u64::read_from_prefix(x.get(464..).ok_or(EBADMSG)?)
        .map_err(bad)?
        .0;
    let size = x.len() as u32;
    let sw: KVec<u8> = joined(&[
        &0x4650_5853u32.to_le_bytes(),
        &size.checked_add(4).ok_or(EBADMSG)?.to_le_bytes(),
        &features.to_le_bytes(),
        &size.to_le_bytes(),
        &[0; 28],
    ])?;
    x.get_mut(464..512).ok_or(EBADMSG)?.copy_from_slice(&sw);
    x.extend_from_slice(&0x4650_5845u32.to_le_bytes(), GFP_KERNEL)?;
    let all = joined(&[&f, &x])?;
    let mut call = Syscall::new(nr::RT_SIGRETURN, &[])
        .with(frame, all)
        .expecting(Expect::Exactly(0));
    call.stack = q.scratch_at(64 + 8);
    push(call)?;
    Ok(c)
}
