// SPDX-License-Identifier: MIT OR Apache-2.0

//! A running `ssi-selftest`, the program that the self-test suspends or moves.
//!
//! It runs as `nobody`, so it takes the way of every user's program, and a suspend saves no person's temporary files.

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::chown;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, Signal};
use rustix::process::{Pid, kill_process};
use serde::Serialize;
use unum_api::checkpoint::RemoveImageParameters;
use unum_api::proof::{SUBJECT, SUBJECT_UID};

use crate::ask;
use crate::fail::Fail;

/// Where its directory is made, and the room that is plenty for that.
const PLACE: &str = "/var/tmp";
const ROOM_BYTES: u64 = 16 << 20;
const ROOM_FILES: u64 = 64;
/// Longest time for its start, and for each check.
const ANSWER_IN: Duration = Duration::from_secs(300);
const MAX_ANSWER_BYTES: u64 = 16 << 10;
/// Its last check is the sixth.
const CHECKS: usize = 6;
/// These wait until the program and its files are gone.
const DEFERRED: [Signal; 3] = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP];

/// Why it cannot make its files, if their disk is full. A park may use all room but root's.
pub(super) fn lack_of_room() -> Option<String> {
    let disk = rustix::fs::statvfs(PLACE).ok()?;
    let is_full = disk.f_blocks != 0 && disk.f_bavail.saturating_mul(disk.f_frsize) < ROOM_BYTES
        || disk.f_files != 0 && disk.f_favail < ROOM_FILES;
    is_full.then(|| format!("the disk of {PLACE} is full"))
}

/// The result of one check.
#[derive(Debug, Serialize)]
pub(super) struct Verdict {
    pub(super) check: String,
    pub(super) fault: Option<String>,
}

pub(super) struct Subject<'a> {
    socket: &'a Path,
    directory: PathBuf,
    child: Child,
    image: Option<String>,
}

impl<'a> Subject<'a> {
    /// Starts it with so much memory, and waits until it is ready.
    pub(super) fn start(socket: &'a Path, memory: u64) -> Result<Self, Fail> {
        let directory = nix::unistd::mkdtemp(format!("{PLACE}/unum-selftest.XXXXXX").as_str())
            .map_err(|e| Fail::said(format!("cannot make a directory in {PLACE}: {e}"), ""))?;
        let mut command = Command::new(unum_api::helper(SUBJECT));
        command.arg(memory.to_string()).env_clear().arg(&directory);
        command.uid(SUBJECT_UID).gid(SUBJECT_UID).process_group(0);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let child = chown(&directory, Some(SUBJECT_UID), Some(SUBJECT_UID))
            .and_then(|()| command.spawn())
            .map_err(|e| {
                fs::remove_dir(&directory).ok();
                Fail::unrunnable(SUBJECT, &e)
            })?;
        SigSet::from_iter(DEFERRED).thread_block().ok();
        let mut subject = Self {
            socket,
            directory,
            child,
            image: None,
        };
        let ready = subject.wait_until_ready();
        ready.map_err(|e| Fail::said(format!("the test program does not start: {e}"), ""))?;
        Ok(subject)
    }

    fn wait_until_ready(&mut self) -> io::Result<()> {
        let began = Instant::now();
        while !self.directory.join("ready").exists() {
            if let Some(status) = self.child.try_wait()? {
                let said = self
                    .child
                    .stderr
                    .take()
                    .map(io::read_to_string)
                    .transpose()?;
                return Err(io::Error::other(format!(
                    "{status}; {}",
                    said.unwrap_or_default().trim()
                )));
            } else if began.elapsed() > ANSWER_IN {
                return Err(io::ErrorKind::TimedOut.into());
            }
            sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Frees its PID after a suspend, which has killed it.
    pub(super) fn is_stored_as(&mut self, image: &str) {
        self.image = Some(image.to_owned());
        self.child.kill().and_then(|()| self.child.wait()).ok();
    }

    /// Lets it check itself, after which it ends.
    pub(super) fn verdicts(&self) -> Result<Vec<Verdict>, Fail> {
        let ask = || {
            let stream = UnixStream::connect(self.directory.join("verdict"))?;
            stream.set_read_timeout(Some(ANSWER_IN))?;
            io::read_to_string(stream.take(MAX_ANSWER_BYTES))
        };
        let said =
            ask().map_err(|e| Fail::said(format!("the test program does not answer: {e}"), ""))?;
        let lines = said.lines().filter_map(|line| line.split_once('\t'));
        let mut all = Vec::from_iter(lines.map(|(check, fault)| Verdict {
            check: check.to_owned(),
            fault: (!fault.is_empty()).then(|| fault.to_owned()),
        }));
        if all.len() < CHECKS {
            let (check, fault) = (
                "the test program".to_owned(),
                Some("it has died".to_owned()),
            );
            all.push(Verdict { check, fault });
        }
        Ok(all)
    }
}

impl Drop for Subject<'_> {
    fn drop(&mut self) {
        // After a resume it is no child, and only its last argument tells it from a later process with its PID.
        let line = fs::read_to_string(format!("/proc/{}/cmdline", self.pid())).unwrap_or_default();
        if self.image.is_some() && line.ends_with(&format!("{}\0", self.directory.display())) {
            kill_process(Pid::from_child(&self.child), rustix::process::Signal::KILL).ok();
        }
        self.child.kill().and_then(|()| self.child.wait()).ok();
        if let Some(image) = self.image.take() {
            ask::order(self.socket, "RemoveImage", &RemoveImageParameters { image }).ok();
        }
        fs::remove_dir_all(&self.directory).ok();
        SigSet::from_iter(DEFERRED).thread_unblock().ok();
    }
}
