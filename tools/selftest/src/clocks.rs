// SPDX-License-Identifier: MIT OR Apache-2.0

//! Checks that clocks never go back, and that a timer goes on.

use std::fs::File;
use std::io::Read;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime,
    timerfd_create, timerfd_gettime, timerfd_settime,
};

use crate::waiting::{self, Check};

const CLOCKS: [ClockId; 5] = [
    ClockId::Monotonic,
    ClockId::MonotonicRaw,
    ClockId::Boottime,
    ClockId::ProcessCPUTime,
    ClockId::ThreadCPUTime,
];
const TICK: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 50_000_000,
};

fn watch_clocks() -> Check {
    waiting::prepared_in_thread(|| {
        let mut last = CLOCKS.map(clock_gettime);
        Ok(move || {
            let mut goes_on = true;
            while goes_on {
                goes_on = waiting::goes_on();
                let now = CLOCKS.map(clock_gettime);
                for ((clock, now), last) in CLOCKS.iter().zip(now).zip(last) {
                    ensure!(now >= last, "the clock {clock:?} has gone back");
                }
                last = now;
            }
            Ok(())
        })
    })
}

pub(crate) fn prepare() -> Result<Check> {
    let watcher = watch_clocks();
    let mut timer = File::from(timerfd_create(
        TimerfdClockId::Monotonic,
        TimerfdFlags::CLOEXEC,
    )?);
    let periodic = Itimerspec {
        it_interval: TICK,
        it_value: TICK,
    };
    timerfd_settime(&timer, TimerfdTimerFlags::empty(), &periodic)?;
    Ok(Box::new(move || {
        ensure!(
            timerfd_gettime(&timer)?.it_interval == TICK,
            "a timer has another interval"
        );
        let began = Instant::now();
        // The first read may find old ticks, and the second a tick that is just due.
        (0..3).try_for_each(|_| timer.read_exact(&mut [0; 8]))?;
        ensure!(
            began.elapsed() >= Duration::try_from(TICK)?,
            "the clock is slower than a timer"
        );
        watcher()
    }))
}
