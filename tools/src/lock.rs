// SPDX-License-Identifier: MIT OR Apache-2.0

//! Runs commands while a lock is held, and lists the locks.
//!
//! The lock belongs to a session of the daemon, which is tied to the command. If this tool is killed, the daemon keeps the
//! lock until the command has ended. If the daemon is restarted, this tool continues the session on a new connection. If
//! it still waits for the lock, it requests the lock again.
//!
//! While the command runs, the lock is renewed. Each renewal is valid for `ttl`, counted from the moment at which it
//! was requested. The next one is requested after a third of `ttl`. If it has not succeeded when a sixth of `ttl` is
//! left, the lock counts as lost, and the command is told to end. All times are those of the boot clock: when the
//! machine was suspended, the lease may be over.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, ExitStatus};
use std::sync::mpsc;
use std::time::Duration;

use clap::{Args, Subcommand};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Serialize;
use serde_json::{Value, json};
use unum_api::INTERFACE;
use unum_api::boot_clock::now;
use unum_api::lock::Mode;
use unum_api::lock::{
    AcquireParameters, AcquireReply, EndHoldersParameters, GuardParameters, LocksReply, Party,
    ReleaseParameters, ResumeParameters,
};
use unum_api::varlink::{self, Client};
use unum_pod_commands::units::seconds;

use crate::fail::Fail;
use crate::out::{Output, Show, print, table};
use crate::sys::as_started;
use crate::{ask, out};

/// Longest wait for the daemon's answer, not counting the wait for a lock.
const ANSWER_IN: Duration = Duration::from_secs(60);
/// Longest wait for the release of the lock after the command has ended. If it fails, the daemon releases the lock
/// later.
const RELEASE_IN: Duration = Duration::from_secs(5);
/// A daemon that is restarted answers again within this time.
const BACK_IN: Duration = Duration::from_secs(30);
/// Time that a command gets to end.
const END_IN: Duration = Duration::from_secs(5);
/// Environment variable in which a command finds the fencing token of the lock.
const TOKEN: &str = "SSI_LOCK_TOKEN";
/// Environment variable with the session of the surrounding `ssictl lock`. It allows deadlocks to be detected.
const SESSION: &str = "SSI_LOCK_SESSION";

/// When the machine was suspended, this tool looks at the clock within this time after it has woken up.
const LOOK: Duration = Duration::from_secs(1);
/// Pause before a failed call is repeated.
const AGAIN: Duration = Duration::from_secs(1);

/// `ssictl lock`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct Lock {
    #[command(subcommand)]
    pub(crate) command: Option<LockCommand>,
    #[command(flatten)]
    pub(crate) run: LockRun,
}

/// The subcommands of `ssictl lock`.
#[derive(Debug, Subcommand)]
pub(crate) enum LockCommand {
    /// List the locks that are held, their holders, and who waits for them
    Ls(Show),
}

/// `ssictl lock NAME -- CMD`.
#[derive(Args, Debug)]
pub(crate) struct LockRun {
    /// Name of the lock. Users who are not administrators can only use names that begin with `u`, their user ID and `/`
    #[arg(required = true)]
    pub(crate) name: Option<String>,
    /// Share the lock with other readers
    #[arg(long)]
    pub(crate) read: bool,
    /// Longest wait for the lock; 0 means not to wait (default: one day)
    #[arg(long, value_name = "DURATION", default_value = "86400", hide_default_value = true, value_parser = seconds(0..=86_400_u64))]
    pub(crate) wait: u64,
    /// The lock is released if nothing was heard of this node for this time. The command is terminated before
    /// that
    #[arg(long, value_name = "DURATION", default_value = "15", value_parser = seconds(1..=3600_u64))]
    pub(crate) ttl: u64,
    /// Take the lock away from its holders on this node, with all locks of their sessions. For administrators
    #[arg(long, conflicts_with = "run")]
    pub(crate) end: bool,
    /// The command and its arguments. The command finds the fencing token of the lock in SSI_LOCK_TOKEN
    #[arg(last = true, required_unless_present = "end", value_name = "CMD")]
    pub(crate) run: Vec<OsString>,
}

/// A lock that is held.
struct Lease {
    client: Client,
    /// Whether the connection has ended or does not answer any more.
    is_cut: bool,
    socket: PathBuf,
    session: String,
    /// The process that the daemon has to know of.
    guarded: Option<u32>,
    name: String,
    ttl: Duration,
    /// When the last successful renewal was requested.
    renewed: Duration,
}

impl Lease {
    /// When the lock expires unless it is renewed.
    fn ends(&self) -> Duration {
        self.renewed + self.ttl
    }

    /// Whether the session needs a new connection.
    fn is_cut(&mut self) -> bool {
        self.is_cut |= self.client.is_closed();
        self.is_cut
    }

    /// Calls a method for which the answer does not matter, only whether it succeeds before `until`.
    fn call(
        &mut self,
        method: &str,
        parameters: &impl Serialize,
        until: Duration,
    ) -> Result<(), varlink::Error> {
        self.client.set_timeout(until.saturating_sub(now()))?;
        let method = format!("{INTERFACE}.{method}");
        let done = self.client.call::<Value>(&method, parameters, drop);
        // The answer to this call may still come: it must not be taken for that to the next one.
        self.is_cut |= matches!(&done, Err(e) if !matches!(e, varlink::Error::Reply { .. }));
        done.map(drop)
    }

    fn renew(&mut self) -> Result<(), varlink::Error> {
        let asked = now();
        // If the lease may be over, the cluster still knows whether the lock was given on.
        let left = self.ends().saturating_sub(asked).max(LOOK);
        let until = asked + left * 3 / 4;
        self.reconnect(until)?;
        self.call("Renew", &json!({}), until)?;
        self.renewed = asked;
        Ok(())
    }

    /// Continues the session on a new connection if the old one has ended.
    fn reconnect(&mut self, until: Duration) -> Result<(), varlink::Error> {
        if !self.is_cut() {
            return Ok(());
        }
        self.client = ask::connect(&self.socket, Some(until.saturating_sub(now()).max(AGAIN)))?;
        let session = self.session.clone();
        self.call("Resume", &ResumeParameters { session }, until)?;
        self.is_cut = false;
        if let Some(pid) = self.guarded {
            // This fails if the command has ended already.
            let _ = self.guard(pid, until);
        }
        Ok(())
    }

    /// Tells the daemon to hold the lock as long as the process `pid` runs, even if this tool is killed.
    fn guard(&mut self, pid: u32, until: Duration) -> Result<(), varlink::Error> {
        self.guarded = Some(pid);
        self.call("Guard", &GuardParameters { pid }, until)
    }

    /// Releases the lock. Waits for it, so that the lock is free when this tool ends.
    fn release(mut self) {
        let until = now() + RELEASE_IN;
        let name = self.name.clone();
        let parameters = ReleaseParameters { name };
        while now() < until {
            let released = self.reconnect(until);
            match released.and_then(|()| self.call("Release", &parameters, until)) {
                Err(e) if e.is_passing() => std::thread::sleep(AGAIN / 4),
                // A refusal means that the session has ended, and with it the lock.
                _ => return,
            }
        }
    }
}

/// A queue of received signals.
struct Signals(mpsc::Receiver<Signal>);

impl Signals {
    /// Catches signals that would end this process, and SIGCHLD. Signals that are ignored stay ignored. The signals are
    /// caught rather than blocked, because the command would inherit blocked signals.
    fn new() -> io::Result<Self> {
        let wanted = [
            Signal::SIGINT,
            Signal::SIGQUIT,
            Signal::SIGTERM,
            Signal::SIGHUP,
        ];
        let ignored = ignored(&fs::read_to_string("/proc/self/status")?);
        let caught = wanted.into_iter().filter(|s| !has(ignored, *s));
        let caught = caught.chain([Signal::SIGCHLD]).map(|s| s as i32);
        let mut signals = signal_hook::iterator::Signals::new(caught)?;
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || {
            for number in &mut signals {
                let told = Signal::try_from(number).map(|s| sender.send(s));
                if !matches!(told, Ok(Ok(()))) {
                    return;
                }
            }
        });
        Ok(Self(receiver))
    }

    /// The next signal, if one arrives before `until` and within [`LOOK`].
    fn next(&self, until: Duration) -> Option<Signal> {
        let left = until.saturating_sub(now());
        self.0.recv_timeout(left.min(LOOK)).ok()
    }
}

/// The ignored signals as a bit mask, from `/proc/PID/status`.
fn ignored(status: &str) -> u64 {
    let line = status.lines().find_map(|l| l.strip_prefix("SigIgn:"));
    line.and_then(|l| u64::from_str_radix(l.trim(), 16).ok())
        .unwrap_or(0)
}

fn has(signals: u64, signal: Signal) -> bool {
    signals >> (signal as i32 - 1) & 1 != 0
}

/// Runs a command while the lock is held. Returns the command's exit status.
pub(crate) fn run(socket: &Path, a: &LockRun) -> Result<ExitCode, Fail> {
    let Some((program, arguments)) = a.run.split_first() else {
        return Err(Fail::said("no command", ""));
    };
    let (mut lease, reply) = acquire(socket, a)?;
    let signals = Signals::new().map_err(|e| Fail::other(&e))?;
    let child = as_started(&mut Command::new(program))
        .args(arguments)
        .env(TOKEN, reply.token.to_string())
        .env(SESSION, reply.session)
        .spawn();
    let mut child = child.map_err(|e| Fail::unrunnable(&program.to_string_lossy(), &e))?;
    // This fails if the command has ended already. Then it needs no lock.
    let _ = lease.guard(child.id(), now() + ANSWER_IN);
    let why = match hold(&mut lease, &signals, &mut child) {
        Ok(status) => {
            lease.release();
            return Ok(exit_code(status));
        }
        Err(why) => why,
    };
    tell(&child, Signal::SIGTERM);
    let until = now() + END_IN;
    while now() < until && !has_ended(&mut child) {
        signals.next(until);
    }
    Err(Fail::lost(&why))
}

fn acquire(socket: &Path, a: &LockRun) -> Result<(Lease, AcquireReply), Fail> {
    let until = now() + Duration::from_secs(a.wait);
    let mut parameters = AcquireParameters {
        name: a.name.clone().unwrap_or_default(),
        mode: if a.read { Mode::Read } else { Mode::Write },
        wait_ms: None,
        ttl_ms: Some(a.ttl * 1000),
        parent: std::env::var(SESSION).ok(),
    };
    // Set while the daemon is restarted.
    let mut back_by = Duration::ZERO;
    let (begun, client, reply) = loop {
        let asked = now();
        let wait = until.saturating_sub(asked);
        if a.wait > 0 {
            let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
            parameters.wait_ms = Some(wait_ms.max(1));
        }
        let call = || {
            let mut client = ask::connect(socket, Some(wait + ANSWER_IN))?;
            let reply = acquire_on(&mut client, &parameters)?;
            Ok((client, reply))
        };
        match call() {
            Ok((client, reply)) => break (asked, client, reply),
            Err(e) if now() < back_by && e.is_passing() => {}
            // A daemon that refuses connections closes them at once.
            Err(varlink::Error::Closed) if now() - asked >= LOOK => back_by = now() + BACK_IN,
            Err(e) => return Err(Fail::call(socket, e)),
        }
        std::thread::sleep(AGAIN);
    };
    let ttl = Duration::from_millis(reply.ttl_ms);
    let mut lease = Lease {
        client,
        is_cut: false,
        socket: socket.to_owned(),
        session: reply.session.clone(),
        guarded: None,
        name: parameters.name,
        ttl,
        renewed: begun,
    };
    if now() - begun > ttl / 3 {
        // The daemon has renewed the lock during the wait, but its answer does not say when.
        lease.renewed = now();
        lease.renew().map_err(|e| Fail::call(socket, e))?;
    }
    Ok((lease, reply))
}

fn acquire_on(
    client: &mut Client,
    parameters: &impl Serialize,
) -> Result<AcquireReply, varlink::Error> {
    client.call(&format!("{INTERFACE}.Acquire"), parameters, drop)
}

/// Keeps the lock until the command has ended. Returns the reason if the lock is lost.
fn hold(lease: &mut Lease, signals: &Signals, child: &mut Child) -> Result<ExitStatus, String> {
    let mut again = now();
    loop {
        if let Some(status) = child.try_wait().map_err(|e| e.to_string())? {
            return Ok(status);
        }
        let next = match lease.is_cut() {
            true => again,
            false => again.max(lease.renewed + lease.ttl / 3),
        };
        match signals.next(next) {
            // The terminal sends these signals to the command as well.
            Some(Signal::SIGINT | Signal::SIGQUIT | Signal::SIGCHLD) => {}
            Some(signal) => tell(child, signal),
            None if now() >= next => match lease.renew() {
                Ok(()) => {}
                Err(e) if e.is_passing() && now() < lease.ends() - lease.ttl / 6 => {
                    again = now() + AGAIN;
                }
                Err(e) => return Err(Fail::call(&lease.socket, e).message().to_owned()),
            },
            None => {}
        }
    }
}

/// Sends a signal to the command. Its process ID stays valid until its exit status has been read.
fn tell(child: &Child, signal: Signal) {
    if let Ok(pid) = i32::try_from(child.id()) {
        // This fails if the command has ended. Then it needs no signal.
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

fn has_ended(child: &mut Child) -> bool {
    !matches!(child.try_wait(), Ok(None))
}

/// The exit status that a shell would return.
fn exit_code(status: ExitStatus) -> ExitCode {
    use std::os::unix::process::ExitStatusExt;
    let code = status.code().or_else(|| status.signal().map(|s| 128 + s));
    ExitCode::from(code.and_then(|c| u8::try_from(c).ok()).unwrap_or(1))
}

/// Ends the sessions of this node that hold a lock.
pub(crate) fn end(socket: &Path, name: Option<String>) -> Result<(), Fail> {
    let name = name.unwrap_or_default();
    ask::once::<Value>(socket, "EndHolders", &EndHoldersParameters { name }).map(drop)
}

/// Lists the locks.
pub(crate) fn list(socket: &Path, output: Output) -> Result<(), Fail> {
    let reply: LocksReply = ask::once(socket, "Locks", &json!({}))?;
    if output == Output::Json {
        return out::json(&reply.locks);
    }
    let mut rows = table(
        ["NAME", "STATE", "MODE", "NODE", "UID", "TOKEN"],
        &[3, 4, 5],
    );
    for lock in reply.locks {
        let mut row = |p: &Party, state: &str| {
            let token = if p.token == 0 {
                String::new()
            } else {
                p.token.to_string()
            };
            rows.add_row([
                lock.name.clone(),
                state.to_owned(),
                p.mode.name().to_owned(),
                p.node.to_string(),
                p.uid.to_string(),
                token,
            ]);
        };
        lock.holders.iter().for_each(|p| row(p, "held"));
        lock.waiting.iter().for_each(|p| row(p, "waiting"));
    }
    print(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_known() {
        let bits = ignored("Name:\tx\nSigIgn:\t0000000000000003\nSigCgt:\t00000000000000ff\n");
        assert!(has(bits, Signal::SIGHUP) && has(bits, Signal::SIGINT));
        assert!(!has(bits, Signal::SIGTERM));
        assert_eq!(ignored("nothing"), 0);
    }
}
