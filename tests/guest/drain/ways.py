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
import threading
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


def counters():
    """The file of a JVM: locked, mapped shared, and closed."""
    os.mkdir("/tmp/counters")
    libc.mmap.restype = ctypes.c_void_p
    with open("/tmp/counters/file", "wb+") as file:
        file.truncate(2)
        fcntl.flock(file, fcntl.LOCK_EX)
        mapped = (ctypes.c_char * 2).from_address(libc.mmap(None, 2, 3, mmap.MAP_SHARED, file.fileno(), None))
    mapped[0] = b"a"
    yield
    mapped[1] = b"b"
    with open("/tmp/counters/file", "rb") as file:
        assert file.read() == b"ab" and libc.flock(file.fileno(), fcntl.LOCK_SH | fcntl.LOCK_NB) != 0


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


def control():
    """A named pipe that waits for its first writer."""
    os.mkfifo("/tmp/control")
    fd = os.open("/tmp/control", os.O_RDONLY | os.O_NONBLOCK)
    yield
    assert not select.select([fd], [], [], 0)[0]
    os.close(os.open("/tmp/control", os.O_WRONLY | os.O_NONBLOCK))
    assert select.select([fd], [], [], 0)[0] and os.read(fd, 9) == b""


def no_watches():
    """An inotify file that gets its first watch later."""
    fd = libc.inotify_init()
    yield
    os.mkdir("/tmp/watched")
    assert libc.inotify_add_watch(fd, b"/tmp/watched", 0x100) == 1
    os.mkdir("/tmp/watched/new")
    assert b"new" in os.read(fd, 99)


def clamped():
    """Sockets without a connection keep the limit of their window."""
    sockets = socket.socket(), socket.create_server(("127.0.0.1", 0))
    for one in sockets:
        one.setsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP, 40000)
    yield
    assert [one.getsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP) for one in sockets] == [40000] * 2


def full():
    """A connection whose buffers are full. Its reader still opens the window for whole segments."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        sender = socket.create_connection(server.getsockname())
        reader = server.accept()[0]
    sender.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 200_000)
    sent = sum(sender.send(bytes(1 << 16), socket.MSG_DONTWAIT) for _ in range(5))
    yield
    queued = len(reader.recv(sent, socket.MSG_PEEK))
    got = sum(len(reader.recv(min(8192, queued - at))) for at in range(0, queued, 8192))
    info = sender.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 232)
    segment, window = (struct.unpack_from("I", info, at)[0] for at in (16, 228))
    assert window >= segment or select.select([reader], [], [], 0)[0], (window, segment)
    assert got + len(reader.recv(sent - got, socket.MSG_WAITALL)) == sent


def links():
    """A file that is open under two names."""
    written = os.open("/tmp/link-1", os.O_RDWR | os.O_CREAT, 0o600)
    os.write(written, b"old")
    os.link("/tmp/link-1", "/tmp/link-2")
    read = os.open("/tmp/link-2", os.O_RDONLY)
    yield
    os.write(written, b"new")
    assert (os.read(read, 9), os.fstat(read).st_nlink) == (b"oldnew", 2)


def unmapped():
    """Shared memory between shm_open and mmap, as each tensor of PyTorch's loader is for a moment."""
    fd = libc.shm_open(b"/unmapped", os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
    os.ftruncate(fd, 512)
    yield
    mmap.mmap(fd, 512)[:4] = b"data"
    assert os.pread(fd, 4, 0) == b"data" and libc.shm_unlink(b"/unmapped") == 0


def core_filter():
    with open("/proc/self/coredump_filter", "w") as file:
        file.write("0x7")
    yield
    with open("/proc/self/coredump_filter") as file:
        assert file.read() == "00000007\n"


def reset():
    """Ends of socket pairs whose peers were closed with data unread."""
    ends = []
    for kind in socket.SOCK_STREAM, socket.SOCK_SEQPACKET:
        end, peer = socket.socketpair(type=kind)
        end.send(b"unread")
        peer.send(b"rest")
        peer.close()
        ends.append(end)
    yield
    for end in ends:
        assert end.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == errno.ECONNRESET
        assert (end.recv(9), end.recv(9)) == (b"rest", b"")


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


def peers():
    """Children that are born later listen and connect, and each end learns the other's PID."""
    yield
    name = b"\0" + os.urandom(4).hex().encode()

    def peer_of(link):
        return struct.unpack("3i", link.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]

    server = unix(name, socket.SOCK_STREAM)
    if not (listener := os.fork()):
        os._exit(server.listen() or 0)
    assert os.waitpid(listener, 0)[1] == 0
    if not (client := os.fork()):
        link = unix(kind=socket.SOCK_STREAM)
        os._exit(link.connect_ex(name) or peer_of(link) != listener)
    assert os.waitpid(client, 0)[1] == 0, "the client has taken another process for the server"
    assert peer_of(server.accept()[0]) == client


def unix(name=None, kind=socket.SOCK_DGRAM):
    new = socket.socket(socket.AF_UNIX, kind)
    new.settimeout(30)
    if name:
        new.bind(name)
    return new


def error_of(call, *arguments):
    try:
        call(*arguments)
    except OSError as e:
        return e.errno
    return 0


def mailbox(directory):
    """Datagrams wait in a socket with a name. They are from senders with a path, an abstract name and none, of which one is closed."""
    path, gone = f"{directory}/box", f"{directory}/gone"
    box, named, plain, closed, widow = unix(path), unix(b"\0named"), unix(), unix(gone), unix(b"\0widow")
    os.chmod(path, 0o620)
    plain.connect(path)
    widow.connect(gone)
    named.sendto(b"one", path)
    plain.send(b"")
    closed.sendto(bytes(100_000), path)
    closed.close()
    os.unlink(gone)
    yield
    plain.send(b"four")
    got = [box.recvfrom(1 << 20) for _ in range(4)]
    assert got == [(b"one", b"\0named"), (b"", None), (bytes(100_000), gone), (b"four", None)], [one[1] for one in got]
    box.sendto(b"answer", b"\0named")
    assert named.recvfrom(9) == (b"answer", path) and plain.getpeername() == path
    assert os.stat(path).st_mode == 0o140620 and unix().sendto(b"new", path) and box.recv(9) == b"new"
    assert widow.getpeername() == gone and error_of(widow.send, b"x") == errno.ECONNREFUSED


def bound(directory):
    """One socket has a relative name and does not listen yet. The files of two others were deleted."""
    before = os.getcwd()
    os.chdir(directory)
    early, deaf, hidden, client = unix("early", socket.SOCK_STREAM), unix("deaf", socket.SOCK_STREAM), unix("hidden"), unix()
    deaf.listen()
    client.connect("hidden")
    os.unlink("deaf")
    os.unlink("hidden")
    os.chdir(before)
    yield
    assert [one.getsockname() for one in (early, deaf, hidden)] == ["early", "deaf", "hidden"]
    assert not {"deaf", "hidden"} & set(os.listdir(directory)) and deaf.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
    assert client.send(b"text") and hidden.recv(9) == b"text"
    assert error_of(unix(kind=socket.SOCK_STREAM).connect, f"{directory}/early") == errno.ECONNREFUSED
    early.listen()
    unix(kind=socket.SOCK_STREAM).connect(f"{directory}/early")


def syslog():
    client = unix()
    client.connect("/dev/log")
    yield
    client.send(b"still here")
    end = time.monotonic() + 30
    with open("/run/syslog") as lines:
        while "still here" not in lines.read():
            assert time.monotonic() < end
            time.sleep(0.1)


def call(number, *arguments):
    result = libc.syscall(number, *(ctypes.c_long(one) if isinstance(one, int) else one for one in arguments))
    return -ctypes.get_errno() if result < 0 else result


def waiting(number, *arguments):
    """Starts a thread that waits in a system call. Returns it, and a list that gets the result."""
    results = []
    thread = threading.Thread(target=lambda: results.append(call(number, *arguments)), daemon=True)
    thread.start()
    while not results:
        with open(f"/proc/self/task/{thread.native_id}/syscall") as state:
            if state.read().split()[0] == str(number):
                break
        time.sleep(0.05)
    return thread, results


def aio():
    """One context has unread events across the end of its ring. A thread waits for the other one, as in MySQL."""
    setup, destroy, getevents, submit = 206, 207, 208, 209
    fd, events = os.memfd_create("table"), (ctypes.c_long * 16)()
    destroyed, used, awaited = contexts = [ctypes.c_long() for _ in range(3)]
    assert [call(setup, 8, ctypes.byref(one)) for one in contexts] == [0] * 3 and call(destroy, destroyed) == 0

    def read(context, tag):
        request = ctypes.create_string_buffer(struct.pack("QQHhI", tag, 0, 0, 0, fd), 64)
        assert call(submit, context, 1, ctypes.byref(ctypes.pointer(request))) == 1

    header = (ctypes.c_uint * 4).from_address(used.value)
    for _ in range(header[1] - 1):
        read(used, 0)
        assert call(getevents, used, 1, 1, events, 0) == 1
    for tag in 1, 2, 3:
        read(used, tag)
    before = header[1:]
    thread, results = waiting(getevents, awaited, 1, 1, events, (ctypes.c_long * 2)(3000, 0))
    yield
    assert header[1:] == before and not results, (header[1:], results)
    read(used, 4)
    assert call(getevents, used, 4, 4, events, 0) == 4 and events[::4] == [1, 2, 3, 4]
    read(awaited, 5)
    thread.join(30)
    assert (results, events[0]) == ([1], 5)


def ring_waiter():
    """A thread waits for the completions of an idle io_uring, as in MariaDB."""
    setup, enter, getevents = 425, 426, 1
    parameters = (ctypes.c_uint * 30)()
    fd = call(setup, 4, parameters)
    ring = mmap.mmap(fd, 4096)
    thread, results = waiting(enter, fd, 0, 1, getevents, 0, 8)
    yield
    assert not results, results
    # An entry of zeros does nothing. The parameters have the offset of the tail.
    ring[parameters[11]] = 1
    assert call(enter, fd, 1, 0, 0, 0, 8) == 1
    thread.join(30)
    assert results == [0]


def relatives():
    """Files of /proc about another thread, and about the memory of a child. A pidfd tells of the end of that child."""
    reader, writer = os.pipe()
    child = os.posix_spawn("/bin/cat", ["cat"], {}, file_actions=[(os.POSIX_SPAWN_DUP2, reader, 0)])
    thread, _ = waiting(34)  # pause
    stat, maps = os.open(f"/proc/self/task/{thread.native_id}/stat", os.O_RDONLY), os.open(f"/proc/{child}/maps", os.O_RDONLY)
    again, first = os.dup(stat), os.read(stat, 1)
    os.set_inheritable(again, True)
    pidfd = os.pidfd_open(child)
    yield
    assert int((first + os.read(again, 1) + os.read(stat, 20)).split()[0]) == thread.native_id
    assert (os.get_inheritable(stat), os.get_inheritable(again)) == (False, True)
    assert b"bin/cat" in os.read(maps, 4096)
    assert not select.select([pidfd], [], [], 0)[0]
    os.close(writer)
    assert select.select([pidfd], [], [], 30)[0]
    os.waitid(os.P_PIDFD, pidfd, os.WEXITED)


def outsider(lives):
    """A file of /proc about a process that stays, as htop has one open."""
    with os.popen("pgrep -ox socat") as found:
        fd = os.open(f"/proc/{int(found.read())}/stat", os.O_RDONLY)
    yield
    assert error_of(os.pread, fd, 9, 0) == (0 if lives else errno.ESRCH)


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
        except (AssertionError, OSError, ValueError):
            faults += traceback.format_exc()
    with open("/tmp/verdict", "w") as verdict:
        verdict.write(faults or "equal")
