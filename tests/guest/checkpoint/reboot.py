#!/usr/bin/python3
# SPDX-License-Identifier: MIT OR Apache-2.0
"""`serve PORT` echoes. `ADDRESS PORT` sends numbered blocks ahead, checks their echo, and prints the count or the error.

`ask PORT` shuts its connection down for writing, and waits for an answer that never comes.
`busy PORT` is like `serve`, but has room for one connection, and accepts none until it gets SIGUSR1.
"""

import errno
import itertools
import signal
import socket
import sys
import threading
import time


def block(number):
    return number.to_bytes(4, "big") * 4096


def echo(link):
    if not link.recv(1, socket.MSG_PEEK):
        threading.Event().wait()
    while data := link.recv(65536):
        link.sendall(data)


def serve(port, is_busy=False):
    server = socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True, backlog=0 if is_busy else None)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    print("listens", flush=True)
    if is_busy:
        signal.sigwait([signal.SIGUSR1])
    while True:
        threading.Thread(target=echo, args=(server.accept()[0],)).start()


def talk(address, port):
    link = socket.create_connection((address, port))
    replies = link.makefile("rb")
    link.sendall(block(0) + block(1) + block(2))
    for number in itertools.count():
        link.sendall(block(number + 3))
        assert replies.read(len(block(0))) == block(number), "a wrong echo"
        print(number, flush=True)
        time.sleep(0.5)


def ask(port):
    link = socket.create_connection(("127.0.0.1", port))
    link.shutdown(socket.SHUT_WR)
    print("waits", flush=True)
    print(link.recv(1), flush=True)


try:
    roles = {"serve": serve, "busy": lambda port: serve(port, True), "ask": ask}
    roles.get(sys.argv[1], lambda port: talk(sys.argv[1], port))(int(sys.argv[2]))
except OSError as error:
    print(errno.errorcode[error.errno], flush=True)
    signal.pause()
