// SPDX-License-Identifier: MIT OR Apache-2.0

//! Watches a process that is no child of this one.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use super::check;

/// A process, also after its end. The descriptor hangs up when it has been reaped.
#[derive(Debug)]
pub struct Watched(pub OwnedFd);

impl Watched {
    /// Opens the process `pid`.
    ///
    /// # Errors
    /// Errors of the system call.
    pub fn open(pid: u32) -> io::Result<Self> {
        // SAFETY: the arguments are plain numbers.
        let fd = check(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) })?;
        let fd = i32::try_from(fd).map_err(io::Error::other)?;
        // SAFETY: the descriptor is new.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(fd) }))
    }

    /// The ID of its last cgroup, and its wait status if it has been reaped.
    ///
    /// # Errors
    /// Errors of the system call.
    pub fn state(&self) -> io::Result<(u64, Option<i32>)> {
        let exit = u64::from(libc::PIDFD_INFO_EXIT);
        // SAFETY: it consists of numbers.
        let mut info: libc::pidfd_info = unsafe { std::mem::zeroed() };
        info.mask = exit | u64::from(libc::PIDFD_INFO_CGROUPID);
        let fd = self.0.as_raw_fd();
        // SAFETY: the number of the request contains the size of `info`.
        check(unsafe { libc::ioctl(fd, libc::PIDFD_GET_INFO, &raw mut info) }.into())?;
        Ok((
            info.cgroupid,
            (info.mask & exit != 0).then_some(info.exit_code),
        ))
    }

    /// Sends it a signal, if it still lives.
    pub fn signal(&self, signal: u32) {
        let fd = self.0.as_raw_fd();
        // SAFETY: the only pointer is null.
        unsafe { libc::syscall(libc::SYS_pidfd_send_signal, fd, signal, 0_usize, 0) };
    }
}

/// Has a signal take its default effect on this process.
pub fn die_of(signal: i32) {
    let mut others = *nix::sys::signal::SigSet::all().as_ref();
    // SAFETY: no handler is installed, and the set is valid.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::sigdelset(&raw mut others, signal);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const others, std::ptr::null_mut());
        libc::raise(signal);
    }
}
