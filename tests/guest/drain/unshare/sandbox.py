# SPDX-License-Identifier: MIT OR Apache-2.0
"""Runs in a sandbox with its own /tmp and PIDs. Answers each /tmp/ask with all that it sees and may do, in /tmp/answer."""

import _socket
import _thread
import os
import time

SO_NETNS_COOKIE = 71


def attempt(action, *arguments, **more):
    try:
        return action(*arguments, **more)
    except OSError as error:
        return error.strerror


def read(path):
    with open(path) as file:
        return file.read()


def write(path, text="", **more):
    fd = os.open(path, os.O_WRONLY | os.O_CREAT, **more)
    os.write(fd, text.encode())
    os.close(fd)


def child(seconds):
    if pid := os.fork():
        return pid
    os.closerange(3, 99)
    os.setpgid(0, 0)
    time.sleep(seconds)
    os._exit(7)


def observe():
    yield "ids", os.getpid(), os.getppid(), os.getpgrp(), os.getuid(), os.getgid(), os.uname().nodename
    yield "threads", os.listdir("/proc/self/task"), read("/proc/self/uid_map"), read("/proc/self/cgroup")
    yield "rights", [line for line in read("/proc/self/status").splitlines() if line.startswith(("Cap", "NoNew"))]
    yield "zombie", os.waitid(os.P_PID, zombie, os.WEXITED | os.WNOWAIT)
    children.append(child(999))
    yield "next PID", children[-1] - len(children), {os.waitpid(pid, os.WNOHANG) for pid in children}
    yield "others", [pid for pid in os.listdir("/proc") if pid.isdigit() and int(pid) not in children]
    yield "cwd", os.getcwd(), attempt(write, "new"), attempt(write, "/srv/box/open/new")
    yield "ways out", attempt(write, "new", dir_fd=directory), attempt(write, f"/proc/self/fd/{only_read}")
    yield "hidden", os.listdir("/srv/box/secret"), attempt(os.stat, "secret/key", dir_fd=directory)
    yield "flags", [attempt(lambda p: os.statvfs(p).f_flag, p) for p in ("/", "/tmp", "/proc", "/sys", "/run", "/dev/pts")]
    yield "program", os.statvfs("/proc/self/exe").f_flag, os.stat("/dev/null").st_rdev
    os.write(log, b"x")
    yield "log", len(read("/tmp/log")) - len(children), read("/tmp/a b/link") == "data" * 99_999
    for entry in os.scandir("/tmp/a b"):
        s = entry.stat(follow_symlinks=False)
        yield entry.name, s.st_ino, s.st_mode, s.st_nlink, s.st_uid, s.st_size, s.st_mtime_ns
    new = _socket.socket(type=_socket.SOCK_DGRAM)
    networks = {one.getsockopt(_socket.SOL_SOCKET, SO_NETNS_COOKIE, 8) for one in (new, *pair)}
    yield "network", _socket.if_nameindex(), attempt(new.connect, ("127.0.0.1", 9)), len(networks)
    new.close()


os.chdir("/srv/box")
os.mkdir("/tmp/a b")
write("/tmp/a b/file", "data" * 99_999, mode=0o440)
os.link("/tmp/a b/file", "/tmp/a b/again")
os.symlink("file", "/tmp/a b/link")
os.mkfifo("/tmp/a b/fifo")
log, directory, only_read = os.open("/tmp/log", os.O_WRONLY | os.O_CREAT), os.open(".", 0), os.open("text", 0)
pair, zombie, children = _socket.socketpair(), child(0), []
os.waitpid(child(0), 0)
_thread.start_new_thread(time.sleep, (999,))
write("/proc/self/comm", "job")
while True:
    if os.path.exists("/tmp/ask"):
        write("/tmp/answer", attempt(lambda: "".join(f"{line}\n" for line in observe())))
        os.unlink("/tmp/ask")
    time.sleep(0.3)
