// SPDX-License-Identifier: MIT OR Apache-2.0

//! Starts the process of a worker, waits for its answers, and ends it.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{env, fs, io};

use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use rustix::process::{WaitId, WaitIdOptions, waitid};

use super::channel;
use super::marshal::{Marshal, Reader, Writer};
use super::serve::{self, Entry, MARK};
use crate::sys::{FileUser, Watched, kill_at_end_of};

/// How often a worker that has not answered is looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Where systemd has the slices of users.
const USERS: &str = "/sys/fs/cgroup/user.slice";
/// The cgroup of a user's workers in his slice. It is no unit, because systemd takes longer to make one than most workers live.
const CGROUP: &str = "unum-workers";

/// The workers that were started and may not have ended yet.
static STARTED: Mutex<Vec<(u32, Arc<Watched>)>> = Mutex::new(Vec::new());

/// What becomes of a worker's questions: reads one, and passes the answer to the function.
pub(super) type Answerer<'a> =
    &'a mut dyn FnMut(&mut Reader, &mut dyn FnMut(&Writer<'_>) -> io::Result<()>) -> io::Result<()>;

/// The conditions under which workers run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    /// Whether the limits of their users apply.
    pub is_limited: bool,
    /// A worker is given up when it has not run for so long during a call.
    pub patience: Duration,
}

#[derive(Debug)]
pub(super) struct Process {
    pub user: FileUser,
    pub enters_fuse: bool,
    pid: u32,
    handle: Arc<Watched>,
    socket: UnixStream,
    /// Closing this kills the worker, even if it is stopped or busy when the daemon dies. The other end is its standard error.
    _lifeline: io::PipeWriter,
    cgroup: Option<PathBuf>,
    patience: Duration,
}

pub(super) fn damaged() -> io::Error {
    io::Error::other("its message is damaged")
}

/// The PIDs of the workers of this daemon. They are no programs of their users.
pub fn pids() -> Vec<u32> {
    let mut all = STARTED.lock().unwrap_or_else(PoisonError::into_inner);
    all.retain(|(_, child)| {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
        matches!(waitid(WaitId::PidFd(child.0.as_fd()), options), Ok(None))
    });
    all.iter().map(|one| one.0).collect()
}

fn must_not_be_frozen(cgroup: &Path) -> io::Result<()> {
    let events = fs::read_to_string(cgroup.join("cgroup.events")).unwrap_or_default();
    match events.contains("frozen 1") {
        true => Err(io::Error::other("the slice of that user is frozen")),
        false => Ok(()),
    }
}

/// Puts a process into the slice of a user, or into that of all users while he has none. Returns its cgroup.
fn enter_slice(pid: u32, uid: u32) -> io::Result<Option<PathBuf>> {
    let (slices, mut attempts) = (
        [format!("{USERS}/user-{uid}.slice"), USERS.to_owned()],
        0..3,
    );
    while let Some(slice) = slices.iter().map(Path::new).find(|slice| slice.exists()) {
        let cgroup = slice.join(CGROUP);
        must_not_be_frozen(slice)?;
        let _ = fs::create_dir(&cgroup);
        match fs::write(cgroup.join("cgroup.procs"), pid.to_string()) {
            // systemd removes empty cgroups with their slice.
            Err(_) if attempts.next().is_some() => {}
            entered => return entered.map(|()| Some(cgroup)),
        }
    }
    Ok(None)
}

impl Process {
    pub(super) fn start(user: &FileUser, enters_fuse: bool, terms: Terms) -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_read_timeout(Some(LOOK_EVERY))?;
        socket.set_write_timeout(Some(LOOK_EVERY))?;
        let (watched, lifeline) = io::pipe()?;
        pids();
        // Whoever has seen the new process in /proc also finds it in this list.
        let mut started = STARTED.lock().unwrap_or_else(PoisonError::into_inner);
        // This link leads to the same file after an upgrade, too.
        let pid = Command::new("/proc/self/exe")
            .arg0("ssi-worker")
            .env_clear()
            .envs(env::var_os("PATH").map(|path| ("PATH", path)))
            .env(MARK, "1")
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(watched.try_clone()?)
            .spawn()?
            .id();
        let mut process = Self {
            user: user.clone(),
            enters_fuse,
            pid,
            handle: Arc::new(Watched::open(pid)?),
            socket,
            _lifeline: lifeline,
            cgroup: None,
            patience: terms.patience,
        };
        started.push((pid, Arc::clone(&process.handle)));
        drop(started);
        kill_at_end_of(&watched, pid)?;
        // If the slice or the machine runs out of memory, that costs the worker, and no program of a user.
        fs::write(format!("/proc/{pid}/oom_score_adj"), "1000")?;
        // Unit tests leave the cgroups of their machine alone.
        if terms.is_limited && !cfg!(test) {
            process.cgroup = enter_slice(pid, user.uid)?;
        }
        let arguments = (user.clone(), terms.is_limited, enters_fuse);
        process.call(serve::become_user, arguments, &mut |_, _| Err(damaged()))??;
        Ok(process)
    }

    pub(super) fn call<A: Marshal, R: Marshal>(
        &self,
        function: fn(A) -> R,
        arguments: A,
        answer: Answerer<'_>,
    ) -> io::Result<R> {
        let call = (serve::execute::<A, R> as Entry, function, arguments);
        let mut message = Writer::default();
        call.put(&mut message);
        R::get(&mut self.exchange(&message, answer)?).ok_or_else(damaged)
    }

    /// Sends a call, and answers questions until its result comes.
    fn exchange(&self, call: &Writer<'_>, answer: Answerer<'_>) -> io::Result<Reader> {
        let socket = self.socket.as_fd();
        let mut send = |message: &Writer<'_>| channel::send(socket, message, &mut self.watchdog());
        send(call)?;
        loop {
            let mut message = channel::receive(socket, &mut self.watchdog())?;
            if bool::get(&mut message).ok_or_else(damaged)? {
                return Ok(message);
            }
            answer(&mut message, &mut send)?;
        }
    }

    /// Returns a check that fails when the worker has been stopped, or has not run for too long.
    fn watchdog(&self) -> impl FnMut() -> io::Result<()> {
        let mut last = None;
        move || {
            let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
            if matches!(
                waitid(WaitId::PidFd(self.handle.0.as_fd()), options),
                Ok(Some(_))
            ) {
                return Err(io::Error::other("it was stopped"));
            }
            self.cgroup.as_deref().map_or(Ok(()), must_not_be_frozen)?;
            let worked = clock_getcpuclockid(Pid::from_raw(self.pid.cast_signed()))?.now()?;
            last.take_if(|(before, _)| *before != worked);
            let (_, since) = last.get_or_insert((worked, Instant::now()));
            match since.elapsed() < self.patience {
                true => Ok(()),
                false => Err(io::Error::other(
                    "it waits for a file system that does not answer",
                )),
            }
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // A child that has not called exec yet may have a copy of the lifeline.
        self.handle.signal(libc::SIGKILL.cast_unsigned());
    }
}
