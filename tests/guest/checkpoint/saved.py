# SPDX-License-Identifier: MIT OR Apache-2.0

"""saved.py CASE: ordinary users store programs, and get their temporary files back. Root runs this, and is the administrator."""

import contextlib
import json
import os
import re
import struct
import subprocess
import sys
import time
from pathlib import Path

USER, OTHER = 1000, 4712
# A place for temporary files on which a test can mount a file system.
PLACE = "/run/screen"
# user::rw- user:OTHER:rw- group::--- mask::rw- other::---
ACL = struct.pack("<I" + "HHi" * 5, 2, 1, 6, -1, 2, 6, OTHER, 4, 0, -1, 16, 6, -1, 32, 0, -1)
ADD_OTHER = f"useradd -u {OTHER} -U -G users neighbour"
# Most cases remove files in place of a boot.
RESUME = "ssictl resume --all-files"
cleanup = contextlib.ExitStack()


def until(done):
    end = time.monotonic() + 60
    while not done():
        assert time.monotonic() < end, sh("ssictl checkpoint ls", 0)
        time.sleep(0.2)


def run(line, uid):
    groups = [100] if uid == OTHER else []
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    return subprocess.run(["bash", "-ec", line], user=uid, group=uid, extra_groups=groups, cwd="/", text=True, check=False, **streams)


def sh(line, uid=USER):
    done = run(line, uid)
    assert done.returncode == 0, done
    return done.stdout.strip()


def has(said, *parts):
    assert all(part in said for part in parts), (parts, said)
    return said


def runs(pid):
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/comm").read_text() == "sleep\n"


def start(files="", uid=USER):
    pid = int(sh(f"setsid sleep 7654 </dev/null &>/dev/null {files} & echo $!", uid))
    until(lambda: runs(pid))
    return pid


def suspended(uid=USER):
    pid = start(uid=uid)
    sh(f"ssictl suspend {pid}", uid)
    return pid


def resume(pid, words="", uid=USER):
    said = sh(f"{RESUME} {pid} {words}", uid)
    assert runs(pid), said
    return said


def refused(pid, *parts, uid=USER):
    done = run(f"{RESUME} {pid}", uid)
    assert done.returncode != 0 and not runs(pid), done
    return has(done.stdout, *parts)


def park(words=""):
    return sh(f"ssictl drain --park {words}", 0)


def images():
    return json.loads(sh("ssictl checkpoint ls -o json", 0))


def add_other():
    sh(ADD_OTHER, 0)
    cleanup.callback(sh, "userdel -f neighbour", 0)


def mount(options):
    sh(f"mkdir -p {PLACE}; mount -t tmpfs -o {options} none {PLACE}", 0)
    cleanup.callback(sh, f"umount -l {PLACE}", 0)


def taken():
    """No program resumes into a name of another user. Both ways out that the refusal names work."""
    sh("mkdir -m 700 /tmp/t-work; echo secret >/tmp/t-work/result; touch /tmp/t-unused")
    pid = suspended()
    sh("rm -r /tmp/t-*")
    sh("mkdir -m 777 /tmp/t-work; ln -s /etc/passwd /tmp/t-unused", OTHER)
    refused(pid, "/tmp/t-work", f"user {OTHER}")
    sh("rmdir /tmp/t-work", OTHER)
    resume(pid, re.search(r"--accept [\w/-]+", refused(pid, "/tmp/t-unused"))[0])
    assert sh("stat -c %a /tmp/t-work; cat /tmp/t-work/result") == "700\nsecret"


def sparse():
    sh("cd /tmp; truncate -s 5T t-open t-closed; echo middle | tee -a t-open t-closed; truncate -s 10T t-open t-closed t-empty")
    state = "cd /tmp; stat -c '%n %s %b' t-*; for f in t-open t-closed; do dd if=$f bs=1 skip=5T count=7 status=none; done"
    before, pid = sh(state), start("3<>/tmp/t-open")
    sh(f"timeout 30 ssictl suspend --dry-run {pid} || {{ truncate -s 0 /tmp/t-open; false; }}")
    assert "/tmp/t-" not in park()
    sh("rm /tmp/t-open /tmp/t-closed")
    resume(pid)
    assert sh(state) == before


def attributes():
    add_other()
    sh("mkdir /tmp/t-a; cd /tmp/t-a; touch acl plain open; ln open link; mkfifo -m 666 pipe; chgrp users . acl; chmod 2750 .", OTHER)
    for name, kind in ("acl", "access"), ("open", "access"), (".", "default"):
        os.setxattr(f"/tmp/t-a/{name}", f"system.posix_acl_{kind}", ACL)
        os.setxattr(f"/tmp/t-a/{name}", "user.colour", b"red")

    def state():
        paths = [Path("/tmp/t-a"), *Path("/tmp/t-a").iterdir()]
        values = {(path, name): os.getxattr(path, name) for path in paths for name in os.listxattr(path)}
        return values, sh("stat -c '%n %A %u %g %h %y' /tmp/t-a /tmp/t-a/*", OTHER)

    before, pid = state(), start("3</tmp/t-a/open", OTHER)
    sh(f"ssictl suspend {pid}; rm -r /tmp/t-a", OTHER)
    resume(pid, uid=OTHER)
    assert state() == before, (state(), before)


def versions():
    """The version that was saved last wins, whatever its time says. What the user has written since stays."""
    sh("cd /tmp; echo monday | tee t-state t-db t-db-journal")
    first, third = suspended(), suspended()
    sh("echo tuesday >/tmp/t-state; touch -d 2001-01-01 /tmp/t-state")
    second = suspended()
    sh("cd /tmp; rm t-state t-db-journal; echo friday >t-db")
    has(resume(first), "/tmp/t-state had vanished", "/tmp/t-db has changed")
    has(resume(second), "/tmp/t-state.before-restart")
    has(resume(third), "/tmp/t-state.saved-")
    assert sh("cd /tmp; cat t-state t-state.* t-db*").split() == ["tuesday", "monday", "monday", "friday"]


def journals():
    """No journal comes back beside the database of another user, or beside one that has changed below root's sudo."""
    sh("echo old >/tmp/t-db", OTHER)
    sh("touch /tmp/t-db-wal")
    pid = suspended()
    sh("rm /tmp/t-db-wal")
    resume(pid)
    line = "setsid sudo -u user sh -c 'exec sleep 7654 3<>/tmp/t-own 4<>/tmp/t-own-wal' </dev/null &>/dev/null & echo $!"
    pid = sh(line, 0)
    until(lambda: sh("pgrep -cxf 'sleep 7654'") == "2")
    sh(f"ssictl suspend {pid}", 0)
    sh("echo later >/tmp/t-own; rm /tmp/t-own-wal")
    refused(pid, "/tmp/t-own", uid=0)
    assert sh("echo /tmp/t-*") == "/tmp/t-db /tmp/t-own"


def common():
    """Two users have files in a directory of root, which comes back as it was. Nobody resumes into one of a third user."""
    add_other()
    sh("mkdir -m 1777 /tmp/t-lab", 0)
    sh("mkdir -m 700 /tmp/t-lab/own; echo secret >/tmp/t-lab/own/closed")
    pid, other = start(), start("3>/tmp/t-lab/open", OTHER)
    state = "cd /tmp/t-lab; stat -c '%n %U %a' . *; cat own/closed"
    before = sh(state)
    park()
    sh("rm -r /tmp/t-lab", 0)
    sh("mkdir -m 777 /tmp/t-lab", OTHER)
    refused(pid, "/tmp/t-lab", f"user {OTHER}")
    sh("rmdir /tmp/t-lab", OTHER)
    resume(pid)
    resume(other, uid=OTHER)
    assert sh(state) == before


def layouts():
    """A directory that root has made for a user, one in that of a group, a read-only one, and a link that a colleague has made."""
    add_other()
    sh("install -d -o user /tmp/t-scratch/user; install -d -m 2777 /tmp/t-lab; install -d -m 2777 -o 4713 /tmp/t-lab/run", 0)
    sh("cd /tmp; mkdir t-ro; touch t-ro/in t-lab/run/a t-scratch/user/closed t-shared; chmod 555 t-ro; chmod 666 t-shared")
    sh("cd /tmp; touch t-lab/run/b; mkdir -m 777 t-links; ln t-shared t-links/x", OTHER)
    sh("mkdir -m 777 /tmp/t-lab/{1..300}", 0)
    sh("touch /tmp/t-lab/{1..300}/a")
    pid, other = start("3</tmp/t-ro/in 4>/tmp/t-scratch/user/out"), start("3</tmp/t-ro", OTHER)
    state = "find /tmp/t-{scratch,lab,shared,ro} -printf '%p %U %m\\n' | sort"
    before = sh(state)
    park()
    sh("rm -r /tmp/t-*", 0)
    resume(other, uid=OTHER)
    sh("touch /tmp/t-links/x", OTHER)
    resume(pid)
    assert sh(state) == before, (sh(state), before)


def sudo():
    """Jobs below sudo are parked: with another group, and with an output and a closed file of root."""
    sh("echo 'user ALL=(ALL:ALL) NOPASSWD: ALL' >/etc/sudoers.d/saved; gpasswd -a user sudo", 0)
    cleanup.callback(sh, "rm /etc/sudoers.d/saved; gpasswd -d user sudo", 0)
    cleanup.callback(sh, "rm -r /dev/shm/t-work", 0)
    job = "mkdir -m 700 /tmp/t-root /dev/shm/t-work; cd /dev/shm/t-work; echo kept | tee near >/tmp/t-root/closed"
    lines = "-g adm sleep 7654", f"sh -c '{job}; exec sleep 7654 >/tmp/t-out'"
    grouped, pid = (sh(f"setsid sudo {line} </dev/null &>/dev/null & echo $!") for line in lines)
    until(lambda: sh("pgrep -cxf 'sleep 7654' || true") == "2")
    park()
    sh(f"{RESUME} {grouped}; rm -r /tmp/t-* /dev/shm/t-work", 0)
    sh("mkdir -m 777 /tmp/t-root", OTHER)
    refused(pid, "/tmp/t-root", uid=0)
    sh(f"rmdir /tmp/t-root; {RESUME} {pid}", 0)
    assert sh("stat -c %U:%a /tmp/t-root; cat /tmp/t-out /tmp/t-root/closed; pgrep -cxf 'sleep 7654'", 0) == "root:700\nkept\n2"
    assert sh("cat /dev/shm/t-work/near", 0) == "kept"


def readonly():
    """A job below `sudo -u` gets its file back into a directory to which its user may not write."""
    sh("mkdir /tmp/t-ro; echo kept >/tmp/t-ro/in; chmod 555 /tmp/t-ro")
    pid = sh("setsid sudo -u user sleep 7654 </dev/null &>/dev/null & echo $!", 0)
    until(lambda: sh("pgrep -cxf 'sleep 7654' || true") == "1")
    sh(f"ssictl suspend {pid}; rm -r /tmp/t-ro; {RESUME} {pid}", 0)
    assert sh("stat -c %a /tmp/t-ro; cat /tmp/t-ro/in") == "555\nkept"


def foreseen():
    sh("echo data >/tmp/t-closed; chmod 0 /tmp/t-closed")
    pid = start()
    os.mkdir("/tmp/t-wide")
    for name in range(16_385):
        os.mknod(f"/tmp/t-wide/{name}")
    sh("cp -al /tmp/t-wide /tmp/t-broad", 0)
    has(park("--dry-run"), "a boot loses /tmp/t-closed", "/tmp/t-wide", "/tmp/t-broad", "its owner have too many names")
    assert runs(pid)


def room():
    """A user whose files no longer fit keeps his image, and holds nobody up."""
    add_other()
    mount("size=2M")
    for uid in USER, OTHER:
        sh(f"head -c 1M /dev/urandom >{PLACE}/{uid}", uid)
    before, pid, full = sh(f"cksum {PLACE}/*"), start(), start(uid=OTHER)
    park()
    sh(f"rm {PLACE}/*", 0)
    sh(f"echo >{PLACE}/filler", OTHER)
    resume(pid)
    refused(full, f"{PLACE}/{OTHER}", "make room", uid=OTHER)
    assert sorted(os.listdir(PLACE)) == [str(USER), "filler"]
    sh(f"rm {PLACE}/filler", OTHER)
    resume(full, uid=OTHER)
    assert sh(f"cksum {PLACE}/*") == before


def crowded():
    """Another user has more names than go along. Those that appear after the directory was read are found, too."""
    mount("nr_inodes=0")
    sh(f"""cd {PLACE}; touch 0; python3 -c 'import os\nfor k in range(1, 201_000): os.link("0", str(k))'""", OTHER)
    for name in "first", "second":
        sh(f"echo kept >{PLACE}/{name}")
        pid = suspended()
        sh(f"rm {PLACE}/{name}")
        resume(pid)
        assert sh(f"cat {PLACE}/{name}") == "kept"


def before_boot():
    add_other()
    sh("echo monday >/tmp/t-state")
    suspended()
    sh("echo tuesday >/tmp/t-state; touch /tmp/t-acl")
    os.setxattr("/tmp/t-acl", "system.posix_acl_access", ACL)
    sh("mkdir -m 700 /tmp/t-work; echo saved >/tmp/t-own", OTHER)
    start()
    start(uid=OTHER)
    park()
    cleanup.pop_all()


def after_boot():
    """The machine has forgotten the account of OTHER, so his names are free until he has it again."""
    until(lambda: run("pgrep -xf 'sleep 7654'", 0).returncode == 0)
    assert os.getxattr("/tmp/t-acl", "system.posix_acl_access") == ACL
    pids = {(image["kind"], image["uid"]): image["pid"] for image in images()}
    has(resume(pids["suspended", USER]), "/tmp/t-state.saved-")
    assert sh("cat /tmp/t-state /tmp/t-state.*") == "tuesday\nmonday"
    sh("mkdir -m 777 /tmp/t-work")
    sh("echo new >/tmp/t-own", OTHER)
    add_other()
    pid = pids["parked", OTHER]
    until(lambda: "another user" in refused(pid, uid=OTHER))
    sh("rmdir /tmp/t-work")
    until(lambda: runs(pid))
    assert sh("cat /tmp/t-own /tmp/t-own.*", OTHER) == "new\nsaved"


def remove_images():
    """An image of files goes with the last one that names it."""
    left = [image for image in images() if image["id"] not in earlier]
    for image in left:
        if image["kind"] != "files":
            run(f"ssictl checkpoint rm {image['id']}", 0)
    return not left


earlier = [] if sys.argv[1] == "after_boot" else [image["id"] for image in images()]
with cleanup:
    cleanup.callback(until, remove_images)
    cleanup.callback(run, "rm -rf /tmp/t-*; pkill -xf 'sleep 7654'", 0)
    globals()[sys.argv[1]]()
