# SPDX-License-Identifier: MIT OR Apache-2.0

"""writers.py write DIRECTORY: two processes number their synced writes. Each ends at its first error, and holds a lock until then.

writers.py check DIRECTORY...: fails if a number is missing. Prints for each the rows, the lines, and the locks that are held.
"""

import fcntl
import itertools
import mmap
import os
import sqlite3
import sys
import time
from pathlib import Path


def locked(name):
    fd = os.open(name, os.O_RDWR | os.O_CREAT)
    fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    return fd


def rows():
    held, base = locked("rows"), sqlite3.connect("base", timeout=999, isolation_level=None)
    base.execute("create table numbers (n integer primary key)")
    for number in itertools.count(1):
        base.execute("insert into numbers values (?)", [number])
        os.pwrite(held, b"%9d" % number, 0)
        os.fsync(held)
        time.sleep(3)


def lines():
    log, page = locked("lines"), locked("page")
    os.ftruncate(page, 9)
    mapping = mmap.mmap(page, 9)
    for number in itertools.count(1):
        mapping[:] = b"%9d" % number
        mapping.flush()
        os.write(log, b"%d\n" % number)
        os.fsync(log)
        time.sleep(1)


def is_held(name):
    try:
        os.close(locked(name))
    except BlockingIOError:
        return True
    return False


def check(directory):
    os.chdir(directory)
    said, numbers = int(Path("rows").read_text()), [int(word) for word in Path("lines").read_text().split()]
    assert numbers == list(range(1, len(numbers) + 1)), numbers
    assert int(Path("page").read_text()) >= len(numbers)
    base = sqlite3.connect("base", timeout=200)
    [(count, last, verdict)] = base.execute("select count(*), max(n), (select * from pragma_integrity_check) from numbers")
    assert count == last >= said and verdict == "ok", (count, last, said, verdict)
    print(said, len(numbers), is_held("rows") + is_held("lines"))


if sys.argv[1] == "check":
    for one in sys.argv[2:]:
        check(one)
else:
    os.chdir(sys.argv[2])
    (rows if os.fork() else lines)()
