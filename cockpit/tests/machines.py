# SPDX-License-Identifier: MIT OR Apache-2.0

"""The test machines behind the page. Cockpit runs on n1."""

import shlex
import socket
import subprocess
import threading
import time
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
CLUSTER = TOP / "vm/cluster"
PASSWORD = "only-for-tests"
JOB = """
import sys, time
with open("/proc/self/comm", "w") as comm:
    comm.write(sys.argv[1])
while True:
    sum(range(20000))
    time.sleep(0.3)
"""


def vm(*words):
    done = subprocess.run([CLUSTER, *words], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, f"{words}: {done.stdout} {done.stderr}"
    return done.stdout.strip()


def sh(node, script):
    return vm("exec", node, "--", "bash", "-ec", script)


def prepare(nodes):
    """Installs the page. Both `user` and `alice` can log in, and only she may use sudo. A login may take minutes."""
    for file in (TOP / "cockpit/page").iterdir():
        vm("push", "n1", file, "/usr/share/cockpit/unum/")
    for node in nodes:
        sh(node, "useradd --uid 1001 --create-home --shell /bin/bash --groups sudo alice")
    sh("n1", "printf '[basic]\\ntimeout = 300\\n' >/etc/cockpit/cockpit.conf")
    sh("n1", f"printf '%s:{PASSWORD}\\n' user alice | chpasswd; systemctl start cockpit")


def start(node, name, user="user", redirection=""):
    """Starts a program that nobody waits for, and returns its PID."""
    line = f"setsid {shlex.join(['python3', '-c', JOB, name])} </dev/null >/dev/null 2>&1 {redirection} & echo $!"
    pid = int(vm("exec", node, "--", "su", "-", user, "-c", line))
    sh(node, f"until grep -qxF {shlex.quote(name)} /proc/{pid}/comm; do sleep 1; done")
    return pid


def prove_runs(node, pid):
    """The kernel of that node must have the process, and its user time must grow there."""
    read = f"sed 's/.*) //' /proc/{pid}/stat | cut -d ' ' -f 12"
    before = int(sh(node, read))
    for _ in range(60):
        time.sleep(1)
        if int(sh(node, read)) > before:
            return
    raise AssertionError(f"{pid} does not run on {node}")


def hold_shutdown():
    """Until `finish_reboot`, a shutdown of n1 stops nothing that runs now."""
    sh("n1", """units=$(systemctl list-units --state=active --type=service,scope,socket --plain --no-legend | cut -d ' ' -f 1 | xargs)
        systemd-run --unit=hold --remain-after-exit -p "After=$units" \\
            -p 'ExecStop=sh -c "until test -e /run/go-on; do sleep 1; done"' true""")


def finish_reboot():
    """QEMU ends when n1 has shut down. Of its files, only /var/lib/ssid and /home outlast that."""
    sh("n1", "systemctl list-jobs | grep reboot.target; setsid -f sh -c 'sleep 3; touch /run/go-on' &>/dev/null")
    deadline = time.monotonic() + 300
    while "n1 off" not in vm("status"):
        assert time.monotonic() < deadline, "n1 does not shut down"
        time.sleep(1)
    vm("start", "n1")
    prepare(["n1"])


def relay():
    """Returns a URL on the loopback of this host that leads to Cockpit, through the agent of n1."""
    listener = socket.create_server(("127.0.0.1", 0))

    def serve():
        line = [CLUSTER, "exec", "n1", "--", "busybox", "nc", "127.0.0.1", "9090"]
        while True:
            with listener.accept()[0] as client:
                subprocess.Popen(line, stdin=client, stdout=client, stderr=subprocess.DEVNULL)

    threading.Thread(target=serve, daemon=True).start()
    return f"http://127.0.0.1:{listener.getsockname()[1]}"
