# SPDX-License-Identifier: MIT OR Apache-2.0
"""/proc/ssi_ends tells the status that the parent has got, whichever thread ends last, and whoever gets the PID next."""

import ctypes
import os
import signal
import struct
import threading
import time

RUNS = -1
SYS_EXIT, SYS_CLONE3 = 60, 435


def end_of(ends, pid):
    return struct.unpack("iI", os.pread(ends, 8, pid))


def in_thread(work):
    threading.Thread(target=work).start()
    time.sleep(100)


def after_leader():
    threading.Thread(target=lambda: (time.sleep(0.5), os._exit(5))).start()
    ctypes.CDLL(None).syscall(SYS_EXIT, 0)


def must_not_mind_reuse(ends, pid, status):
    wanted = ctypes.c_int(pid)
    arguments = (ctypes.c_uint64 * 11)(0, 0, 0, 0, signal.SIGCHLD, 0, 0, 0, ctypes.addressof(wanted), 1, 0)
    if ctypes.PyDLL(None).syscall(SYS_CLONE3, arguments, ctypes.sizeof(arguments)) == 0:
        os._exit(99)
    assert end_of(ends, pid) == (status, 1)
    os.waitpid(pid, 0)


for end, expected in [
    (lambda: os._exit(0), 0),
    (lambda: os._exit(3), 3 << 8),
    (lambda: os.kill(os.getpid(), signal.SIGKILL), signal.SIGKILL),
    (lambda: in_thread(lambda: os.execvp("sh", ["sh", "-c", "exit 4"])), 4 << 8),
    (after_leader, 5 << 8),
]:
    wait, go = os.pipe()
    if (child := os.fork()) == 0:
        os.read(wait, 1)
        end()
    file = os.open("/proc/ssi_ends", os.O_RDONLY)
    assert end_of(file, child) == (RUNS, 1)
    os.write(go, b"x")
    assert os.waitpid(child, 0)[1] == expected
    assert end_of(file, child) == (expected, 1), (end_of(file, child), expected)
    must_not_mind_reuse(file, child, expected)

file = os.open("/proc/ssi_ends", os.O_RDONLY)
assert os.read(file, 100) == b""
try:
    raise AssertionError(end_of(file, child))
except ProcessLookupError:
    pass
with open("/proc/1/cgroup") as first, open("/proc/self/cgroup") as own:
    assert end_of(file, 1) == (RUNS, first.read() == own.read())
