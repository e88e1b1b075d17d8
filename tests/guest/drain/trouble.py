# SPDX-License-Identifier: MIT OR Apache-2.0
"""trouble.py NOTES: a service of a user that starts processes with odd names, in control groups with odd names.

Nobody waits for them. NOTES gets a line for each, with what it is called here and its PID, and at last one for the service.
"""

import ctypes
import os
import signal
import sys

PTRACE_SEIZE = 0x4206
MANAGER = b"/sys/fs/cgroup/user.slice/user-%d.slice/user@%d.service/" % (os.getuid(), os.getuid())


def enter(group):
    os.makedirs(MANAGER + group, exist_ok=True)
    with open(MANAGER + group + b"/cgroup.procs", "w") as file:
        file.write("0")


def note(name):
    with open(sys.argv[1], "a") as file:
        print(name, os.getpid(), file=file)


def stay():
    while True:
        signal.pause()


def trace_child():
    pid = os.fork()
    if pid == 0:
        stay()
    assert ctypes.CDLL(None).ptrace(PTRACE_SEIZE, pid, None, None) == 0


def start(name, group=None, comm=None, then=None):
    if os.fork() == 0:
        enter(group or name.encode())
        if comm:
            with open("/proc/self/comm", "wb") as file:
                file.write(comm)
        # The service manager adopts it.
        if os.fork() == 0:
            os.setsid()
            if then:
                then()
            note(name)
            stay()
        os._exit(0)
    assert os.wait()[1] == 0


os.chdir("/")
for plain in ["stopped", "frozen", "deputy-stopped", "deputy-frozen"]:
    start(plain)
start("tracer", then=trace_child)
start("like-manager", b"odd.slice/init.scope", b"systemd")
start("like-login", b"odd b.service", b"sshd")
start("no-text", b"odd\xff", b"\xff) Z (\n")
enter(b"app.slice/trouble.service/session.slice/\xff")
note("service")
stay()
