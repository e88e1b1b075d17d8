# SPDX-License-Identifier: MIT OR Apache-2.0

"""resumable.py CASE: sets a state and prints `ready`. After SIGUSR1 it checks the state, and prints `ok`."""

import os
import signal
import socket
import sys
import zlib


def gone():
    """It works in the directory of a process that has ended."""
    child = os.posix_spawn("/bin/sleep", ["sleep", "100"], {})
    os.chdir(f"/proc/{child}")
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)
    yield
    assert not os.path.exists("status")


def own():
    os.chdir("/proc/self")
    yield
    with open("stat") as stat:
        assert int(stat.read().split()[0]) == os.getpid()


def port():
    """Three listeners share a port, and then clear that option. Whether it keeps further ones out depends on the kernel."""

    def admits_another():
        with socket.socket() as late:
            late.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            try:
                late.bind(first.getsockname())
            except OSError:
                return False
        return True

    first = socket.create_server(("127.0.0.1", 0), reuse_port=True)
    group = [first] + [socket.create_server(first.getsockname(), reuse_port=True) for _ in range(2)]
    for one in group:
        one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 0)
    unmoved = admits_another()
    yield
    assert not any(one.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT) for one in group)
    socket.create_connection(first.getsockname())
    assert admits_another() == unmoved


def large():
    block = os.urandom(4088)
    pages = [block + n.to_bytes(8) for n in range(20000)]
    sums = list(map(zlib.crc32, pages))
    yield
    assert list(map(zlib.crc32, pages)) == sums


signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
steps = globals()[sys.argv[1]]()
next(steps)
print("ready", flush=True)
signal.sigwait({signal.SIGUSR1})
next(steps, None)
print("ok", flush=True)
signal.pause()
