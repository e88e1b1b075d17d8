# SPDX-License-Identifier: MIT OR Apache-2.0

"""Kinds of state. Each function makes one, yields, and checks it. The test appends calls of begin() and serve()."""

import ctypes
import errno
import fcntl
import mmap
import os
import select
import signal
import socket
import struct
import time
import traceback

libc = ctypes.CDLL(None, use_errno=True)
FAR = 5 << 20


def deleted(path, *accesses):
    fds = [os.open(path, access | os.O_CREAT, 0o640) for access in accesses]
    os.unlink(path)
    return fds


def facts(fd):
    s = os.fstat(fd)
    return s.st_mode, s.st_uid, s.st_gid, s.st_size, fcntl.fcntl(fd, fcntl.F_GETFL), os.lseek(fd, 0, os.SEEK_CUR)


def link(fd, name):
    return libc.linkat(-100, b"/proc/self/fd/%d" % fd, -100, name.encode(), 0x400) and ctypes.get_errno()


def scratch():
    reader, writer = deleted("/var/tmp/scratch", os.O_RDONLY, os.O_RDWR)
    os.write(writer, b"near")
    os.pwrite(writer, b"far", FAR)
    os.setxattr(writer, "user.note", b"kept")
    before = facts(reader), facts(writer), os.fstat(reader).st_mtime_ns
    yield
    assert (facts(reader), facts(writer), os.fstat(reader).st_mtime_ns) == before
    os.write(writer, b"er")
    assert (os.read(reader, 7), os.pread(reader, 9, FAR)) == (b"nearer\0", b"far")
    assert os.getxattr(reader, "user.note") == b"kept"
    assert os.readlink(f"/proc/self/fd/{reader}") == "/var/tmp/scratch (deleted)"
    assert os.fstat(reader).st_dev == os.stat("/var/tmp").st_dev and os.fstat(reader).st_blocks < 2048
    assert link(writer, "/var/tmp/scratch") == errno.ENOENT


def log(directory):
    (fd,) = deleted(f"{directory}/log", os.O_WRONLY | os.O_APPEND)
    os.write(fd, b"one ")
    before = facts(fd)
    yield
    assert facts(fd) == before, (facts(fd), before)
    os.write(fd, b"two")
    with open(f"/proc/self/fd/{fd}") as again:
        assert again.read() == "one two"


def orphan():
    """A scratch file whose directory is gone, too."""
    os.mkdir("/var/tmp/gone")
    (fd,) = deleted("/var/tmp/gone/file", os.O_RDWR)
    os.rmdir("/var/tmp/gone")
    os.write(fd, b"data")
    yield
    assert os.pread(fd, 9, 0) == b"data"


def linkable(directory):
    fd = os.open(directory, os.O_TMPFILE | os.O_RDWR, 0o640)
    os.pwrite(fd, b"data", FAR)
    before = facts(fd)
    yield
    assert facts(fd) == before, (facts(fd), before)
    assert link(fd, f"{directory}/result") == 0
    with open(f"{directory}/result", "rb") as named:
        assert named.read() == bytes(FAR) + b"data"


def fifo():
    """A named pipe whose writer has finished."""
    os.mkfifo("/tmp/fifo")
    fd = os.open("/tmp/fifo", os.O_RDONLY | os.O_NONBLOCK)
    with open("/tmp/fifo", "w") as writer:
        writer.write("rest")
    yield
    assert os.read(fd, 9) == b"rest"
    assert select.select([fd], [], [], 30)[0] and os.read(fd, 9) == b""


def connection(path):
    listener, client = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)
    listener.bind(path)
    listener.listen()
    client.connect(path)
    assert client.getpeername() == path
    return client, listener.accept()[0]


def relative(top):
    """The paths of unix sockets start in a directory to which the program changes later."""
    yield
    for name in os.urandom(4).hex(), os.urandom(4).hex():
        os.mkdir(f"{top}/{name}", 0o700)
        os.chdir(f"{top}/{name}")
        before = os.umask(0o027)
        connection("control")
        os.umask(before)
        assert os.stat("control").st_mode == 0o140750
        os.unlink("control")
        os.rmdir(f"../{name}")


def datagram(directory):
    yield
    os.chdir(directory)
    receiver, sender = (socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) for _ in range(2))
    name = os.urandom(4).hex()
    receiver.bind(f"{directory}/{name}")
    sender.sendto(b"text", name)
    assert receiver.recv(9) == b"text"
    os.unlink(name)


def handed():
    """Shared memory is passed over a new connection, as multiprocessing and the loader of PyTorch do it."""
    (fd,) = deleted("/dev/shm/batch", os.O_RDWR)
    os.ftruncate(fd, 4096)
    memory = mmap.mmap(fd, 0)
    yield
    client, server = connection(b"\0handed")
    socket.send_fds(client, [b"x"], [fd])
    fds = socket.recv_fds(server, 1, 1)[1]
    assert fds
    mmap.mmap(fds[0], 0)[:4] = b"data"
    assert memory[:4] == b"data"


def timers():
    """Spans of CLOCK_REALTIME pass with the monotonic clock."""
    posix, times = ctypes.c_void_p(), (ctypes.c_long * 4)(0, 0, 3600, 0)
    fd = libc.timerfd_create(time.CLOCK_REALTIME, 0)
    assert libc.timer_create(time.CLOCK_REALTIME, None, ctypes.byref(posix)) == 0
    earliest = time.monotonic() + 3600
    assert libc.timer_settime(posix, 0, times, None) == libc.timerfd_settime(fd, 0, times, None) == 0
    latest = time.monotonic() + 3600
    yield
    for get, timer in (libc.timer_gettime, posix), (libc.timerfd_gettime, fd):
        before = time.monotonic()
        assert get(timer, times) == 0
        rest = times[2] + times[3] / 1e9
        assert earliest - time.monotonic() - 1 < rest < latest - before + 1, (timer, rest, latest - before)
    with open("/proc/self/timers") as shown:
        assert "ClockID: 0" in shown.read()


def watcher(directory):
    """The test changes `busy/file` while the program is stored."""
    modify, close_write, overflow = 2, 8, 0x4000
    watchers = {}
    for name in "busy", "quiet":
        os.mkdir(f"{directory}/{name}")
        open(f"{directory}/{name}/file", "w").close()
    for name in "busy", "busy/file", "quiet", "quiet/file":
        watchers[name] = libc.inotify_init()
        assert libc.inotify_add_watch(watchers[name], f"{directory}/{name}".encode(), modify) == 1
    watchers["closes"] = libc.inotify_init()
    assert libc.inotify_add_watch(watchers["closes"], f"{directory}/busy/file".encode(), close_write) == 1
    yield
    ready = select.select(watchers.values(), [], [], 0)[0]
    heard = {name: struct.unpack_from("iI", os.read(fd, 999)) for name, fd in watchers.items() if fd in ready}
    assert heard == {"busy": (-1, overflow), "busy/file": (1, modify), "closes": (-1, overflow)}, heard


def begin(kinds):
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    for kind in kinds:
        next(kind)


def serve(kinds):
    signal.sigwait([signal.SIGUSR1])
    faults = ""
    for kind in kinds:
        try:
            next(kind, None)
        except (AssertionError, OSError):
            faults += traceback.format_exc()
    with open("/tmp/verdict", "w") as verdict:
        verdict.write(faults or "equal")
