# SPDX-License-Identifier: MIT OR Apache-2.0

"""logs.py CASE DIRECTORY: others write, rotate and remove files while a program is stored. Root runs this."""

import contextlib
import ctypes
import os
import select
import subprocess
import time
from pathlib import Path

from checkpoint import USER, Job, ctl, main, refused, run, sh, until

# Writes numbered lines until the file `enough` exists.
COUNT = "exec 3<> <(:); for ((n = 1; ; n++)); do echo $n; test -e enough && exit; read -t 0.02 -u 3; done"
IN_OPEN = 0x20
started = []


def start(line, name):
    """Starts a program of the user, and waits until it has this name."""
    pid = int(sh(f"setsid bash -c '{line}' </dev/null &>/dev/null & echo $!"))
    started.append(pid)
    until(lambda: Path(f"/proc/{pid}/comm").read_text().strip() == name)
    return pid


def tail(how, log, out):
    Path(out).touch()
    pid = start(f"exec tail -n +1 {how} {log} >>{out}", "tail")
    until(lambda: "inotify" in sh(f"ls -l /proc/{pid}/fd") and text(out))
    return pid


def text(*names):
    return "".join(Path(name).read_text() for name in names)


def must_become(name, expected):
    with contextlib.suppress(AssertionError):
        until(lambda: text(name) == expected)
    assert text(name) == expected, (name, text(name)[-99:], expected[-99:])


def suspend(*pids):
    for pid in pids:
        ctl(f"suspend {pid}")


def park():
    sh("ssictl drain --park --strict", 0)


def resume_parked():
    sh("ssictl resume --parked", 0)


def followed():
    """Readers of busy logs miss no line, whether root writes them or a program that is parked, too."""
    sh("touch roots", 0)
    writer = subprocess.Popen(["bash", "-c", f"exec >>roots; {COUNT}"])
    sh("touch own")
    start(f"exec >>own; {COUNT}", "bash")
    readers = [tail("-f", log, f"{log}.out") for log in ("roots", "own")]
    job = Job("log = open('roots', 'rb', 0); seen = log.read()")
    suspend(*readers, job.pid)
    until(lambda: not job.exists())
    for pid in *readers, job.pid:
        ctl(f"resume {pid}")
    park()
    until(lambda: not job.exists())
    resume_parked()
    ctl(f"checkpoint {readers[0]}")
    sh(f"kill {readers[0]}")
    ctl(f"restart {readers[0]}")
    # The last lines come while the readers are stored.
    suspend(*readers)
    Path("enough").touch()
    writer.wait()
    time.sleep(1)
    for pid in readers:
        ctl(f"resume {pid}")
    for log in "roots", "own":
        must_become(f"{log}.out", text(log))
    assert job("seen + log.read()") == text("roots").encode()


def rotated():
    """logrotate runs between a park and its resume, in each of its manners."""
    manners = {
        "create": "mv $f $f.1; install -o user /dev/null $f",
        "compress": "gzip -S .1.gz $f; install -o user /dev/null $f",
        "copytruncate": "cp $f $f.1; : >$f",
    }
    modes = {f"{manner}-{mode}": mode for manner in manners for mode in ("ab", "wb")}
    job = Job(f"logs = [open(name, mode, 0) for name, mode in {modes}.items()]")
    write = "[log.write(b'%s\\n') for log in logs]"
    job(write % "before")
    for manner in manners:
        sh(f"echo before >{manner}", 0)
        tail("-F", manner, f"of-{manner}")
    tail("-f", "create", "of-descriptor")
    park()
    until(lambda: not job.exists())
    sh("echo late >>create", 0)
    for name in *modes, *manners:
        sh(f"f={name}; {manners[name.split('-')[0]]}", 0)
    sh(f"echo new | tee -a {' '.join(manners)}", 0)
    resume_parked()
    job(write % "after")
    for mode in "ab", "wb":
        assert text(f"create-{mode}.1", f"create-{mode}") == "before\nafter\n"
        assert text(f"copytruncate-{mode}.1", f"copytruncate-{mode}") == "before\nafter\n"
        assert text(f"compress-{mode}") == "after\n"
    must_become("of-descriptor", "before\nlate\n")
    seen = {"create": "before\nlate\nnew\n", "compress": "before\nnew\n", "copytruncate": "before\nnew\n"}
    for manner, lines in seen.items():
        must_become(f"of-{manner}", lines)
        sh(f"echo next >>{manner}", 0)
        must_become(f"of-{manner}", lines + "next\n")


def unrotated():
    """A file beside an input or an output is no sign of a rotation, which would mix two versions."""
    sh("seq 1000 >input")
    job = Job("input = open('input', 'rb', 0); input.read(500); out = open('out', 'wb', 0); out.write(b'old lines')")
    job.suspend()
    sh("cp input input.1; seq 2001 2200 >input")
    job.stays_stored("resume", "/input has changed")
    sh("cat input.1 >input; gzip -S .1.gz out; touch out")
    with open("out", "wb", 0):
        job.stays_stored("resume", "/out has changed")
    job.start("resume")


def renumbered():
    """`tail -F` gets all of a new log that is longer than the old one, and has its inode number."""
    sh("seq 3 >log")
    pid, number = tail("-F", "log", "out"), os.stat("log").st_ino
    suspend(pid)
    sh("cp log log.1; rm log; seq 4 9 >log")
    assert os.stat("log").st_ino == number
    ctl(f"resume {pid}")
    must_become("out", sh("seq 9") + "\n")


def overtaken():
    """The log is rotated during the resume: when it is opened for the first time, for the second, and so on."""
    libc = ctypes.CDLL(None)
    # The daemon goes before ordinary programs.
    os.sched_setscheduler(0, os.SCHED_FIFO | os.SCHED_RESET_ON_FORK, os.sched_param(1))
    job = Job()
    for count in range(1, 4):
        for creates in False, True:
            name = f"log-{count}-{creates}"
            job(f"(log := open('{name}', 'ab', 0)).write(b'one ')")
            job.suspend()
            events = libc.inotify_init1(os.O_CLOEXEC)
            libc.inotify_add_watch(events, name.encode(), IN_OPEN)
            resume = subprocess.Popen(["ssictl", "resume", str(job.pid)], user=USER, group=USER, extra_groups=[])
            for _ in range(count):
                while resume.poll() is None and not select.select([events], [], [], 0.2)[0]:
                    pass
                if resume.poll() is None:
                    os.read(events, 4096)
            os.rename(name, f"{name}.1")
            if creates:
                Path(name).touch()
                os.chown(name, USER, USER)
            os.close(events)
            assert resume.wait() == 0, name
            job("log.write(b'two')")
            assert text(f"{name}.1") == "one two", sh("head log*")


def shared():
    """Two jobs have got one log by `>`. The other's lines stay in it."""
    with open("log", "wb", 0) as log:
        os.chown("log", USER, USER)
        job = Job(out=log)
        job("os.write(1, b'one ')")
        job.checkpoint()
        refused(f"suspend {job.pid}", "/log", str(os.getpid()))
        log.write(b"other ")
        job.kill()
    job.stays_stored("restart", "/log", "--accept")
    job.start("restart", "--accept log")
    job("os.write(1, b'two')")
    assert sh("ls log*; cat log") == "log\none other two"
    # The other job is not parked, and writes until the machine goes down.
    park()
    until(lambda: not job.exists())
    sh("printf ' late ' >>log", 0)
    resume_parked()
    job("os.write(1, b'three')")
    assert text("log") == "one other two late three"


def served():
    """Nobody can tell who has appended to a log on a file server, so that is never cut."""
    job = Job("log = open('log', 'ab', 0); log.write(b'one ')")
    job.checkpoint()
    job("log.write(b'later ')")
    job.kill()
    assert "/log is not cut" in str(job.start("restart")["notes"])
    job("log.write(b'two')")
    assert sh("ls log*; cat log") == "log\none later two"


def large():
    """A change in the middle of a large input is noticed, although its time is set back. `chmod` and growth do no harm."""
    sh("truncate -s 300M input log; touch -d 2020-01-01 input")
    job = Job("files = open('input', 'rb', 0), open('log', 'rb', 0)")
    patch = "printf %s | dd of=input bs=1 seek=150M conv=notrunc status=none; touch -d 2020-01-01 input"
    job.suspend()
    sh(patch % "x")
    job.stays_stored("resume", "/input has changed")
    sh(patch % "'\\0'" + "; chmod 600 input; ln input backup; echo line >>log")
    job.start("resume")


def removed():
    """Without a boot, the lock of another job stays removed. The directory of the program comes back with its files."""
    work = "/tmp/logs-work"
    sh(f"mkdir {work}; echo kept >{work}/closed")
    pid = start(f"cd {work}; exec sleep 999", "sleep")
    for store, resume in (lambda: suspend(pid), lambda: ctl(f"resume {pid}")), (park, resume_parked):
        sh("mkdir /tmp/logs-lock; touch /tmp/logs-ticket")
        store()
        sh("rm -r /tmp/logs-*")
        resume()
        assert sh("echo /tmp/logs-* /tmp/logs-*/*") == f"{work} {work}/closed"
    suspend(pid)
    sh(f"rm {work}/closed")
    ctl(f"resume {pid}")
    sh(f"rmdir {work}")


def listed():
    """A boot would change the order of a temporary directory, so a program that has listed half of one is not ended for it."""
    sh(f"mkdir /dev/shm/logs-list; touch /dev/shm/logs-list/{'x' * 200}{{1..400}}")
    job = Job("listing = os.scandir('/dev/shm/logs-list'); next(listing)")
    for words in "--dry-run", "":
        said = run(f"ssictl drain --park {words} 2>&1", 0).stdout
        assert "would not resume" in said and "/dev/shm/logs-list" in said, said
        assert job.exists()
    assert job("len(list(listing))") == 399
    sh("rm -r /dev/shm/logs-list")


def moved():
    """A reader moves while another program adds lines to its file, and opens that for each."""
    sh("touch log")
    writer = subprocess.Popen(["bash", "-c", "until test -e enough; do echo $((++n)) >>log; sleep 0.005; done"], user=USER)
    try:
        job = Job("log = open('log', 'rb', 0); seen = log.read()")
        for to in "n2", "n1", "n2", "n1":
            sh(f"ssictl migrate {job.pid} --to {to} --wait")
    finally:
        Path("enough").touch()
        writer.wait()
    assert job("seen + log.read()") == text("log").encode()


try:
    main(globals())
finally:
    for one in started:
        run(f"kill -9 {one}; ssictl checkpoint ls | grep -o '^{one}-\\w*' | xargs -r ssictl checkpoint rm", 0)
