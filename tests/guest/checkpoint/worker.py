#!/usr/bin/python3
# SPDX-License-Identifier: MIT OR Apache-2.0
"""A user kills or stops the worker that saves or restores his temporary files. The argument is the cgroup that it must have."""

import contextlib
import ctypes
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

IN_OPEN, IN_MOVED_TO = 0x20, 0x80
TOP = Path("/tmp/worker")
FILES = [TOP / f"{k:04}" for k in range(1000)]


def workers():
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError), open(f"/proc/{pid}/comm") as comm:
            found += [int(pid)] * (comm.read() == "ssi-worker\n")
    return found


def must_have_no_worker():
    for _ in range(100):
        if not workers():
            return
        time.sleep(0.1)
    sys.exit("a worker has outlived its request")


def interrupted(command, path, event, how):
    """Sends a signal to the worker as soon as it has caused an event."""
    libc = ctypes.CDLL(None)
    events = libc.inotify_init1(os.O_CLOEXEC)
    assert libc.inotify_add_watch(events, bytes(path), event) > 0
    request = subprocess.Popen(["ssictl", *command.split(), pid], stderr=subprocess.PIPE, text=True)
    os.read(events, 4096)
    (worker,) = workers()
    status, cgroup = (Path(f"/proc/{worker}/{name}").read_text() for name in ("status", "cgroup"))
    os.kill(worker, how)
    os.close(events)
    assert "Uid:" + f"\t{os.getuid()}" * 4 in status and "CapPrm:\t0000000000000000" in status, status
    assert cgroup.strip().endswith(sys.argv[1]), cgroup
    error = request.communicate()[1]
    fate = "stopped" if how == signal.SIGSTOP else "killed"
    assert request.returncode != 0 and f"acts for user {os.getuid()} has failed: it was {fate}" in error, error
    must_have_no_worker()


def images():
    return subprocess.check_output(["ssictl", "checkpoint", "ls"], text=True)


TOP.mkdir()
for file in FILES:
    file.write_text(file.name)
pid = subprocess.check_output("cd /; setsid sleep 3000 <&- >/dev/null 2>&1 & echo $!", shell=True, text=True).strip()

for how in signal.SIGKILL, signal.SIGSTOP:
    interrupted("suspend", FILES[0], IN_OPEN, how)
    assert Path(f"/proc/{pid}/exe").exists() and pid not in images(), "an image lacks files"

subprocess.run(["ssictl", "suspend", pid], check=True)
for file in FILES:
    file.unlink()
interrupted("resume --all-files", TOP, IN_MOVED_TO, signal.SIGKILL)
assert not Path(f"/proc/{pid}/exe").exists() or "sleep" not in Path(f"/proc/{pid}/comm").read_text()

subprocess.run(["ssictl", "resume", "--all-files", pid], check=True, capture_output=True)
assert sorted(TOP.iterdir()) == FILES and all(file.read_text() == file.name for file in FILES)
must_have_no_worker()
os.kill(int(pid), signal.SIGKILL)
shutil.rmtree(TOP)
subprocess.run(["ssictl", "checkpoint", "rm", pid], check=True)
