// SPDX-License-Identifier: MIT OR Apache-2.0

//! Watches a container, and starts it again.

use std::fs;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use serde::Deserialize;
use unum_api::pods::SLICES;

use super::Place;
use super::probe::{Prober, Target};
use crate::machine::{self, SOON, make_dir};

pub const TICK: Duration = Duration::from_millis(500);
pub const RUNNING: &str = "Running";
const FIRST_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_mins(5);

/// Whether the pod is to end.
pub struct End<'a>(pub &'a AtomicBool);

impl End<'_> {
    pub fn has_come(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Waits before another attempt, and makes the next pause longer.
    pub fn back_off(&self, pause: &mut Duration, is_mended: impl Fn() -> bool) {
        let until = Instant::now() + *pause;
        while Instant::now() < until && !self.has_come() && !is_mended() {
            sleep(TICK);
        }
        *pause = (*pause * 2).clamp(FIRST_PAUSE, LONGEST_PAUSE);
    }
}

pub fn held<T>(lock: &Mutex<T>) -> MutexGuard<'_, T> {
    lock.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Clone, Debug, Default)]
pub struct State {
    pub phase: &'static str,
    pub why: String,
    pub is_ready: bool,
    pub restarts: u32,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Inspected {
    pid: i32,
    conmon_pid: Option<i32>,
    exit_code: i32,
    #[serde(rename = "OOMKilled")]
    is_out_of_memory: bool,
}

fn process(pid: i32) -> Option<OwnedFd> {
    pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()
}

fn ends_within(process: Option<&OwnedFd>, time: Duration) -> bool {
    process.is_none_or(|fd| {
        poll(
            &mut [PollFd::new(fd, PollFlags::IN)],
            Timespec::try_from(time).ok().as_ref(),
        ) == Ok(1)
    })
}

pub struct Keeper<'a> {
    pub place: Place<'a>,
    pub target: Target<'a>,
    pub grace: Duration,
    pub state: &'a Mutex<State>,
    pub end: End<'a>,
}

impl Keeper<'_> {
    fn inspect(&self) -> Result<Inspected> {
        Ok(serde_json::from_str(&machine::run(
            SOON,
            &[
                "podman",
                "container",
                "inspect",
                "--format={{json .State}}",
                &self.target.name,
            ],
        )?)?)
    }

    /// podman would add as much swap as the limit, and leave half a container after the OOM killer.
    fn settle_cgroup(&self, pid: i32) -> Result<()> {
        let line = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
        let cgroup = line.trim().trim_start_matches("0::");
        if let Some(slice) = cgroup.split('/').find(|part| part.contains("libpod_pod_")) {
            fs::write(make_dir(SLICES)?.join(slice), self.place.0)?;
            fs::write(format!("/sys/fs/cgroup{cgroup}/memory.oom.group"), "1")?;
            fs::write(format!("/sys/fs/cgroup{cgroup}/memory.swap.max"), "0")?;
        }
        Ok(())
    }

    fn stop(&self) -> Result<()> {
        let (begun, hook) = (
            Instant::now(),
            self.target
                .container
                .lifecycle
                .clone()
                .and_then(|all| all.pre_stop)
                .unwrap_or_default(),
        );
        if let Some(Err(e)) = hook
            .exec
            .map(|action| self.target.exec(&action, self.grace))
        {
            eprintln!("preStop of {}: {e}", self.target.name);
        }
        sleep(
            Duration::from_secs(hook.sleep.map_or(0, |time| time.seconds.unsigned_abs()))
                .min(self.grace),
        );
        let left = self
            .grace
            .as_secs()
            .saturating_sub(begun.elapsed().as_secs())
            .max(2);
        machine::run(
            SOON + left,
            &[
                "podman",
                "stop",
                &format!("--time={left}"),
                &self.target.name,
            ],
        )
        .map(drop)
    }

    /// Probes it until it ends, or must be stopped, which it says why.
    fn watch(&self, main: Option<&OwnedFd>) -> Option<String> {
        let (said, last_end) = (self.target.container, held(self.state).why.clone());
        let [mut startup, mut liveness, mut readiness] = [
            &said.startup_probe,
            &said.liveness_probe,
            &said.readiness_probe,
        ]
        .map(|probe| probe.as_ref().map(Prober::new));
        let verdict = |prober: &mut Option<Prober>| {
            prober.as_mut().map_or(Some(Ok(())), |prober| {
                prober.try_if_due(&self.target);
                prober.verdict.clone()
            })
        };
        while !ends_within(main, TICK) {
            if self.end.has_come() {
                return Some("was stopped".into());
            }
            let mut ready = verdict(&mut startup);
            if let Some(Err(why)) = ready {
                return Some(format!("failed its startupProbe: {why}"));
            } else if ready.is_some() {
                startup = None;
                if let Some(Err(why)) = verdict(&mut liveness) {
                    return Some(format!("failed its livenessProbe: {why}"));
                }
                ready = verdict(&mut readiness);
            }
            let mut state = held(self.state);
            (state.phase, state.is_ready) = (RUNNING, ready == Some(Ok(())));
            state.why = ready.and_then(Result::err).map_or_else(
                || last_end.clone(),
                |why| format!("{} fails its readinessProbe: {why}", said.name),
            );
        }
        None
    }

    /// Returns how it has ended.
    fn run_once(&self, is_first: bool) -> Result<String> {
        if !is_first {
            machine::run(SOON, &["podman", "start", &self.target.name])?;
            held(self.state).restarts += 1;
        }
        let begun = self.inspect()?;
        let (main, monitor) = (process(begun.pid), begun.conmon_pid.and_then(process));
        drop(self.settle_cgroup(begun.pid));
        let stopped = self.watch(main.as_ref());
        held(self.state).is_ready = false;
        if stopped.is_some() {
            self.stop()?;
        }
        // It cleans up, and would stop a pod that is started meanwhile.
        ends_within(monitor.as_ref(), Duration::from_mins(1));
        let ended = |how: Inspected| match how.is_out_of_memory {
            true => "was OOMKilled: raise resources.limits.memory".into(),
            false => format!(
                "exited with code {}: see `ssictl logs {} {}`",
                how.exit_code, self.place.0, self.target.container.name
            ),
        };
        stopped.map_or_else(|| self.inspect().map(ended), Ok)
    }

    /// Until the end, or until podman fails.
    pub fn keep(&self) -> Result<()> {
        let (mut pause, mut is_first) = (Duration::ZERO, true);
        while is_first || !self.end.has_come() {
            let (begun, how) = (
                Instant::now(),
                self.run_once(std::mem::take(&mut is_first))?,
            );
            if begun.elapsed() > 2 * LONGEST_PAUSE {
                pause = Duration::ZERO;
            }
            {
                let mut state = held(self.state);
                (state.phase, state.why) = (
                    if pause.is_zero() {
                        "Error"
                    } else {
                        "CrashLoopBackOff"
                    },
                    format!("{} {how}", self.target.container.name),
                );
                eprintln!("{}", state.why);
            }
            self.end.back_off(&mut pause, || false);
        }
        Ok(())
    }
}
