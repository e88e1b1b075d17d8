# SPDX-License-Identifier: MIT OR Apache-2.0

"""A guest uses unix sockets in a temporary directory that only its host has."""

import multiprocessing
import os
import socket
import tempfile


def by_hand(folder):
    hole = os.dup(1)
    server, client = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)
    os.close(hole)
    server.setblocking(False)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 30000)
    client.set_inheritable(True)
    server.bind(f"{folder}/socket")
    server.listen()
    assert os.listdir(folder) == ["socket"]
    client.connect(f"{folder}/socket")
    client.send(b"x")
    assert server.accept()[0].recv(1) == b"x"
    assert [(os.get_blocking(s.fileno()), s.get_inheritable()) for s in (server, client)] == [(False, False), (True, True)]
    assert server.getsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED) == 1
    assert client.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) == 60000

    other = socket.socket(socket.AF_UNIX)
    finds_nothing(other.connect, "/tmp/stranger/socket")
    finds_nothing(other.bind, "/tmp/stranger/new")
    os.symlink(folder, "/tmp/stranger/link")
    finds_nothing(other.connect, "/tmp/stranger/link/socket")
    locked = socket.socket(socket.AF_UNIX)
    os.lockf(locked.fileno(), os.F_LOCK, 0)
    finds_nothing(locked.bind, f"{folder}/locked")
    # Two descriptors of one socket must not part.
    finds_nothing(other.dup().bind, f"{folder}/second")


def finds_nothing(call, path):
    try:
        call(path)
    except FileNotFoundError:
        return
    raise AssertionError(f"it has found {path}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        by_hand(name)
    with multiprocessing.get_context("forkserver").Pool(1) as pool:
        assert pool.apply(abs, (-1,)) == 1
    print("ok on", os.uname().nodename)
