# SPDX-License-Identifier: MIT OR Apache-2.0

"""Waits in every kind of call on sockets. Writes to the file that it is given how each call ends, and how later ones do."""

import errno
import os
import select
import socket
import sys
import threading
import time


def note(line):
    with open(sys.argv[1], "a") as file:
        file.write(line + "\n")


def attempt(name, call):
    try:
        note(f"{name} returns {call()}")
    except OSError as error:
        note(f"{name} fails with {errno.errorcode[error.errno]}")


def pair():
    near = socket.create_connection(listener.getsockname())
    kept.append(listener.accept()[0])
    return near


def flood(link):
    while True:
        link.send(bytes(65536))


def watch(link):
    poll = select.epoll()
    poll.register(link, select.EPOLLIN)
    return bool(poll.poll()[0][1] & select.EPOLLERR)


# A drain leaves sockets where they are that are bound to an interface, and those of UDP on the address of the node.
HOME = "10.77.0.1"
kept = []
listener = socket.create_server(("127.0.0.1", 0))
listener.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
quiet, full, watched, later = pair(), pair(), pair(), pair()
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind((HOME, 0))
calls = {
    "accept": listener.accept,
    "recv": lambda: quiet.recv(1),
    "recvfrom": lambda: udp.recvfrom(1),
    "send": lambda: flood(full),
    "epoll": lambda: watch(watched),
}
threads = [threading.Thread(target=attempt, args=call) for call in calls.items()]
for thread in threads:
    thread.start()
note("READY")
# This call begins when the node is lost already, and nobody knows that yet.
while not os.path.exists(sys.argv[1] + ".lost"):
    time.sleep(0.1)
attempt("late send", lambda: later.send(b"late"))
for thread in threads:
    thread.join()
attempt("close", later.close)
note("END")
