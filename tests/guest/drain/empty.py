# SPDX-License-Identifier: MIT OR Apache-2.0
"""empty.py DIRECTORY NOTES: has a child, a thread, a pipe, a terminal, sockets, and two files in DIRECTORY. It maps one.

Adds a line to NOTES at its start, and for each signal. Each line has the PIDs of all its processes. On SIGUSR1 it uses all
that it has, and starts another child. On SIGUSR2 it closes what is on its home.

empty.py --terminal COMMAND...: runs a command in a new terminal, and reads that until it is killed, like sshd.
"""

import contextlib
import mmap
import os
import pty
import signal
import socket
import sys
import threading

SIGNALS = {signal.SIGUSR1, signal.SIGUSR2}

if sys.argv[1] == "--terminal":
    pid, master = pty.fork()
    if pid == 0:
        os.execvp(sys.argv[2], sys.argv[2:])
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while os.read(master, 4096):
        pass

directory, notes = sys.argv[1:]
pids = [os.getpid()]
mappings = []


def note():
    with open(notes, "a") as file:
        print(*pids, file=file)


def map_file():
    mappings.append(mmap.mmap(local, 0, mmap.MAP_PRIVATE))
    assert mappings[-1][:4] == b"data"


def start_child():
    pid = os.fork()
    if pid == 0:
        for mapping in mappings:
            mapping.close()
        # Not the pipe and the terminal, which come first.
        os.closerange(0, 3)
        os.closerange(local, 100)
        while True:
            signal.pause()
    pids.append(pid)


signal.signal(signal.SIGHUP, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
own = [os.pipe(), os.openpty()[::-1]]
# A process cannot move while a local file that it maps is open for writing.
path = f"{directory}/{os.getpid()}"
with open(path, "w") as data_file:
    data_file.write("data")
local = os.open(path, os.O_RDONLY)
log = os.open(f"{path}.log", os.O_RDWR | os.O_CREAT)
map_file()
start_child()
# Sockets that are bound to an interface stay on their node.
listener = socket.create_server(("127.0.0.1", 0))
listener.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
client = socket.create_connection(listener.getsockname())
server = listener.accept()[0]


def echo():
    while data := server.recv(1):
        server.send(data)


thread = threading.Thread(target=echo)
thread.start()
note()
while signal.sigwait(SIGNALS) == signal.SIGUSR1:
    for reading, writing in own:
        os.write(writing, b"x\n")
        assert os.read(reading, 2) == b"x\n"
    client.send(b"x")
    assert client.recv(1) == b"x" and mappings[0][:4] == b"data"
    # A terminal may have hung up.
    with contextlib.suppress(OSError):
        os.write(1, b"x\n")
    map_file()
    start_child()
    note()
client.close()
thread.join()
for thing in [server, listener, *mappings]:
    thing.close()
for descriptor in [local, log, 0, 1, 2]:
    os.close(descriptor)
note()
while True:
    signal.pause()
