// SPDX-License-Identifier: GPL-2.0-only

//! Timers of timerfd_create(2).

use super::{bytes_of, only, state_in, Creator, Ends, Kind, MAX_TEXT_BYTES};
use crate::base::bytes::joined;
use crate::base::mailbox::mailbox;
use crate::image::{fdinfo, TimerState};
use crate::puppet::{Chain, Next, Puppet, Syscall};
use crate::sys::fs::file::Held;
use crate::sys::fs::own::clock_ns;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task::{later::realtime_offset_ns, user_write};
use kernel::sync::Arc;
use zerocopy::IntoBytes;

const SET_TICKS: u32 = 0x4008_5400;
/// The flags of timerfd_settime(2).
const ABSOLUTE: u32 = 1;
const CANCEL_ON_SET: u32 = 2;
const CLOCK_REALTIME: u32 = 0;
const NONBLOCK: u64 = 0o4000;
const NS: u64 = 1_000_000_000;
/// A timer with a very short period expires again while this looks at it.
const TRIES: u32 = 20;

pub(super) struct Timer;

/// The state of a timer. Runs in a process that has it open. `scratch` is 8 bytes of its memory.
fn look(file: &Held, scratch: u64) -> Result<TimerState> {
    for _ in 0..TRIES {
        let was_armed = file.timer_lateness().is_some();
        let text = file.text(MAX_TEXT_BYTES)?;
        let timer = fdinfo::timer(&text).ok_or(EOPNOTSUPP)?;
        let mut state = timer.state;
        if was_armed && timer.rest_ns == 0 {
            // It is due, but its interrupt may not have come yet.
            let Some(late_ns) = file.timer_lateness() else {
                continue;
            };
            state.expires_ns = clock_ns(state.clock).saturating_sub(late_ns);
            return Ok(state);
        }
        if timer.rest_ns == 0 && state.ticks != 0 && state.interval_ns != 0 {
            // A periodic timer that has expired stands still until somebody reads how often.
            add_ticks(file, 0, scratch)?;
            continue;
        }
        if timer.rest_ns != 0 {
            state.expires_ns = clock_ns(state.clock).saturating_add(timer.rest_ns);
        }
        return Ok(state);
    }
    Err(EOPNOTSUPP)
}

/// Adds to the number of times that the timer has expired, and starts a periodic one again. Runs like [`look`].
fn add_ticks(file: &Held, mut more: u64, scratch: u64) -> Result {
    for _ in 0..TRIES {
        let mut ticks = 0u64;
        match file.read(ticks.as_mut_bytes(), 0) {
            Err(e) if e == EAGAIN => {}
            r => {
                r?;
            }
        }
        ticks = ticks.saturating_add(more);
        if ticks == 0 {
            return Ok(());
        }
        user_write(scratch, &ticks.to_le_bytes())?;
        file.ioctl(SET_TICKS, scratch)?;
        if file.timer_lateness().is_some() {
            return Ok(());
        }
        let now = fdinfo::timer(&file.text(MAX_TEXT_BYTES)?).ok_or(EOPNOTSUPP)?;
        let has_expired = now.rest_ns == 0 && now.state.interval_ns != 0;
        if !has_expired || now.state.ticks != ticks {
            return Ok(());
        }
        // It has expired after the read, and the ioctl has overwritten that.
        more = 1;
    }
    Ok(())
}

/// How long a timer still has to run, and how many of its periods have ended since it was looked at.
fn rest(t: &TimerState, now: u64) -> (u64, u64) {
    match now.checked_sub(t.expires_ns) {
        None => (t.expires_ns.saturating_sub(now), 0),
        Some(late) => match late
            .checked_div(t.interval_ns)
            .zip(late.checked_rem(t.interval_ns))
        {
            Some((periods, begun)) => (
                t.interval_ns.saturating_sub(begun),
                periods.saturating_add(1),
            ),
            // It expires at once.
            None => (1, 0),
        },
    }
}

/// The times for timerfd_settime(2).
fn times(interval_ns: u64, first_ns: u64) -> [[u64; 2]; 2] {
    [interval_ns, first_ns].map(|ns| [ns / NS, ns % NS])
}

/// Linux measures a span of `CLOCK_REALTIME` on the monotonic clock. So a state ends with the offset between the two clocks.
fn state_here(puppet: &Puppet, state: &[u8]) -> Result<TimerState> {
    let mut t: TimerState = state_in(state)?;
    let is_span = t.clock == CLOCK_REALTIME && t.flags & ABSOLUTE == 0 && t.expires_ns != 0;
    let then = state_in::<u64>(state.get(size_of::<TimerState>()..).unwrap_or_default());
    if let (true, Ok(then)) = (is_span, then) {
        let now = puppet.ask(|| Ok(realtime_offset_ns()))?;
        t.expires_ns = t.expires_ns.wrapping_sub(then).wrapping_add(now);
    }
    Ok(t)
}

impl Kind for Timer {
    fn state(&self, [end, _]: Ends<'_>, puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let file = end.ok_or(EINVAL)?.clone();
        let (scratch, mailbox) = (puppet.scratch(), mailbox()?);
        let out = mailbox.clone();
        puppet.act_stopped(move |_| {
            out.set((look(&file, scratch)?, realtime_offset_ns()));
            Ok(Next::Stay)
        })?;
        let (state, offset_ns) = mailbox.get().ok_or(EIO)?;
        joined(&[state.as_bytes(), offset_ns.as_bytes()])
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let t = state_here(by.puppet, state)?;
        let (puppet, s) = (by.puppet, by.puppet.scratch());
        let create = Syscall::new(nr::TIMERFD_CREATE, &[t.clock.into(), NONBLOCK]);
        let fd = puppet.call(create)?;
        let set = |flags: u32| Syscall::new(nr::TIMERFD_SETTIME, &[fd, flags.into(), s, 0]);
        let mut missed = 0;
        if t.expires_ns != 0
            && t.flags & ABSOLUTE == 0
            && (t.interval_ns == 0 || t.interval_ns >= NS || t.clock == CLOCK_REALTIME)
        {
            let mailbox = mailbox()?;
            let out = mailbox.clone();
            // A chain, because the time runs between the two steps.
            let mut chain = Chain::default();
            chain.act(move || {
                let (first, missed) = rest(&t, clock_ns(t.clock));
                out.set(missed);
                user_write(s, &bytes_of(&times(t.interval_ns, first))?)
            })?;
            let mut calls = KVec::new();
            calls.push(set(t.flags), GFP_KERNEL)?;
            chain.calls(calls)?;
            puppet.run(chain)?;
            missed = mailbox.get().ok_or(EIO)?;
        } else if t.expires_ns != 0 {
            // An absolute time keeps a short period exact. The program would only see it in `/proc`.
            let flags = t.flags & CANCEL_ON_SET | ABSOLUTE;
            puppet.call(set(flags).with(s, bytes_of(&times(t.interval_ns, t.expires_ns))?))?;
        } else if t.interval_ns != 0 || t.flags != 0 {
            // A timer that is not armed still shows these.
            puppet.call(set(t.flags).with(s, bytes_of(&times(t.interval_ns, 0))?))?;
        }
        only(puppet.ask(move || {
            let file = Held::remove(fd as u32)?;
            // It may have expired already.
            add_ticks(&file, t.ticks.saturating_add(missed), s)?;
            Ok(file)
        })?)
    }
}
