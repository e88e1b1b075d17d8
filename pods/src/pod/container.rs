// SPDX-License-Identifier: MIT OR Apache-2.0

//! Starts a container, watches it, and starts it again.

use std::fs;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::PodSpec;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use serde::Deserialize;
use unum_api::pods::SLICES;

use super::probe::{Prober, Target};
use super::{Place, lacking, scratch};
use crate::machine::{self, SOON, make_dir};

pub const TICK: Duration = Duration::from_millis(500);
pub const RUNNING: &str = "Running";
pub const NOT_RUN: &str = "RunContainerError";
/// The exit code after SIGKILL.
const KILLED: i32 = 137;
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
}

fn inspect(name: &str) -> Result<Inspected> {
    let format = "--format={{json .State}}";
    let said = machine::run(SOON, &["podman", "container", "inspect", format, name])?;
    Ok(serde_json::from_str(&said)?)
}

fn process(pid: i32) -> Option<OwnedFd> {
    pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()
}

/// How many processes the OOM killer has ended in the slice of a pod. podman's `OOMKilled` stays set in later runs, and is missing if
/// systemd removes the cgroup of the container before conmon has read it.
fn oom_kills(slice: &str) -> Option<u64> {
    fs::read_to_string(format!("/sys/fs/cgroup{slice}/memory.events"))
        .ok()?
        .lines()
        .find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
}

pub fn ends_within(process: Option<&OwnedFd>, time: Duration) -> bool {
    process.is_none_or(|fd| {
        poll(
            &mut [PollFd::new(fd, PollFlags::IN)],
            Timespec::try_from(time).ok().as_ref(),
        ) == Ok(1)
    })
}

/// Starts the container that has the network of a pod, and returns its process.
pub fn start_infra(place: Place) -> Result<OwnedFd> {
    let format = "--format={{.InfraContainerID}}";
    let id = machine::run(SOON, &["podman", "pod", "inspect", format, place.0])?;
    machine::run(SOON, &["podman", "start", &id])?;
    process(inspect(&id)?.pid).context("its infra container has ended")
}

/// How a run of a container has ended.
enum Outcome {
    /// It is an init container, and has done its work.
    Complete,
    Ended(String),
    NotStarted(String),
}

pub struct Keeper<'a> {
    pub place: Place<'a>,
    pub pod: &'a PodSpec,
    pub is_init: bool,
    pub target: Target<'a>,
    pub grace: Duration,
    pub state: &'a Mutex<State>,
    pub end: End<'a>,
    /// Whether a ConfigMap or Secret has other values for its variables now. podman cannot give it those.
    pub is_outdated: &'a dyn Fn() -> bool,
}

impl Keeper<'_> {
    /// podman would add as much swap as the limit, and leave half a container after the OOM killer. Returns the slice of the pod.
    fn settle_cgroup(&self, pid: i32) -> Result<String> {
        let line = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
        let cgroup = line.trim().trim_start_matches("0::");
        let slice = cgroup
            .split('/')
            .find(|part| part.contains("libpod_pod_"))
            .context("it is in no pod")?;
        fs::write(make_dir(SLICES)?.join(slice), self.place.0)?;
        fs::write(format!("/sys/fs/cgroup{cgroup}/memory.oom.group"), "1")?;
        // A kernel may keep no account of swap.
        drop(fs::write(
            format!("/sys/fs/cgroup{cgroup}/memory.swap.max"),
            "0",
        ));
        Ok(cgroup.split_inclusive(slice).take(1).collect())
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
            if self.is_init {
                continue;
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

    /// Makes its process, which does not run the program yet.
    fn prepare(&self) -> Result<()> {
        let Target {
            name, container, ..
        } = &self.target;
        lacking::make_sub_paths(self.place, self.pod, container)?;
        // A volume may still provide the directory.
        if let Some(path) = &container.working_dir {
            lacking::make_working_dir(name, path).unwrap_or_else(|e| eprintln!("{e:#}"));
        }
        machine::run(SOON, &["podman", "init", name]).map(drop)
    }

    fn logs(&self) -> String {
        let name = &self.target.container.name;
        format!("see `ssictl logs {} {name}`", self.place.0)
    }

    fn run_once(&self, is_first: bool) -> Result<Outcome> {
        if !is_first {
            scratch::reset(&self.target.name).unwrap_or_else(|e| eprintln!("{e:#}"));
            held(self.state).restarts += 1;
        }
        let prepared = self.prepare();
        let begun = inspect(&self.target.name)?;
        if let Err(e) = prepared {
            return Ok(Outcome::NotStarted(format!("cannot start: {e:#}")));
        }
        let (main, monitor) = (process(begun.pid), begun.conmon_pid.and_then(process));
        let slice = self.settle_cgroup(begun.pid).ok();
        let kills = || slice.as_deref().and_then(oom_kills);
        let earlier_kills = kills();
        machine::run(SOON, &["podman", "start", &self.target.name])?;
        if self.is_init {
            let (name, mut state) = (&self.target.container.name, held(self.state));
            state.phase = "Init";
            state.why = format!("its init container {name} runs: {}", self.logs());
        }
        let stopped = self.watch(main.as_ref());
        held(self.state).is_ready = false;
        if stopped.is_some() {
            self.stop()?;
        }
        // It records the exit code, and cleans up.
        ends_within(monitor.as_ref(), Duration::from_mins(1));
        if let Some(how) = stopped {
            return Ok(Outcome::Ended(how));
        }
        Ok(match inspect(&self.target.name)?.exit_code {
            0 if self.is_init => Outcome::Complete,
            KILLED if kills() > earlier_kills => {
                Outcome::Ended("was OOMKilled: raise resources.limits.memory".into())
            }
            code => Outcome::Ended(format!("exited with code {code}: {}", self.logs())),
        })
    }

    /// Until the end, until podman fails, until it is outdated and does not run, or until it is complete. Returns whether it is.
    pub fn keep(&self) -> Result<bool> {
        let (mut pause, mut is_first) = (Duration::ZERO, true);
        while !self.end.has_come() && !(self.is_outdated)() {
            let begun = Instant::now();
            let outcome = self.run_once(std::mem::take(&mut is_first))?;
            if begun.elapsed() > 2 * LONGEST_PAUSE {
                pause = Duration::ZERO;
            }
            let (phase, how) = match outcome {
                Outcome::Complete => return Ok(true),
                Outcome::Ended(how) | Outcome::NotStarted(how) if self.is_init => {
                    ("Init:Error", how)
                }
                Outcome::NotStarted(how) => (NOT_RUN, how),
                Outcome::Ended(how) if pause.is_zero() => ("Error", how),
                Outcome::Ended(how) => ("CrashLoopBackOff", how),
            };
            {
                let mut state = held(self.state);
                (state.phase, state.why) = (phase, format!("{} {how}", self.target.container.name));
                eprintln!("{}", state.why);
            }
            self.end.back_off(&mut pause, self.is_outdated);
        }
        Ok(false)
    }
}
