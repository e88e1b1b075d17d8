// SPDX-License-Identifier: MIT OR Apache-2.0

//! How a process has ended that is no child of the caller.
//!
//! The module `ssi_proc` tells that (`kmod/proc/ends.c`). While the module of 0.4.0 is loaded, or none, only the pidfd can be asked,
//! which answers from Linux 6.15 on.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use crate::sys::Watched;

/// The file of the module. Each open file tells about one process.
pub(super) const ENDS: &str = "/proc/ssi_ends";

/// What is known about a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct State {
    /// Its wait status, if it has been reaped.
    pub status: Option<i32>,
    /// Whether it is, or was at its end, in the cgroup of the caller.
    pub shares_cgroup: bool,
}

/// A process whose end is awaited. The descriptor hangs up when it has been reaped.
#[derive(Clone, Debug)]
pub struct Fate {
    pid: u32,
    process: Arc<Watched>,
    ends: Option<Arc<File>>,
}

fn read(ends: &File, pid: u32) -> io::Result<State> {
    let mut words = [[0; 4]; 2];
    ends.read_exact_at(words.as_flattened_mut(), pid.into())?;
    let [status, shares_cgroup] = words.map(i32::from_ne_bytes);
    Ok(State {
        status: (status >= 0).then_some(status),
        shares_cgroup: shares_cgroup != 0,
    })
}

impl Fate {
    /// Begins to watch the process `pid`. Returns `None` if it is gone, or if its end cannot be learned.
    pub fn of(pid: u32) -> Option<Self> {
        let fate = Self::through(File::open(ENDS).ok(), pid);
        fate.inspect_err(|e| {
            if e.raw_os_error() != Some(libc::ESRCH) {
                tracing::warn!(pid, "its exit status will not be known: {e}");
            }
        })
        .ok()
    }

    /// The same with a file that was opened before. Any other file than [`ENDS`] must be empty.
    pub(super) fn through(ends: Option<File>, pid: u32) -> io::Result<Self> {
        let process = Arc::new(Watched::open(pid)?);
        // The first read ties the file to the process that has the PID then.
        let ends = match ends.map(|ends| read(&ends, pid).map(|_| ends)) {
            Some(Err(e)) if e.kind() == io::ErrorKind::UnexpectedEof => None,
            ends => ends.transpose()?.map(Arc::new),
        };
        if process.is_reaped() {
            return Err(io::Error::from_raw_os_error(libc::ESRCH));
        }
        let fate = Self { pid, process, ends };
        match fate.state() {
            Err(e) if matches!(e.raw_os_error(), Some(libc::EINVAL | libc::ENOTTY)) => Err(
                io::Error::other("this kernel needs the module: `modprobe ssi_proc`"),
            ),
            state => state.map(|_| fate),
        }
    }

    /// What is known about it now.
    pub(super) fn state(&self) -> io::Result<State> {
        if let Some(ends) = &self.ends {
            return read(ends, self.pid);
        }
        let (cgroup, status) = self.process.state()?;
        let (own, _) = Watched::open(std::process::id())?.state()?;
        Ok(State {
            status,
            shares_cgroup: cgroup == own,
        })
    }

    /// Its wait status, if it has been reaped.
    pub fn status(&self) -> Option<i32> {
        self.state().ok()?.status
    }

    /// Sends it a signal, if it still lives.
    pub(super) fn signal(&self, signal: u32) {
        self.process.signal(signal);
    }
}

impl AsFd for Fate {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.process.0.as_fd()
    }
}
