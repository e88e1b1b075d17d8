# SPDX-License-Identifier: MIT OR Apache-2.0
"""Becomes a program of the user that has run for months: older.py PID CHILD THREAD. Root starts it with these IDs.

It counts, and needs its child and its thread for each number. The ID of the thread is only chosen while no module is loaded.
It also has System V semaphores and a queue that it never uses, and that only a child which has ended has changed.
"""

import ctypes
import itertools
import os
import queue
import signal
import sys
import threading
import time

CLONE3, USER = 435, 1000
IPC_CREAT, IPC_STAT, GETVAL, SETVAL = 0o1000, 2, 12, 16
libc = ctypes.CDLL(None)


def fork_as(pid):
    wanted = ctypes.c_int(pid)
    arguments = (ctypes.c_uint64 * 11)(0, 0, 0, 0, signal.SIGCHLD, 0, 0, 0, ctypes.addressof(wanted), 1, 0)
    result = ctypes.PyDLL(None).syscall(CLONE3, arguments, ctypes.sizeof(arguments))
    assert result in (0, pid), result
    return result


def become_user():
    os.setgroups([])
    os.setgid(USER)
    os.setuid(USER)


def pass_on():
    while True:
        os.write(to_child, asked.get())


if len(sys.argv) == 4:
    # The C library does not know of a fork by clone3, so each process executes a program.
    pid, child, thread = map(int, sys.argv[1:])
    if fork_as(pid):
        sys.exit()
    os.setsid()
    (up, to_child), (from_child, down) = os.pipe(), os.pipe()
    if fork_as(child) == 0:
        become_user()
        os.dup2(up, 0)
        os.dup2(down, 1)
        os.execvp("cat", ["cat"])
    os.set_inheritable(to_child, True)
    os.set_inheritable(from_child, True)
    os.execvp("python3", ["python3", sys.argv[0], *map(str, (child, thread, to_child, from_child))])

child, thread, to_child, from_child = map(int, sys.argv[1:])
asked = queue.Queue()
with open("/proc/sys/kernel/ns_last_pid", "w") as cursor:
    cursor.write(str(thread - 1))
threading.Thread(target=pass_on).start()
become_user()
messages, semaphores = libc.msgget(0, 0o600), libc.semget(os.getpid(), 1, IPC_CREAT | 0o600)
if os.fork() == 0:
    os._exit(libc.semctl(semaphores, 0, SETVAL, 7))
os.wait()
for count in itertools.count():
    assert libc.msgctl(messages, IPC_STAT, ctypes.create_string_buffer(256)) == 0
    assert libc.semctl(semaphores, 0, GETVAL) == 7
    asked.put(b"x")
    os.read(from_child, 1)
    os.kill(child, 0)
    os.getpgid(child)
    print(count, flush=True)
    time.sleep(0.2)
