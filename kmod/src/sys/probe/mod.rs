// SPDX-License-Identifier: GPL-2.0-only

//! Probes on functions, tracepoints and system calls of the kernel.

pub mod calls;
pub mod exits;
pub mod function;
pub mod futex;
pub mod pids;
pub mod remote;
pub mod reserved;
pub mod seccomp;
pub mod syscall;
pub mod trace;
