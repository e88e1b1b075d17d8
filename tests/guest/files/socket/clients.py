# SPDX-License-Identifier: MIT OR Apache-2.0

"""Clients of the services of a machine. They connect, and go on when they are told. Each exits with 33 if all was right.

clients.py serve DIRECTORY    runs an ssh-agent with one key, and a socket like /dev/log
clients.py use DIRECTORY      uses both, and sends pings without privileges
clients.py bus PATH           uses the D-Bus that listens there
"""

import errno
import os
import shutil
import socket
import struct
import subprocess
import sys
import time

KEY = "key-at-home"
MESSAGES = b"connected before", b"connected after", b"not connected"
REQUEST_IDENTITIES, IDENTITIES_ANSWER = 11, 12
ECHO, ECHO_REPLY = 8, 0
SO_PEERPIDFD = 77
BUS, BUS_OBJECT = "org.freedesktop.DBus", "/org/freedesktop/DBus"
METHOD_CALL, METHOD_RETURN, SIGNAL = 1, 2, 4
# The bus closes a connection that has not authenticated after 30 s.
AUTHENTICATE_WITHIN_S = 20


def wait():
    print("READY", flush=True)
    while not os.path.exists(os.environ["GO"] + ".1"):
        time.sleep(0.1)


def run(*words):
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True).stdout


def connect(path, kind=socket.SOCK_STREAM):
    link = socket.socket(socket.AF_UNIX, kind)
    link.connect(path)
    return link


def read(link, count):
    data = link.recv(count, socket.MSG_WAITALL)
    assert len(data) == count, data
    return data


def credentials():
    return struct.pack("3i", os.getpid(), os.getuid(), os.getgid())


def peer_of(link):
    return struct.unpack("3i", link.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))


def serve(directory):
    os.mkdir(directory)
    os.environ["SSH_AUTH_SOCK"] = f"{directory}/agent"
    agent = subprocess.Popen(["ssh-agent", "-D", "-a", f"{directory}/agent"], stdout=subprocess.PIPE)
    try:
        # It prints its path when it listens.
        agent.stdout.readline()
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", KEY, "-f", f"{directory}/key")
        run("ssh-add", "-q", f"{directory}/key")
        log = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        log.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        log.bind(f"{directory}/log")
        wait()
        for message in MESSAGES:
            data, control, _, _ = log.recvmsg(100, socket.CMSG_SPACE(12), socket.MSG_DONTWAIT)
            assert data == message + control[0][2], (data, control)
    finally:
        agent.terminate()
        agent.wait()
        shutil.rmtree(directory)


def create_ping():
    return socket.socket(socket.AF_INET, socket.SOCK_DGRAM, socket.IPPROTO_ICMP)


def use(directory):
    os.environ["SSH_AUTH_SOCK"] = f"{directory}/agent"
    path = f"{directory}/log"
    agent, log, old_ping = connect(f"{directory}/agent"), connect(path, socket.SOCK_DGRAM), create_ping()
    peer = peer_of(agent)
    wait()

    for link in agent, connect(f"{directory}/agent"):
        assert peer_of(link) == peer, (peer_of(link), peer)
    try:
        agent.getsockopt(socket.SOL_SOCKET, SO_PEERPIDFD)
        raise AssertionError("it has got a pidfd of a process on another node")
    except OSError as error:
        # Linux 6.12 has the latter for a peer that has ended.
        assert error.errno in (errno.ESRCH, errno.EINVAL), error
    agent.sendall(struct.pack("!IB", 1, REQUEST_IDENTITIES))
    answer = read(agent, *struct.unpack("!I", read(agent, 4)))
    assert answer[0] == IDENTITIES_ANSWER and KEY.encode() in answer, answer
    assert KEY in run("ssh-add", "-l")
    before, after, unconnected = (message + credentials() for message in MESSAGES)
    log.send(before)
    connect(path, socket.SOCK_DGRAM).send(after)
    socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(unconnected, path)
    for ping in old_ping, create_ping():
        ping.sendto(struct.pack("!B5xH", ECHO, 7) + b"ping", ("127.0.0.1", 0))
        assert struct.unpack("!B5xH4s", ping.recv(100)) == (ECHO_REPLY, 7, b"ping")


def string(text):
    return struct.pack("<I", len(text)) + text.encode() + b"\0"


def padded(data):
    return data + bytes(-len(data) % 8)


def call(link, method, argument=None):
    """Calls a method of the bus itself, and returns the body of the answer."""
    fields = b""
    for code, kind, value in (1, b"o", BUS_OBJECT), (2, b"s", BUS), (3, b"s", method), (6, b"s", BUS):
        fields = padded(fields) + bytes([code, 1]) + kind + b"\0" + string(value)
    body = b""
    if argument:
        # The signature: one string.
        fields, body = padded(fields) + b"\x08\x01g\0\x01s\0", string(argument)
    link.sendall(struct.pack("<cBBBIII", b"l", METHOD_CALL, 0, 1, len(body), 1, len(fields)) + padded(fields) + body)
    while True:
        kind, body_bytes, field_bytes = struct.unpack("<xB2xI4xI", read(link, 16))
        read(link, field_bytes + -field_bytes % 8)
        body = read(link, body_bytes)
        if kind != SIGNAL:
            assert kind == METHOD_RETURN, body
            return body


def text_of(body):
    return body[4:-1].decode()


def authenticate(link):
    """Returns the ID of the bus, which must know who has connected."""
    link.sendmsg([b"\0"], [(socket.SOL_SOCKET, socket.SCM_CREDENTIALS, credentials())])
    link.sendall(f"AUTH EXTERNAL {str(os.getuid()).encode().hex()}\r\n".encode())
    answer = link.recv(100)
    assert answer.startswith(b"OK "), answer
    link.sendall(b"BEGIN\r\n")
    name = text_of(call(link, "Hello"))
    assert call(link, "GetConnectionUnixProcessID", name) == struct.pack("<I", os.getpid())
    return text_of(call(link, "GetId"))


def bus(path):
    known = connect(path)
    home = authenticate(known)
    began, silent = time.monotonic(), connect(path)
    wait()

    if time.monotonic() - began < AUTHENTICATE_WITHIN_S:
        assert authenticate(silent) == home
    assert text_of(call(known, "GetId")) == home
    assert authenticate(connect(path)) == home
    assert home in run("dbus-send", f"--bus=unix:path={path}", "--print-reply", f"--dest={BUS}", BUS_OBJECT, f"{BUS}.GetId")
    assert home in run("busctl", f"--address=unix:path={path}", "call", BUS, BUS_OBJECT, BUS, "GetId")


{"serve": serve, "use": use, "bus": bus}[sys.argv[1]](sys.argv[2])
sys.exit(33)
