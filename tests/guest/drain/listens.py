# SPDX-License-Identifier: MIT OR Apache-2.0
#
# listens.py NAME...: answers each connection to these unix sockets with its PID. `@` begins an abstract name.
# FIRST:NAME binds FIRST, links it to NAME unless that is empty, and deletes it.
# listens.py --ask NAME: prints that answer.

import os
import select
import socket
import sys


def address(name):
    return name.replace("@", "\0")


if sys.argv[1] == "--ask":
    with socket.socket(socket.AF_UNIX) as link:
        link.connect(address(sys.argv[2]))
        print(link.recv(100).decode())
    sys.exit()

listeners = {}
watched = select.epoll()
for name in sys.argv[1:]:
    listener = socket.socket(socket.AF_UNIX)
    first, colon, second = name.partition(":")
    listener.bind(address(first))
    if second:
        os.link(first, second)
    if colon:
        os.unlink(first)
    listener.listen()
    listeners[listener.fileno()] = listener
    watched.register(listener, select.EPOLLIN)
while True:
    for descriptor, _ in watched.poll():
        with listeners[descriptor].accept()[0] as link:
            link.sendall(str(os.getpid()).encode())
