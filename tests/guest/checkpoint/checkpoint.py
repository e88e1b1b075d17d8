# SPDX-License-Identifier: MIT OR Apache-2.0

"""checkpoint.py CASE DIRECTORY: an ordinary user stores programs and starts them again. Root runs this, and is the administrator."""

import contextlib
import errno
import fcntl
import itertools
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

random.seed(1)

USER, OTHER = 1000, 65534
STORE = Path("/var/lib/ssid/images")

# Evaluates what it is asked. Only this process knows its secret.
JOB = """import os, time
secret = os.urandom(8).hex()
%s
while True:
    time.sleep(0.05)
    if os.path.exists('ask'):
        with open('ask') as f: asked = f.read()
        os.unlink('ask')
        try: said = repr(eval(asked))
        except Exception as e: said = repr(repr(e))
        with open('said.new', 'w') as f: f.write(said)
        os.rename('said.new', 'said')
"""
jobs = []


def until(done):
    end = time.monotonic() + 60
    while not done():
        assert time.monotonic() < end, "no end of a wait"
        time.sleep(0.05)


def run(line, uid=USER):
    return subprocess.run(["bash", "-c", line], user=uid, group=uid, extra_groups=[], capture_output=True, text=True, check=False)


def sh(line, uid=USER):
    done = run(line, uid)
    assert done.returncode == 0, done
    return done.stdout.strip()


def ctl(words, uid=USER):
    return json.loads(sh(f"ssictl {words} -o json", uid))


def refused(words, *parts, uid=USER, before=""):
    done = run(f"{before} ssictl {words}", uid)
    assert done.returncode != 0 and all(part in done.stderr for part in parts), (parts, done)


class Job:
    def __init__(self, setup="", uid=USER, groups=(), python="python3", out=subprocess.DEVNULL):
        self.uid = uid
        streams = {"stdin": subprocess.DEVNULL, "stdout": out, "stderr": out}
        words = [python, "-ISc", JOB % setup]
        self.child = subprocess.Popen(words, user=uid, group=uid, extra_groups=groups, process_group=0, **streams)
        self.pid = self.child.pid
        jobs.append(self)
        self.first = self("secret, os.getpid()")

    def __call__(self, code):
        Path("ask.new").write_text(code)
        os.rename("ask.new", "ask")
        until(Path("said").exists)
        said = Path("said").read_text()
        os.unlink("said")
        return eval(said)

    def exists(self):
        self.child.poll()
        return Path(f"/proc/{self.pid}").exists()

    def runs(self):
        assert self("secret, os.getpid()") == self.first

    def kill(self):
        os.kill(self.pid, signal.SIGKILL)
        until(lambda: not self.exists())

    def suspend(self):
        image = ctl(f"suspend {self.pid}", self.uid)
        until(lambda: not self.exists())
        return image

    def checkpoint(self, words=""):
        return ctl(f"checkpoint {self.pid} {words}", self.uid)

    def start(self, verb, words=""):
        image = ctl(f"{verb} {self.pid} {words}", self.uid)
        self.runs()
        return image

    def stays_stored(self, verb, *parts, **how):
        refused(f"{verb} {self.pid}", *parts, **how)
        until(lambda: not self.exists())
        assert self.images()

    def images(self):
        return [image for image in ctl("checkpoint ls", 0) if image["pid"] == self.pid]


def suspend():
    """Thread IDs, a lock, listeners and a child are as before. It resumes once, and not while another has what it needs."""
    job = Job("""import _thread, fcntl, _socket
_thread.start_new_thread(time.sleep, (9999,))
child = os.posix_spawn('/bin/sleep', ['sleep', '999'], {})
lock = open('lock', 'w'); fcntl.flock(lock, fcntl.LOCK_EX)
tcp = _socket.socket(); tcp.bind(('127.0.0.1', 0)); tcp.listen()
unix = _socket.socket(1); unix.bind(os.getcwd() + '/socket'); unix.listen()""")
    state = "sorted(os.listdir('/proc/self/task')), os.waitpid(child, os.WNOHANG), os.getpgrp(), tcp.getsockname()"
    before = job(state)
    ctl(f"suspend {job.pid} --dry-run")
    job.runs()
    assert not job.images()
    job.suspend()
    with open("lock", "r+") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        job.stays_stored("resume", "/lock")
    with socket.create_server(before[-1]):
        job.stays_stored("resume", str(before[-1][1]))
    job.start("resume")
    assert job(state) == before, (job(state), before)
    assert run("flock -n lock true").returncode == 1
    socket.create_connection(before[-1]).close()
    socket.socket(socket.AF_UNIX).connect("socket")
    job("os.kill(child, 9)")
    job.kill()
    refused(f"resume {job.pid}", "nothing of it waits for a resume")


def output():
    """The loss of a pipe is told before, and a file takes its place. The exit status is not lost."""
    job = Job(out=subprocess.PIPE)
    name = f"unum-{job.pid}.out"
    assert name in str(ctl(f"suspend {job.pid} --dry-run")["notes"])
    job.suspend()
    Path("ask").write_text("os.write(1, b'last'), os._exit(7)")
    assert run(f"ssictl resume {job.pid} --wait").returncode == 7
    assert Path(name).read_text() == "last"


def terminal():
    """A lost terminal is read as after a drain. Whoever has the PID as its process group is named."""
    _, slave = os.openpty()
    job = Job("os.dup2(1, 0)", out=slave)
    rest = subprocess.Popen(["sleep", "99"], process_group=job.pid)
    job.suspend()
    job.stays_stored("resume", f"process {rest.pid}")
    rest.kill()
    rest.wait()
    job.start("resume")
    assert "Input/output error" in job("os.read(0, 1)") and job("os.write(1, b'x')") == 1


def protected():
    """A protected program always has an image."""
    job = Job()
    ctl(f"protect {job.pid}")
    old = job.images()[0]["id"]
    job.suspend()
    job.start("resume")
    assert any(image["kind"] == "protected" and image["bytes"] and image["id"] != old for image in job.images())
    sh(f"ssictl unprotect {job.pid}")
    until(lambda: not job.images())


def logs():
    job = Job("logs = open('appended', 'ab', 0), open('written', 'wb', 0)")
    write = "[log.write(b'%d ') for log in logs]"
    job(write % 1)
    job.checkpoint()
    job(write % 2)
    refused(f"restart {job.pid}", f"PID {job.pid} is in use by python3")
    for number in 3, 4:
        job.kill()
        job.start("restart")
        job(write % number)
        assert sh("cat written") == f"1 {number}"
    assert sorted(path.read_text() for path in Path().glob("written.*")) == ["1 2 ", "1 3 "]
    # Other machines could have appended.
    assert sh("cat appended") == ("1 2 3 4" if sh("stat -fc %T .") == "nfs" else "1 4")


def untouched():
    """A restart that fails cuts no log. Nor does one cut the log of a program that still runs."""
    job = Job("import _socket; log = open('log', 'ab', 0); tcp = _socket.socket(); tcp.bind(('127.0.0.1', 0)); tcp.listen()")
    job.checkpoint()
    _, address = job("log.write(b'later'), tcp.getsockname()")
    job.kill()
    with socket.create_server(address):
        job.stays_stored("restart", str(address[1]))
    job.stays_stored("restart", "writes to it", before="exec 7>>log;")
    assert sh("ls log*; cat log") == "log\nlater"


def childless():
    """A checkpoint reads the memory of a fork, which leaves no child, no signal and no usage."""
    job = Job("import resource, signal; data = os.urandom(40 << 20); signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])")
    traces = f"open('/proc/self/task/{job.pid}/children').read(), len(signal.sigpending()), tuple(resource.getrusage(-1))"
    faults = "resource.getrusage(0).ru_minflt"
    job("globals().update(data=bytearray(data))")
    before = job(traces)
    job.checkpoint()
    assert job(traces) == before
    # After a fork, the first write to each page is a fault.
    first = job(faults)
    job("data.__setitem__(slice(None, None, 4096), bytes(10 << 10))")
    assert job(faults) - first > 5000


def robust():
    """The end of a suspended program leaves no mark in the mutexes that it holds."""
    sh("truncate -s 4096 mutex")
    job = Job("""import ctypes, mmap
c, how = ctypes.CDLL(None), ctypes.create_string_buffer(8)
mutex = (ctypes.c_char * 64).from_buffer(mmap.mmap(os.open('mutex', os.O_RDWR), 0))
c.pthread_mutexattr_setrobust(how, 1), c.pthread_mutex_init(mutex, how), c.pthread_mutex_lock(mutex)""")
    job.suspend()
    job.start("resume")
    assert job("c.pthread_mutex_unlock(mutex)") == 0


def privileged():
    """A user cannot repeat what a set-user-ID program did for him."""
    job = Job(f"os.setresgid({USER}, {USER}, {USER}), os.setresuid({USER}, 0, 0)", uid=0)
    job.checkpoint()
    job.kill()
    job.stays_stored("restart", "administrator")
    job.start("restart")


def rewritten():
    sh("printf old >data; printf old >input")
    job = Job("data, source = os.open('data', os.O_RDWR), os.open('input', os.O_RDONLY)")
    refused(f"protect {job.pid}", "/data", "--copy-files")
    plain = job.checkpoint()["id"]
    job.checkpoint("--copy-files")
    job("os.pwrite(data, b'new', 0)")
    job.kill()
    refused(f"restart {plain}", "/data has changed")
    ctl(f"restart {plain} --accept data")
    assert job("os.pread(data, 9, 0)") == b"new"
    job.kill()
    job.start("restart")
    assert job("os.pread(data, 9, 0)") == b"old"
    assert sh("cat data data.before-restart") == "oldnew"
    job.suspend()
    sh("printf new >next; mv next input")
    if sh("stat -fc %T .") == "nfs":
        job.stays_stored("resume", "/input has changed")
    else:
        assert "/input was replaced" in str(job.start("resume")["notes"])
        assert job("os.pread(source, 9, 0)") == b"old"


def upgraded():
    shutil.copy(sys.executable, "python3")
    Path("jar").write_text("old")
    # The dynamic loader, too, has a library open while it maps it privately.
    job = Job("""import mmap
jar = os.open('jar', os.O_RDONLY)
view, private = mmap.mmap(jar, 0, prot=mmap.PROT_READ), mmap.mmap(jar, 0, mmap.MAP_PRIVATE, mmap.PROT_READ)
written = mmap.mmap(jar, 0, mmap.MAP_PRIVATE)
written[:1] = b'O'""", python="./python3")
    for _ in range(2):
        job.suspend()
        sh("cp /bin/true new; mv new python3; echo next >new; mv new jar", 0)
        job.start("resume")
        assert job("complex(1, 2) ** 2, os.pread(jar, 9, 0), view[:]") == (-3 + 4j, b"old", b"old")
        assert job("private[:], written[:]") == (b"old", b"Old")
        assert "/jar" in Path(f"/proc/{job.pid}/maps").read_text()


# The ways to hold a file, each with what the program reads afterwards.
HOLDS = """import fcntl, mmap
def hold(how, path):
    fd = os.open(path, os.O_RDWR if how == 'rewritten' else os.O_RDONLY)
    if how == 'locked': fcntl.flock(fd, fcntl.LOCK_SH)
    if how not in ('private', 'shared'): return lambda: os.pread(fd, 3, 0)
    view = mmap.mmap(fd, 0, mmap.MAP_PRIVATE if how == 'private' else mmap.MAP_SHARED, mmap.PROT_READ)
    return lambda: view[:3]
def read(one):
    try: return one()
    except OSError as e: return e.errno
held = {name: hold(name.split('-')[0], name) for name in %r}
listings = [os.scandir(name) for name in ('changed', 'removed')]
for listing in listings: next(listing)"""


def disturbed():
    """Whatever others do to its files, a program can resume. It reads what a stopped one would, unless its user accepts less."""
    deeds = {"deleted": "rm $f", "renamed": "mv $f $f.1", "replaced": "printf new >next; mv next $f", "grown": "echo >>$f"}
    names = [f"{how}-{deed}" for how in ("read", "private", "shared", "locked", "rewritten") for deed in deeds]
    sh(f"for f in {' '.join(names)}; do printf old >$f; done; mkdir changed removed; touch {{changed,removed}}/{'x' * 200}{{1..400}}")
    # The image would have copies of his own temporary files.
    sh("chmod -R a+rwX .; chown -R nobody .", 0)
    job = Job(HOLDS % names)
    job.suspend()
    sh("; ".join(f"f={name}; {deeds[name.split('-')[1]]}" for name in names) + "; rm -r removed changed/*[1-9]", OTHER)
    less = dict.fromkeys(("locked-deleted", "locked-renamed", "rewritten-deleted"), errno.EIO)
    less |= {"locked-replaced": b"new", "rewritten-replaced": b"new", "rewritten-grown": b"old"}
    job.stays_stored("resume", "do without it with --accept", *sorted(less)[:4])
    accepted = " ".join(f"--accept {name}" for name in less)
    for name in "removed", "changed":
        job.stays_stored(f"resume {accepted}", f"/{name}")
        accepted += f" --accept {name}"
    assert "/locked-deleted are dead" in str(job.start("resume", accepted)["notes"])
    job.suspend()
    job.start("resume")
    seen = job("{name: read(one) for name, one in held.items()}")
    assert seen == dict.fromkeys(names, b"old") | less, seen
    assert job("[read(lambda: list(listing)) for listing in listings]") == [errno.ENOTDIR] * 2


def exported():
    job = Job()
    sh(f"ssictl checkpoint {job.pid} -o image")
    assert not job.images() and os.stat("image").st_mode & 0o777 == 0o600
    job.kill()
    good = Path("image").read_bytes()
    flipped = (good[:at] + bytes([good[at] ^ 1]) + good[at:][1:] for at in (3, 14, 20, 85, len(good) // 2, -200, -80, -1))
    for bad in itertools.chain(flipped, [b"", good[:100], good[:-1], good + b"\0"]):
        Path("bad").write_bytes(bad)
        refused("restart bad", "damaged")
        assert not job.exists()
    os.chmod("image", 0o644)
    refused("restart image", str(job.pid), uid=OTHER)
    assert not job.exists()
    ctl("restart image")
    job.runs()


def interrupted():
    job = Job("data = b'x' * (16 << 20)")
    command = subprocess.Popen(["ssictl", "checkpoint", str(job.pid), "-o", "image"], user=USER)
    until(lambda: any(path.stat().st_size for path in Path().glob("image.*")))
    command.send_signal(signal.SIGINT)
    assert command.wait() == -signal.SIGINT and not list(Path().glob("image*"))
    job.runs()
    until(lambda: not job.images())


def sandboxed():
    """It is as confined as before."""
    job = Job(f"""os.unshare(os.CLONE_NEWUSER | os.CLONE_NEWNET)
for name, text in ('setgroups', 'deny'), ('uid_map', '0 {USER} 1'), ('gid_map', '0 {USER} 1'):
    with open('/proc/self/' + name, 'w') as f: f.write(text)""")
    state = "os.getuid(), open('/proc/self/uid_map').read(), len(open('/proc/self/net/dev').readlines())"
    before = job(state)
    job.checkpoint()
    job.suspend()
    for verb in "resume", "restart":
        job.start(verb)
        assert job(state) == before
        job.kill()


def damaged():
    job = Job()
    image = STORE / job.suspend()["id"]
    for path in image / "pages", *image.glob("index-*"):
        good = path.read_bytes()
        for bad in good[:-9] + bytes([good[-9] ^ 1]) + good[-8:], good[: len(good) // 2]:
            path.write_bytes(bad)
            job.stays_stored("resume", "damaged")
        path.write_bytes(good)
    job.start("resume")


def observed():
    """A reader of its memory asks for the very huge page that is arriving."""
    job = Job("""import ctypes, mmap, zlib
memory = mmap.mmap(-1, 48 << 20, mmap.MAP_PRIVATE); memory.madvise(mmap.MADV_HUGEPAGE)
for _ in range(48): memory.write(os.urandom(1024) * 1024)""")
    # MADV_COLLAPSE: a small machine gives no huge pages by itself.
    job("memory.madvise(25)")
    start, before = job("ctypes.addressof(ctypes.c_char.from_buffer(memory)), zlib.crc32(memory)")
    assert int(sh(f"grep AnonHuge /proc/{job.pid}/smaps_rollup").split()[1]) > 0
    # The daemon goes before ordinary programs.
    os.sched_setscheduler(0, os.SCHED_FIFO | os.SCHED_RESET_ON_FORK, os.sched_param(1))
    for _ in range(3):
        job.suspend()
        resume = subprocess.Popen(["ssictl", "resume", str(job.pid)])
        while resume.poll() is None:
            time.sleep(0.01)
            with contextlib.suppress(OSError), open(f"/proc/{job.pid}/mem", "rb", buffering=0) as memory:
                fields = Path(f"/proc/{job.pid}/smaps").read_text().partition(f"{start:x}-")[2].partition("Rss:")[2].split()
                if fields and int(fields[0]):
                    os.pread(memory.fileno(), 1, start + (int(fields[0]) << 10) + (random.randrange(3) << 21))
        assert (resume.returncode, job("zlib.crc32(memory)")) == (0, before)


def watches():
    """Those of an epoll file count for its user afterwards, as they did before."""
    job = Job("""import select
old = select.epoll()
def fill(epoll):
    for count in range(999):
        try: epoll.register(os.eventfd(0))
        except OSError as e: return count, e.errno""")
    job.suspend()
    job.start("resume")
    limit = Path("/proc/sys/fs/epoll/max_user_watches")
    usual = limit.read_text()
    limit.write_text("400")
    try:
        said = job("fill(old)[1], fill(select.epoll()), old.close()")
    finally:
        limit.write_text(usual)
    assert said == (28, (0, 28), None), said


def rights():
    job = Job("import resource, ctypes", groups=[4242])
    for verb in "suspend", "checkpoint", "protect":
        refused(f"{verb} {job.pid}", str(job.pid), uid=OTHER)
    job("ctypes.CDLL(None).prctl(4, 0)")
    refused(f"checkpoint {job.pid} -o image", "may not read")
    assert not list(Path().glob("image*"))
    assert job("os.getgroups()") == [4242]
    job.suspend()
    assert ctl("checkpoint ls", OTHER) == []
    for verb in "resume", "restart", "checkpoint rm":
        job.stays_stored(verb, "no image", uid=OTHER)
    job.stays_stored("resume", "confined", before="setpriv --no-new-privs")
    sh(f"ulimit -n 500; nice -n 7 ssictl resume {job.pid}")
    assert job("os.getgroups(), resource.getrlimit(resource.RLIMIT_NOFILE), os.nice(0)") == ([], (500, 500), 7)


def closed_file():
    """Root changes an input and closes it to the user. The program gets only what it could read before."""
    sh("echo public >data", 0)
    job = Job("data = open('data')")
    job.suspend()
    sh("chmod 600 data; echo secret >data", 0)
    job.start("resume")
    assert job("data.read()") == "public\n"


def account():
    add = "useradd -u 4711 -U leaver"
    sh(add, 0)
    job = Job(uid=4711)
    job.suspend()
    sh("usermod -e 2001-01-01 leaver", 0)
    job.stays_stored("resume", "has expired", uid=0)
    sh("userdel leaver", 0)
    job.stays_stored("resume", "was removed", uid=0)
    sh(add, 0)
    job.start("resume")
    job.kill()
    sh("userdel leaver", 0)


def pids():
    """New processes pass over the PID of an image."""
    job = Job()
    job.suspend()
    Path("/proc/sys/kernel/ns_last_pid").write_text(str(job.pid - 3))
    new = [subprocess.Popen(["sleep", "20"]) for _ in range(6)]
    job.start("resume")
    for one in new:
        one.kill()


def full_disk():
    job = Job()
    good = job.checkpoint()["id"]
    job("len(more := os.urandom(16 << 20))")
    disk, filler = os.statvfs(STORE), STORE.parent / "filler"
    sh(f"fallocate -l {(disk.f_bavail - disk.f_blocks // 20) * disk.f_frsize - (4 << 20)} {filler}", 0)
    for verb in "suspend", "checkpoint":
        refused(f"{verb} {job.pid}", "left for images", "checkpoint rm")
    job.runs()
    assert [image["id"] for image in job.images()] == [good]
    job.kill()
    job.start("restart")
    filler.unlink()


def quota():
    """The quota is 40 MiB. The images count for it that earlier tests have left by killing resumed programs."""
    for image in ctl("checkpoint ls"):
        if image.get("expires_ms"):
            run(f"ssictl checkpoint rm {image['id']}")
    job = Job("data = os.urandom(18 << 20)")
    first = job.checkpoint()["id"]
    refused(f"checkpoint {job.pid}", "quota of 40 MiB")
    sh(f"ssictl checkpoint rm {first}")
    job.checkpoint()


def main(cases):
    directory = Path(sys.argv[2], f"checkpoint-{os.getpid()}")
    sh(f"mkdir -m 777 {directory}")
    os.chdir(directory)
    # On NFS, root is nobody.
    os.umask(0)
    cases[sys.argv[1].replace("-", "_")]()
    for one in jobs:
        with contextlib.suppress(ProcessLookupError):
            one.kill()
        for left in {image["id"] for image in one.images()}:
            sh(f"ssictl checkpoint rm {left}", 0)
    shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main(globals())
