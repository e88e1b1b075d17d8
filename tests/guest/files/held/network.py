# SPDX-License-Identifier: MIT OR Apache-2.0
"""Opens sockets, and uses them and new ones when it is told: all have the addresses of the machine on which it was started."""

import array
import fcntl
import os
import socket
import struct
import sys
import tempfile
import termios

GO = os.environ.get("GO")
TCP = ("127.0.0.1", 0)
SO_PEEK_OFF = 42


def told():
    return not GO or os.path.exists(GO + ".1")


def connected(server):
    """Both ends of a new connection."""
    client = socket.socket(server.family, server.type)
    client.connect(server.getsockname())
    return client, server.accept()[0]


def talk(one, other):
    """Sends more than the sockets have room for, while the other end reads."""
    data = os.urandom(1 << 20)
    got = bytearray()
    one.setblocking(False)
    sent = 0
    while len(got) < len(data):
        try:
            sent += one.send(data[sent:])
        except BlockingIOError:
            pass
        got += other.recv(1 << 16)
    assert got == data
    one.setblocking(True)


def take_all(server):
    """One call gets all that waits, also if that is much."""
    server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 200_000)
    one, other = connected(server)
    data = os.urandom(140_000)
    one.sendall(data)
    while struct.unpack("i", fcntl.ioctl(other, termios.FIONREAD, bytes(4)))[0] < len(data):
        pass
    assert other.recv(1 << 20) == data


def options(plain, local):
    """Options that the kernel answers without asking the protocol."""
    numbers = {"SO_NO_CHECK": 11, "SO_TIMESTAMPING": 37, "SO_RXQ_OVFL": 40, "SO_SELECT_ERR_QUEUE": 45,
               "SO_MAX_PACING_RATE": 47, "SO_COOKIE": 57, "SO_BUF_LOCK": 72}
    found = {name: plain.getsockopt(socket.SOL_SOCKET, number, 8) for name, number in numbers.items()}
    return {**found, "SO_PEEK_OFF": local.getsockopt(socket.SOL_SOCKET, SO_PEEK_OFF)}


def errors():
    """What fails must fail as usual."""
    closed = socket.socket()
    closed.bind(TCP)
    try:
        socket.create_connection(closed.getsockname())
        raise AssertionError("connected to a socket that does not listen")
    except ConnectionRefusedError:
        pass
    late = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    late.bind(TCP)
    late.settimeout(0.1)
    try:
        late.recv(1)
        raise AssertionError("received something that nobody has sent")
    except TimeoutError:
        pass


def pass_a_file(one, other):
    """Passes a descriptor, which still leads to the same file."""
    with tempfile.TemporaryFile() as file:
        file.write(b"passed")
        file.flush()
        one.sendmsg([b"x"], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [file.fileno()]))])
    _, control, _, _ = other.recvmsg(1, socket.CMSG_SPACE(4))
    got = struct.unpack("i", control[0][2][:4])[0]
    assert os.pread(got, 10, 0) == b"passed"
    os.close(got)


def main():
    name = f"{tempfile.gettempdir()}/network.{os.getpid()}"
    machine = open("/proc/sys/kernel/hostname").read().strip()
    listening = socket.create_server(TCP)
    early = connected(listening)
    early[0].sendall(b"sent before")
    local = socket.socket(socket.AF_UNIX)
    local.bind(name)
    local.listen()
    datagrams = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    datagrams.bind(TCP)
    unused = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    unused.setsockopt(socket.SOL_SOCKET, SO_PEEK_OFF, 5)
    for number, value in ((11, 1), (37, 16), (40, 1), (45, 1), (47, 123456), (72, 1)):
        datagrams.setsockopt(socket.SOL_SOCKET, number, value)
    before = options(datagrams, unused)
    group, session = os.getpgrp(), os.getsid(0)
    print("READY", flush=True)
    while not told():
        sum(range(100000))

    assert options(datagrams, unused) == before, (options(datagrams, unused), before)
    assert early[1].recv(100) == b"sent before"
    talk(*early)
    for server in (listening, local):
        pair = connected(server)
        talk(*pair)
        pair[0].close()
        assert pair[1].recv(1) == b""
    pair = connected(local)
    pass_a_file(*pair)
    pid, uid, _ = struct.unpack("3i", pair[0].getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    assert (pid, uid) == (os.getpid(), os.getuid()), (pid, uid)
    early[0].setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    assert early[0].getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
    assert len(early[0].getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 64)) == 64
    sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sender.sendto(b"datagram", datagrams.getsockname())
    assert datagrams.recvfrom(100)[0] == b"datagram"
    take_all(socket.create_server(TCP))
    errors()
    child = os.fork()
    if child == 0:
        # It was born where its parent runs now, and belongs to the same home.
        talk(*connected(listening))
        os._exit(7 if os.getpgrp() == group and os.getsid(0) == session else 8)
    assert os.waitpid(child, 0)[1] == 7 << 8
    print(f"from {machine} on {open('/proc/sys/kernel/hostname').read().strip()}", flush=True)
    sys.exit(33)


if __name__ == "__main__":
    main()
