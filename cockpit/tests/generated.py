# SPDX-License-Identifier: MIT OR Apache-2.0

"""Answers like the ssid of a cluster with 31 nodes and 5,000 programs, which no test host can run: generated.py SOCKET."""

import json
import socketserver
import sys
import threading

IDS = range(1, 32)
NODES = [dict(id=n, name=f"n{n}", state="up" if n > 1 else "self", cordoned=False) for n in IDS]
PROCESSES = [
    dict(pid=200_000 + i, node=i % 31 + 1, home=i % 31 + 1, state="home", threads=1 + i % 8, comm=f"größe-{i}\u202e")
    for i in range(5000)
]
LOADS = [dict(node=n, processors=64, demand=n * 7 % 70, memory_bytes=256 << 30, available_bytes=n << 32) for n in IDS]
REBOOT = dict(state="none", active=False, confirmed=True, nodes=[dict(name=f"n{n}", step="waiting", obstacles=[]) for n in IDS])
KERNELS = {4: dict(needs_reboot="7.3.5 is installed"), 5: dict(obstacle="7.4.1 has no module", remedy="install it")}
REPLIES = {
    "Nodes": dict(nodes=NODES),
    "Loads": dict(nodes=LOADS),
    "Kernels": dict(nodes=[dict(id=n, kernel=dict(running="7.3.4+deb13-amd64", **KERNELS.get(n, {}))) for n in IDS]),
    "Status": dict(health="whole", problems=[], notes=[]),
    "Ps": dict(processes=PROCESSES, missing=[], incomplete=[]),
    "Usage": dict(processes=[dict(pid=p["pid"], ran_10s=1, ran_60s=1) for p in PROCESSES[::9]]),
    "Images": dict(images=[]),
    "Volumes": dict(volumes=[]),
    "Events": dict(events=[dict(time="2027-01-02T03:04:05Z", node=1, event="migrate", uid=1002)] * 500),
    **dict.fromkeys(("Reboot", "RebootStatus", "CancelReboot"), dict(reboot=REBOOT)),
}
uncordoned = threading.Event()


class Connection(socketserver.StreamRequestHandler):
    def reply(self, parameters, **more):
        self.wfile.write(json.dumps(dict(parameters=parameters, **more), ensure_ascii=False).encode() + b"\0")

    def handle(self):
        call = b""
        while (byte := self.rfile.read(1)) not in (b"", b"\0"):
            call += byte
        call = json.loads(call)
        self.answer(call["method"].split(".")[-1], call["parameters"])

    def answer(self, method, parameters):
        is_dry = parameters.get("dry_run")
        if method == "Drain":
            # The drain itself gets half-way, and waits there until it is stopped.
            for i, p in enumerate(PROCESSES if is_dry else PROCESSES[:2500]):
                fate = dict(why="<b>traced") if i == 1000 else dict(to=3, stopped_us=52_000)
                self.reply(dict(program=dict(pid=p["pid"], comm=p["comm"], uid=1002, **fate)), continues=True)
            if not is_dry:
                uncordoned.wait()
        elif method == "Cordon" and not parameters["cordoned"]:
            uncordoned.set()
        elif method == "Reboot" and not is_dry:
            REBOOT.update(state="running", active=True)
            REBOOT["nodes"][0]["step"] = "draining"
        elif method == "CancelReboot":
            REBOOT.update(state="cancelled", active=False)
        self.reply(REPLIES.get(method, {}))


class Server(socketserver.ThreadingUnixStreamServer):
    request_queue_size = 64


if __name__ == "__main__":
    Server(sys.argv[1], Connection).serve_forever()
