# SPDX-License-Identifier: MIT OR Apache-2.0

"""nfs-appends.py DIRECTORY: a job on n2 and its parent at home append to the same files."""

import errno
import fcntl
import mmap
import os
import resource
import subprocess
import sys
import tempfile
from pathlib import Path

ROWS = 100


def log(name, mode=0o644):
    return os.open(name, os.O_RDWR | os.O_CREAT | os.O_APPEND, mode)


def write_rows(who, kept):
    for n in range(ROWS):
        row = f"{who} {n}\n".encode()
        os.write(kept, row)
        assert os.pread(kept, len(row), os.lseek(kept, 0, os.SEEK_CUR) - len(row)) == row
        with open("reopened", "ab") as file:
            file.write(row)
        with open(os.open("flagged", os.O_WRONLY | os.O_CREAT), "wb") as flagged:
            fcntl.fcntl(flagged, fcntl.F_SETFL, os.O_APPEND)
            flagged.write(row)


def alone():
    """The other calls on a log see its appends."""
    fd, large = log("alone"), os.urandom(200_000)
    plain = os.open("alone", os.O_WRONLY)
    os.write(plain, b"head")
    view = mmap.mmap(fd, 4)
    assert os.write(fd, b"") == 0 and os.writev(fd, [b"a", large]) == 1 + len(large)
    view[:1] = b"H"
    view.close()
    assert os.fstat(fd).st_size == os.lseek(fd, 0, os.SEEK_CUR) == 5 + len(large)
    assert os.pread(fd, 1 << 20, 0) == b"Heada" + large
    os.ftruncate(fd, 2)
    os.remove("alone")
    os.write(fd, b"b")
    assert os.pread(fd, 9, 0) == b"Heb"
    # The home may not open this one.
    assert os.write(log("read-only", 0o444), b"c") == 1 and Path("read-only").read_text() == "c"
    resource.setrlimit(resource.RLIMIT_FSIZE, (5, 5))
    assert os.write(fd, b"1234") == 2
    try:
        os.write(fd, b"5")
    except OSError as e:
        assert e.errno == errno.EFBIG
    else:
        raise AssertionError("a write beyond the limit")
    assert os.pread(fd, 9, 0) == b"Heb12"


os.chdir(tempfile.mkdtemp(dir=sys.argv[1]))
Path("rewritten").write_text("old\n" * 3000)
os.read(os.open("rewritten", os.O_RDONLY), 12000)
moved, has_moved = os.pipe()
kept = log("kept")
job = os.fork()
if job == 0:
    os.close(kept)
    kept = log("kept")
    subprocess.run(["ssictl", "migrate", str(os.getpid()), "--to", "n2", "--leave-children"], check=True)
    fcntl.flock(kept, fcntl.LOCK_EX)
    os.rename("kept", "rotated")
    os.close(has_moved)
    write_rows("job", kept)
    subprocess.run("echo header >rewritten; echo row >>rewritten", shell=True, check=True)
    alone()
    sys.exit()
os.close(has_moved)
os.read(moved, 1)
write_rows("home", kept)
assert os.wait() == (job, 0)
assert Path("rewritten").read_text() == "header\nrow\n"
for name in "rotated", "reopened", "flagged":
    rows = Path(name).read_text().splitlines()
    assert sorted(rows) == sorted(f"{who} {n}" for who in ("job", "home") for n in range(ROWS)), (name, len(rows))
