# SPDX-License-Identifier: MIT OR Apache-2.0
#
# Jobs that hold locks or deleted files in their working directory, and their rivals on the file server. The test appends a call.
# A job is a generator: it yields when it is ready, and after each check.

import errno
import fcntl
import itertools
import mmap
import os
import re
import signal
import sqlite3
import struct
import threading
import time
import traceback

READ, WRITE = fcntl.F_RDLCK, fcntl.F_WRLCK
MODES = ["delete", "truncate", "persist", "memory", "off", "wal"]


def create(name, access=os.O_RDWR):
    return os.open(name, os.O_CREAT | access, 0o600)


def lock(fd, kind, start=0, length=0, command=fcntl.F_SETLK):
    fcntl.fcntl(fd, command, struct.pack("hhqqq", kind, 0, start, length, 0))


def same(got, wanted):
    assert got == wanted, f"{got} instead of {wanted}"


def listed(fd):
    with open(f"/proc/self/fdinfo/{fd}") as about:
        # Also without a move, NFS shows an OFD lock in either way, depending on its delegation.
        text = re.sub(r"OFDLCK (.*) -1", rf"POSIX  \1 {os.getpid()}", about.read())
    return sorted(re.findall(r"lock:\s+\d+: (.*) \w+:\w+:\d+ (.*)", text))


def kinds():
    fds = {name: create(name) for name in ["flock", "posix", "ofd", "ranges", "shared", "unseen"]}
    fds |= {name: create(name, os.O_WRONLY) for name in ["flock-w", "posix-w"]}
    for name in ["flock", "flock-w", "unseen"]:
        fcntl.flock(fds[name], fcntl.LOCK_EX)
    fcntl.flock(fds["shared"], fcntl.LOCK_SH)
    lock(fds["posix"], WRITE)
    lock(fds["posix-w"], WRITE)
    lock(fds["ofd"], WRITE, 5, command=fcntl.F_OFD_SETLK)
    lock(fds["ranges"], WRITE, 0, 10)
    lock(fds["ranges"], READ, 10, 10)
    before = [listed(fd) for fd in fds.values()]
    assert all(before)
    while True:
        yield
        same([listed(fd) for fd in fds.values()], before)
        # Another owner would be refused.
        lock(fds["posix"], WRITE)
        lock(fds["ofd"], WRITE, 5, command=fcntl.F_OFD_SETLK)
        for fd in fds.values():
            os.write(fd, b"x")
            os.fsync(fd)


def random_locks(name, seed):
    """Sets and removes locks that touch and overlap each other. Yields their list after every few."""
    import random

    dice, fd = random.Random(seed), create(name)
    while True:
        for _ in range(8):
            kind = dice.choice([READ, WRITE, WRITE, fcntl.F_UNLCK])
            lock(fd, kind, dice.randrange(16), dice.randrange(5), [fcntl.F_SETLK, fcntl.F_OFD_SETLK][seed % 2])
        yield fd, listed(fd)


def twins():
    """Each file must have the locks that its twin has had without moves. `held` says what the server should know."""
    unmoved = [list(itertools.islice(random_locks(f"unmoved{seed}", seed), 3)) for seed in range(4)]
    for stages in unmoved:
        os.close(stages[0][0])
    moved = [random_locks(f"moved{seed}", seed) for seed in range(4)]
    for stage in range(3):
        fds, wanted = [next(one)[0] for one in moved], [stages[stage][1] for stages in unmoved]
        lines = [f"moved{k} {words.split()[2]} {part}" for k, locks in enumerate(wanted) for words, part in locks]
        with open("held", "w") as held:
            held.write(",".join(sorted(lines)))
        yield
        same([listed(fd) for fd in fds], wanted)


def fork():
    child = os.fork()
    if child == 0:
        with open("/proc/self/comm", "w") as name:
            name.write("job")
    return child


def with_partner(take):
    """The same with what `take` gets, and a pipe to another program."""
    read, write = os.pipe()
    if fork() == 0:
        os.close(write)
        if fork() == 0:
            os.read(read, 1)
        os._exit(0)
    os.wait()
    for n, _ in enumerate(kinds()):
        if n == 0:
            take()
        yield


def count(take, turns, k):
    """Adds a line under a lock again and again, and notes if another process does so meanwhile."""
    fd = create("counted")
    # The NFS server of Linux 6.12 tells no waiter that a lock is free, so a client asks twice a minute, or after a signal.
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, 2, 2)
    while True:
        take(fd, fcntl.LOCK_EX)
        lines = os.pread(fd, 1 << 20, 0)
        os.pwrite(fd, b"%d" % len(lines.split()), len(lines))
        time.sleep(0.3)
        os.pwrite(fd, b"\n", os.fstat(fd).st_size)
        if lines != b"".join(b"%d\n" % n for n in range(len(lines.split()))):
            os.write(create("intruded"), lines)
        take(fd, fcntl.LOCK_UN)
        turns[k] = (turns[k] + 1) % 256
        time.sleep(0.4)


def busy():
    """Two children count, and report their turns through a mapping of a deleted file."""
    create("growing", os.O_RDONLY)
    fd = create("turns")
    os.ftruncate(fd, 3)
    turns = mmap.mmap(fd, 3)
    os.unlink("turns")
    for k, take in enumerate([fcntl.flock, fcntl.lockf]):
        if fork() == 0:
            count(take, turns, k)
    for n in range(1, 100):
        for k, before in enumerate(turns[:2]):
            while turns[k] == before:
                time.sleep(0.1)
        turns[2] = n
        yield
        same(turns[2], n)


def connect(mode):
    db = sqlite3.connect(mode, isolation_level=None)
    same(db.execute(f"pragma journal_mode={mode}").fetchone(), (mode,))
    return db


def databases():
    """Each is in the middle of a transaction. A child reads that with the write-ahead log, through a mapping of its own."""
    asked, answered = os.pipe(), os.pipe()
    if os.fork() == 0:
        os.close(asked[1])
        db = None
        while os.read(asked[0], 1):
            db = db or connect("wal")
            os.write(answered[1], b"%d" % db.execute("select count(*) from t").fetchall()[0])
        os._exit(0)
    os.close(answered[1])
    dbs = [connect(mode) for mode in MODES]
    for db in dbs:
        db.executescript("pragma cache_size=2; create table t(a)")
    for rows in range(100):
        os.write(asked[1], b"?")
        same(os.read(answered[0], 9), b"%d" % rows)
        for db in dbs:
            db.execute("begin exclusive")
            db.execute("insert into t values (randomblob(50000))")
        yield
        for db in dbs:
            db.execute("commit")
            same(db.execute("pragma integrity_check").fetchall(), [("ok",)])
            same(db.execute("select count(*) from t").fetchall(), [(rows + 1,)])


def hdf5():
    import h5py

    with h5py.File("data", "w") as file:
        for n in range(100):
            file[str(n)] = [n] * 1000
            yield
            file.flush()
            same([file[name][-1] for name in file], list(range(n + 1)))


def deleted():
    fd, again = create("deleted"), create("deleted", os.O_RDONLY)
    os.unlink("deleted")
    fcntl.flock(fd, fcntl.LOCK_EX)
    for n in range(1, 100):
        os.write(fd, b"x")
        yield
        os.fsync(fd)
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        same(os.pread(again, 100, 0), b"x" * n)


def record():
    fd = create("record")
    lock(fd, WRITE, 0, 10)
    while True:
        yield
        same([words.split()[2] for words, _ in listed(fd)], ["WRITE"])


def lost():
    fd = create("lost", os.O_RDWR | os.O_DIRECT)
    lock(fd, WRITE)
    while True:
        yield
        try:
            same(os.write(fd, b"x"), "an error")
        except OSError as error:
            same(error.errno, errno.EIO)


def begin(directory, job):
    os.chdir(directory)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    step(job)


def step(job):
    try:
        next(job)
        said = "ok"
    except Exception:
        said = traceback.format_exc()
    with open("answers", "a") as answers:
        answers.write(said + "\n")


def serve(job):
    while signal.sigwait([signal.SIGUSR1]):
        step(job)


def rivals(directory, wishes):
    """Waits for these locks, and keeps those that come."""

    def wait(fd, name, *what):
        lock(fd, *what, command=fcntl.F_OFD_SETLKW)
        with open("intruded", "a") as log:
            log.write(f"{name} {what}\n")

    os.chdir(directory)
    for wish in wishes:
        threading.Thread(target=wait, args=(os.open(wish[0], os.O_RDWR), *wish)).start()
    while True:
        with open("/proc/locks") as locks:
            if locks.read().count("-> OFDLCK") >= len(wishes):
                return
        time.sleep(0.1)
