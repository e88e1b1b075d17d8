# SPDX-License-Identifier: MIT OR Apache-2.0
"""Uses local files in the ways that its arguments name. At each SIGUSR1 it checks them, and writes a report."""

import ctypes
import fcntl
import mmap
import os
import signal
import socket
import sys
import tempfile
from pathlib import Path

libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p


def remembered():
    """Like R, it has nothing open. Each check replaces a file."""
    folders = [Path(tempfile.mkdtemp(dir=place)) for place in ("/tmp", "/var/tmp", "/dev/shm")]
    for n in range(99):
        for folder in folders:
            (folder / str(n)).write_text(f"part {n}")
        yield
        for folder in folders:
            assert os.listdir(folder) == [str(n)], os.listdir(folder)
            assert (folder / str(n)).read_text() == f"part {n}"
            (folder / str(n)).unlink()


def opened():
    """It writes until it is stopped."""
    files = [tempfile.mkstemp(dir=place) for place in ("/tmp", "/var/tmp", "/dev/shm")]
    written = []
    BUSY.append(lambda: written.append([os.write(fd, b"x") for fd, _ in files]))
    while True:
        yield
        for fd, name in files:
            assert os.path.samestat(os.fstat(fd), os.stat(name)), name
            assert Path(name).read_bytes() == b"x" * len(written), name


def directory():
    name = tempfile.mkdtemp()
    os.chdir(name)
    os.mkfifo("pipe")
    fd, pipe = os.open(".", os.O_RDONLY), os.open("pipe", os.O_RDWR | os.O_NONBLOCK)
    while True:
        os.write(pipe, b"old ")
        yield
        assert (os.getcwd(), os.listdir(fd)) == (name, ["pipe"])
        writer = os.open("pipe", os.O_WRONLY | os.O_NONBLOCK)
        os.write(writer, b"new")
        os.close(writer)
        assert os.read(pipe, 99) == b"old new"


def mapped(lock=fcntl.LOCK_UN, name=None):
    """Like the counters of a JVM, the file is mapped shared, and closed."""
    fd, name = (os.open(name, os.O_RDWR | os.O_CREAT), name) if name else tempfile.mkstemp(dir=tempfile.mkdtemp())
    os.ftruncate(fd, 32768)
    fcntl.flock(fd, lock)
    counter = ctypes.c_long.from_address(libc.mmap(None, 32768, 3, mmap.MAP_SHARED, fd, None))
    os.close(fd)
    steps = []

    def count():
        counter.value += 1
        steps.append(None)

    BUSY.append(count)
    while True:
        yield
        with open(name, "rb") as tool:
            assert int.from_bytes(tool.read(8), "little") == counter.value == len(steps)
            is_locked = libc.flock(tool.fileno(), fcntl.LOCK_SH | fcntl.LOCK_NB) != 0
            assert is_locked == (lock == fcntl.LOCK_EX), "the lock"


def counters():
    os.mkdir("/tmp/hsperfdata_user")
    return mapped(fcntl.LOCK_EX, f"/tmp/hsperfdata_user/{os.getpid()}")


def locked():
    return mapped(fcntl.LOCK_EX)


def guarded():
    """Like Vim, it locks its temporary directory, so that nothing cleans that up."""
    held = {tempfile.mkdtemp(dir=place): None for place in ("/tmp", "/var/tmp")}
    for name in held:
        held[name] = os.open(name, os.O_RDONLY | os.O_DIRECTORY)
        fcntl.flock(held[name], fcntl.LOCK_SH)
    while True:
        yield
        for name, fd in held.items():
            cleaner = os.open(name, os.O_RDONLY)
            assert libc.flock(cleaner, fcntl.LOCK_EX | fcntl.LOCK_NB) != 0, name
            fcntl.flock(fd, fcntl.LOCK_UN)
            fcntl.flock(cleaner, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.close(cleaner)
            fcntl.flock(fd, fcntl.LOCK_SH)


def shown():
    """Like `numpy.load(mmap_mode="r")`, it maps files in /dev/shm that it only reads. One stays open."""
    kept, closed = (Path(f"/dev/shm/{name}-{os.getpid()}") for name in ("kept", "closed"))
    addresses = {}
    for path in kept, closed:
        path.write_bytes(b"\1")
        fd = os.open(path, os.O_RDONLY)
        addresses[path] = libc.mmap(None, 1, mmap.PROT_READ, mmap.MAP_SHARED, fd, None)
    os.close(fd)
    for n in range(1, 99):
        yield
        for path, address in addresses.items():
            assert ctypes.string_at(address, 1)[0] == n, path
            path.write_bytes(bytes([n + 1]))
            assert ctypes.string_at(address, 1)[0] == n + 1, path


def watched():
    """Like `tail -F`, it watches a file and its directory."""
    fd, name = tempfile.mkstemp()
    inotify, modify, move_self = libc.inotify_init1(os.O_NONBLOCK), 2, 0x800
    libc.inotify_add_watch(inotify, b"/tmp", move_self)
    watch = libc.inotify_add_watch(inotify, name.encode(), modify)
    while True:
        yield
        os.write(fd, b"x")
        assert os.read(inotify, 99)[0] == watch


def database():
    """SQLite does not write to a file whose inode number has changed."""
    import sqlite3

    name = tempfile.mkdtemp() + "/base"
    base = sqlite3.connect(name, isolation_level=None)
    base.execute("create table t (n)")
    first = os.stat(name)
    for n in range(1, 99):
        yield
        base.execute("insert into t values (1)")
        assert base.execute("select sum(n) from t").fetchone() == (n,)
        assert os.path.samestat(first, os.stat(name))


def walked():
    """`find` waits at the end of a branch during each move, deeper than it keeps directories open."""
    from subprocess import PIPE, Popen

    top = Path(tempfile.mkdtemp())
    for branch in "ab":
        (top / branch / "1/2/3/4/5/6/7/end").mkdir(parents=True)
    words = ["find", top, "-xdev", "-name", "end", "-exec", "sh", "-c", "echo; read x", ";"]
    find = Popen(words, stdin=PIPE, stdout=PIPE, bufsize=0)
    for _ in "ab":
        assert find.stdout.read(1) == b"\n"
        yield
        numbers = [(s.st_dev, s.st_ino) for s in map(os.stat, top.rglob("*"))]
        assert len(set(numbers)) == 18, numbers
        find.stdin.write(b"\n")
    assert find.wait() == 0
    yield


def listening():
    name = tempfile.mkdtemp(dir=tempfile.mkdtemp()) + "/socket"
    server = socket.create_server(name, family=socket.AF_UNIX)
    while True:
        yield
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(name)
            server.accept()[0].close()
        with tempfile.TemporaryDirectory() as new, socket.create_server(new + "/s", family=socket.AF_UNIX):
            assert os.listdir(new) == ["s"]


def connected():
    """Like a manager of `multiprocessing` and its client. Another socket is connected only later."""
    name = tempfile.mkdtemp() + "/socket"
    server, client = socket.create_server(name, family=socket.AF_UNIX), socket.socket(socket.AF_UNIX)
    client.connect(name)
    accepted = server.accept()[0]
    while True:
        client.send(b"old")
        with socket.socket(socket.AF_UNIX) as later:
            yield
            later.connect(name)
            server.accept()[0].close()
        assert (client.getpeername(), accepted.getsockname(), client.getsockname()) == (name, name, "")
        accepted.send(accepted.recv(9))
        assert client.recv(9) == b"old"


def add(lock, counter):
    with lock:
        counter.value += 1


def served():
    """Workers come from a fork server, which listens in a temporary directory. They open a semaphore by its name."""
    from multiprocessing import get_context

    context = get_context("forkserver")
    lock, counter = context.Lock(), context.RawValue("l", 0)
    pool = context.Pool(1)
    for n in range(1, 99):
        assert pool.apply(abs, (-n,)) == n
        worker = context.Process(target=add, args=(lock, counter))
        worker.start()
        worker.join()
        assert (worker.exitcode, counter.value) == (0, n)
        yield


def main():
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
    uses = {name: globals()[name]() for name in sys.argv[1:]}
    for use in uses.values():
        next(use)
    Path("/proc/self/comm").write_text("job")
    while True:
        is_told = signal.sigtimedwait({signal.SIGUSR1}, 0.02)
        for work in BUSY:
            work()
        if is_told:
            wrong = []
            for name, use in uses.items():
                try:
                    next(use)
                except Exception as e:
                    wrong.append(f"{name}: {e!r}")
            Path("/home/user/temporary").write_text("; ".join(wrong) or "ok")


BUSY = []
if __name__ == "__main__":
    main()
