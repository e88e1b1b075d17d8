# SPDX-License-Identifier: MIT OR Apache-2.0
"""pool.py [NODE...]: a pool of three workers, with a queue, shared memory and a lock. Prints what they have computed.

Each worker is moved to one of the nodes before it gets work. The result must not depend on that.
"""

import hashlib
import multiprocessing as mp
import subprocess
import sys
from multiprocessing import shared_memory

WORKERS, JOBS, PART = 3, 12, 3000
lock, total, found, all_there = mp.Lock(), mp.Value("q", 0, lock=False), mp.Queue(), mp.Barrier(WORKERS)


def where(_):
    all_there.wait()
    return open("/proc/sys/kernel/hostname").read().strip()


def work(job):
    name, number = job
    memory = shared_memory.SharedMemory(name)
    memory.buf[number * PART : (number + 1) * PART] = hashlib.shake_128(bytes([number])).digest(PART)
    memory.close()
    for _ in range(5):
        with lock:
            total.value += number
    found.put(number * number)


memory = shared_memory.SharedMemory(create=True, size=JOBS * PART)
with mp.Pool(WORKERS) as pool:
    for worker, node in zip(mp.active_children(), sys.argv[1:], strict=False):
        subprocess.run(["ssictl", "migrate", str(worker.pid), "--to", node], check=True, stdout=subprocess.DEVNULL)
    print("on", *sorted(pool.map(where, range(WORKERS), chunksize=1)))
    pool.map(work, [(memory.name, number) for number in range(JOBS)], chunksize=1)
    squares = sum(found.get() for _ in range(JOBS))
print("result", total.value, squares, hashlib.sha256(memory.buf).hexdigest())
memory.close()
memory.unlink()
