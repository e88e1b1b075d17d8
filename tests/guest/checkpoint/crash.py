# SPDX-License-Identifier: MIT OR Apache-2.0

"""crash.py CASE DIRECTORY: what becomes of the files and the image of a program that crashes, or whose files are renamed."""

import os
import shlex
import subprocess
import time
from pathlib import Path

from checkpoint import USER, Job, ctl, main, refused, run, sh, until

DATABASE = """import sqlite3
db = sqlite3.connect('db')
db.executescript('pragma journal_mode = %s; pragma cache_size = 5; create table t(k primary key, v)')
def add(a, b): db.executemany('insert into t values(?, ?)', ((i * 7919 %% 100003, 'x' * 900) for i in range(a, b)))
add(0, 100), db.commit()"""
SOUND = "select * from pragma_integrity_check union all select count(*) from t"


def must_have_rows(name, count):
    """The user rolls a journal back, because root is nobody on NFS."""
    code = f"import sqlite3; print(sqlite3.connect({name!r}).execute({SOUND!r}).fetchall())"
    assert sh(shlex.join(["python3", "-ISc", code])) == str([("ok",), (count,)])


def sqlite(mode="delete"):
    """The crash comes within a transaction. Both the database of the checkpoint and the later one are sound."""
    job = Job(DATABASE % mode)
    job.checkpoint("--copy-files")
    job("add(100, 300), db.commit(), add(300, 600)")
    job.kill()
    job.start("restart")
    said = job(f"add(100, 110), db.commit(), db.execute({SOUND!r}).fetchall()")
    assert said[2] == [("ok",), (110,)], said
    must_have_rows("db.before-restart", 300)


def sqlite_wal():
    sqlite("wal")


def sqlite_persist():
    sqlite("persist")


def later_rows():
    """Another process commits to the temporary database of a suspended job. The refused resume leaves these rows."""
    job = Job(DATABASE % "wal")
    job.suspend()
    other = Job("import sqlite3; db = sqlite3.connect('db')")
    other("db.execute('create table later as select 7').rowcount, db.commit(), db.close()")
    job.stays_stored("resume", "/db has changed")
    assert other("sqlite3.connect('db').execute('select * from later').fetchall()") == [(7,)]


def journal():
    """The checkpoint comes within a transaction. A restart that fails leaves no old journal beside the later database."""
    job = Job(DATABASE % "delete" + "\nimport fcntl; lock = open('lock', 'w'); fcntl.flock(lock, fcntl.LOCK_EX); add(100, 200)")
    job.checkpoint("--copy-files")
    job("db.commit(), add(200, 300), db.commit()")
    job.kill()
    job.stays_stored("restart", "/lock", before="flock lock")
    assert sh("ls db*") == "db"
    sh("touch db-undo")
    job.stays_stored("restart", "/db-undo", "--accept")
    must_have_rows("db", 300)
    job.start("restart", "--accept db-undo")
    assert job(f"db.rollback(), db.execute({SOUND!r}).fetchall()")[1] == [("ok",), (100,)]


def transaction():
    """No option but --force puts a transaction into a later database, and the advice leaves both databases sound."""
    job = Job(DATABASE % "delete" + "\nadd(100, 101)")
    job.checkpoint()
    job("db.commit(), add(101, 300), db.commit(), add(300, 301)")
    job.kill()
    refused(f"restart {job.pid} --accept db --accept db-journal", "away with its journals")
    sh("mkdir later; mv db* later")
    job.start("restart")
    assert job(f"db.commit(), db.execute({SOUND!r}).fetchall()")[1] == [("ok",), (101,)]
    must_have_rows("later/db", 300)


def merged_opens():
    """Another job opens the log twice so quickly that inotify makes one event of it."""
    job = Job("rows = open('csv', 'ab', 0)")
    job.checkpoint()
    sh("exec 3<csv 3<&- 3>>csv 4<csv 4<&-; echo other >&3; exec 3>&-; sleep 25")
    job.kill()
    job.start("restart")
    assert sh("cat csv") == "other"


def renamed():
    """The job renames its file after the checkpoint. The second time, it has also begun the next one."""
    for name in "x.tmp", "draft":
        job = Job(f"out = open('{name}', 'wb', 0); out.write(b'one')")
        job.checkpoint()
        finish = f"out.write(b'!'), out.close(), os.rename('{name}', 'x')"
        for then in "", f", open('{name}', 'wb', 0).write(b'two')":
            job(finish + then)
            job.kill()
            job.start("restart")
        job(finish)
        assert sh(f"cat x {name}.before-restart") == "one!two"
        job.kill()


def closed():
    """The checkpoint comes between the close and the rename."""
    job = Job("os.mkdir('out'); open('out/x.tmp', 'wb', 0).write(b'one')")
    job.checkpoint()
    finish = "os.rename('out/x.tmp', 'out/x')"
    job(finish + ", open('out/x.tmp', 'wb', 0).write(b'two')")
    job.kill()
    job.stays_stored("restart", "/x.tmp", "move it away")
    sh("mv out/x.tmp later")
    job.start("restart")
    assert job(finish) is None and sh("cat out/x") == "one"


def rotated():
    job = Job("logs = open('a', 'ab', 0), open('w', 'wb', 0)")
    write = "[log.write(b'%d') for log in logs]"
    job(write % 1)
    job.suspend()
    sh("mv a a.1; mv w w.1; touch w")
    assert "a.1" in str(job.start("resume")["notes"])
    job(write % 2)
    assert sh("cat a.1 w.1 w") == "1212"
    job.suspend()
    sh("rm a.1 w.1")
    job.stays_stored("resume", "/w.1 is missing", "--accept")
    job.start("resume", "--accept w.1")
    job(write % 3)
    assert sh("cat a.1 w.1") == "33"
    job.suspend()
    sh("truncate -s 0 a.1 w.1")
    job.start("resume", "--accept w.1")
    job(write % 4)
    assert sh("cat a.1 w.1") == "44"


def csv():
    """A reader changes nothing. The row of another job stays, also at a second restart."""
    job = Job("rows = open('csv', 'ab', 0); rows.write(b'a '); os.setxattr('csv', 'user.a', b'1')")
    job.checkpoint()
    for other, expected in ("cat csv", "a"), ("printf 'other ' >>csv", "a b other"), ("true", "a b other b"):
        job("rows.write(b'b ')")
        sh(other)
        job.kill()
        job.start("restart")
        assert (sh("cat csv"), os.listxattr("csv")) == (expected, ["user.a"]), sh("head csv*")


def busy_log():
    """Another job appends all the time."""
    other = subprocess.Popen(["sh", "-c", "exec >>csv; while echo; do sleep 0.001; done"], user=USER)
    try:
        job = Job("rows = open('csv', 'ab', 0)")
        job.checkpoint()
        job.kill()
        job.start("restart")
        assert sh("ls csv*") == "csv"
    finally:
        other.kill()


def shared_database():
    """Two programs cannot both take one file back."""
    one, other = (sh("setsid sleep 99 3<>db </dev/null &>/dev/null & echo $!") for _ in range(2))
    until(lambda: sh(f"cat /proc/{one}/comm /proc/{other}/comm") == "sleep\nsleep")
    ctl(f"protect {one} --copy-files")
    refused(f"protect {other} --copy-files", "/db", one)
    sh(f"ssictl unprotect {one}; kill {one} {other}")


def failed_start():
    """The image stays for another attempt, until the program is stored again or succeeds."""
    job = Job()
    job.suspend()
    job.start("resume")
    second = job.suspend()["id"]
    Path("ask").write_text("os._exit(3)")
    assert run(f"ssictl resume {job.pid} --wait").returncode == 3
    [image] = job.images()
    assert (image["id"], image["kind"], round((image["expires_ms"] / 1000 - time.time()) / 86400)) == (second, "checkpoint", 7)
    refused(f"resume {job.pid}", "ssictl restart")
    Path("ask").write_text("os._exit(0)")
    ctl(f"restart {job.pid} --wait")
    assert not job.images()


def killed():
    """The last checkpoint of a protected program outlives SIGKILL, and goes after status 0."""
    job = Job()
    first = ctl(f"protect {job.pid}")["id"]
    job.kill()
    until(lambda: all(image["kind"] != "protected" for image in job.images()))
    assert not job.exists()
    job.start("restart")
    ctl(f"protect {job.pid}")
    until(lambda: all(image["id"] != first for image in job.images()))
    Path("ask").write_text("os._exit(0)")
    until(lambda: not job.images())


main(globals())
