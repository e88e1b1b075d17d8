#!/usr/bin/python3
# SPDX-License-Identifier: MIT OR Apache-2.0

"""Speaks for a peer to the module of one node: sessions, broken sockets, garbage, new lives, TLS.

    tests/run broken-link-peer
    link_peer.py SSI.KO [CYCLES]    by hand, on a node

It loads and unloads the module itself, so ssid must not run. The module is one with SSI_BENCH, which echoes
frames; see kmod/src/link/bench.rs.
"""

import ctypes
import errno
import os
import random
import socket
import struct
import subprocess
import sys
import threading
import time

from module_cycles import (
    cycles,
    fork_pid,
    in_range,
    lease,
    leftovers,
    load,
    unload,
    write,
)
from module_peer import (
    A_INCARNATION,
    A_NODE,
    A_OLDEST_WIRE,
    A_STATS,
    A_VERSION,
    A_WIRE,
    ALIASES,
    BULK,
    BULK_BYTES,
    CANCEL,
    CLASSES,
    CONTROL,
    FREE,
    GUARD,
    HEADER,
    HELLO,
    K_ACK,
    K_COMPRESSED,
    K_HELLO,
    K_PAGES,
    K_SIGNAL,
    LAST_LANE,
    LEASE,
    LINK,
    LINK_DOWN,
    ME,
    MEMORY,
    MIGRATE,
    OLDEST_WIRE,
    PEER,
    PEER_DEAD,
    PS,
    RANGE,
    SOL_TLS,
    STAT,
    UAPI_VERSION,
    UNLINK,
    WHY,
    WIRE_VERSION,
    Genl,
    Peer,
    pair,
    refused,
)


def test_commands_before_hello(genl):
    for command in (LINK, UNLINK, PEER_DEAD, MIGRATE, WHY, PS, CANCEL, STAT):
        refused(errno.ENXIO, genl.raw, command)
    refused(errno.ENXIO, genl.raw, LEASE)
    refused(errno.EOPNOTSUPP, genl.raw, FREE)
    refused(errno.EOPNOTSUPP, genl.raw, LINK_DOWN)
    refused(errno.EINVAL, genl.raw, HELLO, b"")
    refused(errno.EINVAL, genl.raw, HELLO, b"\x03")
    refused(errno.EINVAL, genl.raw, HELLO, struct.pack("HH", 400, A_NODE) + bytes(8))
    refused(errno.EINVAL, genl.call, HELLO, version=UAPI_VERSION, node=0)
    refused(errno.EINVAL, genl.call, HELLO, version=UAPI_VERSION, node=32)
    refused(errno.EINVAL, genl.call, HELLO, version=UAPI_VERSION, node=ME)
    spoken = {A_VERSION: UAPI_VERSION, A_WIRE: WIRE_VERSION, A_OLDEST_WIRE: OLDEST_WIRE}
    assert genl.call(HELLO, version=77, node=ME) == spoken
    refused(errno.ENXIO, genl.raw, STAT)


def test_hello_checks_numbers(genl):
    largest = open("/proc/sys/kernel/pid_max").read()
    write("/proc/sys/kernel/pid_max", "131072")
    refused(errno.ERANGE, genl.hello, ME)
    write("/proc/sys/kernel/pid_max", largest)
    write("/proc/sys/kernel/ns_last_pid", "2000")
    assert not in_range(fork_pid()), "a failed Hello keeps numbers as they were"


def test_hello(genl):
    answer = genl.hello(ME)
    assert answer[A_VERSION] == UAPI_VERSION and answer[A_WIRE] == WIRE_VERSION and answer[A_NODE] == ME and answer[A_INCARNATION]
    assert genl.hello(ME) == answer
    refused(errno.EBUSY, genl.hello, PEER)


def test_numbers_stay_in_the_range(genl):
    assert in_range(fork_pid())
    write("/proc/sys/kernel/ns_last_pid", "3000")
    assert in_range(fork_pid())
    write("/proc/sys/kernel/ns_last_pid", str((ME + 1) * RANGE - GUARD - 3))
    assert all(in_range(fork_pid()) for _ in range(20))
    threads = [threading.Thread(target=lambda: ids.append(threading.get_native_id())) for _ in range(20)]
    ids = []
    for t in threads:
        t.start()
        t.join()
    assert len(ids) == 20 and all(map(in_range, ids))
    # Several at once, over the end of the range.
    write("/proc/sys/kernel/ns_last_pid", str((ME + 1) * RANGE - GUARD - 30))
    out = subprocess.run(
        ["sh", "-c", "for j in 1 2 3 4; do (for i in $(seq 15); do /bin/true & echo $!; wait; done) & done; wait"],
        stdout=subprocess.PIPE,
        check=True,
    ).stdout.split()
    assert len(out) == 60 and all(in_range(int(n)) for n in out)


def test_chosen_numbers_are_left_alone(genl):
    number = 5 * RANGE + ALIASES + 9
    wanted = (ctypes.c_int * 1)(number)
    args = (ctypes.c_uint64 * 11)(0, 0, 0, 0, 17, 0, 0, 0, ctypes.addressof(wanted), 1, 0)
    pid = ctypes.CDLL(None).syscall(435, args, 88)
    if pid == 0:
        os._exit(0)
    assert pid == number, pid
    os.waitpid(pid, 0)
    assert in_range(fork_pid())
    assert "outside of this" not in kernel_log()


def test_link_refuses_what_is_no_connection(genl):
    def link(fd, peer=PEER, cls=CONTROL, wire=WIRE_VERSION):
        genl.call(LINK, peer=peer, **{"class": cls}, fd=fd, wire=wire)

    refused(errno.EBADF, link, 900)
    refused(errno.EBADF, link, 0xFFFFFFFF)
    with open("/dev/null") as f:
        refused(errno.ENOTSOCK, link, f.fileno())
    with socket.socket() as s:
        refused(errno.ENOTCONN, link, s.fileno())
    with socket.socket(type=socket.SOCK_DGRAM) as s:
        refused(errno.EPROTOTYPE, link, s.fileno())
    a, b = socket.socketpair()
    refused(errno.EPROTOTYPE, link, a.fileno())
    a.send(b"x")
    assert b.recv(1) == b"x", "a socket that was refused is left as it was"
    ours, theirs = pair()
    refused(errno.EINVAL, link, theirs.fileno(), peer=ME)
    refused(errno.EINVAL, link, theirs.fileno(), peer=40)
    refused(errno.EINVAL, link, theirs.fileno(), cls=LAST_LANE + 1)
    for s in (a, b, ours, theirs):
        s.close()


def test_a_session(genl, secure):
    p = Peer(genl, secure)
    p.up()
    p.echo(CONTROL, b"one")
    p.echo(MEMORY, b"two" * 1000)
    p.echo(CONTROL, bytes(256 * 1024 - 4))
    # A frame in pieces.
    data = HEADER.pack(7, K_SIGNAL, WIRE_VERSION, p.sent[CONTROL] + 1, p.taken[CONTROL]) + b"echoabc"
    p.sent[CONTROL] += 1
    for i in range(len(data)):
        p.raw(CONTROL, data[i : i + 1])
    assert p.take(CONTROL)[1] == b"echoabc"
    p.leave()


def test_acknowledgements(genl, secure):
    p = Peer(genl, secure)
    p.up()
    p.signal(CONTROL, b"one")
    begin = time.monotonic()
    assert p.expect_ack(CONTROL) == 1
    assert time.monotonic() - begin < 1.0
    for _ in range(32):
        p.signal(CONTROL, b"many")
    p.expect_ack_of(CONTROL, 33)
    p.signal(CONTROL, bytes(128 * 1024))
    p.expect_ack_of(CONTROL, 34)
    # Nothing new to say: silence.
    p.socks[CONTROL].settimeout(0.4)
    try:
        raise AssertionError(p.receive(CONTROL))
    except TimeoutError:
        pass
    # Our own acknowledgement, alone.
    p.socks[CONTROL].settimeout(10)
    p.echo(CONTROL, b"")
    p.frame(CONTROL, K_ACK)
    p.echo(CONTROL, b"")
    p.leave()


def test_frames_survive_broken_sockets(genl, secure):
    p = Peer(genl, secure)
    p.up()
    expected = [b"echo%d" % i for i in range(400)]
    taken = []
    rng = random.Random(7)
    at = 0
    while len(taken) < len(expected):
        while at < len(expected) and rng.random() < 0.8:
            # Our frame number at + 1; those the module has not taken are said again below.
            p.signal(CONTROL, expected[at], seq=at + 1)
            at += 1
        for _ in range(rng.randrange(30)):
            if len(taken) < at:
                taken.append(p.take(CONTROL)[1])
        if rng.random() < 0.3:
            way = rng.randrange(3)
            if way == 0:
                p.socks[CONTROL].close()
                genl.link_down(CONTROL)
            elif way == 1:
                p.socks[CONTROL].shutdown(socket.SHUT_WR)
                genl.link_down(CONTROL)
            else:
                old = p.socks[CONTROL]
            p.attach(CONTROL)
            p.expect_hello(CONTROL)
            p.say_hello(CONTROL)
            if way == 2:
                genl.no_event(0.05)
                old.close()
            # As a module would; some the module knows already, it must drop them.
            for seq in range(max(1, p.acked[CONTROL] - 3), at + 1):
                p.signal(CONTROL, expected[seq - 1], seq=seq)
        elif len(taken) < at == len(expected):
            taken.append(p.take(CONTROL)[1])
    assert taken == expected
    p.leave()


def test_relink_replaces(genl, secure):
    p = Peer(genl, secure)
    p.up()
    old = p.socks[CONTROL]
    p.link(CONTROL)
    p.expect_ack(CONTROL)
    genl.no_event()
    assert drained(old), "the old socket is shut"
    p.echo(CONTROL, b"x")
    genl.call(UNLINK, peer=PEER)
    for cls in CLASSES:
        p.expect_end(cls)
    genl.no_event()
    p.up()
    p.echo(CONTROL, b"the session goes on")
    assert p.sent[CONTROL] == 2
    genl.call(UNLINK, peer=PEER)
    p.close()


def drained(sock):
    try:
        while sock.recv(65536):
            pass
    except ConnectionError:
        pass
    sock.close()
    return True


def garbage_cases(p):
    yield "noise", lambda: p.raw(CONTROL, random.Random(1).randbytes(100)), ()
    yield "zeroes", lambda: p.raw(CONTROL, bytes(100)), (errno.EPROTONOSUPPORT,)
    yield "version", lambda: p.frame(CONTROL, K_SIGNAL, seq=p.sent[0] + 1, version=WIRE_VERSION + 1), (errno.EPROTONOSUPPORT,)
    yield "kind", lambda: p.frame(CONTROL, 999, seq=p.sent[0] + 1), (errno.EPROTO,)
    yield "kind 0", lambda: p.frame(CONTROL, 0), (errno.EPROTO,)
    yield "oversize", lambda: p.frame(CONTROL, K_SIGNAL, seq=p.sent[0] + 1, length=256 * 1024 + 1), (errno.EMSGSIZE,)
    yield "huge", lambda: p.frame(CONTROL, K_SIGNAL, seq=p.sent[0] + 1, length=0xFFFFFFFF), (errno.EMSGSIZE,)
    yield "gap", lambda: p.frame(CONTROL, K_SIGNAL, seq=p.sent[0] + 2), (errno.EBADMSG,)
    yield "far gap", lambda: p.frame(CONTROL, K_SIGNAL, seq=2**64 - 1), (errno.EBADMSG,)
    yield "no number", lambda: p.frame(CONTROL, K_SIGNAL, seq=0), (errno.EBADMSG,)
    yield "numbered ack", lambda: p.frame(CONTROL, K_ACK, seq=p.sent[0] + 1), (errno.EBADMSG,)
    yield "ack with payload", lambda: p.frame(CONTROL, K_ACK, b"x"), (errno.EMSGSIZE,)
    yield "ack of the future", lambda: p.frame(CONTROL, K_ACK, ack=p.taken[0] + 1), (errno.EBADMSG,)
    yield "second hello", lambda: p.say_hello(CONTROL), (errno.EPROTO,)
    yield "half a header", lambda: (p.raw(CONTROL, b"12345"), p.socks[0].shutdown(1)), (errno.ECONNRESET,)
    yield "half a frame", lambda: (
        p.frame(CONTROL, K_SIGNAL, b"abc", seq=p.sent[0] + 1, length=10),
        p.socks[0].shutdown(1),
    ), (errno.ECONNRESET,)
    yield "reset", lambda: (
        p.socks[0].setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)),
        p.socks[0].close(),
    ), (errno.ECONNRESET, errno.ENODATA)


def test_garbage_shuts_the_socket_and_nothing_else(genl, secure):
    p = Peer(genl, secure)
    p.up()
    for name, act, errnos in garbage_cases(p):
        p.echo(CONTROL, name.encode())
        p.echo(MEMORY, name.encode())
        act()
        genl.link_down(CONTROL, *errnos)
        if p.socks[CONTROL].fileno() >= 0:
            p.expect_end(CONTROL)
        p.link(CONTROL)
        p.echo(CONTROL, b"after " + name.encode())
    genl.no_event(0.1)
    genl.call(UNLINK, peer=PEER)
    p.close()


def test_garbage_instead_of_hello(genl, secure):
    p = Peer(genl, secure)
    p.up()
    p.echo(CONTROL, b"x")
    cases = [
        lambda: p.signal(CONTROL, b"too early", seq=2),
        lambda: p.frame(CONTROL, K_ACK),
        lambda: p.say_hello(CONTROL, node=3),
        lambda: p.say_hello(CONTROL, peer=3),
        lambda: p.say_hello(CONTROL, cls=MEMORY),
        lambda: p.say_hello(CONTROL, incarnation=0),
        lambda: p.frame(CONTROL, K_HELLO, p.hello_bytes(CONTROL)[:-1]),
        lambda: p.frame(CONTROL, K_HELLO, p.hello_bytes(CONTROL) + b"x"),
        lambda: p.frame(CONTROL, K_HELLO, p.hello_bytes(CONTROL), ack=99),
        lambda: p.frame(CONTROL, K_HELLO, p.hello_bytes(CONTROL), seq=1),
        lambda: p.raw(CONTROL, b"GET / HTTP/1.1\r\nHost: node\r\n\r\n"),
    ]
    for act in cases:
        p.attach(CONTROL)
        act()
        genl.link_down(CONTROL)
        p.expect_end(CONTROL)
    p.link(CONTROL)
    p.echo(CONTROL, b"y")
    genl.call(UNLINK, peer=PEER)
    p.close()


def test_new_incarnation(genl, secure):
    p = Peer(genl, secure)
    p.up()
    for _ in range(5):
        p.echo(CONTROL, b"old")
        p.echo(MEMORY, b"old")
    before = p.hello_bytes(CONTROL)
    p.reborn()
    p.attach(CONTROL)
    p.expect_hello(CONTROL, ack=5)
    p.say_hello(CONTROL)
    # The session is new, in all classes; the other sockets belonged to the old one.
    p.others_end(CONTROL)
    p.echo(CONTROL, b"new")
    p.link(MEMORY)
    p.echo(MEMORY, b"new")
    # A late socket of the old life.
    p.late(before)
    p.link(CONTROL)
    p.echo(CONTROL, b"still the new one")
    genl.call(UNLINK, peer=PEER)
    p.close()


def test_the_peer_declares_us_dead(genl, secure):
    p = Peer(genl, secure)
    p.up()
    p.echo(CONTROL, b"old")
    p.signal(MEMORY, b"echo, never taken")
    early = p.hello_bytes(CONTROL)
    p.deaths += 1
    p.new_session()
    p.link(MEMORY)
    p.others_end(MEMORY)
    p.echo(MEMORY, b"new")
    p.link(CONTROL)
    p.echo(CONTROL, b"new")
    p.late(early)
    genl.call(UNLINK, peer=PEER)
    p.close()


def test_we_declare_the_peer_dead(genl, secure):
    p = Peer(genl, secure)
    p.up()
    p.echo(CONTROL, b"old")
    p.echo(CONTROL, b"old")
    said = p.known_deaths
    genl.call(PEER_DEAD, peer=PEER)
    for cls in CLASSES:
        p.expect_end(cls)
    genl.no_event()
    genl.call(PEER_DEAD, peer=PEER)
    # It comes back and has not heard of it: what it says it has taken is from another session.
    p.attach(CONTROL)
    p.say_hello(CONTROL)
    p.expect_hello(CONTROL, deaths=said + 1, ack=0)
    p.new_session()
    p.echo(CONTROL, b"new")
    p.link(MEMORY)
    p.echo(MEMORY, b"new")
    genl.call(PEER_DEAD, peer=PEER)
    p.close()


def test_bulk_waits_and_urgent_overtakes(genl, secure):
    p = Peer(genl, secure)
    p.up()
    count, length = 100, 64 * 1024
    p.signal(MEMORY, b"bulk" + struct.pack("<II", count, length))
    time.sleep(0.5)
    p.signal(MEMORY, b"echourgent")
    order = []
    # Not acknowledged: no more than a bounded number comes.
    p.socks[MEMORY].settimeout(1)
    try:
        while True:
            kind, payload, seq, _ = p.receive(MEMORY)
            if kind != K_ACK:
                p.taken[MEMORY] = seq
                order.append(payload[:10] if kind == K_SIGNAL else struct.unpack("<I", payload[:4])[0])
    except TimeoutError:
        pass
    numbers = [n for n in order if isinstance(n, int)]
    assert numbers == list(range(len(numbers))), numbers
    assert len(numbers) * length == BULK_BYTES, len(numbers)
    assert b"echourgent" in order
    p.frame(MEMORY, K_ACK)
    p.socks[MEMORY].settimeout(10)
    while len(numbers) < count:
        numbers.append(struct.unpack("<I", p.take(MEMORY, (K_PAGES,))[1][:4])[0])
        if len(numbers) % 2 == 0:
            p.frame(MEMORY, K_ACK)
    assert numbers == list(range(count))
    # One that waits for room ends with the session.
    p.signal(MEMORY, b"bulk" + struct.pack("<II", count, length))
    time.sleep(0.2)
    genl.call(PEER_DEAD, peer=PEER)
    p.close()


def test_compressed_frames(genl: Genl, secure: bool) -> None:
    p = Peer(genl, secure)
    p.up()
    # In LZ4: five bytes, the last of them eight times more, and twelve bytes.
    block, data = b"\x54echo-\x01\x00\xc0twelve bytes", b"echo---------twelve bytes"

    def send(cls: int, size: int, body: bytes) -> None:
        p.frame(cls, K_COMPRESSED, struct.pack("<IH", size, K_SIGNAL) + body, seq=1)

    for cls, size, body, error in [
        (CONTROL, len(data), block, errno.EPROTO),
        (BULK, 1 << 30, block, errno.EMSGSIZE),
        (BULK, len(data) - 1, block, errno.EBADMSG),
        (BULK, len(data) + 1, block, errno.EBADMSG),
        (BULK, len(data), block.replace(b"\x01", b"\x09"), errno.EBADMSG),
    ]:
        send(cls, size, body)
        genl.link_down(cls, error)
        p.expect_end(cls)
        p.link(cls)
    send(BULK, len(data), block)
    assert p.take(BULK)[1] == data
    genl.call(PEER_DEAD, peer=PEER)
    p.close()


def test_a_full_socket_loses_nothing(genl, secure):
    p = Peer(genl, secure)
    p.up()
    p.link(CONTROL, receive_bytes=4096)
    p.socks[CONTROL].settimeout(20)
    sent = [b"echo" + bytes([i]) * random.Random(i).randrange(1, 60000) for i in range(200)]

    # Nobody reads for a while: frames end in the middle.
    writer = threading.Thread(target=lambda: [p.signal(CONTROL, s) for s in sent])
    writer.start()
    time.sleep(0.5)
    got = [p.take(CONTROL)[1] for _ in sent]
    writer.join()
    assert got == sent
    genl.call(UNLINK, peer=PEER)
    p.close()


def test_tls_control_records(genl):
    for record, body, errnos in (
        (21, b"\1\0", (errno.ENODATA,)),
        (21, b"\2\50", (errno.EPROTO,)),
        (22, b"\30\0\0\1\0", (errno.EPROTO, errno.EKEYEXPIRED)),
    ):
        p = Peer(genl, True)
        p.up()
        p.echo(CONTROL, b"x")
        p.socks[CONTROL].sendmsg([body], [(SOL_TLS, 1, bytes([record]))])
        genl.link_down(CONTROL, *errnos)
        genl.call(PEER_DEAD, peer=PEER)
        p.close()


def test_many_peers(genl):
    socks = []
    for peer in range(2, 32):
        for cls in CLASSES:
            ours, theirs = pair()
            genl.call(LINK, peer=peer, **{"class": cls}, fd=theirs.fileno(), wire=WIRE_VERSION)
            theirs.close()
            socks.append(ours)
    for peer in range(2, 32):
        genl.call(UNLINK, peer=peer)
    for s in socks:
        assert drained(s)


def test_statistics(genl):
    stats = struct.unpack("<13Q", genl.call(STAT)[A_STATS])
    assert stats[9] > 1000 and stats[10] > 1000, stats
    assert genl.call(PS) == {}


def kernel_log():
    return subprocess.run(["dmesg"], stdout=subprocess.PIPE, text=True, check=True).stdout


def main():
    module = sys.argv[1]
    subprocess.run(["modprobe", "-q", "tls"], check=True)
    subprocess.run("mountpoint -q /sys/kernel/tracing || mount -t tracefs t /sys/kernel/tracing", shell=True, check=True)
    subprocess.run(["dmesg", "--clear"], check=True)
    load(module)
    genl = Genl()
    once = [
        test_commands_before_hello,
        test_hello_checks_numbers,
        test_hello,
        test_numbers_stay_in_the_range,
        test_chosen_numbers_are_left_alone,
        test_link_refuses_what_is_no_connection,
    ]
    both = [
        test_a_session,
        test_acknowledgements,
        test_frames_survive_broken_sockets,
        test_relink_replaces,
        test_garbage_shuts_the_socket_and_nothing_else,
        test_garbage_instead_of_hello,
        test_new_incarnation,
        test_the_peer_declares_us_dead,
        test_we_declare_the_peer_dead,
        test_bulk_waits_and_urgent_overtakes,
        test_a_full_socket_loses_nothing,
        test_compressed_frames,
    ]
    last = [test_tls_control_records, test_many_peers, test_statistics]
    runs = [(t, ()) for t in once] + [(t, (s,)) for s in (False, True) for t in both] + [(t, ()) for t in last]
    for test, args in runs:
        begin = time.monotonic()
        print(test.__name__ + (" over TLS" if args == (True,) else ""), end=" ", flush=True)
        test(genl, *args)
        print(f"{time.monotonic() - begin:.2f} s", flush=True)
    genl.sock.close()
    genl.events_sock.close()
    unload()
    assert leftovers() == (0, False), leftovers()
    lease(module)
    if len(sys.argv) > 2:
        cycles(module, int(sys.argv[2]))
    log = kernel_log()
    for line in log.splitlines():
        assert not any(w in line for w in ("WARNING", "BUG", "Oops", "Call Trace", "panicked", "outside of this")), log
    print("all good")


main()
