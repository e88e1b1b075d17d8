#!/usr/bin/env python3
# SPDX-License-Identifier: MIT OR Apache-2.0
"""balance.py CASE DIRECTORY [NUMBER]: what a user does on n1 while balancing is on."""

import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

random.seed(1)

# A job computes, and prints the PID of a child. That is in the range of the node which runs it.
JOB = "i=0; while [ $i -lt 30000 ]; do i=$((i + 1)); done; readlink /proc/self; true"
SPIN = "while :; do :; done"
MAKEFILE = """\
all: version.h
\t$(MAKE) program
version.h: version
\techo "#define VERSION $$(cat version)" >$@
program: $(patsubst %.c,%.o,$(wildcard *.c))
\tcc -o $@ $(sort $^)
%.o: %.c
\tcc -O2 -MMD -c $<
-include $(wildcard *.d)
"""


def sh(command, **more):
    return subprocess.check_output(command, shell=True, text=True, **more)


def ssictl(words):
    return json.loads(sh(f"ssictl {words} -o json"))


def placed():
    return ssictl("balance status")["nodes"][0]["placed"]


def nodes(command):
    found = [int(pid) >> 17 for pid in sh(command).split()]
    assert len(found) == 8, found
    return set(found)


def xargs(more=""):
    return nodes(f"seq 8 | xargs -P6 -n1 sh -c '{JOB}' {more}")


def eventually(look):
    end = time.monotonic() + 90
    while not look():
        assert time.monotonic() < end, sh("ssictl balance status; pgrep -P $PPID | xargs -n1 ssictl why --placed; true")
        time.sleep(1)


def starts():
    for starter in ("xargs -P6 -n1 sh -c", "parallel --will-cite -j6"):
        before = placed()
        eventually(lambda starter=starter: len(nodes(f"seq 8 | {starter} '{JOB}'")) > 1)
        assert placed() > before, starter
    os.symlink("/var/tmp", "scratch")
    assert xargs("/tmp/out") == xargs("scratch/out") == {1}
    sh(f"ssictl pin {os.getpid()}")
    assert xargs() == {1}
    sh(f"ssictl unpin {os.getpid()}")
    before = placed()
    assert len(sh("seq 200 | xargs -P6 -n1 echo").split()) == 200
    assert placed() - before < 20


def home():
    assert xargs() == {1}


def interrupted():
    """Ctrl-C ends all jobs at any moment of their placement: the last one closes the pipe."""
    before = placed()
    for tenths in range(1, 30, 2):
        command = f"seq 8 | xargs -P8 -n1 sh -c '{SPIN}'"
        jobs = subprocess.Popen(command, shell=True, stdout=subprocess.PIPE, process_group=0)
        time.sleep(tenths / 10)
        os.killpg(jobs.pid, signal.SIGINT)
        jobs.communicate(timeout=30)
        time.sleep(2)
    assert placed() > before


def bomb():
    """Jobs start jobs until the limit of their user stops them. Others get their results meanwhile, and spread afterwards."""
    Path("bomb").write_text("seq 3 | xargs -P3 -I@ sh bomb; sleep 60")
    jobs = subprocess.Popen("exec prlimit --nproc=150 sh bomb", shell=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, process_group=0)
    assert b"fork" in jobs.stdout.readline().lower()
    xargs()
    os.killpg(jobs.pid, signal.SIGKILL)
    jobs.communicate(timeout=60)
    eventually(lambda: len(xargs()) > 1)


def pool():
    """The workers of a pool share pipes and semaphores."""
    Path("pool.py").write_text("""import multiprocessing, time
def work(n):
    while time.process_time() < 8: sum(range(9999))
    return n * n
print(sum(multiprocessing.Pool(6).map(work, range(60))))""")
    assert int(sh("python3 pool.py")) == sum(n * n for n in range(60))


def source(number, value):
    header = '#include "version.h"' if number % 2 else "#define VERSION 0"
    name = f"f{number}" if number else "main"
    return f'#include <stdio.h>\n#include <math.h>\n{header}\nint {name}(void) {{ return printf("%d", VERSION + {value}); }}\n'


def project(files):
    return {"Makefile": MAKEFILE, "version": "0"} | {f"{n}.c": source(n, 0) for n in range(files)}


def build():
    """Each round of edits gives the same files as a build on the local disk, whose jobs stay."""
    places = [Path.cwd(), Path(tempfile.mkdtemp())]
    edits, before, rounds = project(7), placed(), int(sys.argv[3])
    for turn in range(1, rounds + 1):
        for place in places:
            for name, text in edits.items():
                (place / name).write_text(text)
            assert not sh("make -s -j8 2>&1", cwd=place)
        spread, local = ({f.name: f.read_bytes() for f in place.iterdir()} for place in places)
        assert spread == local, (turn, [name for name in local if spread.get(name) != local[name]])
        number = 2 * random.randrange(5)
        edits = {"version": str(turn), f"{number}.c": source(number, turn)}
    print(placed() - before, "jobs have started on other nodes")
    assert placed() - before >= rounds / 2
    sh(f"rm -r {places[1]}")


def stays():
    """Jobs with ties stay, although the one beside them leaves."""
    python = "python3 -c 'import fcntl, socket, tempfile\n{}\nwhile 1: pass'".format
    Path("job").write_text(f"{SPIN}; echo >/var/tmp/result")
    Path("later").write_text("echo >/var/tmp/later")
    commands = {
        "pinned": f"sh -c 'ssictl pin $$; {SPIN}'",
        "local file /tmp/balance": f"sh -c '{SPIN}' >/tmp/balance",
        "local path /var/tmp/result": "bash -o pipefail job",
        "local path /var/tmp/later": f"sh -c '{SPIN}; bash -o pipefail later'",
        "local path /tmp/x": f"env OUT=/tmp/x sh -c '{SPIN}'",
        "local path /dev/stderr": f"sh -c '{SPIN}; echo >/dev/stderr'",
        "`>>`": f"sh -c '{SPIN}; echo >>log'",
        "not known": "sh <job",
        "local directory": f"env -C /tmp sh -c '{SPIN}'",
        "bound to CPUs": f"taskset 1 sh -c '{SPIN}'",
        "local file /tmp/tmp": python("d = tempfile.mkdtemp()"),
        "TCP socket": python('s = socket.create_server(("127.0.0.1", 0))'),
        "locked": python('f = open("lock", "w"); fcntl.flock(f, fcntl.LOCK_EX)'),
    }
    jobs = {why: subprocess.Popen(f"exec {line}", shell=True) for why, line in commands.items()}
    try:
        for why, job in jobs.items():
            eventually(lambda why=why, job=job: why in sh(f"ssictl why --placed {job.pid}"))
        print("READY", flush=True)
        free = jobs["free"] = subprocess.Popen(SPIN, shell=True)
        eventually(lambda: ssictl(f"why --placed {free.pid}")["node"] != 1)
        away = [why for why, job in jobs.items() if ssictl(f"why --placed {job.pid}")["node"] != 1]
        assert away == ["free"], away
    finally:
        for job in jobs.values():
            job.kill()


def talkative():
    """Jobs append to one log without a loss, and come home when they write too often."""
    program = """import os
while not os.path.exists("talk"): sum(range(99999))
n = 0
while not os.path.exists("end"): n += os.write(1, b"x")
os.write(2, str(n).encode())"""
    jobs = [subprocess.Popen(f"exec python3 -c '{program}' >>log", shell=True, stderr=subprocess.PIPE) for _ in range(4)]
    try:
        eventually(lambda: any(ssictl(f"why --placed {job.pid}")["node"] != 1 for job in jobs))
        Path("talk").touch()
        eventually(lambda: any("of its home" in sh(f"ssictl why --placed {job.pid}") for job in jobs))
    finally:
        sh("touch talk end")
    assert sum(int(job.communicate()[1]) for job in jobs) == os.path.getsize("log")


def appends():
    """Jobs that open one table for each of their rows leave their node, and no row is lost."""
    # The usual home of the test user is on 9P, where a job that appends has to stay.
    os.environ["HOME"] = sys.argv[2]
    rows = "for n in $(seq 20); do echo $0 $n >>table; done"

    def spread():
        found = nodes(f"seq 8 | xargs -P6 -n1 sh -c '{JOB}; {rows}'")
        assert sorted(Path("table").read_text().splitlines()) == sorted(f"{job} {n}" for job in range(1, 9) for n in range(1, 21))
        os.remove("table")
        return len(found) > 1

    eventually(spread)


def files():
    for name, text in project(int(sys.argv[3])).items():
        Path(name).write_text(text)
    print(Path.cwd())


os.chdir(tempfile.mkdtemp(dir=sys.argv[2]))
globals()[sys.argv[1]]()
