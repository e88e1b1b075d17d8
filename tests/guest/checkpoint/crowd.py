# SPDX-License-Identifier: MIT OR Apache-2.0
"""Holds a file of its own FUSE server, each close of which takes 20 s. Run it under `unshare -rm`.

It names that file in calls to ssid, and tries to send ssid a descriptor. Then it prints what has come of that, and waits.
"""

import contextlib
import ctypes
import json
import os
import signal
import socket
import struct
import time

OPEN, FLUSH, INIT, INTERRUPT = 14, 25, 26, 36
SSID = "/run/ssid/io.unum.Cluster"

device = os.open("/dev/fuse", os.O_RDWR)
options = b"fd=%d,rootmode=100000,user_id=0,group_id=0" % device
assert ctypes.CDLL(None).mount(b"slow", b"/etc/hostname", b"fuse", 0, options) == 0
if os.fork() == 0:
    while True:
        _, operation, number = struct.unpack_from("<IIQ", os.read(device, 1 << 20))
        body = {INIT: struct.pack("<II56x", 7, 31), OPEN: bytes(16), FLUSH: b""}.get(operation)
        if operation == FLUSH:
            print("somebody closes the file", flush=True)
            time.sleep(20)
        if operation != INTERRUPT:
            os.write(device, struct.pack("<IiQ", 16 + len(body or b""), -38 * (body is None), number) + (body or b""))
os.close(device)
slow = os.open("/etc/hostname", os.O_RDONLY)
for _ in range(2):
    with socket.socket(socket.AF_UNIX) as daemon:
        daemon.connect(SSID)
        call = {"method": "io.unum.Cluster.GetFile", "parameters": {"name": "x", "fd": slow}}
        daemon.send(json.dumps(call).encode() + b"\0")
        assert b"no socket pair" in daemon.recv(1000)
        socket.send_fds(daemon, [json.dumps(call).encode() + b"\0"], [0])
        with contextlib.suppress(ConnectionResetError):
            if daemon.recv(1000):
                print("ssid takes descriptors", flush=True)
print("refused", flush=True)
signal.pause()
