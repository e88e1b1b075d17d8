# SPDX-License-Identifier: MIT OR Apache-2.0

"""Checks whether a kernel has complained."""

import pathlib
import re

import channel
from failure import Failure

COMPLAINTS = re.compile(
    r"""
      \bBUG\b | \bWARNING:\ | \bOops\b | cut\ here | [Kk]ernel\ panic | general\ protection\ fault
    | unable\ to\ handle | Unable\ to\ handle | invalid\ opcode | divide\ error | double\ fault
    | blocked\ for\ more\ than | rcu.*\bstall | detected\ stalls | RCU\ Stall | RCU\ used\ illegally
    | soft\ lockup | hard\ LOCKUP | scheduling\ while\ atomic | sleeping\ function\ called
    | \bKASAN\b | \bKFENCE\b | \bKCSAN\b | \bUBSAN\b | kmemleak | memory\ leak
    | refcount_t: | list_(add|del)\ corruption | Bad\ page | Bad\ rss-counter | corrupt
    | Redzone | Poison\ overwritten | Object\ already\ free | Wrong\ object\ count | Objects\ remaining
    | possible\ (circular|recursive)\ locking | page\ allocation\ failure | unregister_netdevice:\ waiting
    """,
    re.VERBOSE,
)
INNOCENT = re.compile(
    r"""
      [Cc]ommand\ line:
    | kfence:\ initialized
    | systemd-journald.*\.journal\ corrupted\ or\ uncleanly\ shut\ down    # after a power cut
    """,
    re.VERBOSE,
)

OUT_OF_TREE = 1 << 12
UNSIGNED_OUT_OF_TREE = OUT_OF_TREE | 1 << 13

TIMEOUT_S = 30


def complaints(path):
    """The lines of a console log in which the kernel complains."""
    with open(path, errors="replace") as file:
        return [line.rstrip() for line in file if COMPLAINTS.search(line) and not INNOCENT.search(line)]


def taint(cluster, node):
    """What is wrong with a node's taint, or None."""
    script = "cat /proc/sys/kernel/tainted; grep -c '^ssi ' /proc/modules"
    status, out, _ = channel.capture(cluster.path(node), ["sh", "-c", script], timeout=TIMEOUT_S)
    value, loaded = (int(word) for word in out.split())
    of_module = OUT_OF_TREE if cluster.config["secure-boot"] else UNSIGNED_OUT_OF_TREE
    wanted = {of_module} if loaded else {of_module, 0}
    return None if value in wanted else f"the kernel's taint is {value}, not {max(wanted)}"


def check(cluster):
    """Prints what is wrong; returns the exit status."""
    bad = 0
    for node in cluster.nodes:
        found = complaints(cluster.path(node, "console.log"))
        # A test may write the ends of lines into this file which it causes on purpose.
        expected = pathlib.Path(cluster.path(node, "expected"))
        ends = tuple(filter(None, expected.read_text().splitlines())) if expected.exists() else ()
        found = [line for line in found if not line.endswith(ends)]
        if cluster.alive(node) and not cluster.frozen(node):
            try:
                found += filter(None, [taint(cluster, node)])
            except Failure as error:
                found.append(f"its taint cannot be read: {error}")
        for line in found:
            print(f"n{node}: {line}")
        bad += len(found)
    if bad:
        print(f"{bad} complaints: vm/cluster console NODE names the whole log")
    return 1 if bad else 0
