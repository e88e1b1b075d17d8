# SPDX-License-Identifier: MIT OR Apache-2.0

"""A peer of the module, and a client of its commands. Formats are written out here a second time on purpose."""

import errno
import os
import random
import select
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterator

ME, PEER = 1, 2
CLASSES = CONTROL, MEMORY, BULK = 0, 1, 2
LAST_LANE = 5
K_COMPRESSED = 58
OLDEST_WIRE, WIRE_VERSION = 8, 9
UAPI_VERSION = 7
RANGE, ALIASES, GUARD = 1 << 17, 32768, 1024
BULK_BYTES = 1 << 19

HELLO, LINK, UNLINK, PEER_DEAD, MIGRATE, WHY, PS, CANCEL, STAT = range(1, 10)
LEASE = 11
# A number that no command has.
FREE = 31
LINK_DOWN, RENEW = 32, 35
A_VERSION, A_NODE, A_INCARNATION, A_PEER, A_CLASS, A_FD, A_PID, A_ERRNO, A_STATS, A_WIRE = 1, 2, 3, 4, 5, 6, 7, 14, 16, 17
A_LEASE_END, A_HOSTS_END_MS, A_OLDEST_WIRE = 21, 22, 23
U64S = {A_INCARNATION, A_LEASE_END}

K_HELLO, K_ACK, K_SIGNAL, K_PAGES = 1, 2, 23, 49
HEADER = struct.Struct("<IHHQQ")
HELLO_BODY = struct.Struct("<HHIQQQQ")

SOL_TLS, SOL_TCP = 282, 6

# The attributes of a message: numbers, and bytes that are longer than a number.
Attrs = dict[int, int | bytes]


def after(seconds: float) -> int:
    """A time of the clock that also counts while the machine sleeps."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) + int(seconds * 1e9)


class Genl:
    """The family `ssi`, over a raw socket."""

    def __init__(self) -> None:
        self.sock = self.open()
        self.seq = 1
        body = struct.pack("BBH", 3, 2, 0) + self.attr(2, b"ssi\0")
        reply = self.exchange(0x10, body)
        attrs = dict(self.attrs(reply))
        self.family = struct.unpack("H", attrs[1][:2])[0]
        group = dict(self.attrs(next(self.attrs(attrs[7]))[1]))
        self.group = struct.unpack("I", group[2])[0]
        self.events_sock = self.open()
        self.events_sock.setsockopt(270, 1, self.group)

    @staticmethod
    def open() -> socket.socket:
        s = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 16)
        s.bind((0, 0))
        s.settimeout(10)
        return s

    @staticmethod
    def attr(number: int, value: bytes) -> bytes:
        length = 4 + len(value)
        return struct.pack("HH", length, number) + value + bytes(-length % 4)

    @staticmethod
    def attrs(data: bytes) -> Iterator[tuple[int, bytes]]:
        while len(data) >= 4:
            length, number = struct.unpack("HH", data[:4])
            yield number & 0x3FFF, data[4:length]
            data = data[(length + 3) & ~3 :]

    def exchange(self, family: int, body: bytes) -> bytes:
        """Sends one request; returns the answer's attributes, or raises its errno."""
        self.seq += 1
        self.sock.send(struct.pack("IHHII", 16 + len(body), family, 1 | 4, self.seq, 0) + body)
        answer = b""
        while True:
            data = self.sock.recv(65536)
            while data:
                length, kind, _, seq, _ = struct.unpack("IHHII", data[:16])
                if kind == 2 and seq == self.seq:
                    error = -struct.unpack("i", data[16:20])[0]
                    if error:
                        raise OSError(error, os.strerror(error))
                    return answer
                if seq == self.seq:
                    answer = data[20:length]
                data = data[(length + 3) & ~3 :]

    def raw(self, command: int, payload: bytes = b"") -> bytes:
        return self.exchange(self.family, struct.pack("BBH", command, 1, 0) + payload)

    def call(self, command: int, **attrs: int) -> Attrs:
        payload = b""
        for name, value in attrs.items():
            number = globals()["A_" + name.upper()]
            payload += self.attr(number, struct.pack("Q" if number in U64S else "I", value))
        return {n: self.decode(v) for n, v in self.attrs(self.raw(command, payload))}

    def hello(self, node: int, lease_s: float = 3600.0) -> Attrs:
        return self.call(HELLO, version=UAPI_VERSION, node=node, lease_end=after(lease_s), hosts_end_ms=1000)

    def renew(self, lease_s: float) -> None:
        self.call(LEASE, lease_end=after(lease_s), hosts_end_ms=1000)

    @staticmethod
    def decode(value: bytes) -> int | bytes:
        return int.from_bytes(value, sys.byteorder) if len(value) <= 8 else value

    def event(self, timeout: float = 5.0) -> tuple[int, Attrs] | None:
        """The next event, as (command, attributes), or None."""
        if not select.select([self.events_sock], [], [], timeout)[0]:
            return None
        data = self.events_sock.recv(65536)
        length = struct.unpack("I", data[:4])[0]
        return data[16], {n: self.decode(v) for n, v in self.attrs(data[20:length])}

    def no_event(self, seconds: float = 0.3) -> None:
        event = self.event(seconds)
        assert event is None, event

    def link_down(self, cls: int, *errnos: int) -> None:
        event = self.event()
        assert event and event[0] == LINK_DOWN, event
        assert event[1][A_PEER] == PEER and event[1][A_CLASS] == cls, event
        assert not errnos or event[1][A_ERRNO] in errnos, (errno.errorcode[event[1][A_ERRNO]], event)


def refused(number: int, function: Callable, *args: object, **kwargs: object) -> None:
    try:
        function(*args, **kwargs)
    except OSError as e:
        assert e.errno == number, (errno.errorcode.get(e.errno), errno.errorcode[number])
    else:
        raise AssertionError("not refused with " + errno.errorcode[number])


def tls(sock: socket.socket, sends: int, receives: int) -> None:
    """Kernel TLS with keys that everybody knows: 1.3, AES-GCM-128."""
    sock.setsockopt(SOL_TCP, 31, b"tls")
    for option, key in ((1, sends), (2, receives)):
        info = struct.pack("HH", 0x0304, 51) + bytes([key]) * 8 + bytes([key]) * 16 + bytes([key]) * 4 + bytes(8)
        sock.setsockopt(SOL_TLS, option, info)


def pair(secure: bool = False, receive_bytes: int | None = None) -> tuple[socket.socket, socket.socket]:
    """Two ends of a TCP connection."""
    with socket.socket() as listener:
        if receive_bytes:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_bytes)
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        ours = socket.socket()
        ours.connect(listener.getsockname())
        theirs, _ = listener.accept()
    ours, theirs = theirs, ours
    if secure:
        tls(ours, 1, 2)
        tls(theirs, 2, 1)
    ours.settimeout(10)
    return ours, theirs


class End(Exception):
    """The module has ended the connection."""


class Peer:
    """A node that links to the module. It keeps numbers as a module would, and can lie."""

    def __init__(self, genl: Genl, secure: bool = False) -> None:
        self.genl = genl
        self.secure = secure
        self.incarnation = random.getrandbits(63) | 1
        self.known = self.deaths = self.known_deaths = 0
        # Follows a Hello. The peer has the same machine as the module.
        self.machine = b""
        self.socks: dict[int, socket.socket] = {}
        self.new_session()

    def new_session(self) -> None:
        self.sent = [0 for _ in CLASSES]
        self.taken = [0 for _ in CLASSES]
        self.acked = [0 for _ in CLASSES]

    def reborn(self) -> None:
        self.incarnation = random.getrandbits(63) | 1
        self.deaths = self.known = self.known_deaths = 0
        self.new_session()

    def attach(self, cls: int, **kwargs: int) -> None:
        ours, theirs = pair(self.secure, **kwargs)
        try:
            self.genl.call(LINK, peer=PEER, **{"class": cls}, fd=theirs.fileno(), wire=WIRE_VERSION)
        finally:
            theirs.close()
        self.socks[cls] = ours

    def hello_bytes(self, cls: int, /, **lies: int) -> bytes:
        fields = dict(
            node=PEER,
            peer=ME,
            cls=cls,
            incarnation=self.incarnation,
            deaths=self.deaths,
            known=self.known,
            known_deaths=self.known_deaths,
        )
        fields.update(lies)
        return HELLO_BODY.pack(*fields.values()) + self.machine

    def raw(self, cls: int, data: bytes) -> None:
        self.socks[cls].sendall(data)

    def frame(
        self,
        cls: int,
        kind: int,
        payload: bytes = b"",
        seq: int = 0,
        ack: int | None = None,
        version: int = WIRE_VERSION,
        length: int | None = None,
    ) -> None:
        ack = self.taken[cls] if ack is None else ack
        length = len(payload) if length is None else length
        self.raw(cls, HEADER.pack(length, kind, version, seq, ack) + payload)

    def say_hello(self, cls: int, /, **lies: int) -> None:
        self.frame(cls, K_HELLO, self.hello_bytes(cls, **lies))

    def receive_exactly(self, cls: int, n: int) -> bytes:
        data = b""
        while len(data) < n:
            try:
                more = self.socks[cls].recv(n - len(data))
            except ConnectionError as e:
                raise End from e
            if not more:
                raise End
            data += more
        return data

    def receive(self, cls: int) -> tuple[int, bytes, int, int]:
        """The next frame: (kind, payload, seq, ack)."""
        length, kind, version, seq, ack = HEADER.unpack(self.receive_exactly(cls, HEADER.size))
        assert version == WIRE_VERSION
        return kind, self.receive_exactly(cls, length), seq, ack

    def expect_hello(self, cls: int, deaths: int | None = None, ack: int | None = None) -> tuple[int, int]:
        kind, payload, seq, told = self.receive(cls)
        assert (kind, seq) == (K_HELLO, 0), (kind, seq)
        node, peer, c, incarnation, said, known, known_deaths = HELLO_BODY.unpack_from(payload)
        self.machine = payload[HELLO_BODY.size :]
        assert (node, peer, c) == (ME, PEER, cls), (node, peer, c)
        assert incarnation
        assert deaths is None or said == deaths, said
        assert ack is None or told == ack, (told, ack)
        self.known, self.known_deaths = incarnation, said
        self.acked[cls] = told
        return known, known_deaths

    def expect_ack(self, cls: int) -> int:
        kind, _, _, ack = self.receive(cls)
        assert kind == K_ACK, kind
        self.acked[cls] = ack
        return ack

    def expect_ack_of(self, cls: int, seq: int) -> None:
        """Acknowledgements until this one. On a slow machine it was quiet before, so there may be some."""
        while self.expect_ack(cls) < seq:
            pass
        assert self.acked[cls] == seq

    def link(self, cls: int, **kwargs: int) -> None:
        """A fresh socket, both Hellos, and the acknowledgement that says ours has arrived."""
        self.attach(cls, **kwargs)
        self.expect_hello(cls)
        self.say_hello(cls)

    def up(self) -> None:
        for cls in CLASSES:
            self.link(cls)
            self.expect_ack(cls)

    def signal(self, cls: int, payload: bytes, seq: int | None = None) -> None:
        if seq is None:
            self.sent[cls] += 1
            seq = self.sent[cls]
        self.frame(cls, K_SIGNAL, payload, seq=seq)

    def take(self, cls: int, kinds: tuple[int, ...] = (K_SIGNAL,)) -> tuple[int, bytes]:
        """The next numbered frame; acknowledgements before it are noted."""
        while True:
            kind, payload, seq, ack = self.receive(cls)
            self.acked[cls] = max(self.acked[cls], ack)
            if kind != K_ACK:
                break
        assert kind in kinds, kind
        assert seq == self.taken[cls] + 1, (seq, self.taken[cls])
        self.taken[cls] = seq
        return kind, payload

    def echo(self, cls: int, payload: bytes) -> None:
        self.signal(cls, b"echo" + payload)
        assert self.take(cls)[1] == b"echo" + payload

    def expect_end(self, cls: int) -> None:
        try:
            while True:
                self.receive(cls)
        except End:
            self.socks.pop(cls).close()

    def late(self, hello: bytes) -> None:
        """A socket on which a Hello of a session comes that is over."""
        self.attach(CONTROL)
        self.expect_hello(CONTROL)
        self.frame(CONTROL, K_HELLO, hello)
        self.genl.link_down(CONTROL, errno.EPROTO)
        self.expect_end(CONTROL)

    def others_end(self, cls: int) -> None:
        """The module ends the sockets of the other classes, which belong to a session that is over."""
        events = [self.genl.event() for _ in CLASSES[1:]]
        told = sorted((e[0], e[1][A_CLASS], e[1][A_ERRNO]) for e in events)
        others = [c for c in CLASSES if c != cls]
        assert told == [(LINK_DOWN, c, errno.ESTALE) for c in others], events
        for c in others:
            self.expect_end(c)

    def leave(self) -> None:
        """Closes all sockets, which ssid hears in any order."""
        self.close()
        events = [self.genl.event() for _ in CLASSES]
        assert sorted((e[0], e[1][A_CLASS]) for e in events) == [(LINK_DOWN, c) for c in CLASSES], events

    def close(self) -> None:
        for s in self.socks.values():
            s.close()
        self.socks = {}
