# SPDX-License-Identifier: MIT OR Apache-2.0

"""Starts on a machine that is alone. When that has joined a cluster, a child moves to n2, and signals this process."""

import os
import signal
import subprocess
import sys
import time

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGUSR2])
print("READY", flush=True)
while not os.path.exists(os.environ["GO"] + ".1"):
    time.sleep(0.2)
parent, group = os.getpid(), os.getpgrp()
if (child := os.fork()) == 0:
    signal.sigwait([signal.SIGUSR2])
    assert (os.getppid(), os.getpgid(parent), os.getpriority(os.PRIO_PROCESS, parent)) == (parent, group, os.nice(0))
    os.kill(parent, signal.SIGUSR1)
    sys.exit(0)
subprocess.run(["ssictl", "migrate", str(child), "--to", "n2"], check=True)
os.kill(child, signal.SIGUSR2)
assert os.wait() == (child, 0) and signal.sigtimedwait([signal.SIGUSR1], 10)
sys.exit(33)
