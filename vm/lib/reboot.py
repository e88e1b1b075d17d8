# SPDX-License-Identifier: MIT OR Apache-2.0

"""Reboots nodes that keep their disks, as their administrators would."""

import time
import typing

import channel
import patience
from failure import Failure

if typing.TYPE_CHECKING:
    from cluster import Cluster

IDLE_MOST_S = 80
"""For how long a node that shuts down may do nothing. It then waits for a process that does not end, which is a
fault. The time in which the node works, or waits for a processor of the host, does not count."""

SHUTDOWN_MOST_S = 900
"""A node that works for so long is in a loop."""

LOOK_EVERY_S = 0.5


def reboot(cluster: "Cluster", node: int, series: str | None = None) -> None:
    """Lets a node shut down and boot again, with its previous kernel or one of another series. Waits until it is usable."""
    if not cluster.config["stock"]:
        raise Failure("only nodes of `vm/cluster up --stock` keep their disks: use kill and start")
    pid = cluster.pid(f"n{node}/pid")
    if pid is None:
        raise Failure(f"n{node} does not run")
    if series:
        cluster.set_kernel(node, series)
    try:
        channel.capture(cluster.path(node), ["systemctl", "reboot"], timeout=patience.stretched(60))
    except (channel.Silent, channel.Gone):
        # The node may stop before its answer is sent.
        pass
    wait_until_down(cluster, node, pid)
    cluster.start(node)


def wait_until_down(cluster: "Cluster", node: int, pid: int) -> None:
    """Waits until QEMU has ended, which it does when the node resets itself."""
    began = looked = time.monotonic()
    busy, idle = patience.busy_s(pid), 0.0
    while cluster.alive(node):
        time.sleep(LOOK_EVERY_S)
        now, now_busy = time.monotonic(), patience.busy_s(pid)
        if now_busy >= busy:
            idle += max(0, (now - looked) - (now_busy - busy))
        looked, busy = now, now_busy
        if idle > IDLE_MOST_S or now - began > SHUTDOWN_MOST_S:
            raise Failure(
                f"n{node} has not shut down after {now - began:.0f} s, in which it was idle for {idle:.0f} s: "
                f"{cluster.tail(f'n{node}/console.log')}"
            )
    print(f"n{node} has shut down after {looked - began:.0f} s, in which it was idle for {idle:.0f} s", flush=True)
