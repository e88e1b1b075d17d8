# SPDX-License-Identifier: MIT OR Apache-2.0
"""Has a child, and adds a line to a file for each signal. It keeps nothing open but its standard streams."""

import os
import signal
import socket
import sys

SIGNALS = {signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM}


def note(line: str) -> None:
    with open(sys.argv[1], "a") as file:
        file.write(line + "\n")


signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
child = os.fork()
if child == 0:
    os.close(0)
    while True:
        signal.pause()
note(str(child))
count = 0
while True:
    number = signal.sigwait(SIGNALS)
    if number == signal.SIGUSR1:
        count += 1
        note(f"{count}: parent {os.getppid()} group {os.getpgrp()} session {os.getsid(0)}")
    elif number == signal.SIGUSR2:
        os.close(0)
        note("closed")
    else:
        socket.socket().close()
        note("socket")
