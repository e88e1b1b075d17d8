// SPDX-License-Identifier: MIT OR Apache-2.0

//! A system call that the libraries lack.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::libc;
use rustix::mount::MountAttrFlags;

/// Adds flags to a mount before anybody can see it, and keeps later mounts of the machine out of it.
pub fn restrict(tree: &OwnedFd, flags: MountAttrFlags) -> io::Result<()> {
    let wanted = libc::mount_attr {
        attr_set: flags.bits().into(),
        attr_clr: 0,
        propagation: libc::MS_PRIVATE,
        userns_fd: 0,
    };
    // SAFETY: The kernel only reads the string and the structure, which outlive the call.
    let done = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | libc::AT_RECURSIVE,
            &raw const wanted,
            size_of_val(&wanted),
        )
    };
    Ok(Errno::result(done).map(drop)?)
}
