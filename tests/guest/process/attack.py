#!/usr/bin/python3
# SPDX-License-Identifier: MIT OR Apache-2.0
"""What an ordinary user may try with processes of his own that move.

attack.py trace            tries to follow his process with ptrace while it is on n2 and comes home
attack.py directory PATH   holds a directory open, and lists it again when told by a line of input

Exit 0: it got him nothing. Exit 1: the lines printed say what he got.
"""

import atexit
import ctypes
import errno
import os
import signal
import subprocess
import sys
import time

SEIZE, INTERRUPT, DETACH = 0x4206, 0x4207, 17


def name(pid):
    """The name of a process."""
    with open(f"/proc/{pid}/comm", encoding="utf-8") as comm:
        return comm.read().strip()


def rights(pid):
    """The user ids and effective capabilities of a stopped task."""
    with open(f"/proc/{pid}/status", encoding="utf-8") as status:
        return tuple(line.strip() for line in status if line.startswith(("Uid:", "CapEff:")))


def trace():
    libc = ctypes.CDLL(None, use_errno=True)
    signal.alarm(120)
    program = subprocess.Popen(["sleep", "1000"])
    atexit.register(program.kill)
    pid = program.pid
    while name(pid) != "sleep":
        time.sleep(0.01)
    own = rights(pid)
    move = ["ssictl", "migrate", str(pid), "--to"]
    subprocess.run([*move, "n2", "--wait"], check=True, stdout=subprocess.DEVNULL)

    def seize():
        if libc.ptrace(SEIZE, pid, 0, 0) == 0:
            return True
        if ctypes.get_errno() != errno.EPERM:
            sys.exit(f"ptrace: {os.strerror(ctypes.get_errno())}")
        return False

    if seize():
        sys.exit("he may trace what stands for it")
    try:
        with open(f"/proc/{pid}/mem", "rb+"):
            sys.exit("he may write to the memory of what stands for it")
    except PermissionError:
        pass
    with subprocess.Popen([*move, "n1"], stdout=subprocess.DEVNULL) as home:
        seized = False
        while not seized and home.poll() is None:
            seized = seize()
        if not seized and not seize():
            sys.exit("it is at home, and he may not trace it")
        libc.ptrace(INTERRUPT, pid, 0, 0)
        _, status = os.waitpid(pid, 0)
        if not os.WIFSTOPPED(status) or rights(pid) != own:
            sys.exit(f"it stops with the status {status:#x} and {rights(pid)} instead of {own}")
        libc.ptrace(DETACH, pid, 0, 0)
    sys.exit(home.returncode)


def directory(path):
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    print("READY", flush=True)
    sys.stdin.readline()
    try:
        names = os.listdir(fd)
    except OSError as error:
        print("denied:", error.strerror)
        sys.exit(0)
    print("listed:", *names)
    sys.exit(0 if os.access(path, os.R_OK) else 1)


{"trace": trace, "directory": directory}[sys.argv[1]](*sys.argv[2:])
