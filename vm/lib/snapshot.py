# SPDX-License-Identifier: MIT OR Apache-2.0

"""Saved VMs in the cache, from which nodes start in seconds.

A template is the memory of one VM, of which all nodes are copies. A snapshot is a directory with the memory and the root disk of
one node of `up --stock` after its first boot. Neither contains Unum, so both outlive a change of it.
"""

import hashlib
import os
import shlex
import shutil
import tempfile
import time
import typing
from pathlib import Path

import accel
import channel
import patience
import qmp
from failure import Failure

if typing.TYPE_CHECKING:
    from cluster import Cluster

KEPT_S = 3 * 24 * 3600
"""For how long one that is not used stays. They are big, and every change of the agent needs new ones."""

COPY_TIMEOUT_S = 150
FIRST_BOOT_TIMEOUT_S = 600
BOOTED = "until systemctl is-system-running --wait | grep -E '^(running|degraded)$'; do sleep 3; done"


def place(cluster: "Cluster", kind: str, words: list[str]) -> str:
    """The path for a saved VM that these words describe. Removes those of its kind that have not been used for long."""
    line = " ".join(words).replace(cluster.root_disks(), "").replace(cluster.state, "")
    path = Path(accel.CACHE, f"{kind}-{hashlib.sha256(line.encode()).hexdigest()[:16]}")
    if path.exists():
        os.utime(path)
    for other in path.parent.glob(f"{kind}-*"):
        try:
            if time.time() - other.stat().st_mtime <= KEPT_S:
                continue
            if other.is_dir():
                shutil.rmtree(other)
            else:
                other.unlink()
        except FileNotFoundError:
            # Another cluster has removed or finished it.
            continue
    return str(path)


def write_memory(control: str, path: str) -> None:
    """Stops the VM with this control socket, and writes its memory to a file."""
    qmp.command(control, "stop")
    qmp.command(control, "migrate", uri=f"file:{path}")
    deadline = time.monotonic() + patience.stretched(COPY_TIMEOUT_S)
    while (status := qmp.command(control, "query-migrate")["status"]) != "completed":
        if time.monotonic() > deadline or status in ("failed", "cancelled"):
            raise Failure(f"a VM cannot be saved to {path}: is there room?")
        time.sleep(0.05)


def incoming(path: str) -> list[str]:
    """The options with which QEMU reads such a file."""
    return ["-incoming", f"exec:cat {shlex.quote(path)}"]


def resume(control: str) -> None:
    """Lets a VM run when it has read its memory."""
    deadline = time.monotonic() + patience.stretched(COPY_TIMEOUT_S)
    while qmp.command(control, "query-status")["status"] in ("inmigrate", "finish-migrate"):
        if time.monotonic() > deadline:
            raise channel.Silent(f"the VM of {control} does not read its saved memory")
        time.sleep(0.02)
    qmp.command(control, "cont")


def save(cluster: "Cluster", node: int, path: str) -> None:
    """Makes the snapshot of a node when its boot is over, unless a unit has failed. The node goes on."""
    script = f"{BOOTED}; sync"
    _, state, _ = channel.capture(cluster.path(node), ["sh", "-c", script], timeout=patience.stretched(FIRST_BOOT_TIMEOUT_S))
    if state.strip() != "running":
        return
    with tempfile.TemporaryDirectory(prefix="snapshot-", dir=accel.CACHE) as part:
        write_memory(cluster.path(node, "qmp"), f"{part}/memory")
        shutil.copyfile(f"{cluster.root_disks()}/n{node}", f"{part}/root")
        # What the kernel has said during the boot counts in each run.
        shutil.copyfile(cluster.path(node, "console.log"), f"{part}/console.log")
        if not os.path.exists(path):
            os.rename(part, path)
    resume(cluster.path(node, "qmp"))
    cluster.set_clock(node)


def start(cluster: "Cluster", node: int) -> None:
    """Starts a new node of `up --stock` from its snapshot. If it has none, it boots and gets one."""
    path = place(cluster, "snapshot", cluster.description(node))
    if not os.path.exists(path):
        cluster.power_on(node)
        cluster.boot(node)
        save(cluster, node, path)
        return
    os.makedirs(cluster.root_disks(), exist_ok=True)
    shutil.copyfile(f"{path}/root", f"{cluster.root_disks()}/n{node}")
    shutil.copyfile(f"{path}/console.log", cluster.path(node, "console.log"))
    cluster.power_on(node, *incoming(f"{path}/memory"))
    resume(cluster.path(node, "qmp"))
    cluster.boot(node)
