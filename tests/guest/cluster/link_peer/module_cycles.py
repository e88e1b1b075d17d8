# SPDX-License-Identifier: MIT OR Apache-2.0

"""The module is loaded and unloaded, with links in every state, and leaves nothing behind."""

import errno
import os
import struct
import subprocess
import time

from module_peer import (
    A_ERRNO,
    ALIASES,
    CLASSES,
    CONTROL,
    ME,
    MEMORY,
    RANGE,
    Genl,
    Peer,
    refused,
)


def fork_pid() -> int:
    pid = os.fork()
    if not pid:
        os._exit(0)
    os.waitpid(pid, 0)
    return pid


def write(path: str, text: str) -> None:
    with open(path, "w") as f:
        f.write(text)


def in_range(pid: int) -> bool:
    return ME * RANGE + ALIASES <= pid < (ME + 1) * RANGE


def load(module: str) -> None:
    subprocess.run(["insmod", module], check=True)


def unload() -> None:
    subprocess.run(["rmmod", "ssi"], check=True)


def leftovers() -> tuple[int, bool]:
    """Kernel threads and probes that the module could leave behind."""
    names = subprocess.run(["ps", "--ppid", "2", "-o", "comm="], stdout=subprocess.PIPE, text=True, check=True).stdout.split()
    threads = sum(n.startswith("ssi-") for n in names)
    probed = subprocess.run(["cat", "/sys/kernel/tracing/enabled_functions"], stdout=subprocess.PIPE).stdout
    return threads, b"alloc_pid" in probed


def memory_kib() -> int:
    subprocess.run(["sh", "-c", "sync; echo 3 > /proc/sys/vm/drop_caches"], check=True)
    time.sleep(0.5)
    info = dict(line.split(":") for line in open("/proc/meminfo"))
    return sum(int(info[k].split()[0]) for k in ("SUnreclaim", "KernelStack", "VmallocUsed", "PageTables"))


def lease(module: str) -> None:
    """Without a lease the module shares nothing: it ends the session, and begins no other."""
    load(module)
    genl = Genl()
    genl.hello(ME, 4.0)
    refused(errno.EINVAL, genl.renew, 48 * 3600.0)
    p = Peer(genl)
    p.up()
    time.sleep(2)
    genl.renew(4.0)
    # A restart of ssid does not renew it.
    genl.hello(ME)
    begun = time.monotonic()
    time.sleep(3)
    p.echo(CONTROL, b"renewed")
    for cls in CLASSES:
        p.expect_end(cls)
    took = time.monotonic() - begun
    assert 3.5 < took < 5.5, took
    told = sorted(genl.event()[1][A_ERRNO] for _ in CLASSES)
    assert told == [errno.ETIMEDOUT] * 3, told
    known_deaths = p.known_deaths
    p.link(CONTROL)
    genl.link_down(CONTROL, errno.ETIMEDOUT)
    p.expect_end(CONTROL)
    # ssid is back.
    genl.hello(ME)
    p.new_session()
    p.attach(CONTROL)
    p.expect_hello(CONTROL, deaths=known_deaths + 1)
    p.say_hello(CONTROL)
    p.echo(CONTROL, b"another session")
    p.close()
    genl.sock.close()
    genl.events_sock.close()
    unload()


def cycles(module: str, count: int) -> None:
    """Loads and unloads, with links in every state in between."""
    before = None
    for i in range(count):
        load(module)
        genl = Genl()
        genl.hello(ME)
        p = Peer(genl, i % 2 == 1)
        if i % 3 == 0:
            p.up()
            p.echo(CONTROL, b"x")
            p.signal(MEMORY, b"bulk" + struct.pack("<II", 40, 65536))
            for _ in range(20):
                p.signal(CONTROL, b"echo" + bytes(50000))
        elif i % 3 == 1:
            p.attach(CONTROL)
            p.link(MEMORY)
        if i % 4 == 0:
            p.close()
        genl.sock.close()
        genl.events_sock.close()
        unload()
        if p.socks:
            for cls in list(p.socks):
                p.expect_end(cls)
        assert leftovers() == (0, False), leftovers()
        write("/proc/sys/kernel/ns_last_pid", "3000")
        assert not in_range(fork_pid())
        if i == 9:
            before = memory_kib()
    if before:
        grown = memory_kib() - before
        print(f"{count} cycles: {grown} KiB more than after 10")
        assert grown < 3 * 1024, grown
