# SPDX-License-Identifier: MIT OR Apache-2.0
"""detach.py NOTES: starts a child, waits for it, and has the other ends of its terminal and of its TCP connection.

The child adds lines to NOTES: its PID and that of its parent, the end of the connection, the end of the terminal, and "lives" for
each SIGUSR1 after that.
"""

import contextlib
import os
import pty
import signal
import socket
import sys
import threading
import time


def note(text):
    with open(sys.argv[1], "a") as file:
        file.write(text + "\n")


listener = socket.create_server(("127.0.0.1", 0))
address = listener.getsockname()
pid, master = pty.fork()
if pid != 0:
    other_end = listener.accept()
    os.waitpid(pid, 0)
    signal.pause()

listener.close()
# The leader of the session stays. If it moved, the terminal would be kept for `ssictl attach`.
if os.fork() != 0:
    os.wait()
    signal.pause()
signal.signal(signal.SIGHUP, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
for _ in range(3):
    threading.Thread(target=threading.Event().wait, daemon=True).start()
connection = socket.create_connection(address)
note(f"{os.getpid()} {os.getppid()}")
with contextlib.suppress(OSError):
    connection.recv(1)
    # If the parent has closed its end, only writing fails.
    while True:
        connection.send(b"x")
        time.sleep(0.1)
note("connection failed")
with contextlib.suppress(OSError):
    while os.read(0, 1):
        pass
note("terminal hung up")
while True:
    signal.sigwait({signal.SIGUSR1})
    note("lives")
