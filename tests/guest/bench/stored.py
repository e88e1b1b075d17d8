# SPDX-License-Identifier: MIT OR Apache-2.0

"""stored.py FORKS FORKABLE CRUNCH: one round of the figures of checkpoints. Prints a value and its unit for each."""

import contextlib
import json
import os
import signal
import statistics
import subprocess
import sys
import time

FORKS, FORKABLE, CRUNCH = sys.argv[1:]
RAW = "/var/lib/ssid/raw"


def sh(line):
    return subprocess.check_output(line, shell=True, text=True, stdin=subprocess.DEVNULL)


def ctl(words):
    return json.loads(sh(f"ssictl {words} -o json"))


def timed(line):
    begun = time.monotonic()
    sh(line)
    return time.monotonic() - begun


def start(mib):
    child = subprocess.Popen([FORKABLE, str(mib)], stdout=subprocess.PIPE, start_new_session=True)
    return child, int(child.stdout.read()) / 1e6


def pause_of(pid):
    image = ctl(f"checkpoint {pid}")
    sh(f"ssictl checkpoint rm {pid}")
    return image["stopped_us"] / 1e6


def there_and_back(job):
    print(timed(f"dd if=/dev/zero of={RAW} bs=1M count=256 conv=fsync status=none"), timed(f"ssictl suspend {job.pid}"))
    job.wait()
    sh(f"for f in {RAW} /var/lib/ssid/images/*/pages; do dd if=$f iflag=nocache count=0 status=none; done")
    print(timed(f"dd if={RAW} of=/dev/null bs=1M status=none"), timed(f"ssictl resume {job.pid}"))
    os.unlink(RAW)


@contextlib.contextmanager
def slow_disk():
    """The disk is slower than the emulated CPU, for this script and for ssid."""
    top, device = "/sys/fs/cgroup", sh("mountpoint -d /var/lib/ssid").strip()
    sh(f"mountpoint -q {top} || mount -t cgroup2 none {top}; echo +io >{top}/cgroup.subtree_control && mkdir -p {top}/slow")
    sh(f"echo {device} rbps={32 << 20} wbps={32 << 20} >{top}/slow/io.max")
    sh(f"for pid in {os.getpid()} $(pgrep -x ssid); do echo $pid >{top}/slow/cgroup.procs; done")
    yield
    sh(f"echo {device} rbps=max wbps=max >{top}/slow/io.max")


def crunch(rounds, through=""):
    return int(sh(f"{through} {CRUNCH} {rounds} || test $? = 33").split("RESULT")[1].split()[0]) / 1000


f = int(sh(f"{FORKS} 60").split()[0]) / 1e9
for size in 1, 256:
    job, k = start(size)
    pause = statistics.median(pause_of(job.pid) for _ in range(3))
    print(pause, 3 * f + 1.5 * k)
    if size == 1:
        job.kill()

there_and_back(job)
with slow_disk():
    there_and_back(job)

ctl(f"protect {job.pid}")
os.kill(job.pid, signal.SIGUSR1)
time.sleep(2)
print(ctl(f"protect {job.pid}")["written_bytes"] / 2**20, 256)
os.kill(job.pid, signal.SIGKILL)

job, _ = start(256)
os.mkdir(RAW)
print(timed(f"criu dump -t {job.pid} -D {RAW} -v0"), pause)
sh(f"rm -r {RAW}")

# The shortest interval that ssid chooses by itself is 20 times a checkpoint. It runs for that long, with one checkpoint.
job = subprocess.Popen([CRUNCH, "999999"], stdout=subprocess.DEVNULL)
time.sleep(1)
interval = 20 * timed(f"ssictl protect {job.pid} 2>&1")
job.kill()
count = int(400 * interval / crunch(400))
print(crunch(count, "ssictl run --protect --"), crunch(count))
