# SPDX-License-Identifier: MIT OR Apache-2.0
"""ports.py ROUNDS [own]: holds loopback sockets in all states, while a child sends and connects all the time.

Each connection to port 7200 uses up one round of these sockets, and is told `OK` or what is wrong.
With `own`, they are on the addresses of the node.
"""

import contextlib
import ctypes
import itertools
import os
import socket
import struct
import sys
import time
import traceback

SO_ATTACH_FILTER = 26
DATA = os.urandom(3000)
# Where a server binds, and where its client connects.
PLACES = [("127.0.0.1", "127.0.0.1"), ("0.0.0.0", "127.0.1.1"), ("::1", "::1"), ("::", "127.0.0.1")]
if IS_OWN := "own" in sys.argv:
    PLACES = [("10.77.0.{}", "10.77.0.{}"), ("::", "10.77.0.{}"), ("fd77::{}", "fd77::{}")]


def here(host):
    return host.format(socket.gethostname()[1:])


def new(host, kind=socket.SOCK_STREAM):
    return socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, kind)


class Place:
    def __init__(self, own, reached):
        self.own, self.reached, self.listener = own, reached, new(own)
        self.listener.bind((here(own), 0))
        self.listener.listen()
        self.lasting = IS_OWN and self.pair()

    def connect(self):
        client = new(self.reached)
        client.connect((here(self.reached), self.listener.getsockname()[1]))
        return client

    def pair(self):
        return self.connect(), self.listener.accept()[0]


def read(link, size):
    with link.makefile("rb") as file:
        return file.read(size)


def talk(one, other):
    for sender, receiver in (one, other), (other, one):
        sender.sendall(DATA)
        assert read(receiver, len(DATA)) == DATA


def fill(link):
    sent = b""
    link.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 50_000)
    link.setblocking(False)
    with contextlib.suppress(BlockingIOError):
        while True:
            sent += (DATA * 9)[: link.send(DATA * 9)]
    link.settimeout(socket.getdefaulttimeout())
    return sent


def names_of(link, place):
    return repr((link.getsockname(), link.getpeername())).replace(here(place.reached), "here")


def full(place):
    # This leaves a connection in TIME_WAIT on the port.
    for end in reversed(place.pair()):
        end.close()
    client, server = place.pair()
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    names, sent = names_of(server, place), fill(client)
    yield
    assert read(server, len(sent)) == sent and names == names_of(server, place)
    assert client.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
    assert not place.listener.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR)
    talk(client, server)
    talk(*place.pair())


def half_closed(place):
    client, server = place.pair()
    client.sendall(DATA)
    client.shutdown(socket.SHUT_WR)
    yield
    server.sendall(read(server, -1))
    assert read(client, len(DATA)) == DATA


def closed(place):
    client, server = place.pair()
    sent = fill(client)
    client.close()
    yield
    assert read(server, -1) == sent


def reset(place):
    client, server = place.pair()
    client.sendall(DATA)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()
    yield
    assert server.recv(9999) == DATA and server.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)


def queued(place):
    with place.connect() as first:
        first.sendall(DATA)
    second = place.connect()
    yield
    assert read(place.listener.accept()[0], -1) == DATA
    talk(second, place.listener.accept()[0])


def datagrams(place):
    server, client = new(place.own, socket.SOCK_DGRAM), new(place.reached, socket.SOCK_DGRAM)
    server.bind((place.own, 0))
    client.connect((place.reached, server.getsockname()[1]))
    # The filter keeps the header and 100 bytes.
    program = ctypes.create_string_buffer(struct.pack("II", 6, 108))
    server.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(program)))
    yield
    client.send(DATA)
    assert server.recv(9999) == DATA[:100]


def keep_busy():
    place, first = Place("127.0.0.1", "127.0.0.1"), Place(*PLACES[0])
    lasting = first.pair()
    while True:
        talk(*lasting)
        talk(*place.pair())
        time.sleep(0.02)


def check(states):
    for name, state in states:
        try:
            next(state, None)
        except (OSError, AssertionError):
            return f"{name}: {traceback.format_exc()}"
    return "the child has ended" if os.waitpid(child, os.WNOHANG)[0] else "OK"


socket.setdefaulttimeout(50)
with open("/proc/self/comm", "w") as comm:
    comm.write("job")
child = os.fork() or keep_busy()
cases = list(itertools.product([full, half_closed, closed, reset, queued] + [datagrams] * (not IS_OWN), PLACES))
rounds = [[(place, kind(Place(*place))) for kind, place in cases] for _ in range(int(sys.argv[1]))]
for states in rounds:
    assert check(states) == "OK"
control = socket.create_server(("", 7200))
control.settimeout(None)
while True:
    with control.accept()[0] as asker:
        asker.sendall(check(rounds.pop()).encode())
