// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Numbers of the interface between Linux and its programs, with the names of the C headers. The module's `sys/nr.rs` has
//! the numbers of system calls.

#![allow(missing_docs)]

pub const SIGHUP: i32 = 1;
pub const SIGKILL: i32 = 9;
pub const SIGPIPE: i32 = 13;
pub const SIGCHLD: i32 = 17;
pub const SIGCONT: i32 = 18;
pub const SIGTSTP: i32 = 20;
pub const SIGTTIN: i32 = 21;
pub const SIGTTOU: i32 = 22;
pub const SIGXFSZ: i32 = 25;
pub const SIGWINCH: i32 = 28;

/// In `si_code`: sent by the kernel.
pub const SI_KERNEL: i32 = 0x80;

pub const POLLIN: u32 = 0x1;
pub const POLLPRI: u32 = 0x2;
pub const POLLOUT: u32 = 0x4;
pub const POLLERR: u32 = 0x8;
pub const POLLHUP: u32 = 0x10;

pub const MSG_OOB: u32 = 0x1;
pub const MSG_PEEK: u32 = 0x2;
pub const MSG_TRUNC: u32 = 0x20;
pub const MSG_ERRQUEUE: u32 = 0x2000;
pub const MSG_FASTOPEN: u32 = 0x2000_0000;

pub const SEEK_CUR: i32 = 1;
pub const SEEK_END: i32 = 2;

pub const TIOCGWINSZ: u32 = 0x5413;
pub const TCGETS2: u32 = 0x802c_542a;

pub const F_SETPIPE_SZ: u64 = 1031;
pub const F_GETPIPE_SZ: u64 = 1032;

pub const WNOHANG: u64 = 1;
pub const WSTOPPED: u64 = 2;
pub const WEXITED: u64 = 4;
pub const WCONTINUED: u64 = 8;
pub const WNOWAIT: u64 = 0x0100_0000;
/// `__WNOTHREAD`.
pub const WNOTHREAD: u64 = 0x2000_0000;
/// `__WALL`.
pub const WALL: u64 = 0x4000_0000;

pub const PR_SET_CHILD_SUBREAPER: u64 = 36;

/// The type in the mode of a file.
pub const S_IFMT: u32 = 0o170_000;
/// A directory.
pub const S_IFDIR: u32 = 0o040_000;
/// A symbolic link.
pub const S_IFLNK: u32 = 0o120_000;
