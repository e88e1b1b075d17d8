#!/usr/bin/python3
# SPDX-License-Identifier: MIT OR Apache-2.0
"""A program for `tests/src/checkpoint/stopped.rs`, and what another process does to its files.

stopped.py start DIRECTORY      starts the program there, and prints its PID
stopped.py disturb DIRECTORY    changes its files
stopped.py finish DIRECTORY     lets it go on, and prints what it has seen and left
"""

import os
import signal
import sys
import time
from pathlib import Path


def append(name):
    with open(name, "a") as file:
        file.write("of another\n")


def rotate(name):
    os.rename(name, f"{name}.1")
    Path(name).write_text("")


def replace(name):
    Path("new").write_text("other contents\n")
    os.rename("new", name)


CHANGES = {
    "untouched": lambda name: None,
    "appended": append,
    "renamed": lambda name: os.rename(name, f"{name}.old"),
    "rotated": rotate,
    "deleted": os.unlink,
}
LOGS = {**CHANGES, "truncated": lambda name: os.truncate(name, 0)}
INPUTS = {**CHANGES, "replaced": replace}


def numbers(file):
    found = os.stat(file)
    return found.st_dev, found.st_ino


def program():
    logs = {how: os.open(f"log-{how}", os.O_WRONLY | os.O_APPEND | os.O_CREAT) for how in LOGS}
    inputs = {how: os.open(f"input-{how}", os.O_RDONLY) for how in INPUTS}
    for fd in logs.values():
        os.write(fd, b"before\n")
    for fd in inputs.values():
        os.read(fd, 2)
    known = [".", "log-untouched", logs["untouched"], logs["renamed"], inputs["untouched"]]
    before = [numbers(file) for file in known]
    Path("pid").write_text(str(os.getpid()))
    signal.sigwait([signal.SIGUSR1])
    seen = [f"log-{how} takes {os.write(fd, b'after')}" for how, fd in logs.items()]
    seen += [f"input-{how} gives {os.read(fd, 99)}" for how, fd in inputs.items()]
    seen += [f"{file} keeps its numbers: {numbers(file) == then}" for file, then in zip(known, before, strict=True)]
    Path("seen.new").write_text("\n".join(seen))
    os.rename("seen.new", "seen")


def read(name):
    while not (Path(name).exists() and Path(name).read_text()):
        time.sleep(0.1)
    return Path(name).read_text()


def start():
    for how in INPUTS:
        Path(f"input-{how}").write_text("0123456789\n")
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    if os.fork() == 0:
        os.setsid()
        for fd in range(3):
            os.dup2(os.open(os.devnull, os.O_RDWR), fd)
        program()
        os._exit(0)
    print(read("pid"))


def disturb():
    for kind, changes in ("log", LOGS), ("input", INPUTS):
        for how, change in changes.items():
            change(f"{kind}-{how}")


def finish():
    os.kill(int(read("pid")), signal.SIGUSR1)
    print(read("seen"))
    for file in sorted(Path().glob("*-*")):
        print(f"{file} has {file.read_bytes()}")


os.chdir(sys.argv[2])
{"start": start, "disturb": disturb, "finish": finish}[sys.argv[1]]()
