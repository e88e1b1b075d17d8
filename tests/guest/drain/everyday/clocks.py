# SPDX-License-Identifier: MIT OR Apache-2.0
"""clocks.py [SERVER]: sets this clock by that of SERVER. Without one, tells the time to two such clients."""

import socket
import sys
import time

PORT = 3737
NEAR_NS = 1_000_000


def serve():
    with socket.create_server(("", PORT)) as listener:
        listener.settimeout(60)
        for _ in range(2):
            with listener.accept()[0] as client:
                while client.recv(1):
                    client.sendall(time.time_ns().to_bytes(8))


def connect(server):
    for _ in range(300):
        try:
            return socket.create_connection((server, PORT), timeout=60)
        except ConnectionRefusedError:
            time.sleep(0.2)
    sys.exit("the server does not listen")


def ask(connection):
    """The time of a round trip, and how far this clock is behind."""
    before = time.time_ns()
    connection.sendall(b"?")
    there = int.from_bytes(connection.recv(8))
    after = time.time_ns()
    return after - before, there - (before + after) // 2


def follow(server):
    seen = []
    with connect(server) as connection:
        for _ in range(20):
            _, behind = min(ask(connection) for _ in range(50))
            seen.append(round(behind / 1e6, 1))
            if abs(behind) < NEAR_NS:
                return print(f"behind by {seen} ms")
            time.clock_settime_ns(time.CLOCK_REALTIME, time.time_ns() + behind)
    sys.exit(f"the clock stays behind by {seen} ms")


if sys.argv[1:]:
    follow(sys.argv[1])
else:
    serve()
