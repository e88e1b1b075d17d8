# shellcheck shell=bash disable=SC2016
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# Programs that move to and from the edge node `laptop`.

# Prints the PID of a tmux with Python, which has a thread and a log.
desk() {
    user tmux new -d python3 -q
    user tmux send 'import os, threading; threading.Timer(9999, print).start(); kept = os.urandom(1 << 20); was = hash(kept[1:])' Enter \
        'log = open(f"/var/tmp/desk-{os.getpid()}", "a+", 1); print(6 * 7)' Enter
    soon 'has "$(user tmux capture-pane -p)" 42'
    user tmux display -p '#{pid}'
}

# works NODES - it has run on these machines, the last of which is this one.
works() {
    user tmux send 'log.write(os.popen("cat /proc/sys/kernel/hostname").read()); log.seek(0)' Enter \
        'print(*log.read().split(), was == hash(kept[1:]), threading.active_count())' Enter
    soon "has \"\$(user tmux capture-pane -p)\" '$1 True 2'"
}

# counts N - the R in screen is asked for the Nth time.
counts() {
    user screen -X stuff 'n <- get0("n", ifnotfound = 0) + 1; dir.create(paste0(tempdir(), "/count", n))\n'
    soon "test -d /tmp/Rtmp*/count$1"
}

# daemon USER CODE - prints the PID of a Python that has run this.
daemon() { "$1" setsid -f python3 -c "import ctypes, os, socket, time; $2; print(os.getpid(), flush=True); os.closerange(0, 3); time.sleep(999)" | cat; }

listens_later() { daemon user 'import signal; all = []; signal.signal(10, lambda *_: all.append(socket.create_server(("", 8888))))'; }

# stays REASON NODE PID
stays() { refused "$1" user ssictl migrate "$3" --to "$2" && kill "$3"; }

unfit() {
    stays 'TCP or UDP port' laptop "$(daemon user 's = socket.create_server(("", 0))')"
    stays 'loses its lock' laptop "$(daemon user 'import fcntl; f = open("/etc/hostname"); fcntl.flock(f, 1)')"
    setpriv --reuid 1000 --regid 1000 --clear-groups sleep 99 &>/dev/null &
    soon "grep sleep /proc/$!/comm"
    stays 'parent that waits' laptop $!
    stays orphans laptop "$(daemon user 'os.system("sleep 9 >&- 2>&- &")')"
    install -m 666 /dev/null /var/tmp/common
    stays 'another user' laptop "$(daemon user 'f = open("/var/tmp/common", "a")')"
    mkdir -p /srv/here
    stays /srv/here laptop "$(cd /srv/here && sleeper user)"
    pid=$(sleeper env)
    refused 'not named' ssictl migrate "$pid" --to laptop
    stays 'another user' laptop "$pid"
}

as_disk() { setpriv --reuid 1000 --regid 6 --clear-groups "$@"; }
mighty() { prlimit --rtprio=99 choom -n -1000 -- nice -n -9 setpriv --reuid 1000 --regid 1000 --groups 0,6 "$@"; }

# Root on the laptop gives a process what its user does not have on a server. Prints its PID there.
forged() {
    stays 'not in group 6' n1 "$(sleeper as_disk)"
    pid=$(sleeper mighty)
    has "$(user ssictl migrate "$pid" --to n1 2>&1)" 'lost group 6'
    echo "$pid"
}

is_humble() {
    is "$(ps -o uid=,supgid=,ni=,oomadj= "$1" | xargs) $(prlimit --pid "$1" --rtprio --raw --noheadings -o HARD)" '1000 - 0 0 0'
}

# The machines have no battery.
battery() {
    mountpoint -q /sys/class/power_supply || mount -t tmpfs none /sys/class/power_supply
    mkdir -p /sys/class/power_supply/BAT0
    say /sys/class/power_supply/BAT0/status "$1"
}
