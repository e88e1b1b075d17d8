# SPDX-License-Identifier: MIT OR Apache-2.0
"""Stands in for the ssid of an edge node, with its certificate, and asks n1 for what that would not: rogue.py NUMBER IMAGE"""

import json
import socket
import ssl
import sys


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(tag, value):
    if isinstance(value, int):
        return varint(tag << 3) + varint(value)
    return varint(tag << 3 | 2) + varint(len(value)) + value


def receive():
    return stream.read(int.from_bytes(stream.read(4))) or sys.exit("n1 has hung up")


def send(message):
    server.sendall(len(message).to_bytes(4) + message)


def ask(tag, request):
    send(field(3, field(1, 1) + field(tag, request)))
    return next(message for message in iter(receive, None) if message[0] >> 3 == 4)


def site(question, *call):
    return ask(200, field(1, json.dumps(question).encode()) + field(2, json.dumps(call).encode()))


def step(what):
    return ask(200, field(1, b'"move"') + field(2, json.dumps(what).encode()))


def lock(uid, name):
    since = json.load(open("/var/lib/ssid/node.json"))["since"]
    opening = {"owner": {"node": own, "since": since, "uid": uid}, "parent": None, "ttl_ms": 5000}
    wish = {"session": "ab" * 16, "opening": opening, "serial": 1, "name": name, "mode": "write", "wait": False}
    return site({"propose": {"lock": {"acquire": wish}}})


def expect(text, answer):
    assert text.encode() in answer, (text, answer)


own = int(sys.argv[1])
socket.setdefaulttimeout(60)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("/var/lib/ssid/node.pem")
context.set_alpn_protocols(["unum/1"])
listener = socket.create_server(("", 7400))
server = next(one for one, address in iter(listener.accept, None) if address[0] == "169.254.198.1")
server = context.wrap_socket(server, server_side=True)
stream = server.makefile("rb")
send(receive() + field(2, own))

for tag in *range(2, 11), *range(12, 22), 25, 26, 50, 80, 110, 140, 150, 160, 170, 180, 190, 191:
    expect("edge-node", ask(tag, b""))
expect("edge-node", site({"propose": {"cordon": {"node": 1}}}))
expect("edge-node", site({"call": 1000}, "CreateCapability", {}))
for uid in 0, 1:
    expect("not named", site({"call": uid}, "Ps", {}))
    expect("not named", lock(uid, f"u{uid}/a"))
expect("edge-node", step({"send": {"pid": 1, "to": own, "uid": 0, "is_admin": True, "is_dry": False}}))
expect("not named", step({"fetch": ["7-00000000", 0]}))
expect("no-image", step({"read": [sys.argv[2], "head", [0]]}))
expect("may not take", lock(1000, "backup"))
expect("granted", lock(1000, "u1000/rogue"))
told = site({"excerpt": None})
expect('"sealed_key":""', told)
assert told.count(b'"password":"') == 1 and b"unum/" not in told and b'"secret"' not in told, told
