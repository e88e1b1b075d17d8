# SPDX-License-Identifier: MIT OR Apache-2.0

"""Module and daemon on the nodes of a cluster of VMs. Nothing else in vm/ deals with them."""

import json
import os
import tarfile
import time
import typing

import channel
from failure import Failure

if typing.TYPE_CHECKING:
    from cluster import Cluster

READY_TIMEOUT_S = 120

NOT_RUNNING = 3
"""Exit status of ssictl if the daemon does not run or another node is down."""

DEAD_AFTER_S = 10
"""Emulated machines are slower than others, so nodes count as dead only after twice the default time."""

DEAD_AFTER_SYSTEMD_S = 20
"""systemd restarts a daemon within this time, which takes seconds on a busy host."""

ADDRESSES = "10.77.0.100-10.77.0.199"
"""What programs may have as addresses of their own."""

WATCHDOG = """mkdir -p /etc/systemd/system/ssid.service.d
printf '[Service]\\nWatchdogSec=6\\n' >/etc/systemd/system/ssid.service.d/emulated.conf"""
"""This is also twice the time in the unit."""

MODULES = {"ssi_proc.ko": "/opt/unum/ssi_proc.ko", "ssi.ko": "/opt/unum/ssi.ko"}
"""The modules, in the order in which a node loads them."""

SESSION = "/usr/libexec/ssi-session"
"""Makes cluster sessions, for which it must be setuid root."""

SELFTEST = "/usr/libexec/ssi-selftest"
"""No parked program resumes on a kernel before this has passed."""

PROGRAMS = {**MODULES, "ssid": "/usr/sbin/ssid", "ssictl": "/usr/bin/ssictl", "ssi-session": SESSION, "ssi-selftest": SELFTEST}
"""The files that a node needs, and their paths there. The first releases had fewer."""

HELPERS = {name: f"/usr/libexec/{name}" for name in ("ssi-access", "ssi-files")}
"""A node gets these if they are built. The demos do without them."""

PROGRAMS_BYTES = 128 << 20
"""Size of the disk with these files. It is the same for all nodes, because their templates have such a disk."""

DAEMON = os.path.realpath(os.path.join(os.path.dirname(__file__), "../../daemon"))

UNITS = ["ssid.service", "ssid-detach.service", "ssid-gate.service", "ssid-resume.service", "ssid-drain.conf"]
"""The files for systemd in that directory."""

ORDER = """set -e; cd /etc/systemd/system
for unit in scope mount timer user@.service run-.service jupyter-.service; do
    install -D -m 644 -t $unit.d ssid-drain.conf
done
rm ssid-drain.conf"""
"""Puts the drop-in where the packages have it."""


def first_modules(programs: str) -> str:
    """The directory with the modules for the first kernel, which UNUM_KERNEL may replace: see common.sh."""
    with open(os.path.join(os.path.dirname(__file__), "../release")) as file:
        first = file.readline().strip()
    return programs if os.environ.get("UNUM_KERNEL", "") in ("", first) else os.path.join(programs, "chosen")


def is_built(directory):
    """Whether the directory has all files that a node needs."""
    modules = first_modules(directory)
    return all(os.path.exists(os.path.join(modules if name in MODULES else directory, name)) for name in PROGRAMS)


def built(cluster, node):
    """The paths in a node of the files that were built for it, by their paths here."""
    paths = PROGRAMS | HELPERS
    places = {name: cluster.modules(node) if name in MODULES else cluster.config["programs"] for name in paths}
    files = {os.path.join(directory, name): paths[name] for name, directory in places.items()}
    return {here: there for here, there in files.items() if os.path.exists(here)}


def in_node(cluster, node, *words, timeout=60):
    """Runs a command in a node; returns its output."""
    status, out, err = channel.capture(cluster.path(node), words, timeout=timeout)
    if status != 0:
        raise Failure(f"n{node}: {' '.join(words)} failed with {status}: {(err or out).strip()}")
    return out


def release(cluster: "Cluster", node: int) -> dict[str, str]:
    """The files that an administrator installs, with the names that they have in the tree."""
    files = {here: f"build/{os.path.basename(here)}" for here in built(cluster, node)}
    return {**files, **{os.path.join(DAEMON, name): f"daemon/{name}" for name in UNITS}}


def pack(cluster, node):
    """Writes modules and programs to a disk of the node, as a tar archive. The template has an empty one."""
    path = cluster.path(node, "programs")
    with open(path, "wb") as disk:
        if node and (cluster.config["ssi"] or cluster.config["stock"]):
            files = release(cluster, node) if cluster.config["stock"] else built(cluster, node)
            with tarfile.open(fileobj=disk, mode="w") as archive:
                for here, there in files.items():
                    entry = archive.gettarinfo(here, there)
                    entry.uid, entry.gid, entry.mode = 0, 0, 0o4755 if there == SESSION else 0o755
                    with open(here, "rb") as file:
                        archive.addfile(entry, file)
        if disk.tell() > PROGRAMS_BYTES:
            raise Failure(f"{path} has {disk.tell()} bytes: raise PROGRAMS_BYTES")
        disk.truncate(PROGRAMS_BYTES)


def install(cluster, node):
    """Installs modules and programs on a node."""
    script = "tar -x -f /dev/vdc -C /"
    if SESSION in built(cluster, node).values():
        script += " && ssictl logins on"
    in_node(cluster, node, "sh", "-c", script, timeout=READY_TIMEOUT_S)
    if cluster.config["systemd"]:
        for name in UNITS:
            if channel.push(cluster.path(node), os.path.join(DAEMON, name), f"/etc/systemd/system/{name}") != 0:
                raise Failure(f"n{node}: {name} cannot be copied")
        in_node(cluster, node, "sh", "-c", ORDER)
        in_node(cluster, node, "sh", "-c", WATCHDOG)
        in_node(cluster, node, "systemctl", "enable", "ssid")


def start_ssi(cluster, node):
    """Loads the modules and starts the daemon, as an administrator would."""
    modules = [path for path in built(cluster, node).values() if path in MODULES.values()]
    in_node(cluster, node, "sh", "-c", " && ".join(f"insmod {path}" for path in modules))
    dead_after_s = DEAD_AFTER_SYSTEMD_S if cluster.config["systemd"] else DEAD_AFTER_S
    config = [f"peer_dead_after_s = {dead_after_s}"]
    if not cluster.config["released"]:
        config.append(f'addresses = ["{ADDRESSES}"]')
    if cluster.config["plain"]:
        config.append("plain_links = true")
    lines = "\n".join(config)
    in_node(cluster, node, "sh", "-c", f"mkdir -p /etc/ssid && echo '{lines}' >/etc/ssid/ssid.toml")
    if cluster.config["systemd"]:
        in_node(cluster, node, "systemctl", "start", "ssid", timeout=READY_TIMEOUT_S)
        return
    # In a session and with streams of its own, so that it does not end with the command that starts it.
    start = "exec setsid ssid </dev/null >>/var/log/ssid.log 2>&1 &"
    in_node(cluster, node, "sh", "-c", start)


def form(cluster):
    """Creates a cluster on the first node. The others join one after the other, so that each gets its own number."""
    print("n1: ssictl cluster init", flush=True)
    line = json.loads(ssictl(cluster, 1, "cluster", "init", "--addr", "10.77.0.1", "-o", "json"))
    for node in cluster.nodes[1:]:
        # Such clocks fall behind while their nodes compute.
        for other in cluster.nodes if cluster.config["counting"] else ():
            cluster.set_clock(other)
        print(f"n{node}: ssictl node join {line['addr']} --token ... --ca-hash ...", flush=True)
        ssictl(cluster, node, "node", "join", line["addr"], "--token", line["token"], "--ca-hash", line["ca_hash"])


def ssictl(cluster, node, *words):
    """Runs ssictl in a node as soon as its daemon answers; returns its output."""
    deadline = time.monotonic() + READY_TIMEOUT_S
    while True:
        status, out, err = channel.capture(cluster.path(node), ["ssictl", *words], timeout=READY_TIMEOUT_S)
        if status == 0:
            return out
        if status != NOT_RUNNING or time.monotonic() > deadline:
            raise Failure(f"n{node}: ssictl {' '.join(words[:2])}: {(err or out).strip()}\n{log(cluster, node)}")
        time.sleep(0.1)


def log(cluster, node):
    """The last lines of the daemon's log."""
    tail = ["tail", "-n", "15", "/var/log/ssid.log"]
    if cluster.config["systemd"]:
        tail = ["journalctl", "-u", "ssid", "-n", "15", "--no-pager"]
    return channel.capture(cluster.path(node), tail)[1]


def wait_until_ready(cluster, *only):
    """Waits until all nodes, or `only` these, see every running node; without a cluster, until daemons answer."""
    if not cluster.config["form"]:
        for node in only or cluster.nodes:
            ssictl(cluster, node, "version")
        return
    deadline = time.monotonic() + READY_TIMEOUT_S
    for node in only or cluster.nodes:
        while True:
            wanted = sum(cluster.alive(other) for other in cluster.nodes)
            status, out, err = channel.capture(cluster.path(node), ["ssictl", "node", "ls", "-o", "json"])
            in_none = any(reason in out for reason in ("no-cluster", "unusable-state"))
            if status == 0 and present(out) >= wanted or in_none:
                break
            if time.monotonic() > deadline:
                raise Failure(f"n{node}: the cluster does not form: {(err or out).strip()}\n{log(cluster, node)}")
            time.sleep(0.1)


def present(text):
    """How many nodes are up, according to the output of `ssictl node ls -o json`."""
    return sum(node["state"] in ("self", "up") for node in json.loads(text))
