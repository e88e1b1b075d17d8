# SPDX-License-Identifier: MIT OR Apache-2.0

"""Tells a crash of QEMU from a failure of the node that it runs."""

import signal
import subprocess

from failure import Failure

END_S = 10
"""QEMU has closed its sockets, so it ends at once."""


class Crashed(Failure):
    """QEMU itself has crashed before the node came up."""


def signal_of(qemu: "subprocess.Popen[bytes]", console: str) -> str | None:
    """The name of the signal by which QEMU has crashed. None if it has not, or if the log `console` shows a panic."""
    try:
        status = qemu.wait(END_S)
    except subprocess.TimeoutExpired:
        return None
    # After a panic, QEMU exits with 0. SIGKILL is how nodes are turned off.
    if status >= 0 or status == -signal.SIGKILL:
        return None
    with open(console, "rb") as file:
        return None if b"Kernel panic" in file.read() else signal.Signals(-status).name
