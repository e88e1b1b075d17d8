# SPDX-License-Identifier: MIT OR Apache-2.0
"""convert.py [NODE...]: a pool of three workers, with a queue, a shared number and a lock, all of them without names.
The workers also open a piece of shared memory by its name.

Each worker is moved to one of the nodes before it gets work. The result must not depend on that.
"""

import multiprocessing as mp
import subprocess
import sys
from multiprocessing.shared_memory import SharedMemory

WORKERS, JOBS = 3, 12
total, found, all_there = mp.Value("q", 0), mp.Queue(), mp.Barrier(WORKERS)
named = SharedMemory(create=True, size=JOBS)


def where(_):
    all_there.wait()
    return open("/proc/sys/kernel/hostname").read().strip()


def work(number):
    with total.get_lock():
        total.value += number
    found.put(number * number)
    # So each worker gets some of the jobs.
    all_there.wait()
    again = SharedMemory(named.name)
    again.buf[number] = number + 1
    again.close()


with mp.Pool(WORKERS) as pool:
    for worker, node in zip(mp.active_children(), sys.argv[1:], strict=False):
        subprocess.run(["ssictl", "migrate", str(worker.pid), "--to", node], check=True, stdout=subprocess.DEVNULL)
    print("on", *sorted(pool.map(where, range(WORKERS), chunksize=1)))
    pool.map(work, range(JOBS), chunksize=1)
    print("result", total.value, sum(found.get() for _ in range(JOBS)), sum(named.buf))
named.close()
named.unlink()
