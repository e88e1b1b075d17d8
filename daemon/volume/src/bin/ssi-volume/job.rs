// SPDX-License-Identifier: MIT OR Apache-2.0

//! Works on a question in a thread, so that the agent can look after its copy meanwhile.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process};
use unum_volume::{Answer, Question, Task};

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// So much is kept of the end of what a program prints.
const SAID_BYTES: u64 = 4000;

/// What the work and the agent tell each other.
#[derive(Default)]
pub struct Control {
    is_cancelled: AtomicBool,
    progress: Mutex<Option<(u64, u64)>>,
}

impl Control {
    /// Fails when the question is withdrawn.
    pub fn go_on(&self) -> Result<()> {
        ensure!(
            !self.is_cancelled.load(Ordering::Relaxed),
            "it was cancelled"
        );
        Ok(())
    }

    pub fn pause(&self) -> Result<()> {
        thread::sleep(LOOK_EVERY);
        self.go_on()
    }

    pub fn tell(&self, done_bytes: u64, all_bytes: u64) {
        if let Ok(mut progress) = self.progress.lock() {
            *progress = Some((done_bytes.min(all_bytes), all_bytes));
        }
    }

    /// Runs a program that may take hours, and calls `look` meanwhile. Returns its exit status, and the end of its output.
    pub fn run(&self, command: &mut Command, look: impl Fn()) -> Result<(i32, String)> {
        let mut log = File::from(memfd_create("output", MemfdFlags::CLOEXEC)?);
        command.env("LC_ALL", "C").stdin(Stdio::null());
        let command = command.stdout(log.try_clone()?).stderr(log.try_clone()?);
        let mut child = command.spawn()?;
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            if self.pause().is_err() {
                kill_process(Pid::from_child(&child), Signal::TERM)?;
            }
            look();
        };
        self.go_on()?;
        let (mut said, length) = (Vec::new(), log.metadata()?.len());
        log.seek(SeekFrom::Start(length.saturating_sub(SAID_BYTES)))?;
        log.read_to_end(&mut said)?;
        let code = status.code().context("a signal has ended its program")?;
        Ok((code, String::from_utf8_lossy(&said).trim().to_owned()))
    }
}

pub struct Job {
    /// The number of its question.
    pub number: u64,
    /// Whether it may take hours. Nothing else may begin before such a job has ended.
    pub is_long: bool,
    control: Arc<Control>,
    thread: JoinHandle<Answer>,
}

impl Job {
    pub fn start(
        (number, question): &(u64, Question),
        work: impl FnOnce(&Control) -> Answer + Send + 'static,
    ) -> Self {
        let (control, shared) = {
            let control = Arc::<Control>::default();
            (Arc::clone(&control), control)
        };
        // These hang with a server that does not answer.
        let is_short = matches!(
            question,
            Question::Do(_, Task::Try | Task::FindUnlinked | Task::Quota { .. })
        );
        Self {
            number: *number,
            is_long: !is_short,
            control,
            thread: thread::spawn(move || work(&shared)),
        }
    }

    pub fn cancel(&self) {
        self.control.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }

    pub fn progress(&self) -> Option<(u64, u64)> {
        *self.control.progress.lock().ok()?
    }

    pub fn answer(self) -> Answer {
        self.thread.join().unwrap_or_else(|_| Answer {
            to: self.number,
            obstacle: Some("its agent has failed: see its journal".into()),
            ..Answer::default()
        })
    }
}
