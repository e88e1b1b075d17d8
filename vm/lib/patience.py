# SPDX-License-Identifier: MIT OR Apache-2.0

"""Tells a VM that is slow, because the host is busy, from one that waits."""

import os
import pathlib

MOST_STRETCHED = 5


def stretched(seconds: float) -> float:
    """A time limit for an idle host, made as much longer as more tasks want to run than there are processors."""
    crowd = os.getloadavg()[0] / len(os.sched_getaffinity(0))
    return seconds * min(max(crowd, 1), MOST_STRETCHED)


def busy_s(pid: int) -> float:
    """For how long the threads of a process have run, or waited for a processor. Those that have ended do not count."""
    total_ns = 0
    try:
        for task in pathlib.Path(f"/proc/{pid}/task").iterdir():
            total_ns += sum(int(ns) for ns in (task / "schedstat").read_text().split()[:2])
    except OSError:
        # A thread has just ended, or the process.
        pass
    return total_ns / 1e9
