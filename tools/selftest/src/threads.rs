// SPDX-License-Identifier: MIT OR Apache-2.0

//! Checks threads that contend for a lock, their signals, and a child process.

use std::cell::Cell;
use std::io::{self, Write};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, fs, process};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{SigSet, Signal, raise};
use rustix::thread::gettid;

use crate::waiting::{self, Check};

/// The argument of the child process.
pub(crate) const CHILD: &str = "child";

static UNDER_LOCK: Mutex<u64> = Mutex::new(0);
static OF_ALL: AtomicU64 = AtomicU64::new(0);
thread_local!(static OWN: Cell<u64> = const { Cell::new(0) });

/// Copies its input to its output.
pub(crate) fn be_child() -> Result<()> {
    io::copy(&mut io::stdin(), &mut io::stdout())?;
    Ok(())
}

fn pending_signals() -> Result<Option<String>> {
    let status = fs::read_to_string("/proc/thread-self/status")?;
    let line = status.lines().find(|line| line.starts_with("SigPnd:"));
    Ok(line.map(str::to_owned))
}

/// A thread that has this signal blocked and pending, and counts.
fn counter(signal: Signal) -> Check {
    waiting::prepared_in_thread(move || {
        SigSet::from(signal).thread_set_mask()?;
        raise(signal)?;
        let (tid, pending) = (gettid(), pending_signals()?);
        Ok(move || {
            let mut rounds = 0;
            while let Ok(mut sum) = UNDER_LOCK.lock() {
                if !waiting::goes_on() {
                    break;
                }
                *sum += 1;
                rounds += 1;
                OWN.set(std::hint::black_box(OWN.get()) + 1);
            }
            OF_ALL.fetch_add(rounds, Ordering::SeqCst);
            ensure!(OWN.get() == rounds, "a thread-local variable has changed");
            ensure!(gettid() == tid, "a thread has another ID");
            ensure!(
                SigSet::thread_get_mask()? == signal.into(),
                "a thread blocks other signals"
            );
            ensure!(pending_signals()? == pending, "a pending signal is gone");
            Ok(())
        })
    })
}

pub(crate) fn prepare() -> Result<Check> {
    let pid = process::id();
    let mut command = Command::new(env::current_exe()?);
    let mut child = command
        .arg(CHILD)
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut input = child.stdin.take().context("no pipe")?;
    input.write_all(b"before, ")?;
    // These signals end no process if a broken module unblocks them.
    let threads = [Signal::SIGWINCH, Signal::SIGURG, Signal::SIGCHLD].map(counter);
    Ok(Box::new(move || {
        threads.into_iter().try_for_each(|check| check())?;
        let agree = UNDER_LOCK
            .lock()
            .is_ok_and(|sum| *sum == OF_ALL.load(Ordering::SeqCst));
        ensure!(agree, "threads have miscounted under a lock");
        ensure!(process::id() == pid, "the process has another ID");
        input.write_all(b"after")?;
        drop(input);
        let done = child.wait_with_output().context("the child is lost")?;
        ensure!(
            done.status.success(),
            "the child has ended with {}",
            done.status
        );
        ensure!(
            done.stdout == b"before, after",
            "the child has another output"
        );
        Ok(())
    }))
}
