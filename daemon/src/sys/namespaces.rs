// SPDX-License-Identifier: MIT OR Apache-2.0

//! Questions to the files in `/proc/PID/ns`.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd};

/// The user namespace that owns a namespace.
///
/// # Errors
/// When the file is no namespace.
pub fn owner_of(namespace: &File) -> io::Result<File> {
    // SAFETY: The request has no argument.
    let fd = unsafe { libc::ioctl(namespace.as_raw_fd(), libc::NS_GET_USERNS) };
    let fd = nix::errno::Errno::result(fd)?;
    // SAFETY: The descriptor is new.
    Ok(unsafe { File::from_raw_fd(fd) })
}
