# SPDX-License-Identifier: MIT OR Apache-2.0

"""person.py STEP SECONDS NAME...: a person uses everyday programs, each in a directory of its name.

Step 1 starts them. In each step, each is asked for something that only this very process knows, and must show what it was
told in all earlier steps. Prints a line for each program: its name, `ok` and that answer, or `failed` and the reason.
"""

import fcntl
import os
import re
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

STEP = int(sys.argv[1])
STEPS = [str(step) for step in range(1, STEP + 1)]
DEADLINE = time.monotonic() + int(sys.argv[2])
TOP = Path(__file__).resolve().parent


def left():
    return max(5, DEADLINE - time.monotonic())


def run(name, *words):
    done = subprocess.run(words, cwd=TOP / name, capture_output=True, text=True, timeout=left(), check=False)
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout.strip()


def wait(look, pattern):
    """Waits until the text that `look` returns has the pattern. Returns its first group."""
    pause = 1
    while not (found := re.search(pattern, text := look(), re.MULTILINE)):
        assert time.monotonic() < DEADLINE, f"no {pattern} in: {text[-700:]}"
        time.sleep(pause := min(8, 1.5 * pause))
    return found[1]


def nohup(name, line):
    """Like `nohup LINE &` in an interactive shell."""
    if STEP == 1:
        with open(TOP / name / "out", "a") as out:
            words = ["nohup", *line.split()]
            child = subprocess.Popen(words, cwd=TOP / name, stdin=subprocess.DEVNULL, stdout=out, stderr=out, process_group=0)
        (TOP / name / "pid").write_text(str(child.pid))


def output(name):
    """What a program has printed. It must still run."""
    text, stat = (TOP / name / "out").read_text(), Path("/proc", (TOP / name / "pid").read_text(), "stat")
    assert stat.exists() and not re.search(r"\) Z|ssi-keeper", stat.read_text()), f"it does not run here: {text[-700:]}"
    return text


def answer(name):
    """Asks a job. From its first answer on, it may print nothing but answers."""
    (TOP / name / f"ask{STEP}").touch()
    said = wait(lambda: output(name), rf"^{STEP}: (.*)\n")
    text = output(name)
    assert text.endswith("".join(f"{step}: {said}\n" for step in STEPS)), text[-700:]
    return said


def job(name, line):
    (TOP / name / "ask1").touch()
    nohup(name, line)
    return answer(name)


def locking(name, line):
    said = job(name, line)
    with open(TOP / name / "locked") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return said
    raise AssertionError("it has lost its lock")


def service(name, line):
    if STEP == 1:
        unit = Path.home() / ".config/systemd/user/everyday.service"
        unit.parent.mkdir(parents=True, exist_ok=True)
        unit.write_text(f"[Service]\nType=exec\nWorkingDirectory={TOP / name}\nExecStart=sh -c 'exec {line} >>out'\n")
        (TOP / name / "out").touch()
        run(name, "systemctl", "--user", "start", "everyday")
        (TOP / name / "pid").write_text(run(name, "systemctl", "--user", "show", "-P", "MainPID", "everyday"))
    return answer(name)


def node(name, line):
    nohup(name, line)
    wait(lambda: output(name), "(listening)")
    with socket.create_connection(("localhost", 3000), left()) as link:
        link.sendall(b"GET / HTTP/1.0\r\n\r\n")
        reply = link.makefile().read()
    assert f"\n{STEP}: " in reply, reply
    return reply.rpartition(": ")[2]


def redis(name, line):
    """The usual port belongs to the service that Debian starts."""
    nohup(name, f"{line} --port 6380")
    wait(lambda: output(name), "(Ready to accept)")
    client = "redis-cli", "-p", "6380"
    said = [run(name, *client, *words.split()) for words in ("incr steps", "save")]
    assert said == [str(STEP), "OK"], said
    return wait(lambda: run(name, *client, "info"), r"run_id:(\w+)")


def emacs(name, line):
    if STEP == 1:
        # At its very first start it would compile its libraries, for which an emulated machine needs very long.
        (Path.home() / ".emacs.d").mkdir()
        (Path.home() / ".emacs.d/early-init.el").write_text("(setq native-comp-jit-compilation nil)")
        run(name, *line.split())
    edit = f'(with-current-buffer (find-file-noselect "notes") (insert "{STEP} ") (save-buffer) (emacs-pid))'
    said = run(name, "emacsclient", "--eval", edit)
    assert (notes := (TOP / name / "notes").read_text().split()) == STEPS, notes
    return said


def jupyter(name, line):
    """Runs a cell as a browser does."""
    import json
    from urllib.request import urlopen

    import websocket

    nohup(name, line)
    token = wait(lambda: output(name), r"8888/\S*(\?token=\w+)\n")
    kernels = "localhost:8888/api/kernels"
    code = "steps += 1; print(f'{steps}: {note} {os.getpid()}')"
    if STEP == 1:
        urlopen(f"http://{kernels}{token}", b"{}", left()).close()
        code = f"import os; steps, note = 0, os.urandom(4).hex(); {code}"
    (kernel,) = json.load(urlopen(f"http://{kernels}{token}", timeout=left()))
    link = websocket.create_connection(f"ws://{kernels}/{kernel['id']}/channels{token}&session_id={STEP}", left())
    header = {"msg_id": f"cell{STEP}", "msg_type": "execute_request", "session": str(STEP), "version": "5.3"}
    content = {"code": code, "silent": False}
    link.send(json.dumps({"header": header, "parent_header": {}, "metadata": {}, "channel": "shell", "content": content}))
    while (reply := json.loads(link.recv()))["msg_type"] not in ("stream", "error"):
        assert time.monotonic() < DEADLINE, reply
    link.close()
    step, _, said = reply["content"].get("text", "").partition(": ")
    assert step == str(STEP), reply["content"]
    return said


class Window:
    """A program that was typed into a shell in tmux. Each has a server of its own, so that none holds back another."""

    def __init__(self, name, line, ready, rows=50):
        self.name = name
        if STEP == 1:
            self.tmux("new-session", "-d", "-x", "150", "-y", str(rows), ";", "send-keys", line, "Enter")
            self.shows(f"({ready})")

    def tmux(self, *words):
        return run(self.name, "tmux", "-L", self.name, *words)

    def type(self, *keys):
        self.tmux("send-keys", *keys)

    def shows(self, pattern):
        return wait(lambda: self.tmux("capture-pane", "-p"), pattern)


def sudo(name, line):
    window = Window(name, line, "root@")
    window.type('echo "$((++steps)): ${note:=$SRANDOM} $$ $(id -un)"', "Enter")
    return window.shows(rf"^{STEP}: (.*) root$")


def ipython(name, line):
    import sqlite3

    window = Window(name, line, r"In \[1\]")
    first = "import os; note = os.urandom(4).hex(); " if STEP == 1 else ""
    window.type(f"{first}print('{STEP}:', note, os.getpid())", "Enter")
    said = window.shows(rf"^{STEP}: (\w+ \d+)")
    history = sqlite3.connect(Path.home() / ".ipython/profile_default/history.sqlite", timeout=left())
    wait(lambda: str(history.execute("select source from history").fetchall()), ".*".join(f"('{step}:')" for step in STEPS))
    history.close()
    return said


def vim(name, line):
    window = Window(name, line, r"\[New\]")
    window.type(f":call append('$', {STEP}) | silent write | silent preserve | echo '{STEP}:' getpid() v:errmsg 'saved'", "Enter")
    said = window.shows(rf"^{STEP}: (\d+) +saved")
    assert (notes := (TOP / name / "notes").read_text().split()) == STEPS, notes
    return said


def monitor(name, line):
    """top and htop show a process that has just begun on this machine. Between the steps they rest, to spare the CPU."""
    window = Window(name, line, "PID +USER", 400 if name == "top" else 20)
    with subprocess.Popen(["sleep", "7060"]) as new:
        try:
            if name == "top" or STEP > 1:
                window.type("Space" if name == "top" else "Z")
            window.shows(rf"^ *({new.pid}) ")
            if name == "htop":
                window.type("Z")
        finally:
            new.kill()
    return window.tmux("display", "-p", "#{pane_pid} #{pane_current_command}")


def tail(name, line):
    with open(TOP / name / "log", "a") as log:
        print(f"line {STEP}", file=log)
    window = Window(name, line, "line 1")
    window.shows(r"(log|\$ ?)\n" + "\n".join(f"line {step}" for step in STEPS) + r"\Z")
    return window.tmux("display", "-p", "#{pane_pid} #{pane_current_command}")


def screen(name, line):
    if STEP == 1:
        (TOP / name / "out").touch()
        run(name, *line.split())
        wait(lambda: run(name, "sh", "-c", "screen -ls; true"), r"(\.everyday)")
    run(name, "screen", "-S", "everyday", "-p", "0", "-X", "stuff", r"echo \$((++steps)): \${note:=\$SRANDOM} \$\$ >>out\n")
    return wait((TOP / name / "out").read_text, rf"^{STEP}: (.*)\n")


IN_PYTHON = "numpy", "sqlite", "sqlite-wal", "pool", "manager", "deleted", "tempdir", "imports"
SANDBOX = f"bwrap --unshare-all --ro-bind / / --dev /dev --proc /proc --tmpfs /tmp --bind . {TOP}/bubblewrap"
PROGRAMS = {name: (job, f"python3 ../job.py {name}") for name in IN_PYTHON} | {
    "hdf5": (locking, "python3 ../job.py hdf5"),
    "service": (service, "python3 ../job.py service"),
    "mpi": (job, "mpirun -n 2 python3 ../job.py mpi"),
    "r": (job, "Rscript ../job.R plain"),
    "r-tempfile": (job, "Rscript ../job.R tempfile"),
    "r-cluster": (job, "Rscript ../job.R cluster"),
    "mktemp": (job, "bash ../job.sh mktemp"),
    "flock": (locking, "flock locked bash ../job.sh plain"),
    "bubblewrap": (job, f"{SANDBOX} bash ../job.sh mktemp"),
    "ruby": (job, "ruby ../job.rb"),
    "octave": (job, "octave ../job.m"),
    "java": (job, "java ../Job.java"),
    "node": (node, "node ../job.js"),
    "redis": (redis, "redis-server"),
    "emacs": (emacs, "emacs --daemon"),
    "jupyter": (jupyter, "jupyter-server"),
    "sudo": (sudo, "sudo -s"),
    "ipython": (ipython, "ipython3"),
    "vim": (vim, "vim notes"),
    "top": (monitor, "top -d 45"),
    "htop": (monitor, "htop -d 80 -F 7060"),
    "tail": (tail, "tail -F log"),
    "screen": (screen, "screen -dmS everyday"),
}


def use(name):
    try:
        (TOP / name).mkdir(exist_ok=True)
        ask, line = PROGRAMS[name]
        verdict = f"ok {ask(name, line)}"
    except Exception as error:
        verdict = f"failed {type(error).__name__}: {error}"
    os.write(1, f"{name} {' '.join(verdict.split())}\n".encode())


def take_turns():
    for name in names:
        use(name)


# Some programs give up if their start takes minutes. So only three start at a time, the slowest first.
names = iter(sorted(sys.argv[3:], key=lambda name: name not in ("r-cluster", "jupyter", "java", "ipython")))
threads = [threading.Thread(target=take_turns, daemon=True) for _ in range(3 if STEP == 1 else len(sys.argv))]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join(max(0, DEADLINE + 15 - time.monotonic()))
