# SPDX-License-Identifier: MIT OR Apache-2.0
"""Programs on different machines of a Unum cluster talk by name.

    import unum_ports as ports
    ports.serve("~/square", lambda request: str(int(request.data) ** 2))    # in one program
    print(ports.call("~/square", "12"))                                     # in another one, on any machine

`~/NAME` belongs to the user who runs the program, `~USER/NAME` to another user, and NAME alone to the administrators.

When a server dies, `call` asks another one, which gets the same request number. So a request can be carried out twice if
a server dies after it has acted and before it has answered. `send` never repeats anything.
"""

from __future__ import annotations

import contextlib
import json
import os
import pwd
import queue
import re
import secrets
import socket
import struct
import sys
import threading
import time
import traceback
import zlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, BinaryIO, NoReturn

__all__ = ["Answer", "Error", "Failed", "Late", "Lost", "Nobody", "Request", "call", "send", "serve"]

MAX_BYTES = 1 << 20
"""Longest message."""
WAITING = 16
"""Requests that a server lets wait while it is busy. It sends further ones to other servers."""

_SOCKET = "/run/ssid/io.unum.Cluster"
_ACCESS_IN = 60.0
_CONNECT_IN = 10.0
# A server may refuse connections for a moment while it reads its configuration again, or is started again.
_SETTLE_IN = 1.0
# A server that does not answer this question is stopped or overloaded: another one is asked.
_TAKEN_IN = 1.0
# How often a caller checks that the server which works for it still exists.
_LOOK_EVERY = 0.5
# A server that has not answered so many checks is stopped, or its node has lost its power: ten seconds are over.
_MAX_UNANSWERED = 20
# A server that gets new access is gone for less time than this.
_BACK_IN = 0.1
# Pauses while all servers are busy, and between attempts to connect: the first one, and the longest.
_PAUSES = (0.01, 0.25)
_CONNECT_PAUSES = (0.01, 1.0)

_KEPT_ANSWERS = 1024
_KEPT_BYTES = 64 << 10
_KEPT_FOR = 7 * 24 * 3600


class Error(Exception):
    """A message was not delivered, or a request has no answer."""


class Nobody(Error):
    """Nobody serves this name, or nobody who accepts messages of this user."""


class Late(Error):
    """The time is over. The message may have been delivered."""


class Lost(Error):
    """The receiver ended while it had the message. Nobody knows what it has done with it."""


class Failed(Error):
    """The server has got the request, and says that it failed."""


class Answer(bytes):
    """The answer to a request."""

    stale: bool = False
    """Whether there was no server, and this is the last answer that the same request got."""
    age: float = 0.0
    """Age of a stale answer in seconds."""


@dataclass(frozen=True)
class Request:
    """A message, as a server gets it."""

    data: bytes
    uid: int
    """Number of the user who has sent the message."""
    number: int
    """Number of the request. It is the same when a request is repeated because another server has died."""

    @property
    def user(self) -> str:
        """Name of the user who has sent the message."""
        try:
            return pwd.getpwuid(self.uid).pw_name
        except KeyError:
            return str(self.uid)


@dataclass(frozen=True)
class _Message:
    subject: str
    reply: str
    data: bytes
    # Whether the message server says that nobody takes messages to the subject.
    unserved: bool

    def caller(self, subject: str) -> int | None:
        """Who has sent the message: the last word of this part of its subject.

        Returns None if somebody else would get the replies. They are sent with the rights of this program, so the sender
        must not choose freely where they go.
        """
        caller = subject.rpartition(".")[2]
        return int(caller) if caller.isdecimal() and self.reply.startswith(f"answer.{caller}.") else None


@dataclass(frozen=True)
class _Access:
    address: str
    token: str
    uid: int
    shared: bool


def _ask(method: str) -> dict[str, Any]:
    """Calls a method of the daemon of this node."""
    path = os.environ.get("SSI_SOCKET", _SOCKET)
    with socket.socket(socket.AF_UNIX) as daemon:
        daemon.settimeout(_ACCESS_IN)
        try:
            daemon.connect(path)
            daemon.sendall(json.dumps({"method": f"io.unum.Cluster.{method}"}).encode() + b"\0")
            text = b""
            while not text.endswith(b"\0"):
                part = daemon.recv(65536)
                if not part:
                    raise Error("ssid ended the connection")
                text += part
        except OSError as e:
            raise Error(f"cannot reach ssid on {path}: {e}") from e
    reply = json.loads(text[:-1])
    given: dict[str, Any] = reply.get("parameters", {})
    if "error" in reply:
        raise Error("; ".join(filter(None, (given.get("message", reply["error"]), given.get("hint")))))
    return given


def _access() -> _Access:
    """Asks for access to the message server of this node."""
    given = _ask("PortAccess")
    return _Access(given["address"], given["token"], given["uid"], given["shared"])


@dataclass(frozen=True)
class _Subscription:
    subject: str
    # Of the subscriptions with the same group, one gets each message.
    group: str
    handle: Callable[[_Message], None]
    # Called when the server says that the user has no right to it, or has it no longer.
    refused: Callable[[], None]

    def command(self, number: int) -> bytes:
        return f"SUB {self.subject} {self.group} {number}\r\n".encode()

    def fits(self, subject: str) -> bool:
        pattern = re.escape(self.subject).replace(r"\*", "[^.]+").replace(">", ".+")
        return re.fullmatch(pattern, subject) is not None


class _Link:
    """The connection to the message server of this node. When it ends, another one is made."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._stream: socket.socket | None = None
        self._subscriptions: dict[int, _Subscription] = {}
        self._waiting: dict[str, queue.SimpleQueue[tuple[list[str], bytes]]] = {}
        self.pid = os.getpid()
        self.access = _access()
        self.inbox = f"answer.{self.access.uid}.{secrets.token_hex(12)}"
        self.subscribe(f"{self.inbox}.>", "", self._answered)
        until = time.monotonic() + _SETTLE_IN
        while True:
            try:
                arrived = self._connect()
                break
            except Error:
                if time.monotonic() > until:
                    raise
                time.sleep(_PAUSES[0])
        threading.Thread(target=self._run, args=(arrived,), daemon=True).start()

    def _connect(self) -> BinaryIO:
        host, _, port = self.access.address.rpartition(":")
        try:
            stream = socket.create_connection((host, int(port)), _CONNECT_IN)
        except OSError as e:
            raise Error(f"cannot reach the NATS broker of this node: {e}") from e
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        arrived = stream.makefile("rb")
        options = {
            "verbose": False, "pedantic": False, "headers": True, "no_responders": True, "protocol": 1,
            "lang": "python", "version": "1", "jwt": self.access.token, "sig": "",
        }
        try:
            arrived.readline()
            stream.sendall(f"CONNECT {json.dumps(options)}\r\nPING\r\n".encode())
            while (line := arrived.readline()) != b"PONG\r\n":
                if not line or line.startswith(b"-ERR"):
                    raise Error(f"the NATS broker refuses the connection: {line.decode().strip()}")
        except OSError as e:
            raise Error(f"the NATS broker does not answer: {e}") from e
        stream.settimeout(None)
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, struct.pack("ll", int(_CONNECT_IN), 0))
        with self._changed:
            for number, subscription in self._subscriptions.items():
                stream.sendall(subscription.command(number))
            self._stream = stream
            self._changed.notify_all()
        return arrived

    def _run(self, arrived: BinaryIO | None) -> NoReturn:
        pause, longest = _CONNECT_PAUSES
        while True:
            if arrived:
                try:
                    self._read(arrived)
                except (OSError, ValueError):
                    pass
                with self._changed:
                    self._stream = None
                pause = _CONNECT_PAUSES[0]
            try:
                self.access = _access()
                arrived = self._connect()
            except (Error, OSError):
                arrived = None
                time.sleep(pause)
                pause = min(2 * pause, longest)

    def _read(self, arrived: BinaryIO) -> None:
        """Passes messages on until the connection ends."""
        while line := arrived.readline():
            # Users choose the subjects, which can have all bytes but spaces, tabs and newlines.
            verb, *words = line.removesuffix(b"\r\n").split(b" ")
            if verb == b"PING":
                self._write(b"PONG\r\n")
            elif verb == b"-ERR":
                self._refused(line.decode(errors="replace"))
            elif verb in (b"MSG", b"HMSG"):
                # MSG SUBJECT NUMBER [REPLY] LENGTH; HMSG has the length of the headers before that of the whole.
                head = int(words.pop(-2)) if verb == b"HMSG" else 0
                subject, number, *reply, length = words
                text = arrived.read(int(length) + 2)
                unserved = text[:head].startswith(b"NATS/1.0 503")
                where, to = (word.decode(errors="replace") for word in (subject, b"".join(reply)))
                with self._changed:
                    subscription = self._subscriptions.get(int(number))
                if subscription and subscription.fits(where):
                    subscription.handle(_Message(where, to, text[head:-2], unserved))

    def _refused(self, why: str) -> None:
        with self._changed:
            said = "Permissions Violation for Subscription to"
            found = [n for n, s in self._subscriptions.items() if f'{said} "{s.subject}"' in why]
            refused = [self._subscriptions.pop(number) for number in found[:1]]
        for subscription in refused:
            subscription.refused()

    def _write(self, text: bytes) -> bool:
        with self._changed:
            stream = self._stream
            if not stream:
                return False
            try:
                stream.sendall(text)
                return True
            except OSError:
                # A part of the message may have been sent: nothing may follow on this connection.
                self._stream = None
                with contextlib.suppress(OSError):
                    stream.shutdown(socket.SHUT_RDWR)
                return False

    def subscribe(
        self, subject: str, group: str, handle: Callable[[_Message], None], refused: Callable[[], None] = lambda: None
    ) -> None:
        """Has `handle` called for each message to a subject. Of the members of a group, one gets it."""
        with self._changed:
            number = max(self._subscriptions, default=0) + 1
            self._subscriptions[number] = subscription = _Subscription(subject, group, handle, refused)
        # Without a connection, the next one begins with all subscriptions.
        self._write(subscription.command(number))

    def publish(self, subject: str, data: bytes, reply: str, until: float) -> None:
        """Sends a message. Waits for a connection until the given time."""
        text = f"PUB {subject} {reply} {len(data)}\r\n".encode() + data + b"\r\n"
        while not self._write(text):
            with self._changed:
                left = until - time.monotonic()
                if left <= 0 or not self._changed.wait_for(lambda: self._stream, left):
                    raise Late("no connection to the NATS broker of this node")

    def reply(self, subject: str, data: bytes = b"") -> None:
        """Sends a reply that may get lost: who waits for it asks again."""
        self._write(f"PUB {subject} {len(data)}\r\n".encode() + data + b"\r\n")

    def _answered(self, message: _Message) -> None:
        secret, *words = message.subject[len(self.inbox) + 1 :].split(".")
        waiting = self._waiting.get(secret)
        if waiting:
            # Who gets a message can reply anything. Without a word, a reply has no kind.
            words = ["nobody", *words] if message.unserved else words or [""]
            waiting.put((words, message.data))


class _Question:
    """A message that has replies. Nobody but its receiver knows where they have to go."""

    def __init__(self, link: _Link) -> None:
        self._link = link
        self._secret = secrets.token_hex(12)
        self._replies: queue.SimpleQueue[tuple[list[str], bytes]] = queue.SimpleQueue()

    def __enter__(self) -> _Question:
        self._link._waiting[self._secret] = self._replies
        return self

    def __exit__(self, *_: object) -> None:
        del self._link._waiting[self._secret]

    def send(self, subject: str, data: bytes, until: float, mark: str = "") -> None:
        """Sends the message. `mark` stands in the reply that there is no receiver."""
        self._link.publish(subject, data, f"{self._link.inbox}.{self._secret}{mark}", until)

    def reply(self, until: float) -> tuple[list[str], bytes]:
        """The next reply: its kind with further words, and its data. Without one in time, the words are `silence`."""
        try:
            return self._replies.get(timeout=max(until - time.monotonic(), 0.001))
        except queue.Empty:
            return ["silence"], b""


_links = threading.Lock()
_own_link: _Link | None = None


def _link() -> _Link:
    """The connection of this process."""
    global _own_link
    with _links:
        # A child cannot use the connection of its parent.
        if _own_link is None or _own_link.pid != os.getpid():
            _own_link = _Link()
        return _own_link


def _place(name: str, uid: int) -> tuple[str, str]:
    """The owner of a name, and the name without its owner."""
    owner = "all"
    if name.startswith("~"):
        user, _, name = name[1:].partition("/")
        try:
            owner = str(int(user) if user.isdecimal() else pwd.getpwnam(user).pw_uid if user else uid)
        except KeyError:
            raise Error(f"there is no user {user}") from None
    allowed = name.isascii() and all(c.isalnum() or c in "-_/" for c in name)
    if not allowed or not 0 < len(name) <= 100:
        raise Error(f"{name!r} is no name: it has 1 to 100 letters, digits and - _ /")
    return owner, name


def _bytes(data: bytes | str) -> bytes:
    data = data.encode() if isinstance(data, str) else bytes(data)
    if len(data) > MAX_BYTES:
        raise Error(f"a message has at most {MAX_BYTES} bytes, and this one {len(data)}: put it into a file")
    return data


def _work(link: _Link, question: _Question, subject: str, data: bytes, number: int, until: float) -> tuple[str, bytes]:
    """Gives a request to a server. Returns its answer, or `gone` if it ended before it answered, or does not run."""
    question.send(f"{subject}.{number}", data, until)
    looks, unanswered, missed = 0, 0, -1
    while time.monotonic() < until:
        words, answer = question.reply(min(until, time.monotonic() + _LOOK_EVERY))
        if words == ["silence"]:
            if unanswered == _MAX_UNANSWERED:
                return "gone", b""
            looks, unanswered = looks + 1, unanswered + 1
            question.send(f"{subject}.look", b"", until, f".{looks}")
        elif words[1:] == ["alive"]:
            unanswered = 0
        elif words[0] == "nobody" and words[1:] and words[1].isdecimal():
            # A server that connects again is missed only once.
            if int(words[1]) == missed + 1:
                return "gone", b""
            missed = int(words[1])
        elif words in (["done"], ["failed"], ["busy"], ["nobody"]):
            return words[0], answer
        # A server can reply anything. All else counts as silence.
    raise Late("no answer in time")


def _offer(question: _Question, until: float) -> tuple[str, str]:
    """What the servers of a name say when a caller asks who has time: `here` with one of them, `busy`, or `nobody`."""
    while time.monotonic() < until:
        words, _ = question.reply(until)
        if words[0] == "here" and len(words) == 2:
            return "here", words[1]
        if words in (["busy"], ["nobody"]):
            return words[0], ""
    return "silence", ""


def _request(name: str, data: bytes | str, timeout: float, repeat: bool) -> bytes:
    link, data, until = _link(), _bytes(data), time.monotonic() + timeout
    owner, place = _place(name, link.access.uid)
    uid, number = link.access.uid, secrets.randbits(63)
    nobody, (pause, longest) = 0, _PAUSES
    while time.monotonic() < until:
        with _Question(link) as question:
            question.send(f"port.{owner}.{place}.{uid}", b"", until)
            kind, server = _offer(question, min(until, time.monotonic() + _TAKEN_IN))
        if kind == "nobody":
            nobody += 1
            if nobody > 1:
                raise Nobody(f"nobody serves {name} for you")
            time.sleep(_BACK_IN)
            continue
        nobody = 0
        if kind == "here":
            with _Question(link) as question:
                kind, answer = _work(link, question, f"work.{owner}.{server}.{uid}", data, number, until)
            if kind == "done":
                return answer
            if kind == "failed":
                raise Failed(answer.decode(errors="replace"))
            if kind == "gone" and not repeat:
                raise Lost(f"the receiver of the message to {name} ended while it had it")
        if kind == "busy":
            time.sleep(min(pause, max(until - time.monotonic(), 0)))
            pause = min(2 * pause, longest)
    raise Late(f"no answer of {name} in {timeout:g} s")


def call(name: str, data: bytes | str = b"", timeout: float = 30.0, stale: bool = False) -> Answer:
    """Sends a request to a server of this name, and returns its answer.

    With `stale`, the answer is kept for a week. If there is no server, the last answer to the same request is returned.
    """
    try:
        answer = Answer(_request(name, data, timeout, repeat=True))
    except Nobody:
        kept = _recall(name, _bytes(data)) if stale else None
        if kept is None:
            raise
        return kept
    if stale:
        _keep(name, _bytes(data), answer)
    return answer


def send(name: str, data: bytes | str = b"", timeout: float = 30.0) -> None:
    """Sends a message, and returns when its receiver has dealt with it. The message arrives at most once."""
    _request(name, data, timeout, repeat=False)


def serve(
    name: str,
    handle: Callable[[Request], bytes | str | None],
    all_users: bool = False,
    workers: int = 1,
) -> NoReturn:
    """Calls `handle` for each message to this name. It returns the answer.

    Under `~/`, only the user himself can send messages, or with `all_users` everybody. `workers` calls run at the same
    time, each in a thread. If `handle` raises an exception, the request has failed. This function only ends with an
    `Error`, when the user may not serve the name, or no longer.
    """
    link = _link()
    owner, place = _place(name, link.access.uid)
    not_shared = Error(f"only administrators serve {name}: use ~/{name}")
    if owner == "all" and not link.access.shared:
        raise not_shared
    if owner not in ("all", str(link.access.uid)):
        raise Error(f"{name} belongs to another user")
    callers = "*" if all_users or owner == "all" else str(link.access.uid)
    server = secrets.token_hex(8)
    # None means that the server has refused the subscription.
    waiting: queue.SimpleQueue[tuple[Request, str] | None] = queue.SimpleQueue()

    def is_full() -> bool:
        return waiting.qsize() >= workers + WAITING

    def asked(message: _Message) -> None:
        if message.caller(message.subject) is not None:
            link.reply(message.reply + (".busy" if is_full() else f".here.{server}"))

    def arrived(message: _Message) -> None:
        to, _, number = message.subject.rpartition(".")
        caller = message.caller(to)
        if caller is None:
            return
        if number == "look":
            # The caller only wants to know whether this server still runs.
            link.reply(f"{message.reply}.alive")
        elif number.isdecimal() and int(number) < 1 << 64:
            if is_full():
                link.reply(f"{message.reply}.busy")
            else:
                waiting.put((Request(message.data, caller, int(number)), message.reply))

    def work() -> None:
        while True:
            next_one = waiting.get()
            if next_one is None:
                # The other workers end, too.
                waiting.put(None)
                return
            request, reply = next_one
            try:
                answer = _bytes(handle(request) or b"")
                kind = "done"
            except Exception as e:
                traceback.print_exc(file=sys.stderr)
                kind, answer = "failed", f"{type(e).__name__}: {e}".encode(errors="replace")[:1000]
            try:
                link.publish(f"{reply}.{kind}", answer, "", time.monotonic() + _CONNECT_IN)
            except Late:
                pass

    link.subscribe(f"work.{owner}.{server}.{callers}.*", "", arrived, lambda: waiting.put(None))
    link.subscribe(f"port.{owner}.{place}.{callers}", "servers", asked)
    for _ in range(workers - 1):
        threading.Thread(target=work, daemon=True).start()
    work()
    raise not_shared


def _kept(name: str, data: bytes) -> tuple[str, bytes]:
    """The file for the last answer to a request, and its first bytes, which say what the request was."""
    owner, place = _place(name, os.getuid())
    key = f"{owner}/{place}\n".encode() + data
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    path = os.path.join(cache, "unum", "answers", str(zlib.crc32(key) % _KEPT_ANSWERS))
    return path, f"{len(key)}\n".encode() + key


def _keep(name: str, data: bytes, answer: bytes) -> None:
    path, head = _kept(name, data)
    if len(head) + len(answer) > _KEPT_BYTES:
        return
    new = f"{path}.{secrets.token_hex(4)}"
    try:
        os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
        with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(head + answer)
        os.rename(new, path)
    except OSError:
        # The answer is not worse because it cannot be kept.
        pass


def _recall(name: str, data: bytes) -> Answer | None:
    path, head = _kept(name, data)
    try:
        with open(path, "rb") as file:
            age = time.time() - os.fstat(file.fileno()).st_mtime
            text = file.read(_KEPT_BYTES)
    except OSError:
        return None
    if not text.startswith(head) or age > _KEPT_FOR:
        return None
    answer = Answer(text[len(head) :])
    answer.stale, answer.age = True, max(age, 0.0)
    return answer
