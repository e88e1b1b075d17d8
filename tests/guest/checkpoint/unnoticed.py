# SPDX-License-Identifier: MIT OR Apache-2.0
"""Works with the JupyterHub of n1 as a browser does. anna's notebook is a unit of systemd, and the other one a child of the hub."""

import json
import sys
import time
import urllib.request
import uuid

TOKEN = "a-token-for-the-tests"
HEADERS = {"Authorization": f"token {TOKEN}"}
USERS = ["user", "anna"]
CONFIGURATION = f"""
from jupyterhub.objects import Server
from jupyterhub.spawner import LocalProcessSpawner
from systemdspawner import SystemdSpawner

class Either(LocalProcessSpawner):
    def __new__(cls, **arguments):
        return (SystemdSpawner if arguments["user"].name == "anna" else LocalProcessSpawner)(**arguments)

# The hub gives its proxy ten seconds to start, and has no setting for emulated CPUs.
wait_up = Server.wait_up
Server.wait_up = lambda self, timeout=10, **more: wait_up(self, max(timeout, 60), **more)

c.JupyterHub.spawner_class = Either
c.JupyterHub.bind_url = "http://:8000"
c.JupyterHub.services = [dict(name="tests", api_token="{TOKEN}", admin=True)]
c.Authenticator.allowed_users = {USERS}
c.Spawner.start_timeout = c.Spawner.http_timeout = 400
c.Spawner.args = ["--MappingKernelManager.kernel_info_timeout=400"]
c.Spawner.environment = dict(JUPYTERHUB_SINGLEUSER_APP="jupyter_server.serverapp.ServerApp")
c.SystemdSpawner.mem_limit = "400M"
"""
BUSY = """import os, time
count, secret = 0, os.getpid()
while not os.path.exists("enough"):
    count += 1
    time.sleep(1)
    print(count, file=open("count", "w"))
"""


def ask(path, method="GET", body=None):
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(urllib.request.Request(f"http://n1:8000/{path}", data, HEADERS, method=method), timeout=400) as answer:
        return json.loads(answer.read() or "null")


def soon(work):
    until = time.monotonic() + 450
    while True:
        try:
            result = work()
            if result:
                return result
        except (OSError, ValueError) as error:
            result = error
        assert time.monotonic() < until, result
        time.sleep(3)


def run(user, code, awaited):
    """Sends a cell, and returns the first message of the awaited type."""
    import websocket

    (kernel,) = ask(f"user/{user}/api/kernels")
    socket = websocket.create_connection(f"ws://n1:8000/user/{user}/api/kernels/{kernel['id']}/channels", header=HEADERS, timeout=400)
    header = dict(msg_id=uuid.uuid4().hex, msg_type="execute_request", session="tests", username=user, version="5.3")
    socket.send(json.dumps(dict(header=header, parent_header={}, metadata={}, channel="shell", content=dict(code=code, silent=False))))
    while True:
        message = json.loads(socket.recv())
        assert message["msg_type"] != "error", message
        if message["msg_type"] == awaited and message["parent_header"].get("msg_id") == header["msg_id"]:
            socket.close()
            return message["content"]


def count(user):
    return soon(lambda: int(ask(f"user/{user}/api/contents/count")["content"]))


def is_ready(user):
    return ask(f"hub/api/users/{user}")["servers"].get("", {}).get("ready")


def begin(user):
    soon(lambda: ask(f"hub/api/users/{user}"))
    ask(f"hub/api/users/{user}/server", "POST")
    soon(lambda: is_ready(user))
    ask(f"user/{user}/api/kernels", "POST", {})
    run(user, BUSY, "execute_input")
    count(user)


def goes_on(user):
    soon(lambda: is_ready(user))
    first = count(user)
    soon(lambda: count(user) > first)


def end(user):
    ask(f"user/{user}/api/contents/enough", "PUT", dict(type="file", format="text", content=""))
    assert run(user, "count > 0 and secret == os.getpid()", "execute_result")["data"]["text/plain"] == "True"
    ask(f"hub/api/users/{user}/server", "DELETE")
    soon(lambda: not ask(f"hub/api/users/{user}")["servers"])


{"configuration": lambda: print(CONFIGURATION), "begin": begin, "goes-on": goes_on, "end": end}[sys.argv[1]](*sys.argv[2:])
