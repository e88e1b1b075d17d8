#!/usr/bin/python3
# SPDX-License-Identifier: MIT OR Apache-2.0
"""Names a process in every system call that takes one, and reads every file of its directory in /proc.

others.py PID    PID is of the caller's own process, on any node. A session must list it

Exit 0: each one answers, or says that it is not allowed. Exit 1: the lines printed say which do not.
"""

import ctypes
import errno
import os
import socket
import struct
import sys

PID = int(sys.argv[1])
LIBC = ctypes.CDLL(None, use_errno=True)
ALLOWED = (0, errno.EPERM, errno.EACCES)
BUFFER = ctypes.create_string_buffer(4096)


def memory(form, *values):
    """Numbers in memory, for a call that gets a pointer to them."""
    return ctypes.create_string_buffer(struct.pack(form, *values))


def call(name, number, *arguments):
    """Makes a system call. Returns its value, and notes the name if the process seems not to exist."""
    wide = [a if isinstance(a, ctypes.Array) else ctypes.c_long(a) for a in arguments]
    ctypes.set_errno(0)
    value = LIBC.syscall(ctypes.c_long(number), *wide)
    error = ctypes.get_errno() if value == -1 else 0
    if error not in ALLOWED:
        bad.append(f"{name}: {os.strerror(error)}")
    return value


def calls():
    zeros = memory("8Q", *[0] * 8)
    queued = memory("3i14q", 0, 0, -1, *[0] * 14)
    some = memory("QQ", ctypes.addressof(BUFFER), 8)
    call("kill", 62, PID, 0)
    call("tkill", 200, PID, 0)
    call("tgkill", 234, PID, PID, 0)
    call("rt_sigqueueinfo", 129, PID, 0, queued)
    call("rt_tgsigqueueinfo", 297, PID, PID, 0, queued)
    call("getpgid", 121, PID)
    call("getsid", 124, PID)
    call("getpriority", 140, 0, PID)
    call("setpriority", 141, 0, PID, 0)
    call("ioprio_get", 252, 1, PID)
    call("ioprio_set", 251, 1, PID, 0)
    call("sched_getparam", 143, PID, BUFFER)
    call("sched_setparam", 142, PID, zeros)
    call("sched_getscheduler", 145, PID)
    call("sched_setscheduler", 144, PID, 0, zeros)
    call("sched_getattr", 315, PID, BUFFER, 56, 0)
    call("sched_setattr", 314, PID, zeros, 0)
    call("sched_getaffinity", 204, PID, 128, BUFFER)
    call("sched_setaffinity", 203, PID, 8, memory("Q", 3))
    call("sched_rr_get_interval", 148, PID, BUFFER)
    call("prlimit64", 302, PID, 7, 0, BUFFER)
    call("prlimit64, to set", 302, PID, 7, memory("QQ", 64, 64), 0)
    limit = memory("QQ", 60, 64)
    call("prlimit64, to replace", 302, PID, 7, limit, limit)
    if struct.unpack_from("QQ", limit) != (64, 64):
        bad.append("prlimit64 does not return the old limit")
    call("ptrace, to attach", 101, 16, PID, 0, 0)
    call("ptrace, to seize", 101, 0x4206, PID, 0, 0)
    call("process_vm_readv", 310, PID, some, 1, some, 1, 0)
    call("process_vm_writev", 311, PID, some, 1, some, 1, 0)
    call("kcmp", 312, PID, os.getpid(), 1, 0, 0)
    call("kcmp, as second", 312, os.getpid(), PID, 1, 0, 0)
    call("move_pages", 279, PID, 0, 0, 0, 0, 0)
    call("migrate_pages", 256, PID, 64, memory("Q", 1), memory("Q", 1))
    call("get_robust_list", 274, PID, BUFFER, BUFFER)
    call("capget", 125, memory("Ii", 0x20080522, PID), BUFFER)
    call("perf_event_open", 298, memory("IIQ16Q", 1, 0, 1, *[0] * 16), PID, -1, -1, 0)
    call("clock_getres", 229, ~PID << 3 | 2, BUFFER)
    call("clock_nanosleep", 230, ~PID << 3 | 2, 0, zeros, 0)
    call("timer_create", 222, ~PID << 3 | 2, 0, BUFFER)
    call("prctl, PR_SET_PTRACER", 157, 0x59616D61, PID)
    with socket.socket() as own:
        call("fcntl, F_SETOWN", 72, own.fileno(), 8, PID)
        call("ioctl, FIOSETOWN", 16, own.fileno(), 0x8901, memory("i", PID))
        call("ioctl, SIOCSPGRP", 16, own.fileno(), 0x8902, memory("i", PID))
    fd = call("pidfd_open", 434, PID, 0)
    call("pidfd_send_signal", 424, fd, 0, 0, 0)
    call("pidfd_getfd", 438, fd, 0, 0)
    call("process_madvise", 440, fd, some, 1, 20, 0)
    call("process_mrelease", 448, fd, 0)


def read(path):
    if os.path.islink(path):
        os.readlink(path)
    elif os.path.isdir(path):
        os.listdir(path)
    else:
        with open(path, "rb") as file:
            file.read()


bad = []
if not os.path.exists(f"/proc/{PID}/stat"):
    sys.exit(f"{PID} is not listed")
calls()
entries = os.listdir("/proc/self")
entries += [f"task/{PID}/{entry}" for entry in os.listdir(f"/proc/self/task/{os.getpid()}")]
for entry in entries:
    try:
        read(f"/proc/{PID}/{entry}")
    except OSError as error:
        if error.errno not in ALLOWED:
            bad.append(f"/proc/PID/{entry}: {error.strerror}")
print("\n".join(bad))
sys.exit(1 if bad else 0)
